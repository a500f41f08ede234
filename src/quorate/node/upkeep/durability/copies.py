"""Counts the replicas that have a connection's writes, although it does not know their keys.

A *round* has three steps, each of which begins when the one before has ended:

1. Every member applies its consensus logs, and names the replicas for which it holds hints.
2. Each pair of replicas runs anti-entropy on the written partitions. If they agree, that takes one round trip.
3. The replicas sync their logs.

A replica then has all that its partners had. It counts if the members that it has not accounted for cannot be the only
ones with a write: they are fewer than the write's quorum, or none of them can have coordinated it.

A node runs one round at a time, for all clients that are waiting when it begins.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from itertools import combinations
from typing import Final, NamedTuple

from quorate.dynamo.quorum.put_tally import spans_hosts
from quorate.dynamo.ring.view import Placement
from quorate.interface.own_writes import OwnWrites
from quorate.net.waits import together
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.durability.responder import Responder
from quorate.node.upkeep.repair.messages import AskLogState, Reconcile, Settle

DISK_TIMEOUT_MS: Final = 1_000
"""The time limit of the first and the last step, which each take about one sync."""
EXCHANGE_TIMEOUT_MS: Final = 10_000

_Pair = tuple[int, int, int]
"""A scheme, and two of its replicas in ascending order."""


class _Shard(NamedTuple):
    """The partitions of one scheme that have the same placement."""

    scheme: int
    placement: Placement


class _Waiter(NamedTuple):
    """A connection's writes, as they were when the round began."""

    partitions: dict[_Shard, list[int]]
    quorum: int
    absent: set[int]
    """The members that were disconnected from before the first write."""
    reply: Callable[[int], None]


class _Findings(NamedTuple):
    """The result of a round."""

    hinted_by_settled: dict[int, list[int]]
    reconciled: set[_Pair]
    synced: set[int]


