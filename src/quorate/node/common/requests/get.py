"""Extends the paper's get with collections, TTLs, the detection of retried writes, and `when_alone=accept`."""

from msgspec.structs import replace

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import key_hash
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.get_tally import FAIL, WAIT
from quorate.dynamo.quorum.messages import Read, ReadReply
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record, encode_record
from quorate.dynamo.versions.record_types import TOMBSTONE
from quorate.net.messages import ABSENT_DIGEST, Status
from quorate.net.waits import run
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.indirect_requests import Answer, IndirectTally
from quorate.node.common.requests.rules import rules_of
from quorate.node.common.writes.late_attempts import question_about
from quorate.storage.element_types import Expiry
from quorate.storage.envelope import digest_of
from quorate.values.plain.results import get_result
from quorate.values.plain.unread import context_without_unread


def result_of(record: Record | None, key: bytes, now_ms: int, uses_consensus: bool) -> GetResult:
    """The result of a get of `record`. In a `conflicts=none` bucket, the context omits `Context.shown`,
    because clients compare contexts for equality there."""
    return get_result(record, key_hash(key), now_ms, not uses_consensus)


def without_expired_in_context(
    node: NodeContext, key: bytes, record: Record | None, result: GetResult, now_ms: int
) -> GetResult:
    """Return `result` with a context that omits the values that have expired here. Other nodes may have extended their
    TTL, so a put with this context must not replace them.
    """
    if record is None or not _may_hide_expired(record, result):
        return result
    bucket = node.view.bucket_of(key)
    rules = rules_of(node, bucket, bucket.placement_of(key))
    if bucket.uses_consensus or not (rules.has_other_regions or rules.apart_since_ms):
        return result
    return GetResult(context_without_unread(result.context, record, now_ms, rules), result.siblings, result.collection)


def _may_hide_expired(record: Record, result: GetResult) -> bool:
    """A quick test for whether `result` may omit expired values of `record`. It avoids a scan of the elements."""
    elements = record.elements
    if len(elements) < 2:
        return len(result.siblings) < len(record.siblings)
    expiry = elements[0].value
    if type(expiry) is not Expiry or expiry.keeps_expired or not elements[1].name:
        return True
    return not result.found or any(one.time < expiry.since and one.kind != TOMBSTONE for one in record.siblings)


