"""Moves keys from one group to another while a plan changes their replicas.

In the stage READ_OLD, the groups stay as they are, and the new replicas have no vote. The plan's bootstrap copies the
stored records. The leader *copies* each new entry to a majority of the new replicas, before it replies and before it
drops the entry. So aborting the plan needs no step here.

The stage READ_NEW gives the keys to their new groups. A *former* group may still hold an undecided entry, on whose
outcome two new groups could disagree. So the former group elects a leader once more and *drains*: it decides, copies
and drops all entries from earlier terms. The new groups wait for that before they serve those keys, and so does the end
of the plan.

While `conflicts` is being changed, the leader copies to all replicas, because after the change a read may ask only one
replica.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.limits import BYTES_PER_MS_MIN, FAN_OUT_REQUESTS_MAX, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.dynamo.bulk import Lane
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import Placement
from quorate.metadata.view import NodeView
from quorate.net.waits import concurrently, pause, run
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.leader import Leader
from quorate.replica.streamer import RangeStreamer

_RETRY_MS: Final = 50


def former_voters(view: NodeView, placement: Placement) -> tuple[int, ...]:
    """The group from which the current plan has taken this partition, or () if there is none to wait for."""
    if not placement.sides or view.joint.reads_before or all(one in view.ring.stopped for one in placement.sides[0]):
        return ()
    return tuple(sorted(placement.sides[0]))


def former_groups(view: NodeView) -> list[tuple[int, ...]]:
    """Return the former groups that must hand over their log entries before the current plan ends."""
    schemes = {one.scheme for one in [view.bucket(DEFAULTS), *view.named().values()] if one.uses_consensus}
    found = {former_voters(view, placement) for placement in view.distinct_placements(schemes)}
    return sorted(found - {()})


def copy_targets(view: NodeView, key: bytes, voters: tuple[int, ...]) -> tuple[tuple[int, ...], int]:
    """The members to which the group `voters` must copy its records of `key`, and how many of them must answer."""
    bucket = view.bucket_of(key)
    placement = bucket.placement_of(key)
    if view.discards(key):
        return (), 0
    if bucket.converting:
        return placement.all_replicas, len(placement.all_replicas)
    if not placement.sides or tuple(sorted(placement.sides[1])) == voters:
        return (), 0
    living = tuple([member for member in placement.sides[1] if member not in view.ring.stopped])
    return living, min(len(placement.sides[1]) // 2 + 1, len(living))


class EntryCopier:
    """Copies one term's stable entries, in order, to the replicas that need them during a plan (`copy_targets`)."""

    def __init__(self, node: NodeContext, leader: Leader, on_progress: Callable[[], None]) -> None:
        self._node = node
        self._leader = leader
        self._on_progress = on_progress
        self._streamer = RangeStreamer(node.parts)
        self._is_running = False
        self.copied = 0
        """The number of the last entry that has been copied."""
        self.given_up: set[bytes] = set()
        """The keys that the last batch could not copy to every replica, in a bucket whose `conflicts` mode is changing.
        Their entries are dropped once a majority has them, so one full disk does not stop the whole group.
        """

    def go_on(self) -> None:
        """Start to copy the stable entries that are not copied yet, unless a copy is already running."""
        tail = self._leader.tail
        self.copied = max(self.copied, tail.floor.step)
        if not self._is_running and self.copied < tail.stable:
            self._is_running = True
            run(self._copy_all(tail.records(self.copied, tail.stable), tail.stable), self._on_copied)

    def _on_copied(self, last: int) -> None:
        self.copied, self._is_running = last, False
        self._node.ports.scheduler.call_soon(self._on_progress)

    async def _copy_all(self, records: dict[bytes, bytes], last: int) -> int:
        left, clock, given_up = list(records.items()), self._node.ports.clock, set()
        ends_ms = clock.monotonic_ms() + REQUEST_TIMEOUT_DEFAULT_MS
        while left and not self._leader.has_ended:
            chunk, left = left[:FAN_OUT_REQUESTS_MAX], left[FAN_OUT_REQUESTS_MAX:]
            done = await concurrently(self._copy(key, body) for key, body in chunk)
            if not all(done):
                left += [one for one, is_copied in zip(chunk, done, strict=True) if not is_copied]
                if clock.monotonic_ms() > ends_ms:
                    given_up.update([key for key, _ in left if self._may_give_up(key)])
                    left = [one for one in left if one[0] not in given_up]
                await pause(self._node.ports, _RETRY_MS)
        self.given_up = given_up
        return last

    def _may_give_up(self, key: bytes) -> bool:
        """True if the copy of `key` may fail without holding up the group (`given_up`)."""
        bucket = self._node.view.bucket_of(key)
        return bucket.converting and not bucket.placement_of(key).sides

    async def _copy(self, key: bytes, body: bytes) -> bool:
        node = self._node
        view, own = node.view, node.ports.number
        members, needed = copy_targets(view, key, self._leader.tail.voters)
        bucket, version = view.bucket_of(key), self._leader.term.ring_version
        if own in members:
            needed -= await self._streamer.store_here(key, body, bucket)
        others = [member for member in members if member != own]
        usable = [member for member in others if node.peers.usable(member)]
        timeout_ms = REQUEST_TIMEOUT_DEFAULT_MS + len(body) // BYTES_PER_MS_MIN
        asked = usable if len(usable) >= needed else others
        if not asked:
            return needed <= 0
        return needed <= len(await self._streamer.send(asked, key, body, bucket, version, timeout_ms, Lane.AWAITED))
