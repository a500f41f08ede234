"""Writes of elements (hashes, sets, counters) at their coordinator.

At most one write of a key is under way here. Requests that arrive meanwhile wait, and then become one event: a busy
counter costs one record for many commands.

A reply depends on the old value, and the coordinator may have missed an acknowledged write without knowing it. So it
reads the other replicas first. Increments of a key that it keeps writing skip that round trip, and so do assignments
and DEL at the first replica: replicas that know more report it when they store the write, and a second round completes
it (`node.crdt.missed_writes`). A write that meets a racing put waits for its end (`open_puts`).

A command that edits or takes the old value first takes the key's turn (`node.leases.lease_table`). If no majority of
the replicas can be reached, the write goes on without one, and without the requests that depend on it (`turn_rules`). A
pop or GETDEL is stored only when its client's node knows what it takes (`handover`).

A request that changes nothing is answered only when W nodes hold what it has seen. Otherwise a member might be gone on
one node only, by a write that was never acknowledged.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.base.errors import CallerError, Overloaded, PeerError, StorageError, WrongType
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash, split_storage_key
from quorate.base.limits import OPEN_PUT_WAITS_MAX
from quorate.base.steps import run
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.messages import FLAG_CHANGES_ELEMENTS, Conflict
from quorate.dynamo.quorum.put_operation import NewRecord
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.actor import ACTOR_MAX, member_of, remembers
from quorate.dynamo.versions.record import Record, encode_record, record_of_peer
from quorate.dynamo.versions.records import Previous
from quorate.net.messages import NO_PREVIOUS
from quorate.node.buckets.live_buckets import RETIRED
from quorate.node.crdt.changes import ADD, ASSIGN, DELETE, EXCHANGE, RAISE, Change, is_long, keeps_expiry
from quorate.node.crdt.early_results import Forwarder
from quorate.node.crdt.edits import edits_between
from quorate.node.crdt.elements import EXPIRY
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.crdt.messages import Edit
from quorate.node.crdt.missed_writes import FirstEvent, Reply, last_writer, need_no_read, put_writers, replies_of
from quorate.node.crdt.open_puts import records_after
from quorate.node.crdt.put import ElementPut
from quorate.node.crdt.rules import rules_of
from quorate.node.expiry.key_epochs import holds_values
from quorate.node.leases.conditional_writes import is_conditional
from quorate.node.leases.handover import Handover
from quorate.node.leases.lease_rules import (
    Refusal,
    barred_drains,
    end_turn,
    refusal_of_edits,
    refusal_of_takes,
    refusal_of_turn,
)
from quorate.node.leases.lease_table import WRITE, is_of_move, needs_lease
from quorate.node.leases.quorum_lease import QuorumLease, are_majorities, no_majority_to_take
from quorate.node.leases.taken_versions import shows_increments
from quorate.node.pages.incremental_write import IncrementalWrite
from quorate.node.pages.layout import is_paged
from quorate.node.pages.long_writes import adapts
from quorate.node.pages.messages import PagesPush
from quorate.node.pages.partial_records import PartialRecord, RecordWrite
from quorate.node.pages.replica.incremental_writes import PRECOMPUTATIONS_MAX, precompute, select
from quorate.node.pages.selections import LongSelection
from quorate.node.plain.put import WITHOUT_CONFLICTS, element_coordinator, witnesses_for
from quorate.node.store import written_context
from quorate.node.tombstones.witnesses import Witnesses
from quorate.node.versions.algebra import resolve_last_write_wins
from quorate.node.versions.losers import without_losers
from quorate.node.versions.write_rules import Rules
from quorate.storage.commit_queue import no_waiter

if TYPE_CHECKING:
    from quorate.node.router import Router

_BROKEN: Final = "an internal error has ended the write; the log has more"
_MISSED: Final = "the write is stored, but this node had missed other writes of the key, so its result is unknown"
_NOT_KEPT: Final = "this node cannot store what the others hold"
_NOT_SPREAD: Final = "too few replicas have stored the earlier writes of this key in time, and nothing was written"
_RING_CHANGED: Final = "the ring changed while the key was being read, and no time was left to begin again"
_STORED: Final = "the write is stored, and could not be compared with what other replicas hold"


class ElementOperation:
    """One write of a key's elements, for one request or several."""

    __slots__ = (
        "_changes",
        "_done",
        "_drains",
        "_ends_ms",
        "_first",
        "_handover",
        "_held",
        "_key",
        "_lacks_majority",
        "_lasting",
        "_node",
        "_pages",
        "_push",
        "_put_waits",
        "_read_failure",
        "_read_records",
        "_reads_all",
        "_rehearsals",
        "_requests",
        "_settled",
        "_turn",
        "_usual_coordinator",
    )

    def __init__(self, node: Router, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        self._node = node
        self._key = key
        self._requests = requests
        self._changes: list[tuple[Change, ...]] = [one.request.changes for one in requests]
        self._done = done
        self._pages = node.storage.pages.of(key)
        self._pages.selections = {}
        self._push: PagesPush | None = None
        self._ends_ms = requests[0].ends_ms
        for one in requests:
            self._ends_ms = max(self._ends_ms, one.ends_ms)
        self._first: FirstEvent | None = None
        """An event that was sent without a read, and that a second round can complete."""
        self._held: list[Record] = []
        """What other nodes held before that event: the second round has begun."""
        self._settled = False
        """This node has heard of every write that was acknowledged before."""
        self._read_failure: Failure | None = None
        self._read_records: list[Record] = []
        """What a fallback has read from others. A replica stores it."""
        self._reads_all = False
        """A conditional write reads all usable replicas, until one of them fails to answer."""
        self._usual_coordinator = 0
        """The other replica that changes this key, as far as this node can tell; 0: this node does."""
        self._rehearsals = self._put_waits = 0
        self._turn: QuorumLease | None = None
        self._handover: Handover | None = None
        self._lasting = -1
        """The digest of a record that W nodes hold."""
        self._lacks_majority = False
        """The write goes on without a turn, or without having read a majority."""
        self._drains: list[WaitingRequest] | None = None
        """The requests that would return increments, and may not do so in this write."""

    def start(self) -> None:
        """Build on what this node holds, or has heard from others."""
        try:
            self._start()
        except Exception:  # A bug, which must not hold up those that come later.
            self._fail(Failure("unknown", _BROKEN))
            raise

    def _start(self) -> None:
        node, key = self._node, self._key
        partition, name, _ = split_storage_key(key)
        bucket = node.view.bucket(name)
        if bucket.serialised:  # Since a moment ago.
            self._fail(Failure("unavailable", WITHOUT_CONFLICTS))
            return
        if node.view.has_bucket_epochs and node.live_buckets.ends(key, self._requests):
            self._fail(Failure("unavailable", RETIRED))
            return
        placement = bucket.placements[partition]
        strict = bucket.is_strict(placement) or any(one.request.strict for one in self._requests)
        plan = node.coordinator.plan(bucket, placement, self._w(), strict)
        if not isinstance(plan, PutPlan):
            self._fail(plan)
        elif not self._awaits_turn():
            self._apply(bucket, placement, plan, strict)

    def _apply(self, bucket: BucketView, placement: Placement, plan: PutPlan, strict: bool) -> None:
        node, key = self._node, self._key
        has_read = self._settled or self._read_failure is not None
        is_first = placement.replicas[0] == node.ports.number
        self._usual_coordinator = 0 if is_first else element_coordinator(node, placement)
        # After a failed read, the second round is the only way to learn what was missed.
        completes = need_no_read(self._changes, is_first or has_read)
        if not has_read and (not completes or node.bootstrap.may_lack_writes(key)):
            self._read(bucket, placement)
            return
        rules = rules_of(node, bucket, placement)
        try:
            found = self._with(node.coordinator.local_record(key, placement, plan), self._read_records)
            if self._awaits_puts(found[0]) or (is_long(self._changes[0]) and self._rehearses(found, rules)):
                return
            record, marker = self._completed(found, rules) if self._held else self._changed(found, rules, completes)
        except Overloaded as error:
            self._fail(Failure("overloaded", str(error), [], error.retry_after_ms))
            return
        except (StorageError, CallerError) as error:
            self._on_error(error)
            return
        if self._drains:
            self._go_on_without_drains(self._drains, placement)
            return
        if self._handover is not None and self._handover.notices.are_due:
            self._notify(bucket, placement, plan, found, strict)
            return
        if record is None:
            if failure := Failure("unknown", _MISSED) if self._held else self._read_failure:
                self._fail(failure)
                return
            if not self._settled:
                self._read(bucket, placement)
                return
            record, marker, digest = found
            if record is None or self._lasting == digest:
                self._answer(PutResult(written_context(record, key_hash(key)), 0))
                return
        self._send(bucket, placement, plan, found[2], record, marker, strict)

    def _awaits_puts(self, record: Record | None) -> bool:
        """True if `record` may show a put between its rounds. The operation starts again when that put has ended."""
        node, key = self._node, self._key
        raced = node.storage.arrivals.raced
        if key not in raced or record is None:
            return False
        if self._held or self._turn is not None or self._put_waits == OPEN_PUT_WAITS_MAX:
            return False
        if any(map(is_of_move, self._changes)) or not any(one[0].action in (ADD, ASSIGN) for one in self._changes):
            return False
        del raced[key]
        self._put_waits += 1
        writers = [member_of(actor) for actor in record.clock]
        run(records_after(node, key, writers, self._left_ms()), self._on_puts_ended)
        return True

    def _on_puts_ended(self, bodies: list[bytes]) -> None:
        view, key = self._node.view, self._key
        records, bucket = self._node.storage.records, view.bucket_of(key)
        try:
            for body in bodies:
                if self._held:
                    self._held.append(record_of_peer(body))
                elif view.placement_of(key).coordinates:
                    records.merge(key, body, bucket.last_write_wins, False, no_waiter, None)
        except (StorageError, PeerError) as error:
            self._fail(Failure("unavailable", f"{_NOT_KEPT}: {error}"))
            return
        self.start()

    def _notify(self, bucket: BucketView, placement: Placement, plan: PutPlan, found: Previous, strict: bool) -> None:
        """A majority stores the data first. If this node fails, a taker can remove only what the others have seen."""
        record, marker, digest = found
        if record is None or self._lasting == digest:
            self._send_notices()
        else:
            self._send(bucket, placement, plan, digest, record, marker, strict)

    def _send_notices(self) -> None:
        assert self._handover is not None
        self._handover.notices.send(-(-self._left_ms() // 2), self._on_notices)

    def _on_notices(self, refused: list[WaitingRequest], failure: Failure) -> None:
        if not refused or self._go_on_without(refused, failure):
            self.start()

    def _awaits_turn(self) -> bool:
        """True if the turn is taken first, or again. The operation then starts again."""
        turn = self._turn
        if turn is None:
            if not any(map(needs_lease, self._changes)):
                return False
            turn = self._turn = QuorumLease(self._node, self._key, WRITE)
            self._reads_all = any(map(is_conditional, self._changes))
        elif self._held or not turn.is_stale():
            return False
        self._settled, self._read_failure, self._lasting = False, None, NO_PREVIOUS
        self._lacks_majority = False
        turn.take(self._left_ms(), self._on_turn)
        return True

    def _on_turn(self) -> None:
        node, key, turn = self._node, self._key, self._turn
        if turn is None or not self._requests:
            return
        if turn.is_held:
            r = max(node.view.bucket_of(key).properties.r_before_write, self._w(), self._all_replicas())
            self._lasting = turn.agreed_digest(r)
            self._settled = self._lasting != NO_PREVIOUS
            self.start()
        elif turn.refusal is not None:
            if self._go_on_after(refusal_of_turn(node, self._requests, turn.refusal)):
                self.start()
        elif self._go_on_without_majority() and self._go_on_after(refusal_of_edits(node, key, self._requests)):
            self.start()

    def _go_on_without_majority(self) -> bool:
        """Returns whether any request is left."""
        self._lacks_majority = True
        return self._go_on_after(refusal_of_takes(self._node, self._key, self._requests))

    def _go_on_after(self, refusal: Refusal | None) -> bool:
        """Returns whether any request is left."""
        return refusal is None or self._go_on_without(refusal[0], refusal[1])

    def _go_on_without_drains(self, drains: list[WaitingRequest], placement: Placement) -> None:
        node, self._drains = self._node, None
        if self._lacks_majority:
            failure = no_majority_to_take(node, placement.replicas, is_drain=True)
            if self._go_on_without(drains, node.load.put_failed(failure)):
                self.start()
            return
        self._keep_only([one for one in self._requests if one not in drains])
        if not self._requests:
            assert self._turn is not None
            self._turn.release()
            self._done(self._key)
        for one in drains:
            if not one.answered:
                node.takes.add(self._key, one)
        if self._requests:
            self.start()

    def _majority(self, placement: Placement) -> int:
        """How many replicas the read and the write need in order to meet the other holders of turns; 0: none."""
        if self._has_turn() or any(map(is_of_move, self._changes)):
            return majority(len(placement.replicas))
        return 0

    def _all_replicas(self) -> int:
        """How many replicas the read needs in order to find each put that is under way; 0: it need not."""
        if not (self._reads_all and self._has_turn()):
            return 0
        return sum(map(self._node.peers.usable, self._node.view.placement_of(self._key).replicas))

    def _early_time(self) -> int:
        return self._turn.early_time() if self._turn is not None and any(map(is_conditional, self._changes)) else 0

    def _is_too_late(self, time: int) -> bool:
        """True if the write needs another turn to have this HLC time. Call it when the requests have outcomes."""
        if self._turn is None:
            return False
        is_met = any(type(one.outcome) is tuple and is_conditional(one.request.changes) for one in self._requests)
        if self._turn.allows(time, is_met):
            return False
        self._settled = False
        if is_met:
            self._pages.incremental = None  # It would not test the condition again.
        return True

    def _has_turn(self) -> bool:
        return self._turn is not None and self._turn.is_held

    def _rehearses(self, found: Previous, rules: Rules) -> bool:
        """True if the long write is first worked out in steps. The operation then starts again. Raises `Overloaded`."""
        if self._held or self._rehearsals == PRECOMPUTATIONS_MAX:
            return False
        node, pages, last = self._node, self._pages, self._pages.incremental
        record, marker, _ = found
        new_versions, fanout = node.storage.new_versions, node.ports.options.page_fanout
        actor = new_versions.actor_of(record, marker, 0 if last is None else last.minted)[0]
        is_own = last is not None and last.event[0] == actor
        if last is not None and is_own and (last.builds_on(record) or adapts(pages, last, record, rules, fanout)):
            return False
        self._rehearsals += 1
        now_ms = node.ports.clock.wall_ms()
        event = (actor, new_versions.time_of_event(record, now_ms, self._early_time()), now_ms)
        incremental = IncrementalWrite(record, self._changes[0], event, False)
        incremental.minted = 0 if actor == marker else actor
        precompute(node, pages, incremental, rules, self._requests[0], self._on_prepared)
        return True

    def _on_prepared(self, failure: Failure | None) -> None:
        if failure is None:
            self.start()
        else:
            self._fail(failure)

    def _refuse(self, failure: Failure) -> None:
        """A reset may be refused for its marks (`node.crdt.sums`). The requests that were applied with it go on
        alone."""
        refused = [one for one in self._requests if one.request.changes[0].action not in (ADD, RAISE)]
        refused = [one for one in refused if one.request.changes[0].name in (b"", EXPIRY)] or refused
        if failure.kind != "caller" or self._held or len(refused) in (0, len(self._requests)):
            self._fail(failure)
            return
        self._leave_out(refused, failure)
        self.start()

    def _leave_out(self, refused: list[WaitingRequest], failure: Failure) -> None:
        self._keep_only([one for one in self._requests if one not in refused])
        for one in refused:
            one.answer(failure)

    def _keep_only(self, requests: list[WaitingRequest]) -> None:
        self._requests, self._changes = requests, [one.request.changes for one in requests]

    def _on_error(self, error: StorageError | CallerError) -> None:
        if isinstance(error, LongSelection):
            select(self._node, error, self._ends_ms, self._on_prepared)
        elif isinstance(error, CallerError):
            self._refuse(Failure("caller", str(error)))
        else:
            self._node.storage.pages.restore(error)
            self._fail(Failure("unavailable", f"this node's disk failed: {error}"))

    def _with(self, found: Previous, others: list[Record]) -> Previous:
        """What this node holds, merged with the records of others."""
        record, marker, digest = found
        for other in others:
            if record is None or not remembers(marker, record.clock, other.clock):
                marker = 0
            record = other if record is None else self._node.storage.pages.synced(self._key, record, other)
            if self._node.view.bucket_of(self._key).last_write_wins:
                record = resolve_last_write_wins(record, True)
        return record, marker, digest

    def _send(
        self,
        bucket: BucketView,
        placement: Placement,
        plan: PutPlan,
        replaced: int,
        record: Record,
        marker: int,
        strict: bool,
    ) -> None:
        """Have W nodes store `record`. `replaced`: the digest of what this node holds."""
        node, key = self._node, self._key
        body = encode_record(record)
        node.storage.decoded.remember(key, body, record)
        if placement.coordinates:
            node.storage.note_deduplication_entries(key, record)
        needed = self._majority(placement)
        operation = ElementPut(
            node,
            NewRecord(bucket, placement, key, body, NO_PREVIOUS if self._held else replaced),
            plan,
            max(self._w(), needed) if placement.sides else self._w(),
            self._left_ms(),
            PutResult(written_context(record, key_hash(key)), len(without_losers(record.siblings))),
            self._on_put,
        )
        operation.edits, operation.push = () if is_paged(record) else self._edits(replaced, body), self._push
        operation.element_coordinator = self._usual_coordinator
        self._ask_for_missed_writes(operation)
        if not (strict or self._held):
            for one in self._requests:
                found = witnesses_for(node, one.request, bucket, placement, key, one.w)
                if found is not None and (operation.witnesses is None or found.needed > operation.witnesses.needed):
                    operation.witnesses = found
        if needed > 1 and (operation.witnesses is None or operation.witnesses.needed < needed):
            operation.witnesses = Witnesses(node, placement, key, needed)
        self._offer_early_result(operation)
        operation.start(marker, replaced)

    def _ask_for_missed_writes(self, operation: ElementPut) -> None:
        """After a read, only puts matter: one that ends without finding the new elements comes before them."""
        if not self._settled:
            operation.uncertain_copies = int(self._node.bootstrap.may_lack_writes(self._key))
        elif self._first is not None and not self._held and self._may_follow_puts():
            self._first.has_read, operation.is_raced = True, self._is_raced
        else:
            return
        operation.flags |= FLAG_CHANGES_ELEMENTS
        operation.on_contested = self._on_contested

    def _may_follow_puts(self) -> bool:
        return self._handover is None and self._changes[0][0].action in (ADD, ASSIGN)

    def _is_raced(self, message: Conflict) -> bool:
        """Raises `PeerError`."""
        return bool(self._missed_put_writers(record_of_peer(message.held)))

    def _missed_put_writers(self, held: Record) -> list[int]:
        """The members in this region whose puts `held` may show, and the first event has missed."""
        if self._first is None or not held.siblings or not self._may_follow_puts():
            return []
        return [one for one in put_writers(held, self._first.sent.clock) if self._node.view.is_near(one)]

    def _offer_early_result(self, operation: ElementPut) -> None:
        one = self._requests[0]
        reply: object = one.reply
        if isinstance(reply, Forwarder) and len(self._requests) == 1 and self._handover is None and not self._held:
            result = operation.result
            if type(one.outcome) is not Failure:
                operation.answers_early(reply, PutResult(result.context, result.siblings, one.outcome))

    def _w(self) -> int:
        w = 0
        for one in self._requests:
            w = max(w, one.w)
        return w

    def _edits(self, previous_digest: int, body: bytes) -> tuple[Edit, ...]:
        """What has changed since the record that this node still holds, if that is less than `body`."""
        if self._held or previous_digest == NO_PREVIOUS:
            return ()
        if len(body) <= self._node.ports.options.whole_record_bytes_max:
            return ()
        stored = self._node.storage.records.read(self._key)
        return () if stored is None or stored[0] != previous_digest else edits_between(stored[2], body)

    def _changed(self, found: Previous, rules: Rules, completes: bool) -> tuple[Record | None, int]:
        """The record to store, and its marker. None: nothing has changed, or a read, turn or notice must come first.

        Raises `Overloaded`.
        """
        if self._handover is not None:
            self._handover.reset()
        elif self._turn is not None or any(map(is_of_move, self._changes)):
            self._handover = Handover(self._node, self._key, self._turn)
        if self._removes_nothing(found[0]):
            return None, 0
        if not self._settled and self._read_failure is None and self._needs_read(found[0]):
            return None, 0
        storage = self._node.storage
        stored = None if found[2] == NO_PREVIOUS else storage.records.read(self._key)
        whole, marker = self._begin_write(found, rules, -1 if stored is None else len(stored[2]))
        write = whole.elements
        if self._handover is not None:
            self._handover.begin(write, found[0], self._pages.incremental, self._requests)
        has_increments = self._turn is not None and shows_increments(write.event)
        replies = replies_of(write, self._changes)
        any_refused = self._note(replies)
        if self._is_too_late(write.event.time):
            return None, marker
        if has_increments:
            placement = self._node.view.placement_of(self._key)
            self._drains = barred_drains(placement, self._requests, self._lacks_majority)
        if self._drains:
            return None, marker
        if not write.changed or (any_refused and not self._settled and self._read_failure is None):
            return None, marker
        if self._handover is not None and not self._handover.allows(self._requests):
            return None, marker
        record = self._with_stored_pages(whole.result())
        if completes and not any_refused:
            self._first = FirstEvent(write, found[0] or Record({}, []), record, replies)
        return record, marker

    def _needs_read(self, record: Record | None) -> bool:
        """True if changes that could skip the read must not, because the key may hold another type than `record`.

        In a healthy cluster, a write that replaces elements reaches their coordinator before it is acknowledged. That
        does not hold for a key without elements, or after a failure.
        """
        node, peers = self._node, self._node.peers
        if record is not None and len(record.siblings) > 1 and node.late_attempts.must_ask(self._key, record):
            return True
        if self._changes[0] == DELETE:
            return is_paged(record)  # A second round would have to read every page.
        if not peers.steady_since:
            peers.steady_since = node.storage.new_versions.time_after(0)
        writer = last_writer(record, peers.steady_since)
        if not writer or self._usual_coordinator:
            return True
        return writer != peers.own_number and node.view.is_near(writer)

    def _begin_write(self, found: Previous, rules: Rules, size_bytes: int = -1) -> tuple[RecordWrite, int]:
        node = self._node
        paging = (self._pages, node.ports.options.page_fanout)
        return node.storage.new_versions.change_elements(
            found, self._changes, rules, paging, size_bytes, self._early_time()
        )

    def _with_stored_pages(self, record: Record) -> Record:
        has_pages = is_paged(record) or bool(self._pages.shown)
        self._push = self._node.storage.pages.commit(self._pages, record) if has_pages else None
        return record

    def _completed(self, found: Previous, rules: Rules) -> tuple[Record | None, int]:
        """The same for the second round. None: the replies are not known."""
        first = self._first
        if first is None:
            return None, 0
        view = self._node.view
        first.rivals = [member for member in view.other_numbers if not view.is_near(member)]
        known = self._with(found, [first.sent, *self._held])
        records, excerpt = [known[0] or first.sent, first.built_on, first.sent, *self._held], None
        shown = records
        if any(map(is_paged, records)):
            changes = [change for changes in self._changes for change in changes]
            excerpt = PartialRecord(self._pages, records, changes, ACTOR_MAX, self._node.ports.clock.wall_ms(), rules)
            shown = excerpt.records
        write, marker = self._begin_write((shown[0], known[1], known[2]), rules)
        first.built_on, first.sent = shown[1], shown[2]
        self._note(first.complete(write.elements, self._changes, shown[3:], rules))
        first.built_on, first.sent = records[1], records[2]  # This may run again, after a long selection.
        if not write.elements.changed:  # The replies rest on what the others held, so W nodes must hold that too.
            return known[0], known[1]
        record = write.result() if excerpt is None else excerpt.whole(write.elements, shown[0])
        return self._with_stored_pages(record), marker

    def _note(self, replies: list[Reply]) -> bool:
        """Give each request its outcome. Was any refused?"""
        any_refused = False
        assert len(replies) == len(self._requests)
        for place, reply in enumerate(replies):
            one = self._requests[place]
            if isinstance(reply, CallerError):
                one.outcome = Failure("wrong type" if isinstance(reply, WrongType) else "caller", str(reply))
                any_refused = True
            else:
                one.outcome = Failure("unknown", _MISSED) if reply is None else reply
        return any_refused

    def _removes_nothing(self, record: Record | None) -> bool:
        """A shortcut for keys that are deleted and do not exist, which may be many: answer without an event."""
        if record is not None and holds_values(record):
            return False
        for one in self._requests:
            if not all(change.removes for change in one.request.changes):
                return False
            one.outcome = tuple([None if change.action == EXCHANGE else 0 for change in one.request.changes])
        return True

    def _on_put(self, result: PutResult | Failure) -> None:
        is_before_notices = self._handover is not None and self._handover.notices.are_due
        if not isinstance(result, PutResult):
            self._fail(Failure("unavailable", _NOT_SPREAD, result.missing) if is_before_notices else result)
        elif is_before_notices:
            self._send_notices()
        else:
            self._answer(result)

    def _on_contested(self, contested: list[Conflict]) -> None:
        """W nodes hold it, and some of them knew more than this node did."""
        self._node.ports.count("cell_writes_in_two_rounds")
        try:
            self._held = [record_of_peer(message.held) for message in contested]
        except PeerError as error:
            self._fail(Failure("unknown", f"{_STORED}: {error}"))
            return
        self._settled = True
        if writers := [one for held in self._held for one in self._missed_put_writers(held)]:
            run(records_after(self._node, self._key, writers, self._left_ms()), self._on_puts_ended)
        else:
            self.start()

    def _read(self, bucket: BucketView, placement: Placement) -> None:
        """Read what was acknowledged before, and start again."""
        w, left_ms = self._w(), self._left_ms()
        r = max(bucket.properties.r_before_write, w, self._majority(placement), self._all_replicas())
        r = min(r + (not placement.coordinates), bucket.n)
        # If the read needs more nodes than the write, it leaves time for a write without it.
        get = self._node.new_get(bucket, placement, self._key, r, -(-left_ms // 2) if r > w else left_ms)
        get.start(lambda result: self._on_read(get, result))

    def _on_read(self, get: GetOperation, result: GetResult | Failure) -> None:
        node = self._node
        if isinstance(result, Failure):
            if result.kind != "unavailable" or self._left_ms() <= 1:
                self._fail(result)
                return
            if self._all_replicas():
                self._reads_all = False
                self.start()
                return
            # The bucket stays writable. If a node that stores the write knows more, the reply says so.
            self._read_failure = result
            # A stale value or lifetime would hide the right one.
            if not self._go_on_without([one for one in self._requests if keeps_expiry(one.request.changes)], result):
                return
            if not self._go_on_without_majority():
                return
        elif node.view.version == get.version:
            self._settled = True
            sides, knowing = [get.placement.replicas], [one for one in get.answers if one not in get.incomplete]
            if self._turn is not None and self._turn.is_held and not are_majorities(sides, get.answers):
                self._turn.spoil()  # A fallback has answered in place of a replica.
            elif not are_majorities(sides, knowing) and not self._go_on_without_majority():
                return
            if len(get.answers) >= self._w() and not get.behind(get.digest):
                self._lasting = get.digest if get.placement.coordinates else NO_PREVIOUS
        elif self._left_ms() <= 1:
            self._fail(Failure("unavailable", _RING_CHANGED))
            return
        try:
            if node.view.version == get.version:
                self._keep([get.merged] if get.merged else list(get.bodies.values()), get)
        except (StorageError, PeerError) as error:
            self._fail(Failure("unavailable", f"{_NOT_KEPT}: {error}"))
            return
        self.start()

    def _go_on_without(self, refused: list[WaitingRequest], failure: Failure) -> bool:
        """Returns whether any request is left."""
        if len(refused) == len(self._requests):
            self._fail(failure)
            return False
        self._leave_out(refused, failure)
        return True

    def _keep(self, bodies: list[bytes], get: GetOperation) -> None:
        """Take in the records that were read. Raises `StorageError`, `PeerError`."""
        records = self._node.storage.records
        for body in filter(None, bodies):
            if not get.placement.coordinates:
                self._read_records.append(record_of_peer(body))
            elif get.answers.get(self._node.ports.number) != get.digest or not get.merged:
                records.merge(self._key, body, get.bucket.last_write_wins, False, no_waiter, None)

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._node.ports.clock.monotonic_ms()))

    def _answer(self, result: PutResult) -> None:
        self._node.load.measures.puts["ok"] += len(self._requests) - 1
        if self._handover is None:
            self._end_turn(result)
        else:
            self._handover.end(self._requests, self._left_ms(), partial(self._end_turn, result))

    def _end_turn(self, result: PutResult) -> None:
        if self._turn is None:
            self._end(result)
        else:
            end_turn(self._turn, self._requests, self._left_ms(), partial(self._end, result))

    def _fail(self, failure: Failure) -> None:
        if self._held and failure.kind != "unknown":
            failure = Failure("unknown", f"{_STORED}: {failure.message}", failure.missing)
        self._end(failure)

    def _end(self, result: PutResult | Failure) -> None:
        """Answer all, and let those that wait have their turn, whatever happens: else the key stayed locked."""
        requests, self._requests = self._requests, []
        try:
            if self._turn is not None:
                self._turn.release()
            for one in requests:
                outcome = one.outcome
                if not isinstance(result, PutResult):
                    one.answer(result)
                elif type(outcome) is Failure:
                    one.answer(outcome)
                else:
                    one.answer(PutResult(result.context, result.siblings, outcome))
        finally:
            if requests:
                self._done(self._key)