class CopyCounter(Component):
    """Runs the rounds, as the background task `copy-count`."""

    def __init__(self, node: NodeContext, responder: Responder) -> None:
        super().__init__(node)
        self._responder = responder
        self._replies_by_writes: dict[OwnWrites, Callable[[int], None]] = {}
        self._task = node.ports.tasks.add("copy-count", self._serve_waiting)

    def count(self, writes: OwnWrites, reply: Callable[[int], None]) -> None:
        self._replies_by_writes[writes] = reply
        self._task.wake()

    def cancel(self, writes: OwnWrites) -> None:
        self._replies_by_writes.pop(writes, None)

    async def _serve_waiting(self) -> None:
        waiting, self._replies_by_writes = self._replies_by_writes, {}
        waiters: list[_Waiter] = []
        for writes, reply in waiting.items():
            partitions = self._partitions_by_shard(writes)
            if self._count_responsive(partitions) > writes.known_copies(synced=True):
                absent = {member for member, lost_ms in self._peers.disconnected.items() if lost_ms < writes.began_ms}
                waiters.append(_Waiter(partitions, writes.quorum, absent, reply))
            else:
                reply(0)
        if waiters:
            version = self._view.version
            findings = await self._run_round(waiters, version)
            for waiter in waiters:
                counts = [self._count_holders(shard, waiter, findings) for shard in waiter.partitions]
                waiter.reply(min(counts) if self._view.is_placed_as_in(version) else 0)

    def _partitions_by_shard(self, writes: OwnWrites) -> dict[_Shard, list[int]]:
        found: dict[_Shard, list[int]] = {}
        partitions = writes.partitions()
        for scheme in dict.fromkeys([bucket.scheme for bucket in writes.buckets()]):
            if partitions is None:
                grouped = self._view.partitions_by_placement(scheme)
                found |= {_Shard(scheme, placement): grouped[placement] for placement in grouped}
                continue
            placements = self._view.placements_of(scheme)
            for partition in partitions:
                found.setdefault(_Shard(scheme, placements[partition]), []).append(partition)
        return found

    def _count_responsive(self, shards: Iterable[_Shard]) -> int:
        """The most copies that a round could confirm now."""
        counts = [sum(map(self._responder.is_responsive, shard.placement.read_replicas)) for shard in shards]
        return min(counts, default=0)

    async def _run_round(self, waiters: list[_Waiter], version: int) -> _Findings:
        ask = self._responder.ask
        wanted: dict[_Shard, set[int]] = {}
        for waiter in waiters:
            for shard, partitions in waiter.partitions.items():
                wanted.setdefault(shard, set()).update(partitions)
        members = sorted({member for shard in wanted for member in _possible_holders(shard.placement)})
        responsive = list(filter(self._responder.is_responsive, members))
        answers = await ask(responsive, partial(Settle, ring_version=version), DISK_TIMEOUT_MS)
        settled = {member: answer.hinted for member, answer in answers.items() if answer.is_settled}

        pairs = _partitions_by_pair(wanted, settled)
        outcomes = await together(
            ask([one], partial(_reconcile, version, other, scheme, sorted(partitions)), EXCHANGE_TIMEOUT_MS)
            for (scheme, one, other), partitions in pairs.items()
        )
        reconciled = {
            pair
            for pair, outcome in zip(pairs, outcomes, strict=True)
            if any(answer.is_complete for answer in outcome.values())
        }

        replicas = sorted({member for shard in wanted for member in shard.placement.read_replicas if member in settled})
        answers = await ask(replicas, partial(AskLogState, syncs=True), DISK_TIMEOUT_MS)
        return _Findings(settled, reconciled, {member for member, answer in answers.items() if not answer.has_failed})

    def _count_holders(self, shard: _Shard, waiter: _Waiter, findings: _Findings) -> int:
        """The replicas of `shard` that have synced all of the waiter's writes."""
        replicas = shard.placement.read_replicas
        holders = 0
        for replica in findings.synced.intersection(replicas):
            unknown = [
                other
                for other in replicas
                if other != replica and (shard.scheme, *sorted((replica, other))) not in findings.reconciled
            ]
            facts = (shard.placement, unknown, waiter, findings)
            holders += self._is_below_quorum(*facts) or self._has_all_coordinators(*facts)
        return holders

    def _is_below_quorum(self, placement: Placement, unknown: list[int], waiter: _Waiter, findings: _Findings) -> bool:
        """True if the `unknown` replicas and the fallbacks that may hold hints are too few to acknowledge a write."""
        known = [replica for replica in placement.read_replicas if replica not in unknown]
        holders = unknown + [member for member in placement.fallbacks if _may_hold_hint(member, known, findings)]
        return count_towards_quorum(holders, placement, self._view.hosts) < waiter.quorum

    def _has_all_coordinators(
        self, placement: Placement, unknown: list[int], waiter: _Waiter, findings: _Findings
    ) -> bool:
        """True if every node that can have coordinated a write is accounted for. A coordinator stores its writes, and
        is this node or a replica that this node was connected to, because a request is forwarded only once."""
        own = self._ports.number
        is_fallback = own not in placement.read_replicas
        has_hint = is_fallback and _may_hold_hint(own, placement.read_replicas, findings)
        return waiter.absent.issuperset(unknown) and not has_hint


def count_towards_quorum(members: Collection[int], placement: Placement, hosts: Mapping[int, str]) -> int:
    """What `members` count towards a quorum: each host once, unless the replicas themselves share hosts."""
    is_spread = spans_hosts(placement.read_replicas, hosts)
    return len({hosts.get(member) for member in members}) if is_spread else len(members)


def _possible_holders(placement: Placement) -> tuple[int, ...]:
    return (*placement.read_replicas, *placement.fallbacks)


def _may_hold_hint(member: int, replicas: Collection[int], findings: _Findings) -> bool:
    hinted = findings.hinted_by_settled.get(member)
    return hinted is None or any(replica in replicas for replica in hinted)


def _partitions_by_pair(wanted: Mapping[_Shard, set[int]], settled: Collection[int]) -> dict[_Pair, set[int]]:
    pairs: dict[_Pair, set[int]] = {}
    for shard, partitions in wanted.items():
        for one, other in combinations(sorted(filter(settled.__contains__, shard.placement.read_replicas)), 2):
            pairs.setdefault((shard.scheme, one, other), set()).update(partitions)
    return pairs


def _reconcile(version: int, peer: int, scheme: int, partitions: list[int], number: int) -> Reconcile:
    return Reconcile(number, version, peer, scheme, partitions)
