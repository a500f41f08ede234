"""The coordinator's steps around a write that *takes* data: removes it, and returns it to a client.

Before the write, it sends the data in a *prepare* to the client's node, the *origin node*
(`node.available.leases.origin_nodes`). Afterwards, if an earlier take's outcome is unknown, it lists the data in a
*take record* (`values.crdt.takes`).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.gossip.answers import Answers, GatherOperation
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import Record
from quorate.interface.store import KEEPS_CHANGING
from quorate.node.available.leases.in_doubt import PreparedTake
from quorate.node.available.leases.lease_rules import Refusal
from quorate.node.available.leases.messages import TakePrepare
from quorate.node.available.leases.quorum_lease import LEASE_LOST_FAILURE, QuorumLease, region_replicas, take_replicas
from quorate.node.available.leases.service import Leases
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.values.crdt.taken_versions import TakeTracker, take_record_of
from quorate.values.crdt.takes import Take, TakeRecord
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import EXCHANGE, guards_whole_key
from quorate.values.leased_writes import is_part_of_move, takes_data
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.requests import CommitHeld, OriginNode

PREPARES_MAX: Final = 3
"""The most prepares that the coordinator sends for one request. Each announces the data that the request will remove.
If that data keeps changing, the request fails and removes nothing.
"""

_NO_ORIGIN_FAILURE: Final = Failure(
    "unavailable", "the client's node did not answer the key's coordinator, and nothing was removed; try again"
)

_PlannedTake = tuple[tuple[Outcome, ...], Take]
"""The outcomes of a request, and the versions that it removes."""


class Handover:
    """Sends the prepares before one write, and stores the take records after it."""

    def __init__(self, leases: Leases, key: bytes, lease: QuorumLease | None) -> None:
        """`lease` is None if the write serves only moves such as RENAME, because `move_locks` holds their leases."""
        self._leases = leases
        self._key = key
        self._lease = lease
        self._first_region_session = leases.first_region.sessions.get(key)
        self.prepares = Prepares(leases, key)
        self._take_tracker: TakeTracker | None = None
        self._takes_by_request: dict[WaitingChanges, Take] = {}
        self._vague_requests: list[WaitingChanges] = []
        self._has_dropped_request = False
        """True if a request was dropped from the write, and its prepare may already have been sent.
        """

    def reset(self) -> None:
        """Discard the tracked removals, because the write is about to be computed again."""
        self._take_tracker, self._takes_by_request, self._vague_requests = None, {}, []

    def begin(
        self,
        write: ElementWrite,
        record: Record | None,
        incremental: IncrementalWrite | None,
        requests: Sequence[WaitingChanges],
    ) -> None:
        """Start tracking which versions of `record` the requests remove. Call this before applying them to `write`."""
        self._has_dropped_request = self.prepares.covers_dropped_request(requests)
        if any(one.request.origin_node is not None or any(self._take_records_needed(one)) for one in requests):
            self._take_tracker = TakeTracker(
                write.event, record, incremental.spans if incremental and write.precomputed else None
            )

    def allows(self, requests: Sequence[WaitingChanges]) -> bool:
        """True if the write may be stored now. If not, the caller must first announce the data to be removed, with
        `Prepares.send`.
        """
        self._record_takes(requests)
        is_allowed = self.prepares.allow(requests, self._takes_by_request)
        if self._lease is not None:
            self._lease.is_in_doubt = self.prepares.has_undelivered_data(())
        return is_allowed

    async def end(self, requests: list[WaitingChanges], timeout_ms: int) -> None:
        """Store any required take records after the write. If that fails, those requests end as unknown."""
        self._record_takes(requests)
        node, is_in_doubt = self._leases.node, self.prepares.has_undelivered_data(requests)
        if self._lease is not None:
            self._lease.is_in_doubt = is_in_doubt
        if self._first_region_session is not None:
            self._first_region_session.is_in_doubt |= is_in_doubt
        placement = node.view.placement_of(self._key)
        sides, due = list(region_replicas(placement)), dict[WaitingChanges, TakeRecord]()
        for one in requests:
            here, first = self._take_records_needed(one)
            take_record = self._take_record(one) if here or first else None
            if take_record is None:
                continue
            if first and self._first_region_session is not None:
                self._first_region_session.take_records.append(take_record)
            elif first:
                here, sides = True, take_replicas(placement)
            if here:
                due[one] = take_record
        if due and not await self._leases.take_records.store(self._key, list(due.values()), sides, timeout_ms):
            for one in due:
                one.outcome = LEASE_LOST_FAILURE

    def _record_takes(self, requests: Sequence[WaitingChanges]) -> None:
        tracker, self._take_tracker = self._take_tracker, None
        for one in requests:
            if tracker is not None and type(one.outcome) is tuple:
                self._takes_by_request[one], is_vague = tracker.next(one.request.changes, one.outcome)
                # The changes of a key transaction that replaces its key do not show which values its client gets.
                is_vague = is_vague or (type(one.request) is CommitHeld and guards_whole_key(one.request.changes[0]))
                self._vague_requests += [one] * is_vague

    def _take_record(self, one: WaitingChanges) -> TakeRecord | None:
        take_record = (
            take_record_of(self._takes_by_request[one], one in self._vague_requests)
            if one in self._takes_by_request
            else None
        )
        return None if take_record is None else replace(take_record, origin_node=one.request.origin_node)

    def _take_records_needed(self, one: WaitingChanges) -> tuple[bool, bool]:
        """Return two flags: whether the request needs a take record in this region, and whether it needs one in
        the key's first region."""
        leases, changes = self._leases, one.request.changes
        is_move = is_part_of_move(changes)
        if is_move and one.request.origin_node is not None:  # `InDoubtTake` stores the take record itself.
            return False, False
        has_lease = self._lease is not None and self._lease.is_held and self._lease.needs_take_records
        here = self._has_dropped_request or (leases.locks.needs_take_records(self._key) if is_move else has_lease)
        is_exclusive = is_move or takes_data(changes) or one.has_first_region_lease
        if not is_exclusive or not leases.node.view.placement_of(self._key).first_sides:
            return here, False
        return here, self._first_region_session is None or self._first_region_session.lease.needs_take_records


