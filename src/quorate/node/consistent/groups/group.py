"""One voter's state for one group: the current leader, and the requests that are open while the leader changes.

A request waits here until this node has taken over as leader. If the term ends before a majority has confirmed the
request, a read simply runs again. A write becomes an *orphan* until the next leader's entries show its fate: it is
answered if its entry was decided, and runs again if the entry was lost. So a change of leader or ring causes no error.
"""

import logging
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from quorate.base.failure import NOW_ALWAYS_WRITABLE_ERROR, Failure
from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.time_limits import SLOW_QUORUM_MS
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.node.consistent.groups.election import Election
from quorate.node.consistent.groups.executor import Executor, Job, fail, no_majority_text
from quorate.node.consistent.groups.handover import EntryCopier, copy_targets
from quorate.node.consistent.groups.key_writes import latest_record
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.groups.publications import GroupPublisher
from quorate.node.consistent.groups.rounds import Read, Reply, Round, answer_request
from quorate.node.consistent.lock_table import LockTable
from quorate.replica.consensus.messages import Drained
from quorate.replica.consensus.tail import EntryFate, Tail, ballot_for_entry
from quorate.values.consensus.read_leases import LEASE_MS
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.transactions.intents import Blocked

log: Final = logging.getLogger(__name__)

PREPARE_RESEND_MS: Final = 100.0
"""The interval at which a candidate repeats its `Prepare` to the voters that have not answered."""
TAKEOVER_TIMEOUT_MS: Final = 5_000.0
"""A takeover is abandoned after this long if no request waits for it. Even the largest tail arrives sooner."""
_NO_ANSWER: Final = "a majority of the key's replicas did not answer in time"
_NOT_ON_ALL_REPLICAS: Final = (
    "the bucket's conflicts setting is changing, so every replica is needed, but some did not answer in time"
)
_FATE_UNKNOWN: Final = "the key's leader changed during the write"


