"""Evicts keys from caches that are above their size (`node.common.parts.quotas`).

The first replica that can count a partition evicts from it, so the next one takes over from a failed node. It takes a
sample (`eviction_sampler`), asks the other replicas when they have last served those keys, and queues the least
recently used quarter.

An eviction is a conditional delete (`node.common.conditional_delete`), so it spares every write after the sample.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from operator import attrgetter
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
from quorate.node.common.parts.messages import USES_KEYS_MAX, UsesAsk, UsesReply
from quorate.node.common.parts.quotas import Excess
from quorate.node.upkeep.buckets.eviction_sampler import Candidate, Sampler
from quorate.replica.sizes.meter import NEVER
from quorate.values.expiry.expired_records import is_blind_overwrite
from quorate.values.key_summary import summary_of
from quorate.values.versions.delete_causes import EVICTED, EVICTED_OVERWRITE

_SAMPLED_PER_VICTIM: Final = 4
_DELETES_IN_FLIGHT: Final = 64
_USES_TIMEOUT_MS: Final = 200
_CHOICE_VALID_MS: Final = 100
"""Victims that have waited longer are checked for new uses. Fresh ones are not, or busy keys could stop eviction."""


class _Queue:
    """The next victims of one limit."""

    def __init__(self, sampler: Sampler) -> None:
        self.sampler = sampler
        self.victims: list[Candidate] = []
        """The next one is last."""
        self.chosen_ms = 0.0


class Eviction(Component):
    """Runs the task that evicts. It bypasses the rate limit of background work, since it must keep up with clients."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self.announce: Callable[[bytes, bytes, Iterable[Event]], None] = lambda bucket, key, events: None
        self._quotas = node.quotas
        self._queues: dict[SizeLimit, _Queue] = {}
        self._quotas.on_excess = node.ports.tasks.add("eviction", self._serve_each_limit).wake
        serve_questions(node.peers, UsesAsk, self._answer)

    def on_ring(self) -> None:
        kept = {limit: self._queues[limit] for limit in self._quotas.limits if limit in self._queues}
        if len(kept) < len(self._queues):
            self._storage.sizes.live_keys.clear()
        self._queues = kept

    async def _serve_each_limit(self) -> float | None:
        for name in list(self._quotas.excesses):
            if (excess := self._quotas.excesses.get(name)) is None:
                continue
            if excess.limit not in self._queues:
                self._queues[excess.limit] = _Queue(Sampler(self._node, excess.limit))
            queue = self._queues[excess.limit]
            if not await (self._evict_some(excess, queue) if queue.victims else self._refill(excess, queue)):
                self._quotas.excesses.pop(name, None)
        return 0 if self._quotas.excesses else None

    async def _refill(self, excess: Excess, queue: _Queue) -> bool:
        """Extend the sample, and choose the victims once it is complete. False if a whole lap has found none."""
        sample = await queue.sampler.step(excess.replicas)
        if sample is None:
            return True
        sample = await self._with_uses(sample)
        # A key counts towards the limit for a while after it has expired. No live key must go in its place.
        expired = list(filter(self._has_expired, sample))
        queue.victims = expired or _choose_victims(sample, excess.limit.evicts_by_expiry)[::-1]
        queue.chosen_ms = self._ports.clock.monotonic_ms()
        return bool(queue.victims)

    def _has_expired(self, candidate: Candidate) -> bool:
        return NEVER < candidate.expiry_ms <= self._ports.clock.wall_ms()

    async def _with_uses(self, candidates: list[Candidate]) -> list[Candidate]:
        """Add the uses that the replicas of this region remember. A replica that does not answer is left out."""
        peers = self._peers
        asked = set(filter(peers.usable, self._view.other_numbers))
        used_ms: dict[bytes, int] = {}
        for first in range(0, len(candidates), USES_KEYS_MAX):
            keys_by_member: dict[int, list[bytes]] = {}
            for one in candidates[first : first + USES_KEYS_MAX]:
                used_ms[one.key] = max(one.used_ms, self._node.key_uses.used_ms(one.key))
                for member in self._view.placement_of(one.key).neighbours:
                    if member in asked and member not in peers.detector.silent:
                        keys_by_member.setdefault(member, []).append(one.key)
            questions = keys_by_member.items()
            waits = [answer(peers, one, partial(UsesAsk, keys=keys), _USES_TIMEOUT_MS) for one, keys in questions]
            for (member, keys), reply in zip(questions, await together(waits), strict=True):
                if reply is None:
                    asked.remove(member)
                    continue
                for key, time_ms in zip(keys, reply.used_ms, strict=False):
                    used_ms[key] = max(used_ms[key], time_ms)
        return [one._replace(used_ms=used_ms[one.key]) for one in candidates]

    async def _answer(self, ask: UsesAsk) -> UsesReply:
        return UsesReply(ask.id, Status.OK, list(map(self._node.key_uses.used_ms, ask.keys)))

    async def _evict_some(self, excess: Excess, queue: _Queue) -> bool:
        """Evict the next victims. False if nothing more should be tried until the next poll."""
        wanted = self._quotas.bytes_to_evict(excess.limit)
        batch: list[Candidate] = []
        while queue.victims and wanted > 0 and len(batch) < _DELETES_IN_FLIGHT:
            size_bytes = queue.victims[-1].size_bytes
            # Round at random, so that the whole cluster evicts about one key for a small excess, and not one per node.
            if self._ports.rng.random() < max(wanted / size_bytes, 0 if batch else excess.share):
                batch.append(queue.victims.pop())
            wanted -= size_bytes
        is_old = self._ports.clock.monotonic_ms() - queue.chosen_ms > _CHOICE_VALID_MS
        latest = await self._with_uses(batch) if is_old else batch
        unused = [one for one, now in zip(batch, latest, strict=True) if one == now]
        outcomes = await together([Wait[bool](partial(run, self._evict(excess.limit, queue, one))) for one in unused])
        if batch and not any(outcomes):
            queue.victims = []  # The others are likely to be outdated too.
            return is_old
        return bool(batch) and (wanted > 0 or sum(outcomes) < len(batch))

    async def _evict(self, limit: SizeLimit, queue: _Queue, victim: Candidate) -> bool:
        _, stored, key = split_storage_key(victim.key)
        name = bucket_name(stored)
        has_expired = self._has_expired(victim)
        if (has_expired or limit.evicts_only_expiring) and not self._view.bucket(stored).serialised:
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
            self.announce(name, key, [("e", b"evicted")])
        return is_deleted or has_expired


def _cause_of(record: Record) -> str:
    return EVICTED_OVERWRITE if is_blind_overwrite(record) else EVICTED


def _choose_victims(sample: list[Candidate], by_expiry: bool) -> list[Candidate]:
    """The oldest quarter. With `by_expiry`, those with a TTL give their places to the keys that expire first. Always
    preferring keys with a TTL would let the others take over the cache."""
    oldest = sorted(sample)[: -(-len(sample) // _SAMPLED_PER_VICTIM)]
    if not by_expiry:
        return oldest
    expiring = iter(sorted([one for one in sample if one.expiry_ms], key=attrgetter("expiry_ms")))
    return [next(expiring) if one.expiry_ms else one for one in oldest]
