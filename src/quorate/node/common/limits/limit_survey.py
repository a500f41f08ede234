"""Measures what the cluster stores under each limit on size, without trusting any single replica.

A replica may not know that it has missed deletes. So each member reports its bytes for each list of replicas to which
it belongs, and the asker compares them. If three replicas count 17, 4 and 3 MB, eviction assumes 3, which all confirm.
A refusal deletes nothing, and assumes 4, which a majority confirms. If fewer than half of the replicas can count, their
keys do not count at all.

A member abstains where it knows that it is behind: it is read-only, awaits hints, bootstraps or recounts.

Once two surveys agree, a node *rests*: it checks only its own holdings, and reuses the other replies. The first member
whose holdings change asks everyone again, and its question ends their rest.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.gossip.answers import Answers, answers, serve_questions, with_request_id
from quorate.dynamo.parts import Parts
from quorate.dynamo.ring.preference import Replicas
from quorate.metadata.size_limits import ALL_DATABASES, SizeLimit
from quorate.metadata.view import NodeView
from quorate.net.messages import Status
from quorate.net.waits import pause
from quorate.node.common.limits.messages import HoldingsAsk, HoldingsReply, RankHistogram
from quorate.node.common.limits.sizes import TIMEOUT_MS, Sizes
from quorate.replica.storage import NodeStorage

_COMPARED_SHARE_MIN: Final = 0.4
"""Replicas are not compared for a bucket that uses less of its limit, which keeps the replies of a large ring small."""
_RESTING_POLLS_MAX: Final = 30
"""Bounds the harm of a lost question."""

Counts = dict[Replicas, dict[int, tuple[int, int]]]
"""For each list of replicas, the live and evictable bytes that each member counts."""


@dataclass
class Measure:
    """The size of one copy of the keys under a limit."""

    live_bytes: int = 0
    """What a majority of the counting replicas confirm."""
    unevictable_bytes: int = 0
    """The part of `live_bytes` that the limit's policy may not evict."""
    certain_bytes: int = 0
    """What all counting replicas confirm."""
    evictable_bytes: int = 0
    """The part of `certain_bytes` that the limit's policy may evict."""
    evictable_by_replicas: dict[Replicas, int] = field(default_factory=dict)
    """The parts of `evictable_bytes`, without zeros."""
    histograms: list[RankHistogram] = field(default_factory=list)
    own_bytes: int = 0
    """The part of `evictable_bytes` in `own_replicas`."""
    own_replicas: set[Replicas] = field(default_factory=set)
    """The lists of replicas for which this node evicts, as the first of the best connected ones that count."""
    is_complete: bool = True
    """False if some keys were left out."""


def compare_replicas(
    counts: Counts, abstentions: dict[int, set[Replicas]], own: int, unreached: dict[int, int]
) -> Measure:
    """Add up what the replicas confirm. `abstentions` has an entry for each member that has counted."""
    measure = Measure(is_complete=bool(abstentions))
    for replicas, by_member in counts.items():
        counting = [one for one in replicas if one in abstentions and replicas not in abstentions[one]]
        if not counting or 2 * len(counting) < len(replicas):
            measure.is_complete = False
            continue
        sizes = [by_member.get(one, (0, 0)) for one in counting]
        certain_bytes, evictable_bytes = min(sizes)
        measure.live_bytes += _majority_size([live for live, _ in sizes])
        measure.unevictable_bytes += _majority_size([live - evictable for live, evictable in sizes])
        measure.certain_bytes += certain_bytes
        measure.evictable_bytes += evictable_bytes
        if evictable_bytes:
            measure.evictable_by_replicas[replicas] = evictable_bytes
        # A replica with a cut link may see too few keys to notice the excess.
        if min(counting, key=unreached.__getitem__) == own:
            measure.own_bytes += evictable_bytes
            measure.own_replicas.add(replicas)
    return measure


