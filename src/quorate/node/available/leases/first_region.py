"""Makes commands that *take* data (remove it and return it to a client) mutually exclusive across regions.

Each region grants its own leases (`replica.lease_table`). So pops, GETDEL, moves and GETSET of a counter also acquire a
`TAKE` lease in the *first region* that stores the key. A holder in another region reads a majority of the first
region's replicas, runs the command in its own region, and replies when a majority in the first region has stored the
result. So each holder sees the writes of all earlier ones. Other writes of the key never wait for this.

Requiring a majority in every region would let one isolated region stop the others. Forwarding the command to the first
region would not work either: it would miss the client's own writes, and could race with appends in the client's region.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.admission.limit import Limit
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_WAITING_MAX
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.write_flags import FLAG_MAJORITY
from quorate.metadata.placement.regions import format_region
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause, run, together
from quorate.node.available.leases.quorum_lease import (
    ASK_AGAIN_MS,
    LEASE_LOST_FAILURE,
    Grantor,
    QuorumLease,
    are_majorities,
    confirmation_wait_ms,
    first_region_replicas,
    no_majority_failure,
)
from quorate.node.available.leases.take_records import TakeRecords
from quorate.node.common.regions.messages import FarWrite
from quorate.node.common.writes.key_queues import WaitingChanges, WaitingRequest
from quorate.replica.lease_table import HOLD_MS, TAKE
from quorate.storage.commit_queue import no_waiter
from quorate.values.crdt.takes import TakeRecord
from quorate.values.leased_writes import may_read_and_reset
from quorate.values.requests import ChangeElements

LEASE_SHARING_MS: Final = 100
"""After a lease is acquired, further commands for the same key can share it for this long."""
LEASE_LINGER_MS: Final = 20
"""If a lease took at least this long to acquire, the node keeps it this long after the reply. A pop that lost a race
can then retry without acquiring the lease again.
"""

_QUEUE_FULL_FAILURE: Final = Failure("overloaded", "too many pops are waiting for this key; try again later", [], 100)


def _distant_replica_sets(placement: Placement) -> list[tuple[int, ...]]:
    """The first region's replica sets, except those that a write in this region waits for anyway."""
    return [side for side in placement.first_sides if side not in (placement.read_replicas, *placement.sides)]


