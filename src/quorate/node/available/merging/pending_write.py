"""The state of one write (*event*) of a counter or collection at its coordinator, and the computation of its record.

All messages and waiting are in `node.available.merging.operation`. A *second round* corrects a write whose
coordinator had missed earlier writes (`values.crdt.missed_writes`). A *marker* is the oldest actor that this node may
reuse (`dynamo.versions.actor`). A *lease* is a timed lock on the key, which a majority of its replicas grants
(`node.available.leases`).
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.base.errors import CallerError, WrongType
from quorate.base.failure import Failure, error_code
from quorate.base.limits import OPEN_PUT_WAITS_MAX
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.actor import ACTOR_MAX, includes_own_writes, member_of
from quorate.dynamo.versions.record import Record
from quorate.net.messages import NO_PREVIOUS
from quorate.node.available.leases.handover import Handover
from quorate.node.available.leases.lease_rules import refused_resets
from quorate.node.available.leases.quorum_lease import QuorumLease
from quorate.node.available.leases.service import Leases
from quorate.node.available.merging.early_steps import EarlyStep
from quorate.node.common.pages.incremental_writes import PRECOMPUTATIONS_MAX
from quorate.node.common.requests.path import Path
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.replica.pages.messages import PagesPush
from quorate.values.collections.long_writes import try_rebase
from quorate.values.collections.partial_records import PartialRecord, RecordWrite
from quorate.values.crdt.claims import Rivals, is_claim
from quorate.values.crdt.edit_buffer import EditBuffer
from quorate.values.crdt.missed_writes import Reply, UncorrectedWrite, apply_requests, last_writer
from quorate.values.crdt.removals import misses_target
from quorate.values.crdt.taken_versions import shows_increments
from quorate.values.elements.changes import ADD, ASSIGN, DELETE, EXCHANGE, RAISE, REQUIRE_ABSENT, Change
from quorate.values.elements.elements import EXPIRY
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.leased_writes import is_part_of_move, may_read_and_reset, needs_lease
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.layout import is_paged
from quorate.values.plain.conditional_writes import is_conditional
from quorate.values.versions.algebra import (
    resolve_last_write_wins,
    was_repeated,
    with_forward_id,
    with_nothing_deleted,
    without_nothing_deleted,
)
from quorate.values.versions.write_rules import WriteRules

MISSED_WRITES_TEXT: Final = (
    "the write is stored, but this node had missed other writes of the key, so its result is unknown"
)


class PendingWrite:
    """The requests that one write serves, and its state. `ElementOperation` inherits from this class, so that each
    write allocates only one object."""

    def __init__(
        self, path: Path[Any], leases: Leases, key: bytes, requests: list[WaitingChanges], done: Callable[[bytes], None]
    ) -> None:
        self._path = path
        self._leases = leases
        self._node = node = path.node
        self._key = key
        self._requests = requests
        self._changes: list[tuple[Change, ...]] = [one.request.changes for one in requests]
        self._on_done = done
        self._pages = node.storage.pages.of(key, may_wait=True)
        self._pages.selections = {}
        self._pages_push: PagesPush | None = None
        self._uncorrected_write: UncorrectedWrite | None = None
        """The write as it was first sent, kept in case replicas report writes that it has missed. None if it cannot be
        corrected afterwards.
        """
        self._peer_records: list[Record] = []
        """The records of the replicas that reported writes that this write has missed. Empty until the second round,
        which corrects the write.
        """
        self._corrected_claims: Sequence[WaitingChanges] = ()
        """The requests whose replies rest on the second round, so that its quorum must confirm them."""
        self._is_current = False
        """True once this node has every write that was acknowledged before the operation began."""
        self._read_failure: Failure | None = None
        self._read_records: list[Record] = []
        """The records that this node has read from others, if it is a fallback. A replica merges them into its store
        instead."""
        self._reads_all = False
        """True if a conditional write must read all usable replicas. The flag is cleared if that read fails."""
        self._usual_coordinator = 0
        """The replica that normally coordinates this key, or 0 if that is this node."""
        self._precomputation_count = self._open_put_wait_count = 0
        self._lease: QuorumLease | None = None
        self._handover: Handover | None = None
        self._early_question: EarlyStep | None = None
        """The question to the requests' senders that was sent together with a read, or a request for the lease."""
        self._replicated_digest: int | None = None
        """The digest of a record that W nodes are known to hold. That of a fallback is always `NO_PREVIOUS`."""
        self._lacks_majority = False
        """True if the write continues without a lease, or without having read a majority."""
        self._refused_resets: list[WaitingChanges] | None = None
        """The counter GETSETs to drop from this write, because they need a majority or a cross-region lease that it
        lacks."""
        self._unwitnessed_removals: list[WaitingChanges] | None = None
        """The removals that proceed although too few replicas are reachable. Each succeeds only if this node holds the
        data to remove (`values.crdt.removals`).
        """

    def _merge_records(self, found: PreviousRecord, others: list[Record]) -> PreviousRecord:
        if not others:
            return found
        record = found.record
        marker = found.marker
        for other in others:
            if record is None or not includes_own_writes(marker, record.clock, other.clock):
                marker = 0
            record = other if record is None else self._node.storage.page_merges.synced(self._key, record, other)
            if self._node.view.bucket_of(self._key).last_write_wins:
                record = resolve_last_write_wins(record, True)
        return PreviousRecord(record, marker, found.digest)

    def _apply_requests(
        self, found: PreviousRecord, rules: WriteRules, is_correctable: bool
    ) -> tuple[Record | None, int]:
        """Apply the requests to `found`. Returns the new record and its marker. Raises `Overloaded`.

        The record is None if nothing has changed, or if a step of `node.available.merging.operation`, such as a read,
        must come first. `is_correctable` is True if a second round can correct the write.
        """
        if self._handover is not None:
            self._handover.reset()
        elif (self._lease is not None and self._needs_lease()) or any(is_part_of_move(one) for one in self._changes):
            self._handover = Handover(self._leases, self._key, self._lease)
        if self._removes_nothing(found.record):
            return None, 0
        if not self._is_current and self._read_failure is None and self._needs_read(found.record):
            return None, 0
        storage = self._node.storage
        stored = None if found.digest == NO_PREVIOUS else storage.records.read(self._key)
        whole, marker = self._begin_write(found, rules, -1 if stored is None else len(stored[2]))
        write = whole.elements
        if self._handover is not None:
            self._handover.begin(write, found.record, self._pages.incremental, self._requests)
        has_increments = self._lease is not None and shows_increments(write.event)
        replies = apply_requests(write, self._changes)
        any_refused = self._set_outcomes(replies)
        if self._is_outside_lease(write.event.time):
            return None, marker
        if has_increments:
            placement = self._node.view.placement_of(self._key)
            self._refused_resets = refused_resets(placement, self._requests, self._lacks_majority)
        if self._refused_resets or self._unconfirmed_requests():
            return None, marker
        if not write.changed or (any_refused and not self._is_current and self._read_failure is None):
            return None, marker
        if self._handover is not None and not self._handover.allows(self._requests):
            return None, marker
        self._note_if_deleted(found.record, write.buffer)
        record = self._with_stored_pages(whole.result())
        if forward_id := self._first_forward_id():
            record = self._as_attempt(record, write.event.time, forward_id)
        if is_correctable and not any_refused:
            self._uncorrected_write = UncorrectedWrite(write, found.record or Record({}, []), record, replies)
        return record, marker

    def _note_if_deleted(self, old: Record | None, buffer: EditBuffer) -> None:
        if buffer.event.cleared and old is not None and buffer.is_empty():
            self._node.storage.counted_versions.add(self._key, old.clock)

    def _first_forward_id(self) -> int:
        for one in self._requests:
            if one.request.forward_id:
                return int(one.request.forward_id)
        return 0

    def _as_attempt(self, record: Record, time: int, forward_id: int) -> Record:
        """Add to the new `record` what a repeat of this SET or DEL needs to know."""
        record = with_forward_id(record, time, forward_id)
        one = next(one for one in self._requests if one.request.forward_id == forward_id)
        if one.request.changes != DELETE:
            return record
        if one.outcome == (0,):
            return with_nothing_deleted(record, forward_id)
        return without_nothing_deleted(record, forward_id)

    def _repeated_requests(self, record: Record | None) -> list[WaitingChanges]:
        """The requests to fail because another replica has served a SET or DEL in the meantime, which must not replace
        later writes. A second round runs for all requests or for none."""
        records = [record, *self._peer_records]
        named = [one for one in self._requests if one.request.forward_id]
        repeated = [one for one in named if any(was_repeated(held, one.request.forward_id) for held in records)]
        if not (repeated and self._peer_records):
            return repeated
        is_still_wanted = self._changes.count(repeated[0].request.changes) > len(repeated)
        return [] if is_still_wanted else self._requests

    def _unconfirmed_requests(self) -> Sequence[WaitingChanges]:
        """The requests to refuse because they have found nothing, although unreachable replicas may hold the data."""
        if not self._unwitnessed_removals and self._read_failure is None:
            return ()
        return [one for one in self._requests if self._is_unconfirmed(one)]

    def _is_unconfirmed(self, one: WaitingChanges) -> bool:
        changes = one.request.changes
        if not isinstance(one.outcome, tuple):
            return False
        if may_read_and_reset(changes):
            return self._read_failure is not None and one.outcome[0] is None
        return one in (self._unwitnessed_removals or ()) and misses_target(changes, one.outcome)

    def _needs_read(self, record: Record | None) -> bool:
        """True if the write must first read other replicas, because the local `record` may not show the key's current
        type.

        A put that replaces a collection normally reaches the collection's coordinator before it is acknowledged. So
        that node can trust its own record, unless the record holds no collection or a failure has occurred since its
        last write.
        """
        node = self._node
        peers = self._node.peers
        if record is not None and len(record.siblings) > 1 and node.late_attempts.must_ask(self._key, record):
            return True
        if self._changes[0] == DELETE:
            # Read before deleting a large collection: correcting the delete afterwards would read all of its pages.
            # A node that is reconnecting may deliver the delete as a hint, after which its count would be unknown.
            return is_paged(record) or peers.outages.has_doubts()
        if not peers.steady_since:
            peers.steady_since = node.storage.new_versions.time_after(0)
        writer = last_writer(record, peers.steady_since)
        if not writer or self._usual_coordinator:
            return True
        return writer != peers.own_number and node.view.is_near(writer)

    def _removes_nothing(self, record: Record | None) -> bool:
        """True if the key is empty and the requests only remove data. Sets their outcomes, since no write is needed."""
        if record is not None and holds_values(record):
            return False
        for one in self._requests:
            if not all(change.removes for change in one.request.changes):
                return False
            one.outcome = tuple([None if change.action == EXCHANGE else 0 for change in one.request.changes])
        return True

    def _begin_write(self, found: PreviousRecord, rules: WriteRules, size_bytes: int = -1) -> tuple[RecordWrite, int]:
        node = self._node
        paging = (self._pages, node.ports.options.page_fanout)
        return node.storage.element_versions.change_elements(
            found, self._changes, rules, paging, size_bytes, self._conditional_write_time()
        )

    def _with_stored_pages(self, record: Record) -> Record:
        has_pages = is_paged(record) or bool(self._pages.shown)
        self._pages_push = self._node.storage.pages.commit(self._pages, record) if has_pages else None
        return record

    def _run_second_round(self, found: PreviousRecord, rules: WriteRules) -> tuple[Record | None, int]:
        """Correct the write for the earlier writes that it has missed. Returns the new record (None if the replies are
        unknown) and its marker.
        """
        first = self._uncorrected_write
        if first is None:
            return None, 0
        view = self._node.view
        first.remote_members = [member for member in view.other_numbers if not view.is_near(member)]
        known = self._merge_records(found, [first.sent, *self._peer_records])
        records = [known.record or first.sent, first.built_on, first.sent, *self._peer_records]
        part = None
        shown = records
        if any(map(is_paged, records)):
            changes = [change for changes in self._changes for change in changes]
            part = PartialRecord(self._pages, records, changes, ACTOR_MAX, self._node.ports.clock.wall_ms(), rules)
            shown = part.records
        write, marker = self._begin_write(known.with_record(shown[0]), rules)
        first.built_on, first.sent = shown[1], shown[2]
        self._set_outcomes(first.complete(write.elements, self._changes, shown[3:], rules))
        self._check_corrected_claims(first, found.record, write.elements.changed)
        # Restore the whole records, which were reduced to the relevant pages above, in case this round runs again.
        first.built_on, first.sent = records[1], records[2]
        # No correction is needed. But the replies depend on the other nodes' records, so W nodes must store the merge.
        if not write.elements.changed:
            return known.record, known.marker
        record = self._with_stored_pages(write.result() if part is None else part.whole(write.elements, shown[0]))
        if forward_id := self._first_forward_id():
            record = self._as_attempt(record, write.elements.event.time, forward_id)  # It replaces the first tombstone.
        return record, marker

    def _check_corrected_claims(self, first: UncorrectedWrite, local: Record | None, has_changed: bool) -> None:
        """Find the replies that the second round has corrected, and withhold those that a rival may have got too. That
        is possible if it has built on the first round, or has arrived here since (`values.crdt.claims`)."""
        self._corrected_claims = [
            one
            for one, reply in zip(self._requests, first.replies, strict=True)
            if (has_changed and one.outcome == (1,) if one.request.changes == DELETE else one.outcome != reply)
        ]
        rivals = Rivals(first.sent.clock, self._node.view.is_near)
        for held in self._peer_records:
            if rivals.may_have_built_on(held, first.dot, first.time):
                self._withhold_replies([one for one in self._claims() if one.request.changes != DELETE])
        if local is not None:
            contest = rivals.beyond(self._peer_records).contest_corrected_reply
            self._withhold_replies([one for one in self._claims() if contest(local, one.request.changes)])

    def _claims(self) -> list[WaitingChanges]:
        """The requests whose replies the current round must confirm."""
        requests = self._corrected_claims if self._peer_records else self._requests
        return [one for one in requests if type(one.outcome) is tuple and is_claim(one.request.changes)]

    def _withhold_replies(self, claims: list[WaitingChanges]) -> None:
        for one in claims:
            one.outcome = self._leases.contested_keys.note_race(self._key)

    def _needs_lease(self) -> bool:
        for changes in self._changes:  # noqa: SIM110 - a generator is slower
            if needs_lease(changes):
                return True
        return False

    def _set_outcomes(self, replies: list[Reply]) -> bool:
        """Give each request its outcome. Returns True if any was refused."""
        any_refused = False
        assert len(replies) == len(self._requests)
        for place, reply in enumerate(replies):
            one = self._requests[place]
            if isinstance(reply, CallerError):
                one.outcome = Failure(
                    "wrong type" if isinstance(reply, WrongType) else "caller", str(reply), code=error_code(reply)
                )
                any_refused = True
            else:
                one.outcome = Failure("unknown", MISSED_WRITES_TEXT) if reply is None else reply
        return any_refused

    def _incremental_write(self, found: PreviousRecord, rules: WriteRules) -> IncrementalWrite | None:
        """Return a task that computes a very large write in short steps, or None if no new task is needed. Raises
        `Overloaded`.
        """
        if self._peer_records or self._precomputation_count == PRECOMPUTATIONS_MAX:
            return None
        node = self._node
        pages = self._pages
        last = self._pages.incremental
        record = found.record
        marker = found.marker
        new_versions = node.storage.new_versions
        fanout = node.ports.options.page_fanout
        actor = new_versions.actor_of(record, marker, 0 if last is None else last.minted)[0]
        is_own = last is not None and last.event[0] == actor
        if last is not None and is_own and (last.builds_on(record) or try_rebase(pages, last, record, rules, fanout)):
            return None
        self._precomputation_count += 1
        now_ms = node.ports.clock.wall_ms()
        time = node.storage.element_versions.time_of_event(record, now_ms, self._conditional_write_time())
        event = (actor, time, now_ms)
        incremental = IncrementalWrite(record, self._changes[0], event, False)
        incremental.minted = 0 if actor == marker else actor
        return incremental

    def _open_put_writers(self, record: Record | None) -> list[int]:
        """The members to wait for, because they may still be coordinating a concurrent put
        (`node.available.merging.open_puts`)."""
        if (
            record is None
            or self._peer_records
            or self._needs_lease()
            or self._open_put_wait_count == OPEN_PUT_WAITS_MAX
        ):
            return []
        if any(is_part_of_move(one) for one in self._changes) or not any(
            one[0].action in (ADD, ASSIGN) for one in self._changes
        ):
            return []
        del self._node.storage.arrivals.raced[self._key]
        self._open_put_wait_count += 1
        return [member_of(actor) for actor in record.clock]

    def _requests_to_fail(self) -> list[WaitingChanges]:
        """Choose the requests to fail when the combined write is refused, for example for resetting too many counters.

        Commands on the whole key, such as DEL, are chosen first, and increments last. The other requests try again.
        """
        resets = [one for one in self._requests if one.request.changes[0].action not in (ADD, RAISE)]
        of_whole_key = [one for one in resets if one.request.changes[0].name in (b"", EXPIRY)]
        resets = [one for one in of_whole_key if one.request.changes[0].action != REQUIRE_ABSENT] or resets
        return resets if resets and not self._peer_records else self._requests

    def _drop_requests(self, requests: list[WaitingChanges]) -> None:
        self._requests = [one for one in self._requests if one not in requests]
        self._changes = [one.request.changes for one in self._requests]

    def _overwrites(self) -> list[WaitingChanges]:
        """The requests whose limits must allow a second round, because that could replace a later write. An increment
        cannot. Of equal requests, as on a busy key, only the newest counts."""
        newest = {one.request.changes: one for one in self._requests}
        return [one for changes, one in newest.items() if any(change.action != ADD for change in changes)]

    def _must_ask_senders(self) -> bool:
        if not any(one.limit.is_in_doubt() for one in self._requests):
            return False  # Nearly always, and this costs less than `_overwrites`.
        # A pop's prepare goes to its client's node anyway.
        return any(one.limit.is_in_doubt() and one.request.origin_node is None for one in self._overwrites())

    def _ends_ms(self) -> float:
        ends_ms = 0.0
        for one in self._requests:
            ends_ms = max(ends_ms, one.limit.ends_ms)
        return ends_ms

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms() - self._node.ports.clock.monotonic_ms()))

    def _use_lease(self, lease: QuorumLease) -> None:
        self._reads_all = any(map(is_conditional, self._changes))
        self._lease = lease

    def _has_lease(self) -> bool:
        return self._lease is not None and self._lease.is_held

    def _conditional_write_time(self) -> int:
        return (
            self._lease.conditional_write_time()
            if self._lease is not None and any(map(is_conditional, self._changes))
            else 0
        )

    def _is_outside_lease(self, time: int) -> bool:
        """True if the lease does not allow a write with this HLC time. Call `_set_outcomes` first."""
        if self._lease is None or not self._needs_lease():
            return False
        is_met = any(type(one.outcome) is tuple and is_conditional(one.request.changes) for one in self._requests)
        if self._lease.allows(time, is_met):
            return False
        self._is_current = False
        if is_met:
            # Discard the precomputed result, so that the next attempt checks the condition again.
            self._pages.incremental = None
        return True
