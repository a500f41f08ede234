"""Asks only as many members as *cover* a query: together they are r replicas of each partition.

With three hosts and r = 2, those are the workers of two hosts. The *spare* members are asked if an answer is late or
incomplete.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import isqrt
from typing import Final

from quorate.dynamo.gossip.answers import Answers, GatherOperation
from quorate.dynamo.ring.preference import Replicas
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.net.messages import PeerMessage
from quorate.node.common.context import NodeContext

SPARE_ENTRIES: Final = 16
"""Each member is asked for this many entries beyond its proportional share of a page, and two standard deviations.
One member with more entries than it was asked for costs another request to all."""


class Layout:
    """Where the `wanted` partitions of a bucket are read. Thousands of partitions have only a few sets of replicas."""

    def __init__(self, bucket: BucketView, wanted: range) -> None:
        self.r = bucket.r
        self.partition_count = len(wanted)
        self.partitions_by_group: dict[Replicas, list[int]] = {}
        self.partitions_by_member: dict[int, list[int]] = {}
        for partition in wanted:
            replicas = bucket.placements[partition].read_replicas
            self.partitions_by_group.setdefault(replicas, []).append(partition)
            for member in replicas:
                self.partitions_by_member.setdefault(member, []).append(partition)


class Layouts:
    """Caches the layouts of whole buckets, until the ring changes."""

    def __init__(self) -> None:
        self._cached: dict[tuple[Placement, int], Layout] = {}

    def of(self, bucket: BucketView, wanted: range) -> Layout:
        if len(wanted) < len(bucket.placements):
            return Layout(bucket, wanted)
        # Buckets that are placed alike share their `Placement` objects, so any of those identifies the layout.
        key = bucket.placements[0], bucket.r
        if key not in self._cached:
            self._cached[key] = Layout(bucket, wanted)
        return self._cached[key]

    def on_ring(self) -> None:
        self._cached.clear()


def share_of(limit: int, partitions: int, partition_count: int) -> int:
    """Return how many entries of a page of `limit` to ask from a member with so many of the `partitions`."""
    expected = limit * partitions // partition_count
    return min(limit, expected + 2 * isqrt(expected) + SPARE_ENTRIES)


def by_preference(node: NodeContext, members: Iterable[int]) -> list[int]:
    """Sort `members` by health, and then by host. Each node begins with its own host, which spreads the load."""
    own = node.ports.number
    hosts = node.view.hosts
    detector = node.peers.detector

    def rank(member: int) -> tuple[bool, bool, bool, int, bool, str]:
        is_slow = node.peers.has_stopped(member) or member in detector.slow or member in detector.bootstrapping
        is_far = not node.view.is_near(member)
        host = hosts[member]
        return member != own, is_slow, is_far, detector.farther.get(member, 0), host < hosts.get(own, ""), host

    return sorted(members, key=rank)


def spare_members(preferred: Sequence[int], groups: Iterable[Replicas], r: int) -> list[int]:
    """Return the last members of `preferred` without which each of `groups` keeps `r` replicas."""
    groups_of: dict[int, list[set[int]]] = {member: [] for member in preferred}
    for replicas in groups:
        left = groups_of.keys() & replicas
        for member in left:
            groups_of[member].append(left)
    spare = []
    for member in reversed(preferred):
        if all(len(left) > r for left in groups_of[member]):
            spare.append(member)
            for left in groups_of[member]:
                left.remove(member)
    return spare


class CoverGather(GatherOperation):
    """Collects answers until they satisfy `is_enough`, no more can arrive, or the time is up."""

    def __init__(
        self,
        node: NodeContext,
        hedge_ms: float,
        timeout_ms: float,
        is_enough: Callable[[Answers], bool],
        done: Callable[[Answers], None],
    ) -> None:
        super().__init__(node.peers, hedge_ms, done)
        self._left_ms = timeout_ms - hedge_ms
        self._is_enough = is_enough
        self._is_late = False
        self.spare_questions: Mapping[int, PeerMessage] = {}
        """The questions that have not been needed yet."""

    def on_time(self) -> None:
        if self._is_late:
            super().on_time()
            return
        self._is_late = True
        self._peers.requests.remind(self.id, self._left_ms)
        self._finish_if_complete()

    def _finish_if_complete(self) -> None:
        if self._is_late or (self.spare_questions and not self.awaited):
            if self._is_enough(self.answers):
                self.awaited.clear()
            else:
                self.awaited += [
                    one for one, question in self.spare_questions.items() if self._peers.send(one, question)
                ]
                self.spare_questions = {}
        super()._finish_if_complete()