class Group:
    """This voter's part in one replica group: its tail, its term as leader if it has one, and the waiting requests."""

    def __init__(
        self,
        node: NodeContext,
        tail: Tail,
        executor: Executor,
        lock_table: LockTable,
        resume: Callable[[Job], None],
        on_drained: Callable[[tuple[int, ...]], None],
    ) -> None:
        self._node = node
        self._executor = executor
        self._lock_table = lock_table
        self._resume_job = resume
        self._on_drained = on_drained
        self.tail = tail
        self.election = Election(node, tail)
        self.publisher = GroupPublisher(node, tail, executor.publications.outlet, self._on_progress)
        self.leader: Leader | None = None
        self._copier: EntryCopier | None = None
        self.parked: list[Job] = []
        """The jobs that wait for this node to take the lead, for room in the log, or for their keys' former group to
        hand them over.
        """
        self._uncopied_replies: list[tuple[Ballot, Reply]] = []
        """Decided writes that must reach other replicas before they are answered (`handover`)."""
        self._unpublished_replies: list[tuple[Ballot, Reply]] = []
        """Decided writes whose messages must follow those of a write that waits for a sync."""
        self._orphaned_replies: list[tuple[Ballot, Reply]] = []
        self._drain_waiters: set[int] = set()
        self.term_ms = self.heard_ms = node.ports.clock.monotonic_ms()
        """`term_ms` is when the term last changed, and `heard_ms` is when its leader last sent entries."""
        self._recent_gets = 0
        self._recent_gets_end_ms = -inf

    def count_get(self, now_ms: float) -> int:
        """Count a get that a leader could serve, and return how many the current period of `LEASE_MS` has had."""
        if now_ms >= self._recent_gets_end_ms:
            self._recent_gets, self._recent_gets_end_ms = 0, now_ms + LEASE_MS
        self._recent_gets += 1
        return self._recent_gets

    # --- terms ---

    def take_over(self) -> bool:
        """Begin to lead, unless this node already does. Returns False if too few voters are connected."""
        if self.leader is not None:
            return True
        node, promised, version = self._node, self.tail.promised, self._node.view.version
        term = Ballot(version, promised.round + 1 if promised.ring_version == version else 1, node.ports.number)
        leader = Leader(node, self.tail, term, self._on_progress)
        if not leader.is_connected():
            return False
        self._copier = EntryCopier(node, leader, self._on_progress) if leader.hands_over_keys else None
        self.leader, self.term_ms = leader, node.ports.clock.monotonic_ms()
        node.ports.count("group_takeovers")
        if term.round > 1:  # Do not log the first term, which every new ring version begins routinely.
            log.info("taking the lead of the replicas %s", ", ".join(node.peers.names(list(self.tail.voters))))
        self._prepare(leader)
        return True

    def _prepare(self, leader: Leader) -> None:
        if leader.has_ended or leader.first:
            return
        ports = self._node.ports
        if not self.parked and ports.clock.monotonic_ms() - self.term_ms > TAKEOVER_TIMEOUT_MS:
            self.step_down()
        else:
            ports.scheduler.call_later(PREPARE_RESEND_MS, lambda: self._prepare(leader))
            leader.prepare()

    def on_term(self, term: Ballot) -> None:
        """Follow `term` if it is the highest so far."""
        if term > self.tail.promised:
            self._node.storage.tails.promise(self.tail, term)
            self.term_ms = self.heard_ms = self._node.ports.clock.monotonic_ms()
            self.election.on_new_leader()
            if self.leader is not None:
                self.election.on_deposed()
            self.step_down()

    def step_down(self) -> None:
        leader, self.leader = self.leader, None
        if leader is None:
            return
        leader.has_ended = True
        if leader.records or (leader.first and self.tail.stable < self.tail.last.step):
            self._executor.use_new_actors()
        held = [*self._uncopied_replies, *self._unpublished_replies, *leader.held()]
        self._uncopied_replies, self._unpublished_replies = [], []
        self._node.load.in_flight -= len(held)
        for ballot, reply in held:
            reply.request.hold()
            if (reply.written or reply.publishing_entry) and ballot != NO_BALLOT:
                reply.request.begun = True
                self._orphaned_replies.append((ballot, reply))
            else:
                self._requeue_request(reply)
        for read in leader.take_reads(inf):
            get = read.get
            again = partial(self._node.queues.submit, get.key, get.request, get.r, get.limit, get.reply)
            self._node.ports.scheduler.call_soon(again)
        self.unpark()

    def abandon(self) -> None:
        """End a group that the ring no longer has. Its unconfirmed writes (*orphans*) fail with an unknown outcome."""
        orphans, self._orphaned_replies = self._orphaned_replies, []
        for _, reply in orphans:
            fail(self._node, [reply.request], "unknown", _FATE_UNKNOWN)
        self._node.storage.tails.abandon(self.tail)

    def _requeue_request(self, reply: Reply) -> None:
        node = self._node
        reply.request.begun = False
        node.ports.scheduler.call_soon(lambda: node.queues.resume(reply.key, [reply.request]))

    def unpark(self, is_due: Callable[[Job], bool] = lambda job: True) -> None:
        """Resume the parked jobs for which `is_due` is true."""
        jobs = [job for job in self.parked if is_due(job)]
        self.parked = [job for job in self.parked if not is_due(job)]
        for job in jobs:
            self._node.ports.scheduler.call_soon(lambda job=job: self._resume_job(job))  # type: ignore[misc]

    def hurry(self, member: int) -> None:
        """Take the lead, and get the log entries decided soon, because `member` is waiting for them to be applied or
        handed over.
        """
        if self.take_over() and self.leader is not None:
            self._drain_waiters.add(member)
            self.leader.hurry(member)
            self._on_progress()

    # --- replies ---

    def _on_progress(self) -> None:
        leader, copier, node = self.leader, self._copier, self._node
        if leader is None or not leader.first:
            return
        ended = leader.advance()
        self.on_stable()
        droppable = self.tail.last.step if copier is None else copier.copied
        publishes = bool(self.tail.outbox.entries)
        if publishes:
            self.publisher.publish(leader.last_committed(), leader)
            droppable = min(droppable, self.publisher.last_droppable())
        leader.raise_floor(droppable)
        replies: list[Reply] = []
        reads: list[Read] = []
        for one in ended:
            replies += self._answerable_replies(one)
            reads += one.reads
        if copier is not None:
            replies += self._take_copied_replies(copier)
            copier.go_on()
            self._report_if_drained(leader)
        if publishes:
            replies = self._take_published_replies(leader, replies)
        if self.parked and leader.has_room:
            self.unpark(lambda job: not job.awaits_former_group)
        if replies or reads:
            now_ms = node.ports.clock.monotonic_ms()
            node.load.in_flight -= len(replies) + len(reads)
            if ended:
                took_ms = now_ms - ended[0].began_ms
                node.load.on_answered(took_ms, now_ms)
                if took_ms >= SLOW_QUORUM_MS:
                    node.parts.time_limits.on_slow_quorum(took_ms)
            try:
                if reads:
                    self._answer_reads(reads, now_ms)
            finally:
                self._answer_all(replies)

    def _answerable_replies(self, ended: Round) -> list[Reply]:
        if self._copier is None:
            return ended.replies
        view, voters, ready = self._node.view, self.tail.voters, []
        for reply in ended.replies:
            if any(copy_targets(view, key, voters)[1] for key in reply.written):
                self._uncopied_replies.append((ended.last, reply))
            else:
                ready.append(reply)
        if self._uncopied_replies and self.leader is not None and self.tail.stable < ended.last.step:
            self._node.ports.scheduler.call_soon(lambda: self.hurry(self._node.ports.number))
        return ready

    def _take_copied_replies(self, copier: EntryCopier) -> list[Reply]:
        replies = [reply for ballot, reply in self._uncopied_replies if ballot.step <= copier.copied]
        self._uncopied_replies = [one for one in self._uncopied_replies if one[0].step > copier.copied]
        for reply in replies:
            if any(key in copier.given_up for key in reply.written):
                fail(self._node, [reply.request], "unknown", _NOT_ON_ALL_REPLICAS)
        return replies

    def _take_published_replies(self, leader: Leader, decided: list[Reply]) -> list[Reply]:
        last = leader.last_committed()
        replies = [reply for _, reply in self._unpublished_replies] + decided
        self._unpublished_replies = [
            (ballot_for_entry(leader.term, one.publishing_entry), one) for one in replies if one.publishing_entry > last
        ]
        return [one for one in replies if one.publishing_entry <= last]

    def _report_if_drained(self, leader: Leader) -> None:
        """Notify the members that wait for this group's handover, once it has dropped all entries of earlier terms."""
        node = self._node
        if self._drain_waiters and self.tail.floor.step >= leader.first and not node.view.joint.reads_before:
            members, self._drain_waiters = self._drain_waiters, set()
            self._on_drained(self.tail.voters)
            for member in sorted(members - {node.ports.number}):
                node.peers.send(member, Drained(leader.term.ring_version, self.tail.voters))

    def on_stable(self) -> None:
        """Wake the readers that wait for entries that are now stable, and answer or retry the writes left open by a
        former leader. Call this before dropping entries.
        """
        if self._node.storage.tails.readers:
            self._node.storage.tails.wake_readers()
        if not self._orphaned_replies:
            return
        view, orphans, self._orphaned_replies = self._node.view, self._orphaned_replies, []
        self.publisher.publish(self.tail.stable, self.leader)
        for ballot, reply in orphans:
            fate, bucket = self.tail.fate_of(ballot), view.bucket_of(reply.key)
            if fate is EntryFate.OPEN and not reply.request.answered:
                self._orphaned_replies.append((ballot, reply))
            elif fate is EntryFate.LOST:
                self._requeue_request(reply)
            elif fate is EntryFate.DECIDED and bucket.uses_consensus and not self._may_still_be_lost(ballot, reply.key):
                self._node.ports.scheduler.call_soon(lambda reply=reply: self._answer_all([reply]))  # type: ignore[misc]
            else:
                why = _FATE_UNKNOWN if bucket.uses_consensus else NOW_ALWAYS_WRITABLE_ERROR
                fail(self._node, [reply.request], "unknown", why)

    def _may_still_be_lost(self, ballot: Ballot, key: bytes) -> bool:
        """True if a decided write may still be lost, because its bucket has been replaced, or because it was made
        during a change of `conflicts`. Such a change copies only earlier writes to every replica."""
        view = self._node.view
        if view.bucket_epochs.is_retired(bucket_of_storage_key(key)):
            return True
        began = view.ring.transition.began if view.ring.transition is not None else view.version
        return view.bucket_of(key).converting and ballot.ring_version >= began

    def _answer_reads(self, reads: list[Read], now_ms: float) -> None:
        """Answer every read, even if a callback raises."""
        failure: Exception | None = None
        for read in reads:
            try:
                read.answer(self._node.load, now_ms)
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure

    def _answer_all(self, replies: list[Reply]) -> None:
        """Answer every request, even if a callback raises."""
        failure: Exception | None = None
        for reply in replies:
            try:
                if reply.publishing_entry:
                    self.publisher.answer(reply)
                else:
                    self._answer(reply.key, reply.request)
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure

    def _answer(self, key: bytes, one: WaitingRequest) -> None:
        node, outcome = self._node, one.outcome
        if not isinstance(outcome, Blocked):
            answer_request(node, one)
            return
        record = latest_record(node.storage.consensus_records, self.tail, self.leader, key).record
        if record is not None and record.pending is not None and record.pending.intent == outcome.intent:
            self._lock_table.block(key, one)
        else:  # The intent was resolved during the round.
            one.hold()
            node.queues.resume(key, [one])

    def expire(self, now_ms: float) -> bool:
        """Fail the requests whose time is up. Returns True if others are still waiting."""
        node, leader = self._node, self.leader
        held = [*self._uncopied_replies, *self._unpublished_replies, *(() if leader is None else leader.held())]
        for _, reply in held:
            is_late = reply.request.limit.ends_ms < now_ms and not reply.request.answered
            if is_late and not reply.request.may_await_outcome():
                fail(node, [reply.request], "unknown" if reply.written else "unavailable", _NO_ANSWER)
        for read in () if leader is None else leader.take_reads(now_ms):
            read.get.reply(node.load.count_failed_get(Failure("unavailable", _NO_ANSWER)))
        missing = [voter for voter in self.tail.voters if not node.peers.usable(voter)]
        for job in self.parked:
            late = [one for one in job.requests if one.limit.ends_ms < now_ms]
            fail(node, late, "unavailable", no_majority_text(node, missing) if missing else _NO_ANSWER)
        self._orphaned_replies = [one for one in self._orphaned_replies if not one[1].request.answered]
        self.on_stable()
        is_waiting = bool(held or self._orphaned_replies or self.parked) or (leader is not None and leader.holds_reads)
        # Also rerun the first waiting job, so that it asks its keys' former group again to hand them over.
        first = self.parked[0] if self.parked else None
        self.unpark(lambda job: job is first or all(one.answered for one in job.requests))
        return is_waiting
