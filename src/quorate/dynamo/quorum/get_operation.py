"""A get at its coordinator: ask R replicas, merge their records, reply, and repair the outdated ones (SOSP 2007, §5).

The coordinator reads its own record and asks the others only for digests. It fetches a replica's record only if the
digest differs. If an answer takes longer than most do, it *hedges*: it asks one more replica, and uses the first R
answers. A budget limits hedges to a twentieth of all gets. A record counts only once it is synced (`synced_reads`).

Fallbacks replace unreachable replicas, because they may hold hints. But only replicas can prove "not found". As in a
put, the workers of one host count once, so a host that is cut off is not its own fallback.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import ClassVar, Final

import msgspec

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.errors import DamagedRecord, PeerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash, split_storage_key
from quorate.base.limits import CLIENT_UNCOUNTED_BYTES
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.get_tally import ASK_ANOTHER, DONE, FAIL, FETCH, WAIT, GetTally
from quorate.dynamo.quorum.messages import HintedRead, Read, ReadReply, Write
from quorate.dynamo.quorum.put_tally import spans_hosts
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes, outcome_of
from quorate.dynamo.quorum.synced_reads import sync_of_hints, sync_of_record
from quorate.dynamo.requests import GetReply, GetRequest, GetResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.dotted_version_vectors import context_of, live_siblings
from quorate.dynamo.versions.record import Record, encode_record
from quorate.net.messages import ABSENT_DIGEST, Status
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import digest_of
from quorate.storage.unsynced_keys import PendingSync

_OK: Final = int(Status.OK)
_ABSENT: Final = int(Status.ABSENT)
_STALE_RING: Final = int(Status.STALE_RING)
_NOT_READY: Final = int(Status.NOT_READY)
_UNSYNCED: Final = int(Status.UNSYNCED)
NO_MEMORY_ERROR: Final = "other clients are using all of this node's memory for large values; retry later"


class _UnreadableRecord(Exception):
    """Raised when a replica's record cannot be decoded or merged. `digest` identifies that record."""

    def __init__(self, digest: int) -> None:
        super().__init__()
        self.digest = digest


def live_result(key: bytes, record: Record | None, now_ms: int) -> GetResult:
    """Build a get's result: the values in `record` that are neither deleted nor expired, and their context."""
    return GetResult(context_of(record, key_hash(key)), [] if record is None else live_siblings(record, now_ms))