class FirstRegionSession:
    """The period in which this node holds a `TAKE` lease. It begins by reading the key from the first region, and ends
    by writing the key back there."""

    def __init__(self, region: FirstRegion, key: bytes, hold_ms: int = HOLD_MS) -> None:
        self.lease = QuorumLease(region.grantor, key, TAKE, hold_ms, first_region_replicas)
        self._first_region = region
        self._node = region.grantor.node
        self._key = key
        self._ends_ms = 0.0
        self.take_records: list[TakeRecord] = []
        """The data that this session's writes have removed (`values.crdt.takes`), to be stored in the first region."""
        self.is_in_doubt = False
        """True if a pop or GETDEL in this session may have removed data that its client has not received."""

    def use_for_writes(self, are_pops: bool) -> None:
        """Run this node's writes of the key under this session's lease. Set `are_pops` for pops and GETDELs. Their
        outcome is unknown if the lease is lost (`node.available.leases.origin_nodes`).
        """
        self.lease.is_in_doubt = are_pops
        self._first_region.sessions[self._key] = self

    async def begin(self, timeout_ms: int) -> Failure | None:
        """Acquire the lease, and merge what earlier holders have written into this node's record."""
        node, lease = self._node, self.lease
        self._ends_ms = node.ports.clock.monotonic_ms() + timeout_ms
        while True:
            await lease.wait_acquire(self._left_ms())
            if not lease.is_held:
                return lease.refusal or self.unreachable_failure()
            placement, version = self._placement(), node.view.version
            if not placement.first_sides or placement.first_sides[0] == placement.read_replicas:
                return None
            body = await self._read_majority(placement.first_sides[0])
            if body is not None and self._store_record(body):
                return None
            if version == node.view.version or self._left_ms() <= 1:
                lease.release()
                return self.unreachable_failure()

    async def end(self, timeout_ms: int) -> bool:
        """Copy the key to the first region, and end the lease. Returns False if a later holder of the lease may not see
        the write.
        """
        lease = self.lease
        self._stop_using()
        self._ends_ms = self._node.ports.clock.monotonic_ms() + timeout_ms
        is_stored = await self._write_back() and await self._store_take_records()
        if not (is_stored and lease.is_held and lease.overlaps_current_ring()):
            lease.release()
            return False
        lease.is_in_doubt = self.is_in_doubt
        return await lease.wait_end(self._left_ms())

    async def _write_back(self) -> bool:
        """Copy the key's record from a majority of this region to the first region, retrying if the ring changes."""
        ports = self._node.ports
        while (is_stored := await self._write_back_once()) is None and self._left_ms() > ASK_AGAIN_MS:
            await pause(ports, ASK_AGAIN_MS)
        return bool(is_stored)

    def release(self, has_taken: bool = True) -> None:
        """Give up the lease. Pass `has_taken=False` if no write of this session has removed data."""
        self._stop_using()
        self.lease.is_in_doubt &= has_taken or self.is_in_doubt
        self.lease.release()

    def _stop_using(self) -> None:
        if self._first_region.sessions.get(self._key) is self:
            del self._first_region.sessions[self._key]

    async def _store_take_records(self) -> bool:
        sides, records = first_region_replicas(self._placement()), self.take_records
        return not records or await self._first_region.take_records.store(self._key, records, sides, self._left_ms())

    async def _read_majority(self, side: tuple[int, ...]) -> bytes | None:
        """Merge this node's record with those of a majority of the replica set `side`. None if too few answer."""
        node, own = self._node, self._node.ports.number
        if not self._placement().stores:
            return None
        members = tuple(dict.fromkeys((own, *side)))
        placement = Placement(own, members, members, ())
        r = majority(len(side)) + (own not in side)
        get = node.new_get(node.view.bucket_of(self._key), placement, self._key, r, self._left_ms())
        get.is_far = own not in side
        result: GetResult | Failure = await Wait(get.start)
        knowing = [member for member in get.tally.answers if member not in get.tally.incomplete]
        is_current = not isinstance(result, Failure) and get.version == node.view.version
        return get.merged if is_current and are_majorities([side], knowing) else None

    def _store_record(self, body: bytes) -> bool:
        node = self._node
        try:
            if body:
                node.storage.merge(self._key, body, node.view.bucket_of(self._key), no_waiter, None)
        except StorageError:
            return False
        return True

    async def _write_back_once(self) -> bool | None:
        """Make one attempt at `_write_back`. Returns None if the ring has changed in the meantime."""
        node, placement = self._node, self._placement()
        view = node.view
        version, bucket = view.version, view.bucket_of(self._key)
        sides = _distant_replica_sets(placement)
        if not sides:
            return True
        body = await self._read_majority(placement.read_replicas)
        if not body or bucket.uses_consensus:
            return None if version != view.version else body == b""

        for side in sides:
            status = await self._send_to_one_replica(side, body, version)
            if status != Status.OK:
                return None if status == Status.STALE_RING or version != view.version else False
        return True

    async def _send_to_one_replica(self, side: tuple[int, ...], body: bytes, version: int) -> int:
        """Send the record `body` to one replica in `side`, trying reachable ones first. Returns the status."""
        peers = self._node.peers
        for member in sorted(side, key=lambda one: not peers.usable(one)):
            left_ms = self._left_ms()
            write = partial(FarWrite, remaining_ms=left_ms, ring_version=version, key=self._key, body=body)
            reply = await answer(peers, member, partial(write, flags=FLAG_MAJORITY), left_ms)
            if reply is not None and reply.status in (Status.OK, Status.STALE_RING):
                return int(reply.status)
        return Status.FENCED

    def unreachable_failure(self, is_reset: bool = False) -> Failure:
        placement = self._placement()
        side = (placement.first_sides or (placement.read_replicas,))[0]
        region = self._node.view.region_of.get(side[0])
        where = "" if region is None else f" in {format_region(region)}"
        return no_majority_failure(self._node, side, where, is_reset)

    def _placement(self) -> Placement:
        return self._node.view.placement_of(self._key)

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._node.ports.clock.monotonic_ms()))


