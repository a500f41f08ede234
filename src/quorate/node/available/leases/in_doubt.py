"""Resolves a pop or GETDEL that failed after its coordinator had reported the data to remove (the *prepare*).

The client's node, or *origin node*, locks the key (`node.available.leases.move_locks`) and removes that data. It then
reads from the *take records* what other clients have received, and returns the rest of the data to its own client
(`values.crdt.takes`). Every step is idempotent.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.base.limits import TAKE_IN_DOUBT_MS_MAX
from quorate.dynamo.requests import Outcome, PutResult
from quorate.dynamo.ring.transition import StagedRing
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.interface.store import TAKEN_BY_ANOTHER
from quorate.net.waits import Wait, pause
from quorate.node.available.leases.quorum_lease import ReplicaSets, take_replicas
from quorate.node.available.leases.take_records import TakeRecords, TakeRecordsLost
from quorate.node.common.context import NodeContext
from quorate.values.crdt.takes import Take, TakeRecord, is_known, removal_of, rivals_of, unclaimed_share_of
from quorate.values.elements.changes import EXCHANGE, LOCK_SOURCE, RELEASE, Change
from quorate.values.requests import ChangeElements, OriginNode

_RETRY_PAUSE_MS: Final = 20
_RETRY_PAUSE_MAX_MS: Final = 500
_TAKE_RECORD_TIMEOUT_MS: Final = 500
_TWO_PLANS_VERSIONS: Final = 6
"""Two membership changes take at least this many ring versions. If the ring has advanced that far, this node may have
missed one of the key's replica sets."""
_CLIENT_DISCONNECTED: Final = Failure(
    "unknown", "the client has disconnected, and the key may or may not have been deleted"
)

HasClientLeft = Callable[[], bool]
"""Returns True once the client no longer waits for its reply."""


class PreparedTake(NamedTuple):
    """What the coordinator reports before a pop or GETDEL: the planned reply, and the versions that it will remove."""

    outcomes: tuple[Outcome, ...]
    take: Take
    sides: ReplicaSets
    """The replica sets that granted the coordinator its leases."""


@dataclass
class TakeAttempt:
    """One attempt at a pop or GETDEL, at its origin node. `since_ms` is when the attempt began, and `ring` is the ring
    at that time."""

    request: ChangeElements
    has_left: HasClientLeft
    since_ms: float
    ring: StagedRing
    prepared: PreparedTake | None = None
    """The coordinator's latest report of what this attempt will remove, if any."""


class _OutcomeUndecidable(Exception):
    """Raised if no retry can determine the outcome of the pop or GETDEL."""


class InDoubtTake:
    """Finds the outcome of one pop or GETDEL that failed after its prepare. It runs on the client's node."""

    def __init__(self, node: NodeContext, take_records: TakeRecords, attempt: TakeAttempt) -> None:
        request, prepared = attempt.request, attempt.prepared
        assert request.origin_node is not None and prepared is not None
        self._node = node
        self._take_records = take_records
        self._attempt = attempt
        self._request = request
        self._origin: OriginNode = request.origin_node
        self._outcomes = prepared.outcomes
        self._take = prepared.take
        self._removal = removal_of(prepared.take)
        partition = node.place(node.view.bucket(request.bucket), request.bucket, request.key)[0]
        self._key = storage_key(partition, request.bucket, request.key)
        self._replica_sets = dict.fromkeys(prepared.sides)
        """Every replica set that may have received take records since the request began."""

    async def resolve(self) -> PutResult | Failure | None:
        """Return the reply for the client, or None if the outcome stays unknown."""
        ports, attempt = self._node.ports, 0
        while ports.clock.monotonic_ms() < self._attempt.since_ms + TAKE_IN_DOUBT_MS_MAX:
            if self._is_abandoned():
                return _CLIENT_DISCONNECTED
            attempt += 1
            token = ports.rng.below(2**53)
            try:
                lock = await self._write_changes((Change(LOCK_SOURCE, b"", token),))
                result = await self._complete_removal(attempt) if isinstance(lock, PutResult) else None
            except _OutcomeUndecidable, TakeRecordsLost:
                await self._release_lock(token)
                return None
            if await self._release_lock(token) and result is not None:
                return result
            await pause(ports, min(_RETRY_PAUSE_MS * attempt, _RETRY_PAUSE_MAX_MS))
        return None

    async def _complete_removal(self, attempt: int) -> PutResult | Failure | None:
        """Complete the removal, and return the data that no other client has received. Returns None if the caller must
        try again.
        """
        if self._is_abandoned() or (self._removal and not await self._remove_prepared_data()):
            return None
        take_records, placement = self._take_records, self._node.view.placement_of(self._key)
        sides = take_replicas(placement)
        self._replica_sets.update(dict.fromkeys(sides))
        names = [change.name for change in self._removal]
        found = await take_records.read(
            self._key, names, self._attempt.since_ms, list(self._replica_sets), self._possible_replicas()
        )
        if found is None:
            return None
        rivals = rivals_of(self._origin, found)
        outcomes, ranges = unclaimed_share_of(self._request.changes, self._outcomes, self._take, rivals)
        if ranges and any(one.is_vague for one in rivals):
            raise _OutcomeUndecidable
        if not await take_records.store(
            self._key, [TakeRecord(ranges, self._origin, attempt)], sides, _TAKE_RECORD_TIMEOUT_MS
        ):
            return None
        return TAKEN_BY_ANOTHER if outcomes is None else PutResult(EMPTY_CONTEXT, 0, outcomes)

    def _is_abandoned(self) -> bool:
        """True if the request is a GETDEL whose client has left. Its removal is then not completed, because no client
        would receive the value."""
        return self._request.changes[0].action == EXCHANGE and self._attempt.has_left()

    def _possible_replicas(self) -> tuple[int, ...]:
        """Return the nodes that may hold take records under a ring that this node missed: all members since the
        request began. Empty if it cannot have missed a change of replicas."""
        before, now = self._attempt.ring, self._node.view.ring
        if now.version < before.version + _TWO_PLANS_VERSIONS:
            return ()
        return (*[one.number for one in before.members], *range(before.last_number + 1, now.last_number + 1))

    async def _remove_prepared_data(self) -> bool:
        """Remove the prepared data. Returns True once a majority has stored both the original write and the removal, so
        that the data cannot reappear."""
        result = await self._write_changes(self._removal)
        if isinstance(result, Failure):
            return result.kind == "wrong type"  # The key now has another type, so the data is gone.
        return is_known(self._take, result.context.clock)

    async def _write_changes(self, changes: tuple[Change, ...]) -> PutResult | Failure:
        """Write `changes` to the key. Raises `_OutcomeUndecidable` if no retry can succeed."""
        view = self._node.view
        if view.bucket_of(self._key).uses_consensus or view.is_retired(self._key):
            raise _OutcomeUndecidable
        result = await self._send_put(changes)
        if isinstance(result, Failure) and result.kind == "caller":
            raise _OutcomeUndecidable
        return result

    async def _release_lock(self, token: int) -> bool:
        """Release the key's lock. Returns True if the lock was still held."""
        result = await self._send_put((Change(RELEASE, b"", token),))
        return isinstance(result, PutResult) and bool(result.outcomes[0])

    def _send_put(self, changes: tuple[Change, ...]) -> Wait[PutResult | Failure]:
        request = ChangeElements(self._request.bucket, self._request.key, changes, origin_node=self._origin)
        return Wait(partial(self._node.put, request))
