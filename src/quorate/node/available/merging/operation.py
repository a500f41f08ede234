"""Coordinates a write of elements (hashes, sets, counters) in an always-writable bucket.

At most one write runs for each key. Requests that arrive during it wait, and then become one write (an *event*), so a
busy counter costs one record for many commands.

The operation is a loop of attempts. An attempt computes the write from the local record and sends it, unless it needs
one of these steps first. After the step, the next attempt begins.

- *Lease*: a command that edits or pops the old value needs the key's lease, a timed lock that a majority of replicas
  grants. Without a majority, the requests that depend on the lease fail (`node.available.leases.lease_rules`).
  Other writes take it only while the key has two coordinators (`node.available.leases.contested_keys`).
- *Read*: the coordinator reads other replicas, because it may have missed an acknowledged write. An increment skips the
  read if the coordinator has been writing the key continuously. Assignments and DEL skip it if the coordinator is the
  key's first replica. Replicas then report any missed writes, and a *second round* corrects the write
  (`values.crdt.missed_writes`). A replica that forwards a write can answer in advance (`sender_digests`).
- *Senders*: a forwarded request that has waited needs word that its client still does (`peers.waiting_clients`).
  Over long distances, the question leaves together with the lease's request or the read.
- *Open puts*: a write that meets a racing put waits for it to end (`node.available.merging.open_puts`).
- *Pages*: a very large write, or a pass over a large collection, is computed in steps.
- *Prepare*: a pop or GETDEL is stored only after the client's node has received the data
  (`node.available.leases.handover`).

Replies that programs rely on, such as the number of an increment, are never given twice (`values.crdt.claims`).

A request that changes nothing is answered only when W nodes hold the record that it has read, as durably as the bucket
requires. Otherwise it might report a member as gone because of a write that was never acknowledged, and can be lost.

The steps are callbacks rather than a coroutine, because most writes need no step, and should not pay for a coroutine.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded, PeerError, StorageError
from quorate.base.failure import NOW_CONFLICTS_NONE_ERROR, Failure, error_code
from quorate.base.keyspace import split_storage_key
from quorate.base.steps import run
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.record import Record, record_of_peer
from quorate.net.messages import NO_PREVIOUS
from quorate.node.available.leases.lease_rules import (
    Refusal,
    conditions_without_majority,
    edits_without_majority,
    refusal_without_lease,
    takes_without_majority,
)
from quorate.node.available.leases.quorum_lease import (
    LEASE_LOST_FAILURE,
    QuorumLease,
    are_majorities,
    confirmation_wait_ms,
    no_majority_failure,
)
from quorate.node.available.merging.early_steps import EarlyStep
from quorate.node.available.merging.open_puts import read_after_open_puts
from quorate.node.available.merging.pending_write import MISSED_WRITES_TEXT, PendingWrite
from quorate.node.available.merging.put import (
    ElementRound,
    new_element_put,
    report_missed_writes,
    require_witnesses,
    unchanged_result,
)
from quorate.node.available.merging.sender_digests import digest_agreed_with_senders
from quorate.node.available.plain.put import (
    ExtendedPut,
    acts_as_fallback,
    are_out_of_reach,
    element_coordinator,
    must_wait_for_replicas,
    too_few_replicas_failure,
    witnesses_for,
)
from quorate.node.common.buckets.live_buckets import BUCKET_REPLACED
from quorate.node.common.pages.incremental_writes import precompute_write, select_in_background
from quorate.node.common.peers.waiting_clients import ask_senders_now, is_held_up_by
from quorate.node.common.requests.rules import rules_of
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.storage.commit_queue import no_waiter
from quorate.values.crdt.claims import Rivals, is_claim
from quorate.values.crdt.missed_writes import can_skip_read, put_writers
from quorate.values.crdt.removals import is_targeted
from quorate.values.elements.changes import ADD, ASSIGN, is_long, keeps_expiry
from quorate.values.elements.elements import EXPIRY
from quorate.values.leased_writes import is_part_of_move, needs_lease
from quorate.values.pages.selections import LongSelection

_INTERNAL_ERROR_TEXT: Final = "internal error during the write; see the node's log for details"
_REPEATED: Final = Failure("unknown", "another replica has taken over a write of this key")
_CANNOT_STORE_TEXT: Final = "this node cannot store the other replicas' version of the key"
_NOT_REPLICATED_TEXT: Final = (
    "too few replicas stored this key's earlier writes in time, and nothing was written; try again"
)
_RING_CHANGED_TEXT: Final = "the ring changed while the key was being read, and no time was left to retry"
_NOT_COMPARED_TEXT: Final = (
    "the write is stored, but could not be compared with the other replicas' versions; read the key"
)


class ElementOperation(PendingWrite):
    """Runs one write of a counter or collection: any lease and read, the new record, and its replication."""

    def advance(self, after_step: Callable[[Any], None] | None = None, result: Any = None) -> None:
        """Attempt the write until it is sent, fails, or must wait for a step such as a lease or a read.

        This is the callback of every step. `after_step(result)` runs first, and may fail some or all of the requests.
        """
        try:
            if after_step is not None and self._requests:
                after_step(result)
                self._refuse_late_requests()
            while self._requests and self._attempt_write():
                pass
        except Exception:  # End the operation even after a bug, or later writes of this key would wait forever.
            self._fail_requests(Failure("unknown", _INTERNAL_ERROR_TEXT))
            raise

    def _refuse_late_requests(self) -> None:
        """After a wait, drop the requests whose limits allow no more writes. A pop's prepare has the same effect."""
        node = self._node
        if self._peer_records:
            if not all(one.limit.may_write(node.pressure) for one in self._overwrites()):
                self._fail_requests(Failure("unknown", MISSED_WRITES_TEXT))
            return
        for one in self._requests:
            if one.request.origin_node is None and not one.limit.may_write(node.pressure):
                self._refuse_requests(([one], node.load.count_failed_put(one.limit.failure())))

    def _attempt_write(self) -> bool:
        """Make one attempt at the write. Returns True if some requests were dropped, and the write should be tried
        again immediately for the others."""
        node = self._node
        key = self._key
        partition, name, _ = split_storage_key(key)
        bucket = node.view.bucket(name)
        if bucket.uses_consensus:  # The bucket has changed to `conflicts=none` since the requests were queued.
            self._fail_requests(Failure("unavailable", NOW_CONFLICTS_NONE_ERROR))
            return False
        if node.view.has_bucket_epochs and self._path.live_buckets.ends(key, self._requests):
            self._fail_requests(BUCKET_REPLACED)
            return False
        placement = bucket.placements[partition]
        strict = bucket.is_strict(placement) or any(one.request.strict for one in self._requests)
        plan = node.quorum_put.plan(bucket, placement, self._write_quorum(), strict)
        if not isinstance(plan, PutPlan):
            self._fail_requests(plan)
            return False
        is_cut_off = (plan.unusable or not placement.coordinates) and not (strict or self._peer_records)
        self._unwitnessed_removals = self._removals_lacking_replicas(bucket, placement) if is_cut_off else None
        if self._must_ask_senders():
            self._ask_senders()
            return False
        return not self._awaits_lease(bucket, placement) and self._compute_and_send(bucket, placement, plan)

    def _ask_senders(self) -> None:
        question, then = self._early_question, partial(self.advance, _ignore)
        if question is not None and question.is_running:
            question.when_finished(then)
        else:
            self._node.pressure.ask_senders([one.limit for one in self._overwrites()], then)

    def _ask_senders_early(self) -> None:
        """Ask distant senders now, if the replicas are so far that the next step will leave their word too old."""
        peers = self._node.peers
        if not peers.detector.distant or (self._early_question is not None and self._early_question.is_running):
            return
        limits = [one.limit for one in self._overwrites() if one.request.origin_node is None]
        limits = [limit for limit in limits if is_held_up_by(peers, limit.sender)]
        replicas = filter(peers.usable, self._node.view.placement_of(self._key).other_read_replicas)
        if limits and all(is_held_up_by(peers, one) for one in replicas):
            self._early_question = EarlyStep()
            ask_senders_now(peers, limits, self._early_question.finish)

    def _removals_lacking_replicas(self, bucket: BucketView, placement: Placement) -> list[WaitingChanges]:
        node = self._node
        return [
            one
            for one in self._requests
            if is_targeted(one.request.changes)
            and are_out_of_reach(node, witnesses_for(node, one.request, bucket, placement, self._key, one.w), placement)
        ]

    def _compute_and_send(self, bucket: BucketView, placement: Placement, plan: PutPlan) -> bool:
        """Compute and send the new record, or begin the step that must come first. Returns True to try again now."""
        node = self._node
        key = self._key
        has_read = self._is_current or self._read_failure is not None
        is_first = node.peers.demoted_last(placement.read_replicas)[0] == node.ports.number
        self._usual_coordinator = 0 if is_first else element_coordinator(node, placement)
        # `is_correctable` is true if a second round can correct the write in case it has missed earlier writes. That
        # matters even after a read, since the read may have failed.
        is_correctable = can_skip_read(self._changes, is_first or has_read)
        if not has_read and (not is_correctable or node.bootstrap.may_lack_writes(key)):
            self._read(bucket, placement)
            return False
        rules = rules_of(node, bucket, placement)
        try:
            found = self._merge_records(node.quorum_put.local_record(key, placement, plan), self._read_records)
            if self._first_forward_id() and (repeated := self._repeated_requests(found.record)):
                self._refuse_requests((repeated, _REPEATED))
                return True
            if self._lease is None and self._is_contested(found.record):
                self._leases.contested_keys.add(key)
                return True
            if key in node.storage.arrivals.raced and (writers := self._open_put_writers(found.record)):
                self._wait_for_puts(writers)
                return False
            if is_long(self._changes[0]) and (incremental := self._incremental_write(found, rules)):
                then = partial(self.advance, self._after_pages)
                precompute_write(node, self._pages, incremental, rules, self._requests[0], then)
                return False
            record, marker = (
                self._run_second_round(found, rules)
                if self._peer_records
                else self._apply_requests(found, rules, is_correctable)
            )
        except Overloaded as error:
            self._fail_requests(Failure("overloaded", str(error), [], error.retry_after_ms))
            return False
        except (StorageError, CallerError) as error:
            return self._on_error(error)
        if self._refused_resets:
            self._drop_resets(self._refused_resets, placement)
            return True
        if has_read and (unconfirmed := self._unconfirmed_requests()):
            self._refuse_requests((list(unconfirmed), too_few_replicas_failure(node, placement)))
            return True
        if self._handover is not None and self._handover.prepares.are_due:
            self._replicate_then_prepare(bucket, placement, plan, found)
        elif record is not None:
            self._replicate_record(bucket, placement, plan, found.digest, record, marker)
        else:
            self._finish_unchanged(bucket, placement, plan, found)
        return False

    def _is_contested(self, record: Record | None) -> bool:
        """True if this write should take turns with the coordinator that `record` shows."""
        if self._peer_records or not self._leases.contested_keys.shows_other_coordinator(record):
            return False
        return self._needs_lease() or any(map(is_claim, self._changes))

    def _finish_unchanged(self, bucket: BucketView, placement: Placement, plan: PutPlan, found: PreviousRecord) -> None:
        """Finish a write that changes nothing. The reply is sent only when the local record, `found`, includes all
        acknowledged writes and W nodes hold that record.
        """
        record = found.record
        if failure := Failure("unknown", MISSED_WRITES_TEXT) if self._peer_records else self._read_failure:
            self._fail_requests(failure)
        elif not self._is_current:
            self._read(bucket, placement)
        elif record is None or self._replicated_digest == found.digest:
            self._answer_requests(unchanged_result(self._key, record))
        else:
            self._replicate_record(bucket, placement, plan, found.digest, record, found.marker)

    def _after_pages(self, failure: Failure | None) -> None:
        if failure is not None:
            self._fail_requests(failure)

    def _wait_for_puts(self, writers: list[int]) -> None:
        run(
            read_after_open_puts(self._node, self._key, writers, self._left_ms()),
            partial(self.advance, self._after_open_puts),
        )

    def _after_open_puts(self, bodies: list[bytes]) -> None:
        view = self._node.view
        key = self._key
        records = self._node.storage.records
        bucket = view.bucket_of(key)
        try:
            for body in bodies:
                if self._peer_records:
                    self._peer_records.append(record_of_peer(body))
                elif view.placement_of(key).coordinates:
                    records.merge(key, body, bucket.last_write_wins, bucket.synced, no_waiter, None)
        except (StorageError, PeerError) as error:
            self._fail_requests(Failure("unavailable", f"{_CANNOT_STORE_TEXT}: {error}"))

    def _replicate_then_prepare(
        self, bucket: BucketView, placement: Placement, plan: PutPlan, found: PreviousRecord
    ) -> None:
        """Replicate the local record `found` to a majority, then send the data to be popped to the clients' nodes. If
        this node fails, those nodes finish the removal, which requires that other replicas hold the data."""
        record = found.record
        if record is None or self._replicated_digest == found.digest:
            self._send_prepares()
        else:
            self._replicate_record(bucket, placement, plan, found.digest, record, found.marker)

    def _send_prepares(self) -> None:
        assert self._handover is not None
        self._handover.prepares.send(-(-self._left_ms() // 2), partial(self.advance, self._refuse_requests))

    def _awaits_lease(self, bucket: BucketView, placement: Placement) -> bool:
        """Start acquiring the key's lease, if the write needs one and holds no valid one. Returns True if it must
        wait."""
        lease = self._lease
        if self._peer_records:
            return False
        if self._needs_lease():
            if lease is None and self._may_skip_lease(bucket, placement):
                return False
            timeout_ms = self._left_ms()
        elif lease is None and self._leases.contested_keys.has(self._key) and any(map(is_claim, self._changes)):
            timeout_ms = self._leases.contested_keys.lease_timeout_ms(self._left_ms())
        else:
            return False
        if lease is None:
            lease = self._leases.new_write_lease(self._key)
            self._use_lease(lease)
        elif not lease.is_stale():
            return False
        self._acquire_lease(lease, timeout_ms)
        return True

    def _may_skip_lease(self, bucket: BucketView, placement: Placement) -> bool:
        """True if the write needs its lease only to change the TTL, and has no other coordinator and no read to wait
        for. Such changes merge. Their lease excludes the moves of 0.17.0, whose clusters send no digests."""
        if any(needs_lease(changes) and changes[0].name != EXPIRY for changes in self._changes):
            return False
        return not self._leases.contested_keys.has(self._key) and self._agrees_with_senders(bucket, placement)

    def _acquire_lease(self, lease: QuorumLease, timeout_ms: int) -> None:
        self._ask_senders_early()
        self._is_current = False
        self._read_failure = None
        self._replicated_digest = None
        self._lacks_majority = False
        lease.acquire(timeout_ms, partial(self.advance, self._after_lease, lease))

    def _after_lease(self, lease: QuorumLease) -> None:
        node = self._node
        key = self._key
        if lease.is_held:
            r = max(node.view.bucket_of(key).properties.r_before_write, self._write_quorum(), self._full_read_quorum())
            agreed = lease.agreed_digest(r)
            self._is_current = agreed != NO_PREVIOUS
            self._replicated_digest = agreed if self._is_current else None
        elif lease.refusal is not None:
            self._refuse_requests(refusal_without_lease(node, self._requests, lease.refusal))
        else:
            self._go_on_without_majority()
            self._refuse_requests(edits_without_majority(node, key, self._requests))

    def _go_on_without_majority(self) -> None:
        self._lacks_majority = True
        self._refuse_requests(takes_without_majority(self._node, self._key, self._requests))
        self._refuse_requests(conditions_without_majority(self._node, self._key, self._requests))

    def _drop_resets(self, resets: list[WaitingChanges], placement: Placement) -> None:
        """Remove the requests `resets`, which are GETSETs of a counter, from this write. They fail if no majority is
        reachable. Otherwise they wait for the key's cross-region lease (`node.available.leases.first_region`)."""
        node = self._node
        self._refused_resets = None
        if self._lacks_majority:
            self._refuse_requests(
                (resets, node.load.count_failed_put(no_majority_failure(node, placement.read_replicas, is_reset=True)))
            )
            return
        self._drop_requests(resets)
        if not self._requests:
            assert self._lease is not None
            self._lease.release()
            self._on_done(self._key)
        for one in resets:
            if not one.answered:
                self._leases.first_region.add(self._key, one)

    def _majority_needed(self, placement: Placement) -> int:
        """The size of a majority of replicas, or 0 if the write needs none. A write that needs its lease, including a
        step of RENAME, must reach a majority, so that the next lease holder sees it."""
        if (self._has_lease() and self._needs_lease()) or any(is_part_of_move(one) for one in self._changes):
            return majority(len(placement.read_replicas))
        return 0

    def _full_read_quorum(self) -> int:
        """A conditional write reads all reachable replicas, to find puts in flight. Return their number, or 0 for other
        writes. A demoted peer is not awaited: safety needs only the majority that every leased write reads.
        """
        if not (self._reads_all and self._has_lease()):
            return 0
        peers = self._node.peers
        usable = filter(peers.usable, self._node.view.placement_of(self._key).read_replicas)
        return sum([one == peers.own_number or one not in peers.detector.demoted for one in usable])

    def _on_error(self, error: StorageError | CallerError) -> bool:
        """Handle an error from computing the record. Returns True if the remaining requests should try again."""
        if self._node.storage.cold_pages.warms(error, partial(self.advance, _ignore)):
            return False
        if isinstance(error, LongSelection):
            select_in_background(self._node, error, self._ends_ms(), partial(self.advance, self._after_pages))
            return False
        if isinstance(error, CallerError):
            self._refuse_requests((self._requests_to_fail(), Failure("caller", str(error), code=error_code(error))))
            return True
        self._node.storage.pages.restore(error)
        self._fail_requests(Failure("unavailable", f"this node's disk failed: {error}"))
        return False

    def _refuse_requests(self, refusal: Refusal | None) -> None:
        """Fail the requests that `refusal` lists. If no request is left, the operation ends."""
        if refusal is None:
            return
        refused, failure = refusal
        if len(refused) == len(self._requests):
            self._fail_requests(failure)
            return
        self._drop_requests(refused)
        for one in refused:
            one.answer(failure)

    def _replicate_record(
        self, bucket: BucketView, placement: Placement, plan: PutPlan, replaced: int, record: Record, marker: int
    ) -> None:
        """Have W nodes store `record`. `replaced` is the digest of this node's current record."""
        needed = self._majority_needed(placement)
        requests = self._requests
        w = max(self._write_quorum(), needed) if placement.sides else self._write_quorum()
        previous = NO_PREVIOUS if self._peer_records else replaced
        put = new_element_put(
            self._node, bucket, placement, plan, self._key, record, previous, w, self._left_ms(), self._on_put
        )
        put.limits = [one.limit for one in requests]
        put.push, put.element_coordinator = self._pages_push, self._usual_coordinator
        self._ask_for_missed_writes(put, record)
        witnessed = (
            [one for one in requests if one not in self._unwitnessed_removals]
            if self._unwitnessed_removals
            else requests
        )
        require_witnesses(put, [] if plan.strict or self._peer_records else witnessed, needed)
        put.start(marker, replaced)

    def _ask_for_missed_writes(self, operation: ExtendedPut, record: Record) -> None:
        """Ask the replicas to report any writes that `record` lacks. If the coordinator has read the key first, only
        concurrent writes of this region matter.
        """
        if not self._is_current:
            operation.uncertain_copies = int(self._node.bootstrap.may_lack_writes(self._key))
            report_missed_writes(operation, ElementRound(self._on_conflicts, None))
        elif self._claims():
            rivals = Rivals(record.clock, self._node.view.is_near)
            report_missed_writes(operation, ElementRound(self._on_conflicts, partial(self._is_raced, rivals)))

    def _is_plain_add_or_assign(self) -> bool:
        """True if the write begins with an addition or an assignment, and involves no lease or move."""
        return self._handover is None and self._changes[0][0].action in (ADD, ASSIGN)

    def _is_raced(self, rivals: Rivals, message: Conflict) -> bool:
        """True if a second round must correct the write for a replica's record. If none can, the claims that the
        record contests lose their replies. Raises `PeerError`."""
        held = record_of_peer(message.held)
        if self._uncorrected_write is not None and not self._peer_records:
            return rivals.has_any_write(held)
        contest = rivals.contest_corrected_reply if self._peer_records else rivals.contest_first_reply
        self._withhold_replies([one for one in self._claims() if contest(held, one.request.changes)])
        return False

    def _missed_put_writers(self, held: Record) -> list[int]:
        """Return the members of this region that may have coordinated a put that this write has missed. `held` is a
        replica's record.
        """
        if self._uncorrected_write is None or not held.siblings or not self._is_plain_add_or_assign():
            return []
        return [one for one in put_writers(held, self._uncorrected_write.sent.clock) if self._node.view.is_near(one)]

    def _write_quorum(self) -> int:
        w = 0
        for one in self._requests:
            w = max(w, one.w)
        return w

    def _on_put(self, result: PutResult | Failure) -> None:
        is_before_prepares = self._handover is not None and self._handover.prepares.are_due
        if not isinstance(result, PutResult):
            self._fail_requests(
                Failure("unavailable", _NOT_REPLICATED_TEXT, result.missing) if is_before_prepares else result
            )
        elif is_before_prepares:
            self._send_prepares()
        else:
            self._answer_requests(result)

    def _on_conflicts(self, conflicts: list[Conflict]) -> None:
        """Begin the second round: W nodes hold the write, but some have reported writes that this node had missed."""
        self._node.ports.count("cell_writes_in_two_rounds")
        try:
            self._peer_records = [record_of_peer(message.held) for message in conflicts]
        except PeerError as error:
            self._fail_requests(Failure("unknown", f"{_NOT_COMPARED_TEXT}: {error}"))
            return
        self._is_current = True
        if self._uncorrected_write is not None:
            rivals = Rivals(self._uncorrected_write.sent.clock, self._node.view.is_near)
            if any(map(rivals.has_element_write, self._peer_records)):
                self._leases.contested_keys.add(self._key)
        self._node.pressure.when_decided([one.limit for one in self._overwrites()], self._begin_second_round)

    def _begin_second_round(self, is_allowed: bool) -> None:
        if not is_allowed:
            self._fail_requests(Failure("unknown", MISSED_WRITES_TEXT))
        elif writers := [one for held in self._peer_records for one in self._missed_put_writers(held)]:
            self._wait_for_puts(writers)
        else:
            self.advance()

    def _read(self, bucket: BucketView, placement: Placement) -> None:
        """Read the writes that were acknowledged before this operation began."""
        if self._lease is None and self._agrees_with_senders(bucket, placement):
            self.advance()
            return
        w = self._write_quorum()
        left_ms = self._left_ms()
        r = max(bucket.properties.r_before_write, w, self._majority_needed(placement), self._full_read_quorum())
        hosts_needed = min(r, bucket.n)
        # This node's hints stand for a replica only if it can reach none.
        r = min(r + (not (placement.coordinates or acts_as_fallback(self._node, bucket, placement, 1))), bucket.n)
        # If the read may need other nodes than the write, give it only half the time, so that the write can still run
        # if the read fails.
        may_fail_alone = r > w or not placement.coordinates
        get = self._node.new_get(bucket, placement, self._key, r, -(-left_ms // 2) if may_fail_alone else left_ms)
        get.hosts_needed = hosts_needed
        get.accepts_unsynced = r > max(w, majority(bucket.n))  # Such a read would otherwise wait for a hung disk.
        self._ask_senders_early()
        get.start(partial(self.advance, partial(self._after_read, get)))

    def _agrees_with_senders(self, bucket: BucketView, placement: Placement) -> bool:
        """True if the digests that the requests have brought replace a read. The local record is then current."""
        if max(bucket.properties.r_before_write, self._write_quorum()) > 2:
            return False
        digest = digest_agreed_with_senders(self._leases.grantor, placement, self._key, self._requests)
        if digest is not None:
            self._is_current = True
            self._replicated_digest = digest
        return digest is not None

    def _after_read(self, get: GetOperation, result: GetResult | Failure) -> None:
        is_same_ring = self._node.view.version == get.version
        if isinstance(result, Failure):
            must_wait = must_wait_for_replicas(get, result, self._write_quorum())
            if result.kind != "unavailable" or self._left_ms() <= 1 or must_wait:
                self._fail_requests(result)
            elif self._full_read_quorum():
                self._reads_all = False
                return
            else:
                self._continue_after_failed_read(result)
        elif is_same_ring:
            self._check_read_quorums(get)
        elif self._left_ms() <= 1:
            self._fail_requests(Failure("unavailable", _RING_CHANGED_TEXT))
        if self._requests and is_same_ring:
            try:
                self._merge_read_records([get.merged] if get.merged else list(get.tally.bodies.values()), get)
            except (StorageError, PeerError) as error:
                self._fail_requests(Failure("unavailable", f"{_CANNOT_STORE_TEXT}: {error}"))

    def _continue_after_failed_read(self, failure: Failure) -> None:
        """Continue the write after a failed read, so that the bucket stays writable. The nodes that store the write
        will report any writes that it has missed."""
        self._read_failure = failure
        # Fail the edits that keep the TTL, such as APPEND. Without the read, they could write back a stale value or
        # TTL.
        self._refuse_requests(([one for one in self._requests if keeps_expiry(one.request.changes)], failure))
        self._go_on_without_majority()

    def _check_read_quorums(self, get: GetOperation) -> None:
        """Check whether a successful read has reached a majority, and whether W nodes hold what it has found."""
        self._is_current = True
        sides = [get.placement.read_replicas]
        knowing = [one for one in get.tally.answers if one not in get.tally.incomplete]
        if self._lease is not None and self._lease.is_held and not are_majorities(sides, get.tally.answers):
            # A fallback has answered in place of a replica, so the read may have missed the last lease holder's write.
            self._lease.invalidate()
        elif not are_majorities(sides, knowing):
            self._go_on_without_majority()
        is_agreed = len(get.tally.answers) >= self._write_quorum() and not get.tally.behind(get.digest)
        if is_agreed and not get.has_unsynced_answer:
            self._replicated_digest = get.digest if get.placement.coordinates else NO_PREVIOUS

    def _merge_read_records(self, bodies: list[bytes], get: GetOperation) -> None:
        """Merge the records that were read into this node's record. Raises `StorageError` or `PeerError`."""
        records = self._node.storage.records
        for body in filter(None, bodies):
            if not get.placement.coordinates:
                self._read_records.append(record_of_peer(body))
            elif get.tally.answers.get(self._node.ports.number) != get.digest or not get.merged:
                records.merge(self._key, body, get.bucket.last_write_wins, get.bucket.synced, no_waiter, None)

    def _answer_requests(self, result: PutResult) -> None:
        self._node.load.measures.puts["ok"] += len(self._requests) - 1
        if self._handover is None:
            self._end_operation(result)
        else:
            run(self._end_with_lease(result))

    async def _end_with_lease(self, result: PutResult) -> None:
        """Record what the pops have removed, if necessary, and release the lease. If the lease was lost, the requests
        that needed it get an unknown outcome.
        """
        if self._handover is not None:
            await self._handover.end(self._requests, self._confirmation_wait_ms())
        if self._lease is not None and not await self._lease.wait_end(self._confirmation_wait_ms()):
            for one in self._requests:
                if needs_lease(one.request.changes):
                    one.outcome = LEASE_LOST_FAILURE
        self._end_operation(result)

    def _confirmation_wait_ms(self) -> int:
        return confirmation_wait_ms(self._node, [one.limit for one in self._requests])

    def _fail_requests(self, failure: Failure) -> None:
        if self._peer_records and failure.kind != "unknown":
            failure = failure.after(_NOT_COMPARED_TEXT)
        self._end_operation(failure)

    def _end_operation(self, result: PutResult | Failure) -> None:
        """Answer all requests, and start the key's next operation even if a reply raises an exception."""
        requests = self._requests
        self._requests = []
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
                    one.answer(replace(result, outcomes=outcome))
        finally:
            if requests:
                self._on_done(self._key)


def _ignore(result: object) -> None:
    """Stands for the end of a step that has no result."""