class FirstRegion:
    """Runs the commands that need a lease in the first region. Commands that wait for the same key share one lease."""

    def __init__(self, grantor: Grantor, take_records: TakeRecords) -> None:
        self.grantor = grantor
        self.take_records = take_records
        self.sessions: dict[bytes, FirstRegionSession] = {}
        """The sessions in use, by storage key."""
        self._node = grantor.node
        self._waiting_by_key: dict[bytes, list[WaitingChanges]] = {}

    def submit(self, key: bytes, request: ChangeElements, w: int, limit: Limit, reply: Callable[..., None]) -> None:
        self.add(key, WaitingRequest(self._node.parts, request, w, limit, reply))

    def add(self, key: bytes, one: WaitingChanges) -> None:
        """Queue a request for the key's lease. The request must not have written anything yet."""
        is_first = key not in self._waiting_by_key
        if not is_first and len(self._waiting_by_key[key]) >= CHANGES_WAITING_MAX:
            one.answer(self._node.load.count_failed_put(_QUEUE_FULL_FAILURE))
            return
        one.hold()
        self._waiting_by_key.setdefault(key, []).append(one)
        if is_first:
            run(self._serve_waiting(key))

    async def _serve_waiting(self, key: bytes) -> None:
        clock = self._node.ports.clock
        try:
            while asking := [one for one in self._waiting_by_key[key] if not one.answered]:
                self._waiting_by_key[key] = asking.copy()
                session, began_ms = FirstRegionSession(self, key), clock.monotonic_ms()
                if failure := await session.begin(self._left_ms(asking)):
                    for one in asking:
                        needs_advice = failure.kind == "unavailable" and may_read_and_reset(one.request.changes)
                        refusal = session.unreachable_failure(is_reset=True) if needs_advice else failure
                        one.answer(self._node.load.count_failed_put(refusal))
                else:
                    await self._serve_in_session(key, session, clock.monotonic_ms() - began_ms >= LEASE_LINGER_MS)
        except Exception:  # A bug must not block later commands for this key.
            del self._waiting_by_key[key]
            raise
        del self._waiting_by_key[key]

    async def _serve_in_session(self, key: bytes, session: FirstRegionSession, was_slow: bool) -> None:
        ports = self._node.ports
        closes_ms = ports.clock.monotonic_ms() + LEASE_SHARING_MS
        written: list[WaitingChanges] = []
        session.use_for_writes(True)
        while True:
            requests, self._waiting_by_key[key] = [one for one in self._waiting_by_key[key] if not one.answered], []
            await together([Wait[None](partial(self._run_in_region, key, one)) for one in requests])
            session.is_in_doubt |= any(_may_be_in_doubt(one.outcome) for one in requests)
            written += requests
            retry_ends_ms = min(closes_ms, ports.clock.monotonic_ms() + LEASE_LINGER_MS)
            if not was_slow or not any(one.answered for one in requests):
                break
            while not self._waiting_by_key[key] and ports.clock.monotonic_ms() < retry_ends_ms:
                await pause(ports, ASK_AGAIN_MS)
            if not self._waiting_by_key[key] or ports.clock.monotonic_ms() >= closes_ms:
                break
        served = [one for one in written if not one.answered]
        lasted = bool(served) and await session.end(confirmation_wait_ms(self._node, [one.limit for one in served]))
        session.release(any(isinstance(one.outcome, PutResult) and _has_removed_data(one.outcome) for one in written))
        for one in served:
            one.answer(one.outcome if lasted else LEASE_LOST_FAILURE)

    def _run_in_region(self, key: bytes, one: WaitingChanges, done: Callable[[None], None]) -> None:
        """Run the request in this region. If it fails or removes no data, answer it without waiting for the key to be
        copied to the first region.
        """

        def on_result(result: PutResult | Failure) -> None:
            one.outcome = result
            if isinstance(result, Failure) or not _has_removed_data(result):
                one.answer(result)
            done(None)

        one.begun = True
        self._node.queues.submit(key, one.request, one.w, one.limit, on_result, has_first_region_lease=True)

    def _left_ms(self, requests: list[WaitingChanges]) -> int:
        return max(1, int(max([one.limit.ends_ms for one in requests]) - self._node.ports.clock.monotonic_ms()))


def _has_removed_data(result: PutResult) -> bool:
    return any(outcome not in (None, 0) for outcome in result.outcomes)


def _may_be_in_doubt(result: PutResult | Failure) -> bool:
    return isinstance(result, Failure) and result.kind not in ("caller", "wrong type")
