"""The coordinator's part in a key transaction.

The transaction runs on its client's node (`data.transactions.one_key`), and sends two requests, which both wait in the
key's queue. The first fetches this node's record. The second, the *commit*, is applied under the key's lease, and only
if the key is still as it was fetched. Otherwise it is refused with the current record, and the transaction runs again.

That check alone makes a transaction atomic. But on a busy key it would always fail. So the coordinator *holds* the
key's queue from each such reply until the commit, for a short time. Losing a hold costs only a rerun. The hold also
acquires the lease while the transaction runs, which saves a round trip.

A SET passes through no queue, and needs no lease. If SETs replace all that a refused commit has reported, the next
commit counts as done just before them, and writes nothing. That order is valid because the reported value was read
from a quorum, and the lease has excluded other transactions ever since.

Rejected: running the commands here. Scripts, long reads and tracked keys need the client's node, so there would be two
ways to run each transaction.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeGuard

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash
from quorate.base.steps import run
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Record, record_of_peer
from quorate.node.available.leases.quorum_lease import QuorumLease
from quorate.node.available.leases.service import Leases
from quorate.node.available.merging.early_steps import EarlyStep
from quorate.node.available.merging.operation import ElementOperation
from quorate.node.available.merging.put import unchanged_result
from quorate.node.available.plain.put import are_out_of_reach, witnesses_for
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.path import Path
from quorate.node.common.writes.key_queues import WaitingChanges, WaitingRequest
from quorate.values.crdt.claims import Rivals, is_claim
from quorate.values.elements.changes import CLEAR, DELETE, Change
from quorate.values.elements.elements import EXPIRY, has_data_elements
from quorate.values.expiry.strings import change_expiry
from quorate.values.key_transactions import KEY_HOLD_MS_MAX, CommitNeed, state_of
from quorate.values.plain.conditional_writes import is_overwritten
from quorate.values.plain.results import get_result
from quorate.values.request_parts import uses_hold
from quorate.values.requests import CommitHeld, FetchAndHold
from quorate.values.versions.write_rules import WriteRules

_NO_MAJORITY_TEXT: Final = (
    "a condition, a script or a pop needs a majority of the key's replicas, also inside a MULTI. Nothing was written. "
    "Check `quorate status`"
)

Done = Callable[[bytes], None]


def _shown(node: NodeContext, key: bytes, record: Record | None) -> GetResult:
    return get_result(record, key_hash(key), node.ports.clock.wall_ms(), True)


def _is_commit(one: WaitingRequest) -> TypeGuard[WaitingRequest[CommitHeld]]:
    return type(one.request) is CommitHeld


class _Hold:
    """What a transaction keeps at the coordinator from its fetch until its commit is done."""

    def __init__(self, token: int, release_queue: Done, lease: QuorumLease, began_time: int) -> None:
        self.token: Final = token
        self.release_queue: Final = release_queue
        self.lease: Final = lease
        self.began_time: Final = began_time
        """The HLC time at which the transaction got the key's queue."""
        self.acquisition: Final = EarlyStep()
        self.confirmed: GetResult | None = None
        """The value that a refused commit has read, while the lease has not been requested again."""
        self.reply_count = 0

    def end(self, key: bytes) -> None:
        self.lease.release()
        self.release_queue(key)


