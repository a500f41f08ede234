"""Stores the target of a move such as RENAME (`data.moves`) in the other regions, before the source is removed.

A move writes the value to the target key (the *copy*), and then removes the source key. Other regions can receive these
two writes in either order. If the removal arrived alone and this region were then lost, the value would be gone. So
every region of the source's bucket must have the copy before the source is removed. If one of those regions does not
store the target's bucket, every region of the target's bucket must have the copy instead.

The node that runs the move reads the copy from a majority of its replicas, and sends it to those regions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.base.limits import BYTES_PER_MS_MIN, REQUEST_TIMEOUT_MAX_MS
from quorate.dynamo.gossip.answers import Answers, answers_until
from quorate.dynamo.quorum.messages import Read, ReadReply
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import Placement
from quorate.metadata.placement.regions import format_region
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause, run, together
from quorate.node.available.leases.quorum_lease import are_majorities
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.streamer import RangeStreamer

_DEFINITE_STATUSES: Final = (Status.OK, Status.ABSENT)
"""The statuses with which an up-to-date replica reports that it has the key, or does not."""

_BucketAndKey = tuple[bytes, bytes]
_ReplicasByRegion = dict[str, tuple[int, ...]]
"""The replicas of one key, by region."""


def begin_move(node: NodeContext, source: _BucketAndKey, target: _BucketAndKey) -> MovedCopy | Failure | None:
    """Prepare to send a move's target to the other regions. Call this before the move writes the target.

    Returns None if no other region needs the copy, and a failure if a region that needs it is unreachable.
    """
    view = node.view
    if not view.region_of or (view.bucket(source[0]).uses_consensus and view.bucket(target[0]).uses_consensus):
        return None
    copy = MovedCopy(node, _storage_key_of(node, source), _storage_key_of(node, target))
    return (copy.refusal() or copy) if copy.awaited() else None


def _storage_key_of(node: NodeContext, name: _BucketAndKey) -> bytes:
    view, (bucket, key) = node.view, name
    live = view.bucket_epochs.read_as(bucket)
    return storage_key(node.place(view.bucket(live), live, key)[0], live, key)


class MovedCopy(Component):
    """Copies the target of one move to the other regions. `source` and `target` are storage keys."""

    def __init__(self, node: NodeContext, source: bytes, target: bytes) -> None:
        super().__init__(node)
        self._source, self._target = source, target
        view, placement = node.view, self._placement()
        bucket = view.bucket_of(target)
        self.w = 0 if bucket.uses_consensus else max(bucket.w, majority(bucket.n_max))
        self._target_replicas = placement.read_replicas
        self._regions_with_copy = [] if placement.spans_regions else [view.region_of[placement.read_replicas[0]]]
        """The regions that are known to have the copy, once the move has written the target."""
        self._target_records: list[bytes] = []
        self._ends_ms = 0.0

    def awaited(self) -> _ReplicasByRegion:
        """The regions that need the copy and may lack it."""
        of_source, of_target = self._replicas_by_region(self._source), self._replicas_by_region(self._target)
        needed = of_source if all(region in of_target for region in of_source) else of_target
        return {region: of_target[region] for region in needed if region not in self._regions_with_copy}

    def refusal(self) -> Failure | None:
        """Return a failure if a region that needs the copy has no reachable majority of replicas."""
        peers = self._peers
        for region, write_replicas in self.awaited().items():
            missing = [member for member in write_replicas if not peers.usable(member)]
            if len(write_replicas) - len(missing) < majority(len(write_replicas)):
                message = (
                    f"too few of the new key's replicas in {format_region(region)} are reachable. A move needs a "
                    "majority there. Nothing was moved: try again later, or copy the data now "
                    "and remove the original later"
                )
                return peers.failure("unavailable", message, missing)
        return None

    def store(self, timeout_ms: int, reply: Callable[[Failure | None], None]) -> None:
        """Read the move's target, and store it in each region that may lack it."""
        run(self._store_in_regions(timeout_ms), reply)

    async def _store_in_regions(self, timeout_ms: int) -> Failure | None:
        ports, peers = self._ports, self._peers
        usual_ms = ports.options.request_timeout_ms + 2 * peers.patience_ms(self._placement().all_replicas)
        self._ends_ms = ports.clock.monotonic_ms() + (timeout_ms or usual_ms)
        while not self._target_records:
            self._target_records = await self._read_target()
            if not self._target_records and not await self._pause_before_retry():
                return Failure("unavailable", "a majority of the new key's replicas did not answer")
        if not timeout_ms:
            self._ends_ms += sum(map(len, self._target_records)) // BYTES_PER_MS_MIN
        while True:
            await together([Wait(partial(run, self._store_in_region(*one))) for one in self.awaited().items()])
            if not (awaited := self.awaited()):
                return None
            if not await self._pause_before_retry():
                regions = " and ".join(map(format_region, awaited))
                return Failure("unavailable", f"the new key is not yet stored in {regions}")

    async def _read_target(self) -> list[bytes]:
        """Read the target from a majority of its replicas, and return the distinct records; empty on failure.

        The copy was written to a majority, so at least one of these records includes it.
        """
        node, placement = self._node, self._placement()
        view, own, left_ms = node.view, node.ports.number, self._left_ms()
        if not are_majorities(
            [self._target_replicas], [one for one in view.names if one not in self._view.ring.stopped]
        ):
            return []  # `quorate force` has removed too many of the replicas that got the copy.
        here: Answers = {own: self._read_local_target()} if own in placement.write_replicas else {}
        read = partial(Read, remaining_ms=left_ms, ring_version=view.version, key=self._target, full=True)

        def is_enough(found: Answers) -> bool:
            knowing = [member for member, one in (here | found).items() if one.status in _DEFINITE_STATUSES]
            bootstrap = [member for member, one in (here | found).items() if one.status == Status.NOT_READY]
            is_read = are_majorities([placement.read_replicas], knowing)
            return is_read and are_majorities(placement.sides, knowing + bootstrap)

        found = await answers_until(node.ports, node.peers, placement.other_write_replicas, read, left_ms, is_enough)
        bodies = [one.body for one in (here | found).values() if one.body]
        return list(dict.fromkeys(bodies)) if is_enough(found) else []

    def _read_local_target(self) -> ReadReply:
        storage, key = self._storage, self._target
        try:
            stored = storage.records.read_written(key)
        except StorageError:
            return ReadReply(0, Status.FENCED)
        is_doubted = self._view.bucket_of(key).uses_consensus and self._node.abstention.covers(key)
        if is_doubted or key in storage.registers.syncing or storage.tails.has_key(key):
            return ReadReply(0, Status.NOT_READY)
        status = Status.NOT_READY if self._bootstrap.may_lack_writes(key) else Status.OK
        return ReadReply(0, status, 0, b"" if stored is None else stored[2])

    async def _store_in_region(self, region: str, write_replicas: tuple[int, ...]) -> None:
        others = [member for member in write_replicas if member != self._ports.number]
        send = partial(self._node.cross_region.store_on_majority, self._target)
        for body in self._target_records:
            if not await (send(body, others, self._left_ms()) if others else self._store_here(body)):
                return
        self._regions_with_copy.append(region)

    async def _store_here(self, body: bytes) -> bool:
        """Store the copy locally, because this node is the only replica in its region."""
        key, streamer = self._target, RangeStreamer(self._node.parts)
        has_pages = await self._storage.page_merges.fetched(0, key, body)
        return has_pages and await streamer.store_here(key, body, self._view.bucket_of(key))

    def _replicas_by_region(self, key: bytes) -> _ReplicasByRegion:
        """The key's replicas in each region that has not been removed by force."""
        view, stopped = self._view, self._view.ring.stopped
        write_replicas: _ReplicasByRegion = {}
        for member in view.placement_of(key).all_replicas:
            region = view.region_of.get(member, view.region or "")
            write_replicas[region] = (*write_replicas.get(region, ()), member)
        return {
            region: members for region, members in write_replicas.items() if any(one not in stopped for one in members)
        }

    def _placement(self) -> Placement:
        return self._view.placement_of(self._target)

    async def _pause_before_retry(self) -> bool:
        if self._left_ms() <= self._ports.options.retry_ms:
            return False
        await pause(self._ports, self._ports.options.retry_ms)
        return True

    def _left_ms(self) -> int:
        return min(max(1, int(self._ends_ms - self._ports.clock.monotonic_ms())), REQUEST_TIMEOUT_MAX_MS)
