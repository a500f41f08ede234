"""Evicts keys from caches that are above their size (`node.common.limits.quotas`).

The first replica that can count a partition evicts from it, so the next one takes over from a failed node. It takes a
sample (`eviction_sampler`), asks the other replicas when they have last served those keys, and ranks them
(`eviction_ranking`). The members then compare their rankings (`node.common.limits.eviction_shares`).

An eviction is a conditional delete (`node.common.conditional_delete`), so it spares every write after the sample.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import compress
from math import inf
from typing import Final

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.dynamo.gossip.answers import answer, serve_questions
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.versions.record import Record
from quorate.interface.notifications.protocol import Event
from quorate.metadata.size_limits import SizeLimit
from quorate.net.messages import Status
from quorate.net.waits import Wait, run, together
from quorate.node.common.component import Component
from quorate.node.common.conditional_delete import delete_if_unchanged
from quorate.node.common.context import NodeContext
from quorate.node.common.limits.key_uses import MISDATED_MS
from quorate.node.common.limits.limit_survey import Measure
from quorate.node.common.limits.messages import USES_KEYS_MAX, RankHistogram, UsesAsk, UsesReply
from quorate.node.common.limits.quotas import Excess
from quorate.node.upkeep.buckets.eviction_ranking import CANDIDATES_MAX, Ranking, rank_candidates, ranks_by_expiry
from quorate.node.upkeep.buckets.eviction_sampler import Candidate, Coverage, Sampler
from quorate.replica.sizes.meter import NEVER
from quorate.values.expiry.expired_records import is_blind_overwrite
from quorate.values.key_summary import summary_of
from quorate.values.versions.delete_causes import EVICTED, EVICTED_OVERWRITE

_DELETES_IN_FLIGHT: Final = 64
_USES_TIMEOUT_MS: Final = 1_000
_SAMPLE_VALID_MS: Final = 1_000
_SAMPLE_VALID_MS_PER_KEY: Final = 1
"""A larger sample is renewed less often, which bounds the cost for a member that has nothing to evict."""
_HISTOGRAM_POLLS: Final = 3
"""For how many polls a histogram outlasts its sample, so that it reaches all members."""
_CHOICE_VALID_MS: Final = 100
"""Without a cutoff, only victims that have waited longer are checked for new uses, or busy keys could stop eviction."""


class _Queue:
    """The next victims of one limit."""

    def __init__(self, sampler: Sampler) -> None:
        self.sampler = sampler
        self.coverage: Coverage | None = None
        """Set while a sample is being taken."""
        self.candidates: list[Candidate] = []
        self.ranking: Ranking | None = None
        self.ranked_ms = 0.0
        self.valid_until_ms = 0.0
        self.progress = 0
        self.fruitless: Measure | None = None
        """The poll during which the last sample ended, until that sample frees something."""


class Eviction(Component):
    """Runs the task that evicts. It bypasses the rate limit of background work, since it must keep up with clients."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self.announce: list[Callable[[bytes, bytes, Iterable[Event]], None]] = []
        self._quotas = node.quotas
        self._queues: dict[SizeLimit, _Queue] = {}
        self._quotas.on_excess.append(node.ports.tasks.add("eviction", self._serve_each_limit).wake)
        self._quotas.survey.own_histograms = self._histograms
        serve_questions(node.peers, UsesAsk, self._answer)

    def on_ring(self) -> None:
        kept = {limit: self._queues[limit] for limit in self._quotas.limits if limit in self._queues}
        if len(kept) < len(self._queues):
            self._storage.sizes.live_keys.clear()
        self._queues = kept

    def _histograms(self) -> list[RankHistogram]:
        own = self._ports.number
        oldest_ms = self._ports.clock.monotonic_ms() - _HISTOGRAM_POLLS * self._quotas.interval_ms
        found = []
        for limit, queue in self._queues.items():
            if queue.ranking is not None and queue.valid_until_ms < oldest_ms and queue.coverage is None:
                queue.ranking = None
            if not self._quotas.measures.get(limit, Measure()).own_bytes:
                continue  # The keys are gone, or another member evicts them now. This node would ignore its share.
            if queue.ranking is not None:
                found.append(queue.ranking.histogram(own, queue.progress))
            elif queue.coverage is not None:
                found.append(RankHistogram(limit.name, own, queue.progress))
        return found

    async def _serve_each_limit(self) -> float | None:
        for excess in self._quotas.excesses.values():
            if excess.limit not in self._queues:
                self._queues[excess.limit] = _Queue(Sampler(self._node, excess.limit))
        for limit, queue in list(self._queues.items()):
            if queue.coverage is not None:
                await self._extend_sample(limit, queue, queue.coverage)
            elif (due := self._quotas.excesses.get(limit.name)) and due.limit == limit:
                goes_on = await self._serve(due, queue)
                if not goes_on and self._quotas.measures.get(limit) is due.measure:
                    self._quotas.excesses.pop(limit.name, None)
        return 0 if self._quotas.excesses or any(one.coverage for one in self._queues.values()) else None

    async def _serve(self, excess: Excess, queue: _Queue) -> bool:
        """Evict some keys, or begin a sample. False if nothing more should be tried until the next poll."""
        clock = self._ports.clock
        measure = excess.measure
        ranking = queue.ranking
        if (
            ranking
            and ranking.coverage.replicas == measure.own_replicas
            and clock.monotonic_ms() < queue.valid_until_ms
        ):
            if self._quotas.bytes_to_evict(excess.limit) <= 0:
                return False
            if ranking.has_victim(excess.share.rank_max):
                return await self._evict_some(excess, queue, ranking)
            if queue.fruitless is measure:
                return False
        queue.coverage = Coverage(measure.own_replicas, measure.own_bytes, clock.wall_ms())
        return True

    async def _extend_sample(self, limit: SizeLimit, queue: _Queue, coverage: Coverage) -> None:
        clock = self._ports.clock
        queue.candidates += await self._with_uses(limit, await queue.sampler.step(coverage))
        if len(queue.candidates) > CANDIDATES_MAX:
            ranked = rank_candidates(limit, queue.candidates, clock.wall_ms())
            queue.candidates = [one for _, one in ranked[: CANDIDATES_MAX // 2]]
        if not coverage.is_complete:
            queue.progress += clock.wall_ms() - coverage.began_ms > _SAMPLE_VALID_MS
            return
        if queue.ranking is None:
            self._quotas.poll_now()  # The shares may have waited for this sample.
        queue.ranking = Ranking(limit, queue.candidates, coverage, clock.wall_ms())
        queue.ranked_ms = clock.monotonic_ms()
        queue.valid_until_ms = queue.ranked_ms + _SAMPLE_VALID_MS + _SAMPLE_VALID_MS_PER_KEY * coverage.keys
        queue.fruitless = self._quotas.measures.get(limit)
        queue.candidates = []
        queue.coverage = None

    def _has_expired(self, candidate: Candidate) -> bool:
        return NEVER < candidate.expiry_ms <= self._ports.clock.wall_ms()

    async def _with_uses(self, limit: SizeLimit, candidates: list[Candidate]) -> list[Candidate]:
        """Add the uses that the replicas of this region remember. A replica that does not answer is left out."""
        if ranks_by_expiry(limit):
            return candidates
        peers = self._peers
        asked = {one for one in self._view.other_numbers if peers.usable(one) and one not in peers.detector.silent}
        keys_by_member: dict[int, list[bytes]] = {}
        for one in candidates:
            placement = self._view.placement_of(one.key)
            # A node that stands in for another region needs the uses which that region has seen.
            is_usual_region = self._view.is_near(placement.all_replicas[0])
            for member in placement.neighbours if is_usual_region else placement.all_replicas:
                if member in asked:
                    keys_by_member.setdefault(member, []).append(one.key)
        await together(
            Wait[None](partial(run, self._exchange_uses(member, keys[first : first + USES_KEYS_MAX])))
            for member, keys in keys_by_member.items()
            for first in range(0, len(keys), USES_KEYS_MAX)
        )
        now_ms = self._ports.clock.wall_ms()
        return [_with_use(one, self._node.key_uses.used_ms(one.key), now_ms) for one in candidates]

    async def _exchange_uses(self, member: int, keys: list[bytes]) -> None:
        uses = self._node.key_uses
        known = list(map(uses.used_ms, keys))
        if reply := await answer(self._peers, member, partial(UsesAsk, keys=keys, used_ms=known), _USES_TIMEOUT_MS):
            uses.merge(keys, reply.used_ms)

    async def _answer(self, ask: UsesAsk) -> UsesReply:
        self._node.key_uses.merge(ask.keys, ask.used_ms)
        return UsesReply(ask.id, Status.OK, list(map(self._node.key_uses.used_ms, ask.keys)))

    async def _evict_some(self, excess: Excess, queue: _Queue, ranking: Ranking) -> bool:
        """Evict the next victims. False if nothing more should be tried until the next poll."""
        wanted = self._quotas.bytes_to_evict(excess.limit)
        batch: list[Candidate] = []
        while ranking.has_victim(excess.share.rank_max) and wanted > 0 and len(batch) < _DELETES_IN_FLIGHT:
            size_bytes = ranking.victims[-1][1].size_bytes
            # Round at random, so that the whole cluster evicts about one key for a small excess, and not one per node.
            if self._ports.rng.random() < max(wanted / size_bytes, 0 if batch else excess.share.fraction):
                batch.append(ranking.victims.pop()[1])
            wanted -= size_bytes
        is_by_rank = excess.share.rank_max < inf
        is_old = self._ports.clock.monotonic_ms() - queue.ranked_ms > _CHOICE_VALID_MS
        latest = await self._with_uses(excess.limit, batch) if is_old or is_by_rank else batch
        unused = [one for one, now in zip(batch, latest, strict=True) if one == now]
        outcomes = await together([Wait[bool](partial(run, self._evict(excess.limit, queue, one))) for one in unused])
        if any(outcomes):
            ranking.subtract(sum([one.size_bytes for one in compress(unused, outcomes)]))
            queue.fruitless = None
            queue.progress += is_by_rank
        return bool(batch) and (wanted > 0 or sum(outcomes) < len(batch))

    async def _evict(self, limit: SizeLimit, queue: _Queue, victim: Candidate) -> bool:
        _, stored, key = split_storage_key(victim.key)
        name = bucket_name(stored)
        has_expired = self._has_expired(victim)
        if (has_expired or limit.evicts_only_expiring) and not self._view.bucket(stored).uses_consensus:
            # This replica may have missed a PERSIST or EXPIRE, which creates no version.
            r = self._view.bucket(stored).properties.r_before_write
            found = await Wait[GetResult | Failure](partial(self._node.get, GetRequest(name, key, r)))
            if isinstance(found, Failure) or (found.found and (has_expired or not summary_of(key, found).expiry_ms)):
                return False
        is_allowed = queue.sampler.may_evict(stored) and not self._view.bucket(stored).converting
        if not is_allowed or self._quotas.bytes_to_evict(limit) <= 0:
            return False
        is_deleted = await delete_if_unchanged(self._node, victim.key, victim.digest, _cause_of)
        # A leader deletes an expired key before it checks the condition, which then fails.
        if is_deleted or has_expired:
            self._quotas.count_freed(limit, victim.size_bytes)
        if is_deleted and not has_expired:
            self._quotas.count_eviction(name)
            for listener in self.announce:
                listener(name, key, [("e", b"evicted")])
        return is_deleted or has_expired


def _with_use(candidate: Candidate, used_ms: int, now_ms: int) -> Candidate:
    """After a clock was ahead, writes are dated in the future. Such a date must not outrank every read."""
    is_misdated = candidate.used_ms > now_ms + MISDATED_MS
    if used_ms > candidate.used_ms or (used_ms and is_misdated):
        return candidate._replace(used_ms=used_ms)
    return candidate


def _cause_of(record: Record) -> str:
    return EVICTED_OVERWRITE if is_blind_overwrite(record) else EVICTED