class KeyTransactions:
    """Serves the requests of key transactions, and holds a key's queue between them."""

    def __init__(self, path: Path[Any], leases: Leases) -> None:
        self.path: Final = path
        self.leases: Final = leases
        self._node: Final = leases.node
        self._holds: Final[dict[bytes, _Hold]] = {}

    def submit(self, put: AnyPut, request: FetchAndHold | CommitHeld) -> None:
        node = self._node
        key = put.key
        hold = self._holds.get(key)
        if hold is not None and hold.token != request.token:
            hold = None
        if type(request) is CommitHeld and request.need is CommitNeed.FIRST_REGION and put.placement.first_sides:
            if hold is not None:
                self._holds.pop(key).end(key)
            self.leases.first_region.submit(key, request, put.w, put.limit, put.reply)
        elif hold is None:
            node.queues.submit(key, request, put.w, put.limit, put.reply)
        else:
            del self._holds[key]
            self._serve_held(key, WaitingRequest(node.parts, request, put.w, put.limit, put.reply), hold)

    def serve(self, key: bytes, one: WaitingRequest, release_queue: Done) -> None:
        """Serve a `FetchAndHold` or `CommitHeld` whose turn in the key's queue has come."""
        request = one.request
        assert uses_hold(request)
        began_time = self._node.storage.new_versions.time_after(0)
        hold = _Hold(request.token, release_queue, self.leases.new_write_lease(key), began_time)
        if request.hold_ms or _is_commit(one):
            hold.lease.acquire(max(1, one.limit.left_ms()), hold.acquisition.finish)
        self._serve_held(key, one, hold)

    def _serve_held(self, key: bytes, one: WaitingRequest, hold: _Hold) -> None:
        if _is_commit(one):
            _Commit(self, key, one, hold).start()
        else:
            self.hold_and_answer(key, one, _shown(self._node, key, self._local_record(key)), hold)

    def _local_record(self, key: bytes) -> Record | None:
        storage, placement = self._node.storage, self._node.view.placement_of(key)
        try:
            if placement.coordinates:
                return storage.records.previous(key).record
            return storage.hints.held(placement.write_replicas, key)[0]
        except StorageError:
            return None  # The commit reads the other replicas, or reports the error.

    def hold_and_answer(self, key: bytes, one: WaitingRequest, found: GetResult, hold: _Hold) -> None:
        node, request = self._node, one.request
        assert uses_hold(request)
        if one.answered or not request.hold_ms:
            node.ports.scheduler.call_later(0, partial(hold.end, key))
        else:
            self._holds[key] = hold
            hold.reply_count += 1
            hold_ms = request.hold_ms + min(node.peers.detector.distance_ms(one.limit.sender), KEY_HOLD_MS_MAX)
            node.ports.scheduler.call_later(hold_ms, partial(self._end_unused_hold, key, hold, hold.reply_count))
        one.answer(PutResult(EMPTY_CONTEXT, 0, (), False, found))

    def _end_unused_hold(self, key: bytes, hold: _Hold, reply_count: int) -> None:
        if self._holds.get(key) is hold and hold.reply_count == reply_count:
            self._holds.pop(key).end(key)