class Prepares:
    """Announces the data that one write will remove to the requests' origin nodes, and tracks their answers."""

    def __init__(self, leases: Leases, key: bytes) -> None:
        self._node = leases.node
        self._pending_takes = leases.pending_takes
        self._key = key
        self._sent_by_origin: dict[OriginNode, _PlannedTake] = {}
        self._accepted_by_origin: dict[OriginNode, _PlannedTake] = {}
        self._prepare_counts: dict[OriginNode, int] = {}
        self._due_prepares: dict[OriginNode, tuple[WaitingChanges, _PlannedTake]] = {}

    def allow(self, requests: Sequence[WaitingChanges], takes: Mapping[WaitingChanges, Take]) -> bool:
        """True if each request's origin node has accepted a prepare for exactly the data that the request removes.
        Otherwise the caller must call `send`."""
        for one in requests:
            origin_node = one.request.origin_node
            if origin_node is None or not _removes_data(one):
                continue
            planned_take = (one.outcome, takes[one])
            if self._accepted_by_origin.get(origin_node) == planned_take:
                continue
            self._sent_by_origin[origin_node] = planned_take
            is_here = origin_node.member == self._node.ports.number
            if is_here and self._pending_takes.accept(
                origin_node, PreparedTake(*planned_take, self._granting_replica_sets())
            ):
                self._accepted_by_origin[origin_node] = planned_take
            else:
                self._due_prepares[origin_node] = one, planned_take
        return not self._due_prepares

    @property
    def are_due(self) -> bool:
        """True if some prepares must still be sent before the write may be stored."""
        return bool(self._due_prepares)

    def covers_dropped_request(self, requests: Sequence[WaitingChanges]) -> bool:
        """True if a prepare may have been sent for a request that is no longer among `requests`."""
        return bool(self._sent_by_origin) and not self._sent_by_origin.keys() <= {
            one.request.origin_node for one in requests
        }

    def has_undelivered_data(self, done: Sequence[WaitingChanges]) -> bool:
        """True if some data that was announced for removal may not have reached its client. That is the case if its
        request is not among the finished requests `done`, or ended with another outcome.
        """
        outcomes = {one.request.origin_node: one.outcome for one in done}
        return any(
            outcomes.get(origin_node) != planned_take[0] for origin_node, planned_take in self._sent_by_origin.items()
        )

    def send(self, timeout_ms: int, done: Callable[[Refusal | None], None]) -> None:
        """Send the prepares that have not been accepted yet. `done` receives the requests that must fail, with their
        error, or None. The caller then recomputes the write for the remaining requests."""
        peers, counts = self._node.peers, self._prepare_counts
        if spent := [
            one for origin_node, (one, _) in self._due_prepares.items() if counts.get(origin_node, 0) >= PREPARES_MAX
        ]:
            self._due_prepares = {}
            done((spent, KEEPS_CHANGING))
            return

        def on_answers(answers: Answers) -> None:
            due, self._due_prepares = self._due_prepares, {}
            for answer in answers.values():
                for origin_node in answer.accepted:
                    if origin_node in due:
                        self._accepted_by_origin[origin_node] = due.pop(origin_node)[1]
                        counts[origin_node] = counts.get(origin_node, 0) + 1
            silent = [one for one, _ in due.values()]
            done((silent, self._node.load.count_failed_put(_NO_ORIGIN_FAILURE)) if silent else None)

        way_ms = peers.patience_ms([origin_node.member for origin_node in self._due_prepares])
        gather = GatherOperation(peers, timeout_ms + way_ms, on_answers)
        gather.send(self._build_prepares(gather.id))

    def _build_prepares(self, number: int) -> dict[int, TakePrepare]:
        prepares: dict[int, TakePrepare] = {}
        for origin_node, (_, (outcomes, take)) in self._due_prepares.items():
            if origin_node.member != self._node.ports.number:
                sides = [list(side) for side in self._granting_replica_sets()]
                prepare = prepares.setdefault(origin_node.member, TakePrepare(number, [], [], sides))
                prepare.takes.append((origin_node, outcomes))
                prepare.versions.append(take)
        return prepares

    def _granting_replica_sets(self) -> list[tuple[int, ...]]:
        return take_replicas(self._node.view.placement_of(self._key))


def _removes_data(one: WaitingChanges) -> bool:
    """True if the request removes data. Even a GETDEL that returns nothing may remove data: an expired value."""
    changes = one.request.changes
    return takes_data(changes) and type(one.outcome) is tuple and (changes[0].action == EXCHANGE or any(one.outcome))
