"""One get at its coordinator: ask R replicas, merge, answer, then repair whoever is behind (SOSP 2007, §5, §6.4).

The coordinator gives its own record in full and asks the others for digests. When they agree, which is nearly always,
one value was read and none was moved. Only a digest that differs is followed by the full record.

When an answer takes longer than most do, or who is to give it falls silent, one more replica is asked, and the first R
answers count: a hedge, paid from a budget of a twentieth of all reads. Where replicas are far apart it leaves only when
its own answer could have come by then. Replicas out of reach are replaced by fallbacks, which may hold hints for them.
"Not found" takes R replicas that know (`dynamo.quorum.get_tally`): what a fallback does not hold proves nothing, and
without R replicas the read is unavailable.

The answer leaves before any repair. Repair sends the merged record and mints no version.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from quorate.base.errors import DamagedRecord, PeerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash, split_storage_key
from quorate.base.limits import CLIENT_UNCOUNTED_BYTES
from quorate.dynamo.quorum.get_tally import ABSENT_DIGEST, ASK_ANOTHER, DONE, FAIL, FETCH, WAIT, GetTally
from quorate.dynamo.quorum.messages import HintedRead, Read, ReadReply, Write
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.quorum.requests import GetReply, GetRequest, GetResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, encode_record
from quorate.dynamo.versions.record_types import TOMBSTONE
from quorate.net.messages import Status
from quorate.net.waits import run
from quorate.node.consensus.registers import is_being_written
from quorate.node.crdt.rules import rules_of
from quorate.node.expiry.key_epochs import holds_values
from quorate.node.expiry.unread import context_without_unread
from quorate.node.retries.late_attempts import question_about
from quorate.node.store import got
from quorate.node.versions.algebra import live_siblings, resolve_last_write_wins, sync
from quorate.node.versions.contexts import client_context, context_of
from quorate.storage.commit_queue import no_waiter
from quorate.storage.element_types import Expiry
from quorate.storage.envelope import digest_of

if TYPE_CHECKING:
    from quorate.node.router import Router

_OK: Final = int(Status.OK)
_ABSENT: Final = int(Status.ABSENT)
_STALE_RING: Final = int(Status.STALE_RING)
_NOT_READY: Final = int(Status.NOT_READY)
NO_ROOM: Final = "requests of other clients take up all memory for large values on this node"


class _Unreadable(Exception):
    """Somebody answered with bytes that are no record: what an earlier release may have stored."""

    def __init__(self, digest: int) -> None:
        super().__init__()
        self.digest = digest


def result_of(record: Record | None, key: bytes, now_ms: int, serialised: bool) -> GetResult:
    """What a client sees of the record under the storage key `key`.

    A register has no second rounds, and clients compare its contexts, so these go without `Context.shown`.
    """
    name = key_hash(key)
    if record is not None and not record.elements:  # As `got`, but compiled.
        context = context_of(record, name) if serialised else client_context(record, name)
        return GetResult(context, live_siblings(record, now_ms))
    return got(record, name, now_ms, not serialised)


def without_unread(coordinator: Router, key: bytes, record: Record | None, result: GetResult, now_ms: int) -> GetResult:
    """`result_of` an always-writable key, with a context that spares what has expired here and may live elsewhere."""
    if record is None or not _may_hide_expired(record, result):
        return result
    bucket = coordinator.view.bucket_of(key)
    rules = rules_of(coordinator, bucket, bucket.placement_of(key))
    if bucket.serialised or not (rules.has_other_regions or rules.apart_since_ms):
        return result
    return GetResult(context_without_unread(result.context, record, now_ms, rules), result.siblings, result.collection)


def _may_hide_expired(record: Record, result: GetResult) -> bool:
    """False for the usual records, without looking at each element."""
    elements = record.elements
    if len(elements) < 2:
        return len(result.siblings) < len(record.siblings)
    lifetime = elements[0].value
    if type(lifetime) is not Expiry or lifetime.keeps_expired or not elements[1].name:
        return True
    return not result.found or any(one.time < lifetime.since and one.kind != TOMBSTONE for one in record.siblings)


def outcome_of(result: GetResult) -> str:
    """Its name in `Measures.gets`."""
    count = len(result.siblings)
    return "ok" if count == 1 or result.collection is not None else "siblings" if count else "not_found"


class GetOperation(GetTally):
    """A get in flight. Its tally is the pure base class; this adds the sending and the answering."""

    __slots__ = (
        "answered",
        "asked_about",
        "awaits_endings",
        "bucket",
        "coordinator",
        "digest",
        "fetching",
        "forwarded",
        "id",
        "is_far",
        "key",
        "large_bytes",
        "merged",
        "outcomes",
        "placement",
        "reply",
        "timeout_ms",
        "version",
    )

    reply_kinds: ClassVar[tuple[type, ...]] = (ReadReply,)

    def __init__(
        self,
        coordinator: Router,
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        r: int,
        timeout_ms: int,
        outcomes: RequestOutcomes | None = None,
    ) -> None:
        self.placement = placement
        self.coordinator = coordinator
        self.version = coordinator.view.version
        """Of the ring that this get goes by, from its beginning to its end."""
        self.bucket = bucket
        self.key = key
        self.timeout_ms = timeout_ms
        self.outcomes = RequestOutcomes(coordinator, read=True) if outcomes is None else outcomes
        self.id = 0
        self.answered = False
        self.asked_about = ABSENT_DIGEST
        """The digest of the record about whose attempts the members were asked (`node.retries.late_attempts`)."""
        self.awaits_endings = False
        self.is_far = False
        """The others are in another region. They send their records at once, and `cross_region` brings them ours."""
        self.fetching: list[int] = []
        self.digest = ABSENT_DIGEST
        self.merged = b""
        self.forwarded = False
        """Another node has handed it to this one. Only of registers."""
        self.large_bytes = 0
        """Of the record that was read here, if it is large: it counts until the answer leaves."""
        others = placement.others
        candidates = coordinator.peers.nearest_first(others, coordinator.peers.requests.next_turn()) if others else []
        connected = len(candidates)
        suspects = coordinator.peers.detector.suspects
        if (suspects or connected < len(others) or not placement.coordinates) and not bucket.strict:
            candidates = self._with_fallbacks(candidates)
        super().__init__(r, [coordinator.ports.number, *candidates[: r - 1]], candidates[r - 1 :])

    def _with_fallbacks(self, write_replicas: list[int]) -> list[int]:
        """`write_replicas`, and the fallbacks that puts use for those out of reach: before suspects, which may never
        answer."""
        coordinator = self.coordinator
        usable = [member for member in write_replicas if coordinator.peers.usable(member)]
        if len(usable) == len(self.placement.replicas) - self.placement.coordinates:
            return write_replicas
        fallbacks = [
            m for m in self.placement.fallbacks if m != coordinator.ports.number and coordinator.peers.usable(m)
        ]
        # A put takes one for each replica at most; those that hold nothing are asked one after the other.
        del fallbacks[len(self.placement.replicas) :]
        return usable + fallbacks + [member for member in write_replicas if member not in usable]

    def start(self, reply: GetReply) -> None:
        """Read locally and ask the others; `reply` is called exactly once."""
        self.reply = reply
        coordinator = self.coordinator
        coordinator.load.in_flight += 1
        verdict = self._read_here()
        if self.large_bytes and not coordinator.load.memory.begin_read(self.large_bytes):
            self._shed()
            return
        if verdict == DONE:
            verdict = self._finish()
            if verdict == DONE:
                return
        elif len(self.answers) + len(self.awaited) + len(self.unasked) < self.needed:
            self.decided = True
            verdict = FAIL
        if verdict == FAIL:
            self._fail()
            return
        hedge_ms = min(coordinator.load.read_latency.estimate_ms, coordinator.ports.options.retry_ms)
        self.id = coordinator.peers.requests.open(self, min(hedge_ms, float(self.timeout_ms)))
        awaited = list(self.awaited)
        if verdict == ASK_ANOTHER:
            self._act(ASK_ANOTHER)
        for member in awaited:
            self._ask(member, self.is_far)

    def take_over(self, number: int, version: int, member: int, digest: int, body: bytes, reply: GetReply) -> None:
        """In place of `start`, for a get whose batch has read `body` here and has asked `member` (`batch`)."""
        self.id, self.version, self.reply = number, version, reply
        me = self.coordinator.ports.number
        self.unasked = [other for other in self.awaited + self.unasked if other not in (me, member)]
        self.awaited = [me, member]
        self.on_answer(me, digest, body)
        self.coordinator.load.in_flight += 1
        self.coordinator.peers.requests.pending[number] = self

    def _read_here(self) -> int:
        """Take this node's own record for an answer, or what it keeps for the homes if it is a fallback."""
        coordinator, key, me = self.coordinator, self.key, self.coordinator.ports.number
        try:
            if not self.placement.coordinates:
                if self._held_back():
                    return self.on_failed(me)
                record = coordinator.storage.hints.held_written(list(self.placement.write_replicas), key)
                body = b"" if record is None else encode_record(record)
                self.unknowing.append(me)
                return self.on_answer(me, digest_of(key, body) if body else ABSENT_DIGEST, body)
            stored = coordinator.storage.records.read_written(key)
        except (DamagedRecord, StorageError):
            return self.on_failed(me)
        digest, body = (ABSENT_DIGEST, b"") if stored is None else (stored[0], stored[2])
        if len(body) > CLIENT_UNCOUNTED_BYTES and not self.id:
            self.large_bytes = len(body)
        if self.bucket.serialised:
            registers = coordinator.storage.registers
            if key in registers.syncing or registers.doubts(key):
                return self.on_failed(me)
        elif coordinator.bootstrap.may_lack_writes(key):
            if self.bucket.strict or self._held_back():
                return self.on_failed(me)
            return self.on_unfilled(me, digest, body)
        return self.on_answer(me, digest, body)

    def on_reply(self, member: int, message: ReadReply) -> None:
        """A replica's answer, or its refusal."""
        status, body = message.status, message.body
        if status == _OK and not body and member in self.fetching:
            return  # Its first answer again. As one to the second question, it would make a distant member seem near.
        self.outcomes.answered(member)
        if body and self._awaits_pages(member, message):
            return
        if status == _OK:
            verdict = self.on_answer(member, message.digest, body)
        elif status == _ABSENT:
            verdict = self.on_answer(member, ABSENT_DIGEST, b"")
        elif status == _STALE_RING and not self.answered:
            coordinator = self.coordinator
            coordinator.rings.when_newer(self.version, self._begin_again)
            return
        elif status == _NOT_READY:
            self.coordinator.peers.detector.on_not_ready(member, self.coordinator.ports.clock.monotonic_ms())
            if self.bucket.strict:
                verdict = self.on_failed(member)
            else:
                verdict = self.on_unfilled(member, message.digest, message.body)
        else:
            verdict = self.on_failed(member)
        if self.answered:
            self._late(member)
        else:
            self._act(verdict)

    def _awaits_pages(self, member: int, message: ReadReply) -> bool:
        """Raises `PeerError` if the record is not the one with that digest."""
        if digest_of(self.key, message.body) != message.digest:
            raise PeerError("a record's digest does not match its bytes")
        return self.coordinator.storage.pages.defers(member, message, 0.0, self.key, message.body)

    def _begin_again(self) -> None:
        """The ring has moved on: what was answered under the older one counts for nothing."""
        if self.answered or self.id not in self.coordinator.peers.requests.pending:
            return
        self.answered = self.decided = True
        coordinator = self.coordinator
        coordinator.peers.requests.close(self.id)
        coordinator.load.in_flight -= 1
        if self.large_bytes:
            self._end_read()
        coordinator.ports.count("requests_begun_again")
        _, bucket, key = split_storage_key(self.key)
        r = coordinator.view.bucket(bucket).r_again(self.needed, self.bucket)
        left_ms = max(1, int(self._remaining_ms()))
        coordinator.get(GetRequest(bucket, key, r, left_ms), self.reply)

    def on_disconnected(self, member: int) -> None:
        if not self.answered:
            self._act(self.on_failed(member))

    def owed(self) -> Iterable[tuple[int, float]]:
        return [(member, self.outcomes.asked_ms(member)) for member in self.awaited]

    def on_silent(self, member: int) -> None:
        """Ask a reserve instead of `member`, from the budget for hedges or, if that is spent, of retries."""
        if self.answered or not self.unasked or member not in self.awaited:
            return
        coordinator = self.coordinator
        silent = coordinator.peers.detector.silent
        answered = len(self.answers)  # As many as R, if these do not settle it.
        if answered < self.needed <= answered + sum(other not in silent for other in self.awaited):
            return  # A hedge is on its way already.
        self.unasked.sort(key=lambda other: other in silent)
        other = self.unasked[0]
        if (
            other not in silent
            and other not in self.unknowing
            and (coordinator.load.hedges.take() or coordinator.load.retries.take())
        ):
            coordinator.ports.count("reads_around_silence")
            self._ask(self.take_unasked(), True)

    def on_time(self) -> None:
        """A reminder: hedge, retry, or give up at the deadline.

        The first comes when most reads have been answered, the next at `retry_ms` and every `retry_ms` after that,
        the last at the deadline. If all that are awaited are distant, the way to the nearest comes on top.
        """
        coordinator = self.coordinator
        retry_ms = coordinator.ports.options.retry_ms
        hedge_ms = 0.0
        distant = coordinator.peers.detector.distant
        if distant:
            nearest_ms = min([distant.get(member, 0.0) for member in self.awaited], default=0.0)
            retry_ms += nearest_ms
            hedge_ms = min(max(nearest_ms, coordinator.peers.patience_ms(self.unasked[:1])), retry_ms)
        now_ms = coordinator.ports.clock.monotonic_ms()
        waited_ms = now_ms - self.outcomes.started_ms
        self.outcomes.report_timeouts(self.awaited, now_ms)
        if waited_ms >= self.timeout_ms or (self.answered and waited_ms >= retry_ms):
            self._end()
            return
        hedging = waited_ms < retry_ms
        if self._hangs_on_stragglers(hedging):
            self._settle()
            return
        if (
            not self.answered
            and waited_ms >= hedge_ms
            and self._may_ask(hedging)
            and (coordinator.load.hedges if hedging else coordinator.load.retries).take()
        ):
            coordinator.ports.count("reads_hedged" if hedging else "reads_retried")
            self._ask(self.take_unasked(), True)
        next_ms = (hedge_ms if waited_ms < hedge_ms else retry_ms) - waited_ms if hedging else retry_ms
        coordinator.peers.requests.remind(self.id, min(next_ms, self.timeout_ms - waited_ms))

    def _hangs_on_stragglers(self, hedging: bool) -> bool:
        """True if a replica of a register has given no vote, and the rest are late. A proposer does not need those."""
        if not self.bucket.serialised or self.answered or self.unasked:
            return False
        if len(self.answers) + len(self.awaited) >= len(self.placement.replicas):
            return False
        silent = self.coordinator.peers.detector.silent
        return not hedging or all(member in silent for member in self.awaited)

    def _may_ask(self, hedging: bool) -> bool:
        """Is another member left to ask? One whose copy is being filled is no hedge: others may know more."""
        return bool(self.unasked) and not (hedging and self.unasked[0] in self.unknowing)

    def _end(self) -> None:
        """The deadline, or long enough after the answer: nobody is waited for any more."""
        if self.on_deadline() == FAIL:
            self._fail()
        else:
            self.coordinator.peers.requests.close(self.id)

    def _remaining_ms(self) -> float:
        return self.timeout_ms - (self.coordinator.ports.clock.monotonic_ms() - self.outcomes.started_ms)

    def _act(self, verdict: int) -> None:
        if verdict == DONE:
            verdict = self._finish()
        if verdict == FETCH and self.bucket.serialised:
            self._settle()
        elif verdict == FETCH:
            for member in self.unexplained():
                if member not in self.fetching:
                    self.fetching.append(member)
                    self._ask(member, True)
        elif verdict == ASK_ANOTHER:
            self._ask(self.take_unasked(), True)
        elif verdict == FAIL:
            self._fail()

    def _ask(self, member: int, full: bool) -> None:
        coordinator = self.coordinator
        if member == coordinator.ports.number:  # Its copy is being filled, and nobody else is left.
            self._act(self._read_here())
            return
        remaining_ms = max(1, self.timeout_ms)  # Digests are requested at the start.
        if full:
            self.outcomes.asked_late(member)
            remaining_ms = max(1, int(self._remaining_ms()))
        version = self.version
        placement = self.placement
        message: Read | HintedRead
        if member in placement.replicas:
            message = Read(self.id, remaining_ms, version, self.key, full)
        else:
            self.unknowing.append(member)
            message = HintedRead(self.id, remaining_ms, version, list(placement.write_replicas), self.key, full)
        if not coordinator.ports.transport.send(member, message):
            self._act(self.on_failed(member))

    def _settle(self) -> None:
        """The replicas of a register hold different versions, or cannot all vote."""
        self.answered = self.decided = True
        coordinator, left_ms = self.coordinator, int(self._remaining_ms())
        coordinator.peers.requests.close(self.id)
        coordinator.load.in_flight -= 1
        if self.large_bytes:
            self._end_read()
        coordinator.settle(self.key, left_ms, self.forwarded, self.reply)

    def _fail(self) -> None:
        if self.bucket.serialised and self._remaining_ms() >= 1:
            self._settle()
            return
        self.answered = True
        coordinator = self.coordinator
        if self.id:
            coordinator.peers.requests.close(self.id)
        answered = [member for member in self.answers if member not in self.unknowing]
        awaited = self.awaited if self._remaining_ms() > 0 else []  # There was no use in waiting for these.
        missing = [member for member in self.placement.replicas if member not in answered and member not in awaited]
        message = f"{len(answered)} of {self.needed} replicas answered the read"
        if len(answered) >= self.needed:
            message = "the replicas hold different versions, and none could send its own in time"
        self._note_latency()
        self.reply(coordinator.load.get_failed(coordinator.peers.failure("unavailable", message, missing)))

    def _finish(self) -> int:
        """R have answered and all differences are in hand: merge, answer, repair. DONE, or what to do if the answers
        hold no value and some of those who gave them could not know."""
        if self.bucket.serialised and self.behind(next(iter(self.answers.values()))):
            self._settle()
            return DONE
        try:
            record = self._merge()
        except _Unreadable as found:
            return self._pass_over(found.digest)
        if self.bucket.serialised and is_being_written(self.merged):
            self._settle()  # The proposer finds out whether the transaction is committed.
            return DONE
        if record is not None and len(record.siblings) > 1:
            record = self._as_shown(record)
            if self._asks_for_endings(record):
                self.decided = False
                return WAIT
        now_ms = self.coordinator.ports.clock.wall_ms()
        result = result_of(record, self.key, now_ms, self.bucket.serialised)
        result = without_unread(self.coordinator, self.key, record, result, now_ms)
        siblings, collection = result.siblings, result.collection
        if (
            not siblings
            and collection is None
            and self.bucket.serialised
            and record is not None
            and holds_values(record)
        ):
            self._settle()  # It has expired, which a majority has to decide.
            return DONE
        if not siblings and collection is None and self.unknowing and not self.proves_absence():
            return self.hear_more()
        self.answered = True
        self._note_latency()
        self.coordinator.load.measures.gets[outcome_of(result)] += 1
        self.reply(result)
        behind = self.behind(self.digest)
        if behind:
            self._repair(behind)
        if self.id and not self.awaited:
            self.coordinator.peers.requests.close(self.id)
        return DONE

    def _as_shown(self, record: Record) -> Record:
        """`record` with its losers and ended attempts hidden. The repair passes on the names of the latter."""
        coordinator, bucket = self.coordinator, self.bucket
        if bucket.shows_one:
            record = resolve_last_write_wins(record, True)
        if bucket.serialised:
            return record
        try:
            shown = coordinator.storage.endings.applied(self.key, record, bucket.last_write_wins)
        except StorageError:
            return record  # The others are asked.
        if shown is not record:
            self.merged = encode_record(shown)
            self.digest = digest_of(self.key, self.merged)
        return shown

    def _asks_for_endings(self, record: Record) -> bool:
        """True if the answer waits until the members have been asked about a retry or a second round in `record`."""
        late_attempts = self.coordinator.late_attempts
        is_new = not (self.awaits_endings or self.bucket.serialised) and self.asked_about != self.digest
        if is_new and late_attempts.must_ask(self.key, record):
            self.asked_about, self.awaits_endings = self.digest, True
            question, left_ms = question_about(self.key, record), self._remaining_ms()
            scheduler = self.coordinator.ports.scheduler  # The answers must not come before this get waits.
            scheduler.call_soon(lambda: run(late_attempts.ask(question, left_ms), self._on_endings))
        return self.awaits_endings

    def _on_endings(self, is_complete: bool) -> None:
        self.awaits_endings = False
        if not self.answered:
            self._act(self._verdict())

    def _shed(self) -> None:
        """There is no room for the record that was read."""
        self.large_bytes = 0
        self.answered = self.decided = True
        coordinator = self.coordinator
        coordinator.load.in_flight -= 1
        coordinator.ports.count("requests_shed")
        self.reply(coordinator.load.get_failed(Failure("overloaded", NO_ROOM, [], 1_000)))

    def _end_read(self) -> None:
        """The record that was read here is not held for this get any more."""
        self.coordinator.load.memory.end_read(self.large_bytes)
        self.large_bytes = 0

    def _pass_over(self, digest: int) -> int:
        """Go on as if those had not answered who gave the record with this digest, which cannot be read."""
        self.coordinator.ports.count("records_unreadable")
        verdict = WAIT
        for member in self.pass_over(digest):
            if verdict == ASK_ANOTHER:
                self._ask(self.take_unasked(), True)
            if verdict != FAIL:
                verdict = self.on_failed(member)
        return self._finish() if verdict == DONE else verdict

    def _note_latency(self) -> None:
        coordinator = self.coordinator
        coordinator.load.in_flight -= 1
        if self.large_bytes:
            self._end_read()
        if self.outcomes.weight:
            now_ms = coordinator.ports.clock.monotonic_ms()
            latency_ms = now_ms - self.outcomes.started_ms
            coordinator.load.on_answered(latency_ms, now_ms, self.awaited)
            coordinator.load.measures.get_latency.record(latency_ms, self.outcomes.weight)
            if self.id:
                coordinator.load.read_latency.observe(latency_ms)

    def _merge(self) -> Record | None:
        """The join of all answers; sets `merged` and `digest`."""
        digests = self.present_digests()
        if len(digests) == 1:
            self.digest = digests[0]
            self.merged = self.bodies[self.digest]
            return self._decode(self.digest)
        record: Record | None = None
        for digest in digests:
            found = self._decode(digest)
            if found is not None:
                self.coordinator.storage.records.observe(found)
                record = found if record is None else self._synced(record, found, digest)
        assert record is not None, "two digests differ, so one of them is of a record"
        if self.bucket.last_write_wins:
            record = resolve_last_write_wins(record, True)
        self.merged = encode_record(record)
        self.digest = digest_of(self.key, self.merged)
        return record

    def _synced(self, record: Record, found: Record, digest: int) -> Record:
        """Raises `_Unreadable` with the `digest` of the record that was `found`."""
        if not record.elements and not found.elements:
            return sync(record, found)
        try:
            return self.coordinator.storage.pages.synced(self.key, record, found)
        except StorageError as error:
            raise _Unreadable(digest) from error

    def _decode(self, digest: int) -> Record | None:
        """The record with this digest; None: it stands for none. Raises `_Unreadable`."""
        body = self.bodies[digest]
        if not body:
            return None
        try:
            return self.coordinator.storage.records.decoded.decode(self.key, body)
        except msgspec.DecodeError as error:
            raise _Unreadable(digest) from error

    def _late(self, member: int) -> None:
        """A straggler's answer: repair it if it is behind, and let the operation go when it was the last."""
        answered = self.answers.get(member)
        if answered is not None and answered != self.digest and self.merged:
            self._repair([member])
        if not self.awaited:
            self.coordinator.peers.requests.close(self.id)

    def _held_back(self) -> bool:
        """Does this node's store, and all that it has read from it, hold an old copy (`missed_collections`)?"""
        held_back = self.coordinator.bootstrap.held_back
        return bool(held_back) and int.from_bytes(self.key[:2], "big") in held_back

    def _repair(self, behind: list[int]) -> None:
        coordinator = self.coordinator
        if self.version != coordinator.view.version:
            return  # Who keeps the key, and how conflicts are settled, may be different now.
        if self.is_far or self._held_back():
            return
        behind = [member for member in behind if member in self.placement.replicas]  # Fallbacks hold hints, no replica.
        coordinator.ports.count("read_repairs", len(behind))
        timeout_ms = coordinator.ports.options.request_timeout_ms
        write = Write(0, timeout_ms, self.version, self.key, self.merged, self.bucket.flags)
        for member in behind:
            if member != coordinator.ports.number:
                coordinator.ports.transport.send(member, write)
            elif not coordinator.read_only_mode.reason:
                try:
                    coordinator.storage.merge(self.key, self.merged, self.bucket, no_waiter, None)
                except StorageError:  # Pages are missing, or the disk has failed.
                    coordinator.ports.count("records_not_repaired")