class ExtendedGet(GetOperation):
    """Waits for expected replicas and for the pages of large collections, and hides siblings that are late retries of
    replaced puts."""

    def __init__(
        self,
        node: NodeContext,
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        r: int,
        timeout_ms: int,
        outcomes: RequestOutcomes | None = None,
    ) -> None:
        super().__init__(node.parts, node.coordinator.restart_get, bucket, placement, key, r, timeout_ms, outcomes)
        self.node = node
        self._checked_digest = ABSENT_DIGEST
        """The digest of the last record that `_check_retries_if_needed` has asked the other members about."""
        self._is_checking = False
        self._has_refused_fallbacks = False
        """True once the get could have replied, but only with answers that may lack writes."""
        self._indirect: IndirectTally | None = None
        self._r = r
        self._is_alone = False
        """True once the get makes do with this host's answers."""
        # A get with `outcomes` continues a peer batch, which has already chosen whom to ask.
        if bucket.accepts_alone and outcomes is None and self._must_go_on_alone():
            self._ask_only_this_host()

    def _must_go_on_alone(self) -> bool:
        bucket = self.bucket
        if self._is_alone or not bucket.accepts_alone or self._r > max(bucket.properties.r_before_write, bucket.w):
            return False
        return self.node.peers.serves_alone(bucket)

    def _ask_only_this_host(self) -> None:
        """Choose the members of a get that has not started. If this node is a replica, no fallback holds more."""
        tally, placement = self.tally, self.placement
        own, *others = [one for one in (*tally.awaited, *tally.unasked) if self.node.peers.shares_host(one)]
        others = [one for one in others if one in placement.read_replicas or not placement.coordinates]
        tally.awaited, tally.unasked = [own, *others[: self._r - 1]], others[self._r - 1 :]
        self._give_up_on_other_hosts()

    def _give_up_on_other_hosts(self) -> None:
        """Lower r to what this host can give. "Not found" still needs the full r."""
        tally, shares_host = self.tally, self.node.peers.shares_host
        self._is_alone = True
        tally.awaited = list(filter(shares_host, tally.awaited))
        tally.unasked = list(filter(shares_host, tally.unasked))
        tally.needed = max(1, min(tally.needed, len({*tally.answers, *tally.awaited})))

    def _goes_on_alone(self) -> bool:
        """Continue a running get alone, if this node has given up on all other hosts since it began."""
        tally = self.tally
        if self.answered or not (
            self._must_go_on_alone() and (tally.answers or self.parts.ports.number in tally.awaited)
        ):
            return False
        self._give_up_on_other_hosts()
        tally.decided = False
        self._apply_verdict(tally.verdict())
        return True

    def _lacks_hosts(self) -> bool:
        return not self._is_alone and super()._lacks_hosts()

    def _fail(self) -> None:
        if self.id and self._goes_on_alone() and (self.answered or self._remaining_ms() > 0):
            return
        self.tally.needed, self.tally.decided = self._r, True
        super()._fail()

    def _restart(self) -> None:
        if not self.answered:
            self.tally.needed = self._r
        super()._restart()

    def expects_quorum(self) -> bool:
        """True if the get lacks a quorum without fallbacks, and the expected replicas would make one up."""
        # A get that fails for too few nodes sends no indirect request. The write that follows it does.
        unconfirmed = self._unconfirmed_replicas() if self._has_refused_fallbacks else ()
        return 0 < self._count_lacking_replicas() <= len(self._expected_replicas() or unconfirmed)

    def _count_lacking_replicas(self) -> int:
        tally = self.tally
        replicas = self.placement.read_replicas
        needed = min(tally.needed_for_absence, majority(len(replicas)))
        complete = [one for one in replicas if one in tally.answers and one not in tally.incomplete]
        return needed - len(complete) if needed > 1 else 0

    def _silent_replicas(self) -> list[int]:
        """The replicas that have not answered, if the quorum would be incomplete without fallbacks."""
        if self._count_lacking_replicas() <= 0:
            return []
        heard = [*self.tally.answers, *self.tally.incomplete]
        return [one for one in self.placement.other_read_replicas if one not in heard]

    def _expected_replicas(self) -> list[int]:
        """The replicas to wait for before fallbacks count (`outages`)."""
        return [one for one in self._silent_replicas() if self._expects(one)]

    def _unconfirmed_replicas(self) -> tuple[int, ...]:
        """The replicas to try through another host before fallbacks count (`indirect_requests`)."""
        silent = self._silent_replicas()
        return (
            self._indirect_tally().unconfirmed(silent, self.tally.answers, self.outcomes.started_ms) if silent else ()
        )

    def _indirect_tally(self) -> IndirectTally:
        if self._indirect is None:
            self._indirect = IndirectTally(self.node.peers.indirect, self.node.storage, self._on_indirect_answer)
        return self._indirect

    def _set_aside_replicas(self) -> list[int]:
        """The replicas that are catching up, and whose answers are missing although fallbacks count. They may lack some
        writes, but hold those that they have acknowledged, which no fallback does."""
        if self._count_lacking_replicas() <= 0:
            return []
        tally = self.tally
        missing = [one for one in (*tally.awaited, *tally.unasked) if one in tally.incomplete]
        return [one for one in missing if one in self.placement.read_replicas and self._expects(one)]

    def _expects(self, member: int) -> bool:
        peers = self.node.peers
        if member in self.tally.awaited or member in self.tally.unasked:
            waited_ms = self.timeout_ms - self._remaining_ms()
            if self.placement.coordinates and peers.own_number in self.tally.incomplete:
                # This node is catching up, so the answer may be queued behind that data. Only silence counts.
                ports = self.node.ports
                waited_ms = min(waited_ms, ports.clock.monotonic_ms() - ports.transport.heard_ms(member))
            return peers.outages.expects(member, waited_ms)
        # The replica has refused, or had no connection when the get needed one.
        return peers.outages.doubts(member) or peers.has_connected_since(member, self.outcomes.started_ms)

    def _await_replicas(self, expected: list[int]) -> int:
        """Reopen the get to hear from the `expected` replicas, and return its next step."""
        tally = self.tally
        self._has_refused_fallbacks = True
        tally.unasked.sort(key=lambda one: one not in expected)
        if tally.unasked and tally.unasked[0] in expected:
            return tally.await_more_answers()
        tally.decided = not any(one in tally.awaited for one in expected)
        return FAIL if tally.decided else WAIT

    def _ask_indirectly(self, unconfirmed: tuple[int, ...]) -> int:
        self._has_refused_fallbacks = True
        self.tally.decided = False
        read = Read(self.id, max(1, int(self._remaining_ms())), self.version, self.key, True)
        self._indirect_tally().ask(unconfirmed, self.tally.answers, read)
        return WAIT

    def _on_indirect_answer(self, replica: int, answer: Answer | None) -> None:
        tally = self.tally
        if self.answered:
            return
        if not isinstance(answer, ReadReply) or replica in tally.answers:
            self._apply_verdict(tally.verdict())
            return
        tally.unasked = [one for one in tally.unasked if one != replica]
        if replica not in tally.awaited:
            tally.awaited.append(replica)
        if answer.status == Status.NOT_READY:  # Count it now, because it cannot be asked again later.
            tally.incomplete.append(replica)
        self.on_reply(replica, answer)

    def _on_slow(self, waited_ms: float, hedge_ms: float, retry_ms: float) -> None:
        super()._on_slow(waited_ms, hedge_ms, retry_ms)
        if self._has_refused_fallbacks:
            self._apply_verdict(self.tally.verdict())
        self._goes_on_alone()

    def _build_failure(self, left_ms: int) -> Failure:
        if self._has_refused_fallbacks and left_ms > 0 and (expected := self._expected_replicas()):
            return self.node.peers.reconnecting_failure(expected)
        return super()._build_failure(left_ms)

    def _is_usable(self, member: int, message: ReadReply) -> bool:
        if not super()._is_usable(member, message):
            return False
        return not self.node.storage.page_merges.defers(member, message, 0.0, self.key, message.body)

    def _conclude(self, record: Record | None) -> int:
        """Reply with the merged `record`, unless replicas are still expected, or must be asked about retries in it."""
        if self.tally.incomplete and (expected := self._expected_replicas() or self._set_aside_replicas()):
            return self._await_replicas(expected)
        if self.tally.incomplete and (unconfirmed := self._unconfirmed_replicas()):
            return self._ask_indirectly(unconfirmed)
        if record is not None and len(record.siblings) > 1:
            record = self._without_late_retries(record)
            if self._check_retries_if_needed(record):
                self.tally.decided = False
                return WAIT
        now_ms = self.node.ports.clock.wall_ms()
        result = without_expired_in_context(
            self.node, self.key, record, result_of(record, self.key, now_ms, False), now_ms
        )
        if not self._is_alone:
            return self._answer(result)
        if result.found or self.tally.proves_absence():
            return self._answer(replace(result, is_alone=True))
        return self.tally.await_more_answers()

    def _without_late_retries(self, record: Record) -> Record:
        """Apply last-write-wins, and hide retries of replaced puts (`replica.retries.deduplication`)."""
        storage, bucket = self.node.storage, self.bucket
        if bucket.reads_latest_only:
            record = storage.values.resolved(record)
        try:
            shown = storage.deduplication.hide_stale_retries(self.key, record, bucket.last_write_wins)
        except StorageError:
            # This node's record of replaced writes is unreadable, but `_check_retries_if_needed` can still ask the
            # other members.
            return record
        if shown is not record:
            self.merged = encode_record(shown)
            self.digest = digest_of(self.key, self.merged)
        return shown

    def _check_retries_if_needed(self, record: Record) -> bool:
        """Ask other members, if needed, whether a retried put in `record` was overwritten. True while the reply must
        wait."""
        late_attempts = self.node.late_attempts
        is_new = not self._is_checking and self._checked_digest != self.digest
        if is_new and late_attempts.must_ask(self.key, record):
            self._checked_digest, self._is_checking = self.digest, True
            question, left_ms = question_about(self.key, record), self._remaining_ms()
            # Send the question from a later callback. Otherwise it could be answered before this get starts to wait for
            # the answer.
            scheduler = self.node.ports.scheduler
            scheduler.call_soon(lambda: run(late_attempts.ask(question, left_ms), self._on_retries_checked))
        return self._is_checking

    def _on_retries_checked(self, is_complete: bool) -> None:
        self._is_checking = False
        if not self.answered:
            self._apply_verdict(self.tally.verdict())
