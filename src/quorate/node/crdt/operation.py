"""Coordinates a write of elements (hashes, sets, counters) in an always-writable bucket.

At most one write runs for each key. Requests that arrive meanwhile wait, and then become one event, so a busy counter
costs one record for many commands.

The operation is a loop of attempts. An attempt computes the write from the local record and sends it, unless it needs
one of these steps first. After the step, the next attempt begins.

- *Lease*: a command that edits or takes the old value needs the key's lease. If no majority is reachable, the write
  continues without the requests that depend on it (`node.leases.lease_rules`).
- *Read*: a reply depends on the old value, and the coordinator may have missed an acknowledged write. Increments of a
  key that it keeps writing skip the read, and so do assignments and DEL at the first replica. Replicas that know more
  then report it, and another attempt corrects the write (`node.crdt.missed_writes`).
- *Open puts*: a write that meets a racing put waits for it to end (`node.crdt.open_puts`).
- *Pages*: a long write, or a pass over a large collection, is computed incrementally.
- *Prepare*: a pop or GETDEL is stored only after its origin node knows what it takes (`node.leases.handover`).

A request that changes nothing is answered only when W nodes hold what it has read. Otherwise it might report a member
as gone because of a write that only one node has, and that was never acknowledged.

The steps are callbacks rather than a coroutine, because most writes need none and must not pay for one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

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
    barred_resets,
    edits_without_majority,
    end_lease,
    refusal_without_lease,
    takes_without_majority,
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

# The steps that an attempt can wait for.
_LEASE: Final = 1
_READ: Final = 2
_OPEN_PUTS: Final = 3
_PAGES: Final = 4
_PREPARE: Final = 5


class ElementOperation:
    """One write of a key's elements, on behalf of one or more requests."""

    __slots__ = (
        "_barred_resets",
        "_changes",
        "_done",
        "_ends_ms",
        "_first",
        "_get",
        "_handover",
        "_held",
        "_incremental_writes",
        "_is_current",
        "_key",
        "_lacks_majority",
        "_lease",
        "_node",
        "_pages",
        "_push",
        "_put_waits",
        "_read_failure",
        "_read_records",
        "_reads_all",
        "_replicated_digest",
        "_requests",
        "_step",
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
        self._step = 0
        """The step that the operation waits for, or 0."""
        self._get: GetOperation | None = None
        self._first: FirstEvent | None = None
        """The event that has been sent, if a second round can correct it."""
        self._held: list[Record] = []
        """What other nodes held before that event. It is empty until the second round begins."""
        self._is_current = False
        """True once this node has every write that was acknowledged before the operation began."""
        self._read_failure: Failure | None = None
        self._read_records: list[Record] = []
        """The records that a fallback has read from others. A replica merges them into its store instead."""
        self._reads_all = False
        """True while a conditional write must read all usable replicas. That ends when one fails to answer."""
        self._usual_coordinator = 0
        """The replica that normally coordinates this key, or 0 if that is this node."""
        self._incremental_writes = self._put_waits = 0
        self._lease: QuorumLease | None = None
        self._handover: Handover | None = None
        self._replicated_digest = -1
        """The digest of a record that W nodes are known to hold."""
        self._lacks_majority = False
        """True if the write continues without a lease, or without having read a majority."""
        self._barred_resets: list[WaitingRequest] | None = None
        """The requests that would return increments, and may not do so in this write."""

    def advance(self, result: Any = None) -> None:
        """Begin the operation, or continue it with the `result` of its step. This is the callback of every step.

        It makes attempts until one has sent the write, begun a step or ended the operation.
        """
        try:
            if self._step and self._requests:
                self._end_step(result)
            while self._requests and self._attempt():
                pass
        except Exception:  # A bug must not block later writes of this key.
            self._fail(Failure("unknown", _BROKEN))
            raise

    def _end_step(self, result: Any) -> None:
        """Update the state with the step's `result`. That may fail some requests, or all."""
        step, self._step = self._step, 0
        if step == _READ:
            self._after_read(result)
        elif step == _LEASE:
            self._after_lease()
        elif step == _OPEN_PUTS:
            self._after_open_puts(result)
        elif step == _PREPARE:
            self._refuse(result)
        elif result is not None:
            self._fail(result)

    def _attempt(self) -> bool:
        """Returns True if it has only dropped some requests, so that the others need another attempt now."""
        node, key = self._node, self._key
        partition, name, _ = split_storage_key(key)
        bucket = node.view.bucket(name)
        if bucket.serialised:  # The bucket has just been converted.
            self._fail(Failure("unavailable", WITHOUT_CONFLICTS))
            return False
        if node.view.has_bucket_epochs and node.live_buckets.ends(key, self._requests):
            self._fail(Failure("unavailable", RETIRED))
            return False
        placement = bucket.placements[partition]
        strict = bucket.is_strict(placement) or any(one.request.strict for one in self._requests)
        plan = node.coordinator.plan(bucket, placement, self._w(), strict)
        if not isinstance(plan, PutPlan):
            self._fail(plan)
            return False
        return not self._awaits_lease() and self._apply(bucket, placement, plan, strict)

    def _apply(self, bucket: BucketView, placement: Placement, plan: PutPlan, strict: bool) -> bool:
        """Compute the new record and send it, or begin the step that must come first. Returns as `_attempt` does."""
        node, key = self._node, self._key
        has_read = self._is_current or self._read_failure is not None
        is_first = placement.replicas[0] == node.ports.number
        self._usual_coordinator = 0 if is_first else element_coordinator(node, placement)
        # After a failed read, only a second round can reveal missed writes.
        completes = need_no_read(self._changes, is_first or has_read)
        if not has_read and (not completes or node.bootstrap.may_lack_writes(key)):
            self._read(bucket, placement)
            return False
        rules = rules_of(node, bucket, placement)
        try:
            found = self._merged(node.coordinator.local_record(key, placement, plan), self._read_records)
            if self._awaits_puts(found[0]) or (
                is_long(self._changes[0]) and self._awaits_incremental_write(found, rules)
            ):
                return False
            record, marker = self._completed(found, rules) if self._held else self._changed(found, rules, completes)
        except Overloaded as error:
            self._fail(Failure("overloaded", str(error), [], error.retry_after_ms))
            return False
        except (StorageError, CallerError) as error:
            return self._on_error(error)
        if self._barred_resets:
            self._drop_resets(self._barred_resets, placement)
            return True
        if self._handover is not None and self._handover.prepares.are_due:
            self._prepare(bucket, placement, plan, found, strict)
        elif record is not None:
            self._send(bucket, placement, plan, found[2], record, marker, strict)
        else:
            self._confirm(bucket, placement, plan, found, strict)
        return False

    def _confirm(self, bucket: BucketView, placement: Placement, plan: PutPlan, found: Previous, strict: bool) -> None:
        """There is nothing new to store. Reply once `found` is known to be current, and W nodes hold it."""
        record, marker, digest = found
        if failure := Failure("unknown", _MISSED) if self._held else self._read_failure:
            self._fail(failure)
        elif not self._is_current:
            self._read(bucket, placement)
        elif record is None or self._replicated_digest == digest:
            self._answer(PutResult(written_context(record, key_hash(self._key)), 0))
        else:
            self._send(bucket, placement, plan, digest, record, marker, strict)

    def _awaits_puts(self, record: Record | None) -> bool:
        """Wait for open puts, and return True, if `record` may show a put between its two rounds."""
        node, key = self._node, self._key
        raced = node.storage.arrivals.raced
        if key not in raced or record is None:
            return False
        if self._held or self._lease is not None or self._put_waits == OPEN_PUT_WAITS_MAX:
            return False
        if any(map(is_of_move, self._changes)) or not any(one[0].action in (ADD, ASSIGN) for one in self._changes):
            return False
        del raced[key]
        self._put_waits += 1
        self._wait_for_puts([member_of(actor) for actor in record.clock])
        return True

    def _wait_for_puts(self, writers: list[int]) -> None:
        self._step = _OPEN_PUTS
        run(records_after(self._node, self._key, writers, self._left_ms()), self.advance)

    def _after_open_puts(self, bodies: list[bytes]) -> None:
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

    def _prepare(self, bucket: BucketView, placement: Placement, plan: PutPlan, found: Previous, strict: bool) -> None:
        """Have a majority store `found`, and then send the prepares. If this node fails, an origin node can remove only
        data that the other replicas have."""
        record, marker, digest = found
        if record is None or self._replicated_digest == digest:
            self._send_prepares()
        else:
            self._send(bucket, placement, plan, digest, record, marker, strict)

    def _send_prepares(self) -> None:
        assert self._handover is not None
        self._step = _PREPARE
        self._handover.prepares.send(-(-self._left_ms() // 2), self.advance)

    def _awaits_lease(self) -> bool:
        """Acquire the lease, and return True, if the write needs one and has none that is still valid."""
        lease = self._lease
        if lease is None:
            if not any(map(needs_lease, self._changes)):
                return False
            lease = self._lease = QuorumLease(self._node.leases.grantor, self._key, WRITE)
            self._reads_all = any(map(is_conditional, self._changes))
        elif self._held or not lease.is_stale():
            return False
        self._is_current, self._read_failure, self._replicated_digest = False, None, NO_PREVIOUS
        self._lacks_majority = False
        self._step = _LEASE
        lease.acquire(self._left_ms(), self.advance)
        return True

    def _after_lease(self) -> None:
        node, key, lease = self._node, self._key, self._lease
        assert lease is not None
        if lease.is_held:
            r = max(node.view.bucket_of(key).properties.r_before_write, self._w(), self._all_replicas())
            self._replicated_digest = lease.agreed_digest(r)
            self._is_current = self._replicated_digest != NO_PREVIOUS
        elif lease.refusal is not None:
            self._refuse(refusal_without_lease(node, self._requests, lease.refusal))
        else:
            self._lose_majority()
            self._refuse(edits_without_majority(node, key, self._requests))

    def _lose_majority(self) -> None:
        self._lacks_majority = True
        self._refuse(takes_without_majority(self._node, self._key, self._requests))

    def _drop_resets(self, resets: list[WaitingRequest], placement: Placement) -> None:
        """Fail these read-and-resets if they lack a majority. Otherwise queue them for the first region."""
        node, self._barred_resets = self._node, None
        if self._lacks_majority:
            self._refuse((resets, node.load.put_failed(no_majority_to_take(node, placement.replicas, is_reset=True))))
            return
        self._drop(resets)
        if not self._requests:
            assert self._lease is not None
            self._lease.release()
            self._done(self._key)
        for one in resets:
            if not one.answered:
                node.leases.first_region.add(self._key, one)

    def _majority(self, placement: Placement) -> int:
        """How many replicas the read and the write need to overlap with those of other lease holders, or 0 without a
        lease."""
        if self._has_lease() or any(map(is_of_move, self._changes)):
            return majority(len(placement.replicas))
        return 0

    def _all_replicas(self) -> int:
        """How many replicas a conditional write must read to find every put in flight, or 0 for other writes."""
        if not (self._reads_all and self._has_lease()):
            return 0
        return sum(map(self._node.peers.usable, self._node.view.placement_of(self._key).replicas))

    def _early_time(self) -> int:
        return self._lease.early_time() if self._lease is not None and any(map(is_conditional, self._changes)) else 0

    def _is_too_late(self, time: int) -> bool:
        """True if the lease does not allow a write with this HLC time. The requests must have their outcomes."""
        if self._lease is None:
            return False
        is_met = any(type(one.outcome) is tuple and is_conditional(one.request.changes) for one in self._requests)
        if self._lease.allows(time, is_met):
            return False
        self._is_current = False
        if is_met:
            self._pages.incremental = None  # It would not check the condition again.
        return True

    def _has_lease(self) -> bool:
        return self._lease is not None and self._lease.is_held

    def _awaits_incremental_write(self, found: Previous, rules: Rules) -> bool:
        """Begin computing a long write incrementally, and return True, unless an earlier result still applies. Raises
        `Overloaded`."""
        if self._held or self._incremental_writes == PRECOMPUTATIONS_MAX:
            return False
        node, pages, last = self._node, self._pages, self._pages.incremental
        record, marker, _ = found
        new_versions, fanout = node.storage.new_versions, node.ports.options.page_fanout
        actor = new_versions.actor_of(record, marker, 0 if last is None else last.minted)[0]
        is_own = last is not None and last.event[0] == actor
        if last is not None and is_own and (last.builds_on(record) or adapts(pages, last, record, rules, fanout)):
            return False
        self._incremental_writes += 1
        now_ms = node.ports.clock.wall_ms()
        event = (actor, new_versions.time_of_event(record, now_ms, self._early_time()), now_ms)
        incremental = IncrementalWrite(record, self._changes[0], event, False)
        incremental.minted = 0 if actor == marker else actor
        self._step = _PAGES
        precompute(node, pages, incremental, rules, self._requests[0], self.advance)
        return True

    def _on_error(self, error: StorageError | CallerError) -> bool:
        """Handle an error of computing the record. Returns as `_attempt` does."""
        if isinstance(error, LongSelection):
            self._step = _PAGES
            select(self._node, error, self._ends_ms, self.advance)
            return False
        if isinstance(error, CallerError):
            self._refuse((self._blamed(), Failure("caller", str(error))))
            return True
        self._node.storage.pages.restore(error)
        self._fail(Failure("unavailable", f"this node's disk failed: {error}"))
        return False

    def _blamed(self) -> list[WaitingRequest]:
        """The requests to fail if the event as a whole is refused, as for too many observed resets.

        Increments need no such resets, and resets of the whole key need the most. So the others can try without them.
        """
        resets = [one for one in self._requests if one.request.changes[0].action not in (ADD, RAISE)]
        resets = [one for one in resets if one.request.changes[0].name in (b"", EXPIRY)] or resets
        return resets if resets and not self._held else self._requests

    def _refuse(self, refusal: Refusal | None) -> None:
        """Fail some requests. If none is left, the operation ends."""
        if refusal is None:
            return
        refused, failure = refusal
        if len(refused) == len(self._requests):
            self._fail(failure)
            return
        self._drop(refused)
        for one in refused:
            one.answer(failure)

    def _drop(self, requests: list[WaitingRequest]) -> None:
        self._requests = [one for one in self._requests if one not in requests]
        self._changes = [one.request.changes for one in self._requests]

    def _merged(self, found: Previous, others: list[Record]) -> Previous:
        """`found`, which this node holds, merged with the records of `others`."""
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
        """Have W nodes store `record`. `replaced` is the digest of this node's current record."""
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
        """Have the replicas report writes that this one has missed. After a read only puts matter, because a put that
        ends without finding the new elements precedes them."""
        if not self._is_current:
            operation.uncertain_copies = int(self._node.bootstrap.may_lack_writes(self._key))
        elif self._first is not None and not self._held and self._may_follow_puts():
            self._first.has_read, operation.is_raced = True, self._is_raced
        else:
            return
        operation.flags |= FLAG_CHANGES_ELEMENTS
        operation.on_contested = self._on_conflicts

    def _may_follow_puts(self) -> bool:
        return self._handover is None and self._changes[0][0].action in (ADD, ASSIGN)

    def _is_raced(self, message: Conflict) -> bool:
        """True if the replica's record may show a put that the first event has missed. Raises `PeerError`."""
        return bool(self._missed_put_writers(record_of_peer(message.held)))

    def _missed_put_writers(self, held: Record) -> list[int]:
        """The members of this region whose puts `held` may show, and the first event has missed."""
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
        """The edits from this node's current record to `body`, or none if the replicas should get the whole record."""
        if self._held or previous_digest == NO_PREVIOUS:
            return ()
        if len(body) <= self._node.ports.options.whole_record_bytes_max:
            return ()
        stored = self._node.storage.records.read(self._key)
        return () if stored is None or stored[0] != previous_digest else edits_between(stored[2], body)

    def _changed(self, found: Previous, rules: Rules, completes: bool) -> tuple[Record | None, int]:
        """Apply the requests to `found`. Returns the new record and its marker. Raises `Overloaded`.

        The record is None if nothing has changed, or if a read, lease or prepare must come first.
        """
        if self._handover is not None:
            self._handover.reset()
        elif self._lease is not None or any(map(is_of_move, self._changes)):
            self._handover = Handover(self._node.leases, self._key, self._lease)
        if self._removes_nothing(found[0]):
            return None, 0
        if not self._is_current and self._read_failure is None and self._needs_read(found[0]):
            return None, 0
        storage = self._node.storage
        stored = None if found[2] == NO_PREVIOUS else storage.records.read(self._key)
        whole, marker = self._begin_write(found, rules, -1 if stored is None else len(stored[2]))
        write = whole.elements
        if self._handover is not None:
            self._handover.begin(write, found[0], self._pages.incremental, self._requests)
        has_increments = self._lease is not None and shows_increments(write.event)
        replies = replies_of(write, self._changes)
        any_refused = self._set_outcomes(replies)
        if self._is_too_late(write.event.time):
            return None, marker
        if has_increments:
            placement = self._node.view.placement_of(self._key)
            self._barred_resets = barred_resets(placement, self._requests, self._lacks_majority)
        if self._barred_resets:
            return None, marker
        if not write.changed or (any_refused and not self._is_current and self._read_failure is None):
            return None, marker
        if self._handover is not None and not self._handover.allows(self._requests):
            return None, marker
        record = self._with_stored_pages(whole.result())
        if completes and not any_refused:
            self._first = FirstEvent(write, found[0] or Record({}, []), record, replies)
        return record, marker

    def _needs_read(self, record: Record | None) -> bool:
        """True if changes that could skip the read need it anyway, because the key may hold another type than `record`.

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
        """Correct the first event in a second round. Returns the new record, or None if the replies are unknown, and
        its marker."""
        first = self._first
        if first is None:
            return None, 0
        view = self._node.view
        first.rivals = [member for member in view.other_numbers if not view.is_near(member)]
        known = self._merged(found, [first.sent, *self._held])
        records, part = [known[0] or first.sent, first.built_on, first.sent, *self._held], None
        shown = records
        if any(map(is_paged, records)):
            changes = [change for changes in self._changes for change in changes]
            part = PartialRecord(self._pages, records, changes, ACTOR_MAX, self._node.ports.clock.wall_ms(), rules)
            shown = part.records
        write, marker = self._begin_write((shown[0], known[1], known[2]), rules)
        first.built_on, first.sent = shown[1], shown[2]
        self._set_outcomes(first.complete(write.elements, self._changes, shown[3:], rules))
        first.built_on, first.sent = records[1], records[2]  # A later attempt may need them.
        if not write.elements.changed:  # The replies depend on what the others held, so W nodes must store that too.
            return known[0], known[1]
        record = write.result() if part is None else part.whole(write.elements, shown[0])
        return self._with_stored_pages(record), marker

    def _set_outcomes(self, replies: list[Reply]) -> bool:
        """Give each request its outcome. Returns True if any was refused."""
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
        """True if the requests only remove data from an empty key. That is common, so they get their outcomes without
        an event."""
        if record is not None and holds_values(record):
            return False
        for one in self._requests:
            if not all(change.removes for change in one.request.changes):
                return False
            one.outcome = tuple([None if change.action == EXCHANGE else 0 for change in one.request.changes])
        return True

    def _on_put(self, result: PutResult | Failure) -> None:
        is_before_prepares = self._handover is not None and self._handover.prepares.are_due
        if not isinstance(result, PutResult):
            self._fail(Failure("unavailable", _NOT_SPREAD, result.missing) if is_before_prepares else result)
        elif is_before_prepares:
            self._send_prepares()
        else:
            self._answer(result)

    def _on_conflicts(self, conflicts: list[Conflict]) -> None:
        """Begin the second round: W nodes hold the write, but some knew more than this node."""
        self._node.ports.count("cell_writes_in_two_rounds")
        try:
            self._held = [record_of_peer(message.held) for message in conflicts]
        except PeerError as error:
            self._fail(Failure("unknown", f"{_STORED}: {error}"))
            return
        self._is_current = True
        if writers := [one for held in self._held for one in self._missed_put_writers(held)]:
            self._wait_for_puts(writers)
        else:
            self.advance()

    def _read(self, bucket: BucketView, placement: Placement) -> None:
        """Read the writes that were acknowledged before this operation began."""
        w, left_ms = self._w(), self._left_ms()
        r = max(bucket.properties.r_before_write, w, self._majority(placement), self._all_replicas())
        r = min(r + (not placement.coordinates), bucket.n)
        # A read that needs more nodes than the write gets half the time, so that the write can still run if it fails.
        get = self._node.new_get(bucket, placement, self._key, r, -(-left_ms // 2) if r > w else left_ms)
        self._step, self._get = _READ, get
        get.start(self.advance)

    def _after_read(self, result: GetResult | Failure) -> None:
        get, self._get = self._get, None
        assert get is not None
        is_same_ring = self._node.view.version == get.version
        if isinstance(result, Failure):
            if result.kind != "unavailable" or self._left_ms() <= 1:
                self._fail(result)
            elif self._all_replicas():
                self._reads_all = False
                return
            else:
                self._continue_unread(result)
        elif is_same_ring:
            self._count_answers(get)
        elif self._left_ms() <= 1:
            self._fail(Failure("unavailable", _RING_CHANGED))
        if self._requests and is_same_ring:
            try:
                self._keep([get.merged] if get.merged else list(get.bodies.values()), get)
            except (StorageError, PeerError) as error:
                self._fail(Failure("unavailable", f"{_NOT_KEPT}: {error}"))

    def _continue_unread(self, failure: Failure) -> None:
        """Keep the bucket writable after a failed read. A node that stores the write will report if it knows more."""
        self._read_failure = failure
        # These would write back a stale value or TTL.
        self._refuse(([one for one in self._requests if keeps_expiry(one.request.changes)], failure))
        self._lose_majority()

    def _count_answers(self, get: GetOperation) -> None:
        """Check whether a successful read has reached a majority, and whether W nodes hold what it has found."""
        self._is_current = True
        sides, knowing = [get.placement.replicas], [one for one in get.answers if one not in get.incomplete]
        if self._lease is not None and self._lease.is_held and not are_majorities(sides, get.answers):
            self._lease.invalidate()  # A fallback has answered in place of a replica.
        elif not are_majorities(sides, knowing):
            self._lose_majority()
        if len(get.answers) >= self._w() and not get.behind(get.digest):
            self._replicated_digest = get.digest if get.placement.coordinates else NO_PREVIOUS

    def _keep(self, bodies: list[bytes], get: GetOperation) -> None:
        """Merge the records that were read into this node's. Raises `StorageError` or `PeerError`."""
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
            self._end_lease(result)
        else:
            self._handover.end(self._requests, self._left_ms(), partial(self._end_lease, result))

    def _end_lease(self, result: PutResult) -> None:
        if self._lease is None:
            self._end(result)
        else:
            end_lease(self._lease, self._requests, self._left_ms(), partial(self._end, result))

    def _fail(self, failure: Failure) -> None:
        if self._held and failure.kind != "unknown":
            failure = Failure("unknown", f"{_STORED}: {failure.message}", failure.missing)
        self._end(failure)

    def _end(self, result: PutResult | Failure) -> None:
        """Answer all requests and start the key's next operation, even after an exception, or the key would stay
        blocked."""
        requests, self._requests = self._requests, []
        try:
            if self._lease is not None:
                self._lease.release()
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