def _majority_size(sizes: list[int]) -> int:
    """The largest size that more than half of `sizes` reach."""
    return sorted(sizes)[(len(sizes) - 1) // 2]


class LimitSurvey:
    """Asks all members for their holdings, and answers their questions."""

    def __init__(self, parts: Parts, view: NodeView, storage: NodeStorage, sizes: Sizes) -> None:
        self._ports = parts.ports
        self._peers = parts.peers
        self._bootstrap = parts.bootstrap
        self._view = view
        self._storage = storage
        self._sizes = sizes
        self._question: HoldingsAsk | None = None
        self._replies: Answers = {}
        """The replies to `_question`, without their ids."""
        self._resting_polls = 0
        """How many more polls may reuse `_replies`."""
        self._wakes = 0
        self.on_rest_ended: list[Callable[[], None]] = []
        self.own_histograms: Callable[[], list[RankHistogram]] = list
        serve_questions(parts.peers, HoldingsAsk, self._answer_peer)

    def wake(self) -> None:
        """Make the next poll ask all members."""
        self._resting_polls = 0
        self._wakes += 1

    async def measure(
        self, limits: list[SizeLimit], before: dict[SizeLimit, Measure], age_ms_max: int
    ) -> dict[SizeLimit, Measure]:
        """Measure all `limits`. Those that were far from reached `before`, and still are, get only an estimate."""
        roomy = {one for one in limits if one in before and _is_roomy(one, before[one])}
        found = await self._ask_members(limits, roomy, age_ms_max)
        if all(_is_roomy(one, found[one]) for one in roomy):
            return found
        return await self._ask_members(limits, set(), age_ms_max)

    async def _ask_members(
        self, limits: list[SizeLimit], roomy: set[SizeLimit], age_ms_max: int
    ) -> dict[SizeLimit, Measure]:
        compared = [one.name for one in limits if one not in roomy]
        replies = await self._collect(HoldingsAsk(0, self._view.version, age_ms_max, compared))
        histograms: dict[bytes, list[RankHistogram]] = {}
        unreached = {member: reply.unreached for member, reply in replies.items()}
        estimates: Counter[bytes] = Counter()
        counts: dict[bytes, Counts] = {}
        abstentions: dict[int, set[Replicas]] = {}
        for member, reply in replies.items():
            if reply.status == Status.OK:
                estimates.update(dict(reply.shares))
                abstentions[member] = set(map(tuple, reply.abstentions))
                for one in reply.histograms:
                    histograms.setdefault(one.limit, []).append(one)
                for name, replicas, live_bytes, evictable_bytes in reply.holdings:
                    counts.setdefault(name, {}).setdefault(tuple(replicas), {})[member] = (live_bytes, evictable_bytes)
        found: dict[SizeLimit, Measure] = {}
        for limit in limits:
            if limit in roomy:
                found[limit] = Measure(estimates[limit.name])
            else:
                found[limit] = compare_replicas(counts.get(limit.name, {}), abstentions, self._ports.number, unreached)
                found[limit].histograms = histograms.get(limit.name, [])
                await pause(self._ports, 0)
        return found

    async def _collect(self, question: HoldingsAsk) -> Answers:
        """Return the replies of this node and of all usable members."""
        own = self._ports.number
        own_reply = await self._answer(question)
        has_changed = own_reply != self._replies.get(own)
        others = list(filter(self._peers.usable, self._view.other_numbers))
        members = {own, *others}
        if self._resting_polls and not has_changed and question == self._question and members == self._replies.keys():
            self._resting_polls -= 1
            return self._replies
        self.wake()
        wakes = self._wakes
        ask = partial(with_request_id, replace(question, has_changed=has_changed))
        found = await answers(self._peers, others, ask, TIMEOUT_MS)
        replies = {own: own_reply} | {member: replace(reply, id=0) for member, reply in found.items()}
        if wakes == self._wakes and replies == self._replies:
            self._resting_polls = _RESTING_POLLS_MAX
        self._question = question
        self._replies = replies
        return replies

    async def _answer_peer(self, ask: HoldingsAsk) -> HoldingsReply:
        if ask.has_changed:
            if self._resting_polls:
                for listener in self.on_rest_ended:
                    listener()
            self.wake()
        return await self._answer(ask)

    async def _answer(self, ask: HoldingsAsk) -> HoldingsReply:
        view = self._view
        if not view.serves or view.version != ask.ring_version:
            return HoldingsReply(ask.id, Status.NOT_READY)
        is_applied = bool(ask.age_ms_max) or await self._storage.tails.applied(ALL_BUCKETS)
        sums = await self._sizes.own_sums(ask.age_ms_max)
        awaits_hints = any(map(self._peers.connected, self._bootstrap.peers_with_hints))
        is_writable = self._peers.usable(self._ports.number)
        if awaits_hints or not (is_applied and is_writable) or view.version != ask.ring_version:
            return HoldingsReply(ask.id, Status.NOT_READY)
        reply = HoldingsReply(ask.id, Status.OK, abstentions=self._abstentions(sums.recounting))
        compared = set(ask.compared)
        for name, holdings in sums.holdings.items():
            held = [(replicas, one) for replicas, one in holdings.items() if self._ports.number in replicas]
            if name in compared:
                reply.holdings.extend(
                    [(name, list(replicas), one.live_bytes, one.evictable_bytes) for replicas, one in held]
                )
            else:
                reply.shares.append((name, sum([one.live_bytes // len(replicas) for replicas, one in held])))
        return replace(reply, histograms=self.own_histograms(), unreached=len(self._peers.unusable()))

    def _abstentions(self, recounting: set[int]) -> list[list[int]]:
        own = self._ports.number
        incomplete = recounting.union(self._bootstrap.partitions)
        if not incomplete and self._view.ring.transition is None:
            return []
        found = {
            placement.all_replicas
            for bucket in self._view.listed(ALL_BUCKETS)
            for partition, placement in enumerate(bucket.placements)
            if partition in incomplete or not (placement.coordinates or own in placement.copies)
        }
        return sorted([list(replicas) for replicas in found if own in replicas])


def _is_roomy(limit: SizeLimit, measure: Measure) -> bool:
    """`maxmemory` is always compared, because `INFO` shows its measure."""
    return limit.name != ALL_DATABASES and measure.live_bytes < _COMPARED_SHARE_MIN * limit.size_bytes