class _Commit(ElementOperation):
    """Applies the changes of a transaction, if the key is as the transaction has read it."""

    def __init__(self, transactions: KeyTransactions, key: bytes, one: WaitingRequest[CommitHeld], hold: _Hold) -> None:
        super().__init__(transactions.path, transactions.leases, key, [one], hold.release_queue)
        self._transactions = transactions
        self._commit: Final = one.request
        self._hold: Final = hold
        self._changed_key: GetResult | None = None
        """The key's current value, if it differs from what the transaction has read."""
        self._overwritten: GetResult | None = None
        """What the transaction has read, if it counts as done before the SETs that have replaced that."""

    def start(self) -> None:
        lease = self._hold.lease
        self._use_lease(lease)
        self._hold.acquisition.when_finished(partial(self.advance, self._after_lease, lease))

    def _acquire_lease(self, lease: QuorumLease, timeout_ms: int) -> None:
        self._hold.confirmed = None
        super()._acquire_lease(lease, timeout_ms)

    def _apply_requests(
        self, found: PreviousRecord, rules: WriteRules, is_correctable: bool
    ) -> tuple[Record | None, int]:
        record = found.record
        shown = _shown(self._node, self._key, record)
        if state_of(shown) != self._commit.read:
            if record is not None and self._precedes_overwrites(record):
                self._overwritten = self._hold.confirmed
            else:
                self._changed_key = shown
            return None, 0
        changes = self._changes[0]
        expiry_ms = changes[1].value if len(changes) == 2 and changes[1].name == EXPIRY else None
        if record is None or has_data_elements(record.elements) or not isinstance(expiry_ms, int):
            return super()._apply_requests(found, rules, is_correctable)
        # As in `node.available.expiry.operation`, a string's new TTL is no new version.
        changed = change_expiry(record, expiry_ms, self._node.ports.clock.wall_ms(), rules.ttl_ms > 0)
        return None if changed is record else changed, found.marker

    def _precedes_overwrites(self, record: Record) -> bool:
        """True if the transaction can count as done before the SETs in `record`. A write with an id cannot, because
        its retries look for that id."""
        commit, hold = self._commit, self._hold
        must_store_id = commit.forward_id != 0 and len(commit.changes) > 1
        if hold.confirmed is None or state_of(hold.confirmed) != commit.read or must_store_id:
            return False
        is_near = self._node.view.is_near
        return self._is_current and is_overwritten(record, commit.read.version.clock, hold.began_time, is_near)

    def _finish_unchanged(self, bucket: BucketView, placement: Placement, plan: PutPlan, found: PreviousRecord) -> None:
        if self._changed_key is not None:
            # Without the lease, only a commit that needs no majority can use the value.
            is_reliable = not (self._lacks_majority and self._has_lease())
            self._hold.confirmed = self._changed_key if is_reliable else None
            self._transactions.hold_and_answer(self._key, self._requests.pop(), self._changed_key, self._hold)
        elif self._has_removed_only_own_additions():
            self._answer_requests(unchanged_result(self._key, found.record))
        else:
            super()._finish_unchanged(bucket, placement, plan, found)

    def _has_removed_only_own_additions(self) -> bool:
        """True if a commit without a new record needs no replica to confirm that the key is missing. Under a lease, the
        record may instead be missing because the lease must be renewed first."""
        if not self._unwitnessed_removals or self._has_lease():
            return False
        return self._commit.read.expiry_ms is None and self._overwritten is None

    def _go_on_without_majority(self) -> None:
        self._lacks_majority = True
        if self._commit.need is not CommitNeed.QUORUM and self._requests:
            node = self._node
            failure = node.peers.no_majority(_NO_MAJORITY_TEXT, node.view.placement_of(self._key).read_replicas)
            self._fail_requests(node.load.count_failed_put(failure))

    def _removals_lacking_replicas(self, bucket: BucketView, placement: Placement) -> list[WaitingChanges]:
        node = self._node
        one = self._requests[0]
        witnesses = witnesses_for(node, one.request, bucket, placement, self._key, one.w)
        return [one] if are_out_of_reach(node, witnesses, placement) else []

    def _is_unconfirmed(self, one: WaitingChanges) -> bool:
        commit = self._commit
        if not commit.needs_replica or self._changed_key is not None:  # A rerun on the current value may need less.
            return False
        is_absent = commit.read.expiry_ms is None
        return bool(self._unwitnessed_removals) or (is_absent and self._read_failure is not None)

    def _claims(self) -> list[WaitingChanges]:
        is_claiming = self._overwritten is None and not self._peer_records
        return self._requests if is_claiming and self._claimed_changes() else []

    def _claimed_changes(self) -> tuple[Change, ...]:
        """The increments, additions or delete whose replies no other client may get too (`values.crdt.claims`)."""
        changes = self._changes[0]
        return (
            DELETE if changes[-1].action == CLEAR else tuple([one for one in changes if one.name and is_claim((one,))])
        )

    def _is_raced(self, rivals: Rivals, message: Conflict) -> bool:
        if rivals.contest_first_reply(record_of_peer(message.held), self._claimed_changes()):
            self._withhold_replies(self._requests)
        return False

    def _answer_requests(self, result: PutResult) -> None:
        if self._overwritten is None:
            super()._answer_requests(result)
        else:  # The client has not seen the SETs, so its context must not cover them.
            run(self._end_with_lease(replace(result, context=self._overwritten.context)))

    def _end_operation(self, result: PutResult | Failure) -> None:
        for one in self._requests:
            if type(one.outcome) is tuple:
                # The client's node has the replies. It learns only whether the transaction has written.
                one.outcome = (int(len(self._changes[0]) > 1),)
        super()._end_operation(result)