class GetOperation:
    """A running get. `GetTally` compares the answers, and this class sends the messages and the reply."""

    reply_kinds: ClassVar[tuple[type, ...]] = (ReadReply,)

    def __init__(
        self,
        parts: Parts,
        restart: Callable[[GetRequest, GetReply, Limit], None],
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        r: int,
        timeout_ms: int,
        outcomes: RequestOutcomes | None = None,
    ) -> None:
        """`restart` is the callback that runs the get again from the start if the ring changes."""
        self.parts = parts
        self.restart = restart
        self.bucket = bucket
        self.placement = placement
        self.key = key
        self.timeout_ms = timeout_ms
        self.version = parts.view.version
        """The ring version under which the get runs."""
        self.outcomes = RequestOutcomes(parts, read=True) if outcomes is None else outcomes
        self.id = 0
        self.hosts_needed = r
        """How many hosts must answer, if the key's replicas are on different ones."""
        self.answered = False
        """True once the client has its reply, or this get has been abandoned."""
        self.may_wait = False
        """True if the get is retried when it fails because replicas are catching up. False for a forwarded get."""
        self.may_extend = False
        """True if the get outlasts its limit while a large record arrives. False if its caller has set the limit."""
        self.is_far = False
        """True if the replicas are in another region. They then send whole records, and are not repaired."""
        self.accepts_unsynced = False
        """True if records count before they are synced. The caller must then check `has_unsynced_answer`."""
        self.has_unsynced_answer = False
        self.fetching: list[int] = []
        """The members that sent only a digest, and were then asked for the whole record."""
        self.merged = b""
        """The encoded merge of all answers."""
        self.digest = ABSENT_DIGEST
        """The digest of `merged`."""
        self.large_record_bytes = 0
        """The size of the local record if it is large, else 0. It counts against the node's memory limit for
        clients."""
        peers = parts.peers
        others = placement.other_read_replicas
        candidates = peers.nearest_first(others, peers.requests.next_rotation()) if others else []
        may_lack_replicas = peers.detector.suspects or len(candidates) < len(others) or not placement.coordinates
        if may_lack_replicas and not bucket.strict:
            candidates = self._order_with_fallbacks(candidates)
        self.tally: Final = GetTally(r, [parts.ports.number, *candidates[: r - 1]], candidates[r - 1 :])

    def _order_with_fallbacks(self, replicas: list[int]) -> list[int]:
        """Order the members to ask: healthy replicas, then fallbacks that may hold hints, then suspected replicas."""
        peers = self.parts.peers
        placement = self.placement
        usable = [member for member in replicas if peers.usable(member)]
        if len(usable) == len(placement.read_replicas) - placement.coordinates:
            return replicas
        fallbacks = [one for one in placement.fallbacks if one != self.parts.ports.number and peers.usable(one)]
        chosen = fallbacks[: len(placement.read_replicas)]
        hosts = {peers.hosts.get(one) for one in (peers.own_number, *usable, *chosen)}
        for member in fallbacks:  # The first fallbacks may all be workers of the same hosts.
            if len(hosts) < len(placement.read_replicas) and peers.hosts.get(member) not in hosts:
                hosts.add(peers.hosts.get(member))
                chosen.append(member)
        return usable + chosen + [member for member in replicas if member not in usable]

    # --- Asking ---

    def start(self, reply: GetReply) -> None:
        """Read the local record, and ask the others. `reply` is called exactly once."""
        self.reply = reply
        parts = self.parts
        parts.load.in_flight += 1
        verdict = self._read_local_record()
        if self.large_record_bytes and not parts.load.memory.begin_read(self.large_record_bytes):
            self._reject_as_overloaded()
            return
        if verdict == DONE:
            verdict = self._finish()
            if verdict == DONE:
                return
        elif len(self.tally.answers) + len(self.tally.awaited) + len(self.tally.unasked) < self.tally.needed:
            self.tally.decided = True
            verdict = FAIL
        if verdict == FAIL:
            self._fail()
            return
        hedge_ms = min(parts.load.read_latency.estimate_ms, parts.ports.options.retry_ms)
        self.id = parts.peers.requests.open(self, min(hedge_ms, float(self.timeout_ms)))
        awaited = list(self.tally.awaited)
        if verdict == ASK_ANOTHER:
            self._apply_verdict(ASK_ANOTHER)
        for member in awaited:
            if member != parts.ports.number:
                self._send_read(member, self.is_far)

    def take_over(self, version: int, member: int, digest: int, body: bytes, reply: GetReply) -> None:
        """Continue a batched get on its own. The peer batch has read `body` locally, and has asked `member`."""
        self.id = self.parts.peers.requests.add(self)
        self.version = version
        self.reply = reply
        own = self.parts.ports.number
        self.tally.unasked = [other for other in self.tally.awaited + self.tally.unasked if other not in (own, member)]
        self.tally.awaited = [own, member]
        self.tally.on_answer(own, digest, body)
        self.parts.load.in_flight += 1

    def _read_local_record(self) -> int:
        """Read the local record (on a fallback, the hints), and count it as an answer. Returns the get's next step."""
        storage = self.parts.storage
        key = self.key
        own = self.parts.ports.number
        try:
            if not self.placement.coordinates:
                if self._is_held_back():
                    return self.tally.on_failed(own)
                record = storage.hints.flush_and_merge_hints(list(self.placement.write_replicas), key)
                body = b"" if record is None else encode_record(record)
                self.tally.incomplete.append(own)
                digest = digest_of(key, body) if body else ABSENT_DIGEST
                pending = sync_of_hints(self.parts, self.placement.write_replicas, key)
                return self._count_when_synced(pending, digest, body)
            stored = storage.records.read_written(key)
        except DamagedRecord, StorageError:
            return self.tally.on_failed(own)
        if stored is None:
            return self._on_own_record(own, ABSENT_DIGEST, b"")
        body = stored[2]
        if len(body) > CLIENT_UNCOUNTED_BYTES and not self.id:
            self.large_record_bytes = len(body)
        return self._count_when_synced(sync_of_record(self.parts, key), stored[0], body)

    def _count_when_synced(self, pending: PendingSync | None, digest: int, body: bytes) -> int:
        """Count the local record or hints as an answer, after the fsync `pending`. Returns the get's next step."""
        own = self.parts.ports.number
        if pending is None or self.accepts_unsynced:
            self.has_unsynced_answer |= pending is not None
            return self._count_own_answer(own, digest, body)
        if not self.parts.storage.commits.unsynced.wait(pending, partial(self._on_own_sync, digest, body)):
            return self.tally.on_failed(own)
        self.tally.bodies[digest] = body  # A peer that reports the same digest need not send the record.
        return self.tally.on_unsynced(own)

    def _on_own_sync(self, digest: int, body: bytes, durable: bool) -> None:
        own = self.parts.ports.number
        if self.id in self.parts.peers.requests.pending:
            self.outcomes.waited_for = own
            self._after_answer(own, self._count_own_answer(own, digest, body) if durable else self.tally.on_failed(own))

    def _count_own_answer(self, own: int, digest: int, body: bytes) -> int:
        if self.placement.coordinates:
            return self._on_own_record(own, digest, body)
        return self.tally.on_answer(own, digest, body)

    def _on_own_record(self, own: int, digest: int, body: bytes) -> int:
        """Count the local record as an answer, allowing for writes that it may lack. Returns the get's next step."""
        if not self.parts.bootstrap.may_lack_writes(self.key):
            return self.tally.on_answer(own, digest, body)
        if self.bucket.strict or self._is_held_back():
            self.tally.incomplete.append(own)
            return self.tally.on_failed(own)
        return self.tally.on_incomplete(own, digest, body)

    def _send_read(self, member: int, full: bool) -> None:
        ports = self.parts.ports
        placement = self.placement
        if member == ports.number:  # This node is bootstrapping, so it asks itself only as a last resort.
            self._apply_verdict(self._read_local_record())
            return
        remaining_ms = max(1, self.timeout_ms)  # Digests are requested only at the start, so no time has passed.
        if full:
            self.outcomes.note_asked_late(member)
            remaining_ms = max(1, int(self._remaining_ms()))
        message: Read | HintedRead
        if member in placement.read_replicas:
            message = Read(self.id, remaining_ms, self.version, self.key, full)
        else:
            self.tally.incomplete.append(member)
            message = HintedRead(self.id, remaining_ms, self.version, list(placement.write_replicas), self.key, full)
        if not ports.transport.send(member, message):
            self._apply_verdict(self.tally.on_failed(member))

    def on_reply(self, member: int, message: ReadReply) -> None:
        status = message.status
        body = message.body
        if status == _OK and not body and member in self.fetching:
            return  # Ignore a duplicate of the digest reply: this get is waiting for that member's full record.
        if status == _UNSYNCED:
            if not (self.accepts_unsynced and message.digest in self.tally.bodies):
                self._apply_verdict(self.tally.on_unsynced(member))
                return
            self.has_unsynced_answer = True
            status = _OK
        self.outcomes.on_answer(member)
        if body and not self._is_usable(member, message):
            return
        if status == _OK:
            verdict = self.tally.on_answer(member, message.digest, body)
        elif status == _ABSENT:
            verdict = self.tally.on_answer(member, ABSENT_DIGEST, b"")
        elif status == _STALE_RING and not self.answered:
            self.parts.rings.when_newer(self.version, self._restart)
            return
        elif status == _NOT_READY:
            self.parts.peers.detector.on_not_ready(member, self.parts.ports.clock.monotonic_ms())
            if self.bucket.strict:
                self.tally.incomplete.append(member)
            verdict = (
                self.tally.on_failed(member)
                if self.bucket.strict
                else self.tally.on_incomplete(member, message.digest, body)
            )
        else:
            verdict = self.tally.on_failed(member)
        self._after_answer(member, verdict)

    def _after_answer(self, member: int, verdict: int) -> None:
        if self.answered:
            self._on_late_answer(member)
        else:
            self._apply_verdict(verdict)

    def _is_usable(self, member: int, message: ReadReply) -> bool:
        """True if the record in `message` can be merged now. Raises `PeerError` if it does not match its digest."""
        if digest_of(self.key, message.body) != message.digest:
            raise PeerError("a record's digest does not match its bytes")
        return True

    def on_disconnected(self, member: int) -> None:
        if not self.answered:
            self._apply_verdict(self.tally.on_failed(member))

    def _apply_verdict(self, verdict: int) -> None:
        """Take the next step that `GetTally` has returned."""
        if verdict == DONE:
            verdict = self._finish()
        if verdict == FETCH:
            self._fetch()
        elif verdict == ASK_ANOTHER:
            self._send_read(self.tally.take_unasked(), True)
        elif verdict == FAIL:
            self._fail()

    def _fetch(self) -> None:
        """Request the full record from the members that have sent only a new digest."""
        for member in self.tally.members_to_fetch():
            if member not in self.fetching:
                self.fetching.append(member)
                self._send_read(member, True)

    # --- Hedges and retries ---

    def owed(self) -> Iterable[tuple[int, float]]:
        """Return (member, time sent) for each unanswered request."""
        own = self.parts.ports.number
        return [(member, self.outcomes.asked_ms(member)) for member in self.tally.awaited if member != own]

    def on_silent(self, member: int) -> None:
        """Ask another member in place of one that has stopped responding, if the hedge or retry budget allows it."""
        if self.answered or not self.tally.unasked or member not in self.tally.awaited:
            return
        load = self.parts.load
        silent = self.parts.peers.detector.silent
        answered = len(self.tally.answers)
        if answered < self.tally.needed <= answered + sum(other not in silent for other in self.tally.awaited):
            return  # Enough responsive members have already been asked to reach R.
        self.tally.unasked.sort(key=lambda other: other in silent)
        other = self.tally.unasked[0]
        if other not in silent and other not in self.tally.incomplete and (load.hedges.take() or load.retries.take()):
            self.parts.ports.count("reads_around_silence")
            self.outcomes.waited_for = member
            self._send_read(self.tally.take_unasked(), True)

    def on_time(self) -> None:
        """Handle this get's timer. It fires first to hedge, then every `retry_ms` to retry, and last at the
        deadline."""
        peers = self.parts.peers
        ports = self.parts.ports
        retry_ms = ports.options.retry_ms
        hedge_ms = 0.0
        distant = peers.detector.distant
        if distant:  # Delay hedges and retries by the round trip to the nearest member that has yet to answer.
            nearest_ms = min([distant.get(member, 0.0) for member in self.tally.awaited], default=0.0)
            retry_ms += nearest_ms
            hedge_ms = min(max(nearest_ms, peers.patience_ms(self.tally.unasked[:1])), retry_ms)
        now_ms = ports.clock.monotonic_ms()
        waited_ms = now_ms - self.outcomes.started_ms
        self.outcomes.report_timeouts(self.tally.awaited, now_ms)
        if waited_ms >= self.timeout_ms and self.may_extend:
            self.timeout_ms += peers.transfer_ms(self.tally.awaited + self.fetching, waited_ms)
        if waited_ms < self.timeout_ms and not (self.answered and waited_ms >= retry_ms):
            self._on_slow(waited_ms, hedge_ms, retry_ms)
        elif self.tally.on_deadline() == FAIL:
            self._fail()
        else:
            peers.requests.close(self.id)

    def _on_slow(self, waited_ms: float, hedge_ms: float, retry_ms: float) -> None:
        """Ask one more member, as a hedge or a retry, if the budget allows it. Then set the next timer."""
        parts = self.parts
        hedging = waited_ms < retry_ms
        budget = parts.load.hedges if hedging else parts.load.retries
        silent = parts.peers.detector.silent
        is_due = not self.answered and waited_ms >= hedge_ms and self._can_ask_another(hedging)
        # The budget protects busy replicas. A get that awaits only silent ones would fail without another.
        if is_due and (budget.take() or (not hedging and all(one in silent for one in self.tally.awaited))):
            parts.ports.count("reads_hedged" if hedging else "reads_retried")
            self._send_read(self.tally.take_unasked(), True)
        next_ms = (hedge_ms if waited_ms < hedge_ms else retry_ms) - waited_ms if hedging else retry_ms
        parts.peers.requests.remind(self.id, min(next_ms, self.timeout_ms - waited_ms))

    def _can_ask_another(self, hedging: bool) -> bool:
        """True if another member is left to ask. A hedge never goes to a bootstrapping one, which may lack the
        value."""
        return bool(self.tally.unasked) and not (hedging and self.tally.unasked[0] in self.tally.incomplete)

    def _remaining_ms(self) -> float:
        return self.timeout_ms - (self.parts.ports.clock.monotonic_ms() - self.outcomes.started_ms)

    def _limit_to_ask_for(self) -> int:
        """The `timeout_ms` of a request that continues this get."""
        return 0 if self.may_extend else max(1, int(self._remaining_ms()))

    # --- Merging and replying ---

    def _finish(self) -> int:
        """Merge the R answers, reply to the client, and return DONE.

        If a record is unreadable, or too few replicas have confirmed "not found", return the next step instead.
        """
        try:
            record = self._merge_answers()
        except _UnreadableRecord as found:
            return self._discard_unreadable_record(found.digest)
        return self._conclude(record)

    def _merge_answers(self) -> Record | None:
        """Merge all answers, and set `merged` and `digest`. Raises `_UnreadableRecord`."""
        digests = self.tally.present_digests()
        if len(digests) == 1:
            self.digest = digests[0]
            self.merged = self.tally.bodies[self.digest]
            return self._decode_answer(self.digest)
        storage = self.parts.storage
        record: Record | None = None
        for digest in digests:
            found = self._decode_answer(digest)
            if found is not None:
                storage.records.observe(found)
                try:
                    record = found if record is None else storage.values.merged(self.key, record, found)
                except StorageError as error:
                    raise _UnreadableRecord(digest) from error
        assert record is not None, "two digests differ, so one of them is of a record"
        if self.bucket.last_write_wins:
            record = storage.values.resolved(record)
        self.merged = encode_record(record)
        self.digest = digest_of(self.key, self.merged)
        return record

    def _decode_answer(self, digest: int) -> Record | None:
        body = self.tally.bodies[digest]
        try:
            return self.parts.storage.values.decode(self.key, body) if body else None
        except msgspec.DecodeError as error:
            raise _UnreadableRecord(digest) from error

    def _discard_unreadable_record(self, digest: int) -> int:
        """Continue as if the members that sent the unreadable record with this digest had failed."""
        self.parts.ports.count("records_unreadable")
        verdict = WAIT
        for member in self.tally.discard_record(digest):
            if verdict == ASK_ANOTHER:
                self._send_read(self.tally.take_unasked(), True)
            if verdict != FAIL:
                verdict = self.tally.on_failed(member)
        return self._finish() if verdict == DONE else verdict

    def _conclude(self, record: Record | None) -> int:
        """Reply with the merged record."""
        if record is not None and self.bucket.reads_latest_only:
            record = self.parts.storage.values.resolved(record)
        return self._answer(live_result(self.key, record, self.parts.ports.clock.wall_ms()))

    def _answer(self, result: GetResult) -> int:
        """Reply to the client, and repair outdated replicas. If too few hosts have answered, or too few replicas have
        confirmed a "not found", wait for more answers instead."""
        if self.tally.incomplete and (self._lacks_hosts() or not (result.found or self.tally.proves_absence())):
            return self.tally.await_more_answers()
        self.answered = True
        self._release_and_record_latency()
        self.parts.load.measures.gets[outcome_of(result)] += 1
        self.reply(result)
        behind = self.tally.behind(self.digest)
        if behind:
            self._repair(behind)
        if self.id and not self.tally.awaited:
            self.parts.peers.requests.close(self.id)
        return DONE

    def _lacks_hosts(self) -> bool:
        hosts = self.parts.peers.hosts
        answering = {hosts.get(member) for member in self.tally.answers}
        return len(answering) < self.hosts_needed and spans_hosts(self.placement.read_replicas, hosts)

    def _fail(self) -> None:
        """Reply with a failure that names the replicas that did not answer."""
        self.answered = True
        parts = self.parts
        if self.id:
            parts.peers.requests.close(self.id)
        left_ms = int(self._remaining_ms())
        self._release_and_record_latency()
        failure = self._build_failure(left_ms)
        if self.may_wait and failure.is_worth_retrying_within(left_ms):
            _, bucket, key = split_storage_key(self.key)
            limit = Limit(parts.ports.clock, CLIENT, left_ms)
            request = GetRequest(bucket, key, self.tally.needed, self._limit_to_ask_for())
            again = partial(self.restart, request, self.reply, limit)
            parts.ports.scheduler.call_later(failure.retry_after_ms, again)
        else:
            self.reply(parts.load.count_failed_get(failure))

    def _build_failure(self, left_ms: int) -> Failure:
        parts = self.parts
        answered = [member for member in self.tally.answers if member not in self.tally.incomplete]
        replicas = self.placement.read_replicas
        pending = self.tally.awaited + self.tally.unasked if left_ms > 0 else self.tally.unasked
        blameless = answered + [one for one in pending if parts.peers.usable(one) and one not in self.tally.incomplete]
        missing = [member for member in replicas if member not in blameless]
        message = f"only {len(answered)} of the {self.tally.needed} required replicas answered the read"
        if len(answered) >= self.tally.needed:
            message = "the replicas hold different versions, and none sent its version in time; try again"
        return parts.peers.too_few_replicas_failure(
            message, missing, self.tally.incomplete, len(replicas) - self.tally.needed_for_absence
        )

    def _reject_as_overloaded(self) -> None:
        self.large_record_bytes = 0
        self._abandon()
        self.parts.ports.count("requests_shed")
        self.reply(self.parts.load.count_failed_get(Failure("overloaded", NO_MEMORY_ERROR, [], 1_000)))

    def _restart(self) -> None:
        """Serve the get again under the new ring. Answers under the old ring do not count."""
        parts = self.parts
        if self.answered or self.id not in parts.peers.requests.pending:
            return
        self._abandon()
        parts.ports.count("requests_begun_again")
        _, bucket, key = split_storage_key(self.key)
        r = parts.view.bucket(bucket).r_after_restart(self.tally.needed, self.bucket)
        limit = Limit(parts.ports.clock, CLIENT, max(1, int(self._remaining_ms())))
        self.restart(GetRequest(bucket, key, r, self._limit_to_ask_for()), self.reply, limit)

    def _abandon(self) -> None:
        """End this operation without a reply."""
        self.answered = self.tally.decided = True
        self.parts.peers.requests.close(self.id)
        self._release_load()

    def _release_load(self) -> None:
        load = self.parts.load
        load.in_flight -= 1
        if self.large_record_bytes:
            load.memory.end_read(self.large_record_bytes)
            self.large_record_bytes = 0

    def _release_and_record_latency(self) -> None:
        self._release_load()
        self.parts.ports.waits.note_member(self.outcomes.waited_for, self.outcomes.started_ms)
        if self.outcomes.weight:
            load = self.parts.load
            now_ms = self.parts.ports.clock.monotonic_ms()
            latency_ms = now_ms - self.outcomes.started_ms
            load.on_answered(latency_ms, now_ms)
            load.measures.get_latency.record(latency_ms, self.outcomes.weight)
            if self.id:
                load.read_latency.observe(latency_ms)

    # --- Read repair ---

    def _on_late_answer(self, member: int) -> None:
        """Handle an answer that arrives after the client's reply: repair `member` if its record differs."""
        digest = self.tally.answers.get(member)
        if digest is not None and digest != self.digest and self.merged:
            self._repair([member])
        if not self.tally.awaited:
            self.parts.peers.requests.close(self.id)

    def _repair(self, behind: list[int]) -> None:
        """Read repair: send the merged record to the outdated replicas in `behind`. This creates no new version."""
        parts = self.parts
        # Skip the repair if the ring has changed: the key's replicas or its bucket's conflict setting may differ now.
        if self.version != parts.view.version or self.is_far or self._is_held_back():
            return
        behind = [member for member in behind if member in self.placement.read_replicas]
        parts.ports.count("read_repairs", len(behind))
        write = Write(0, parts.ports.options.request_timeout_ms, self.version, self.key, self.merged, self.bucket.flags)
        for member in behind:
            if member != parts.ports.number:
                parts.ports.transport.send(member, write)
            elif not parts.read_only_mode.reason:
                try:
                    parts.storage.merge(self.key, self.merged, self.bucket, no_waiter, None)
                except StorageError:
                    parts.ports.count("records_not_repaired")

    def _is_held_back(self) -> bool:
        """True if this node's copy of the key's partition was restored from an old state, and may contain deleted
        values."""
        held_back = self.parts.bootstrap.held_back
        return bool(held_back) and int.from_bytes(self.key[:2], "big") in held_back
