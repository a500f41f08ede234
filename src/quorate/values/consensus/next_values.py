"""Applies requests in order to a consensus key, without any IO. Proposers and transactions use it.

Such a key has no concurrent versions, so every write replaces the whole value and has an exact outcome. Each version
still gets a dot. The actor of an undecided proposal is never reused, so a context matches exactly one state.

Expiry is a write too: the first request that finds the value expired deletes it. So a node whose clock is behind cannot
bring the value back.

Its record lists the operation ids of recent writes. A retry of such a write is answered as done, even if its
condition no longer holds. The proposer refuses older retries (`replica.retries.recent_operations`). The id of a refused
retry is remembered too. Otherwise a delayed earlier attempt could arrive once the condition holds, and be applied after
the client was told that it failed.
"""

from collections.abc import Container
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, WrongType
from quorate.base.failure import Failure, error_code
from quorate.base.keyspace import key_hash
from quorate.base.limits import CONSENSUS_OPERATIONS_MAX, ENDED_MAX, REQUEST_TIMEOUT_MAX_MS
from quorate.base.ports import Clock
from quorate.dynamo.requests import GetRequest, GetResult, Outcome, PutResult
from quorate.dynamo.versions.dotted_version_vectors import FOREIGN_CONTEXT_ERROR
from quorate.dynamo.versions.kinds import kind_of
from quorate.dynamo.versions.record import TOMBSTONE, Context, Dot, Record
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.values.collections.open_value import NextEvent, NextVersion, OpenValue, open_value
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.consensus.completions import CompletionRecords, without_large_replies, without_values
from quorate.values.consensus.record_types import ConsensusRecord, Sender
from quorate.values.consensus.records import operations_of, prune_clock
from quorate.values.elements.changes import (
    ALWAYS,
    DELETE,
    GET_AND_EXPIRE,
    IF_ABSENT,
    IF_GREATER,
    IF_LESS,
    IF_PRESENT,
    IF_UNCHANGED,
    Change,
    is_long,
)
from quorate.values.elements.elements import EXPIRY, has_data_elements
from quorate.values.expiry.expired_records import expires_at_ms, tombstone_if_expired
from quorate.values.expiry.strings import resolve_expiry
from quorate.values.pages.incremental_write import IncrementalWrite, NeedsSteps
from quorate.values.pages.layout import roots_of
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.flattening import flattening_failure
from quorate.values.plain.operations import ALREADY_REPLACED_ERROR, sibling_of_earlier_attempt
from quorate.values.plain.results import get_result
from quorate.values.requests import DataWrite, Delivery, Inquiry, PutRequest, WriteRequest
from quorate.values.versions.algebra import update
from quorate.values.versions.attempts import has_ended, with_needed_retries
from quorate.values.versions.contexts import context_of, own_expiry_of, with_expiry_of
from quorate.values.versions.retention import has_long_ended_list
from quorate.values.versions.write_rules import WriteRules

Request = GetRequest | DataWrite | Inquiry
Result = GetResult | PutResult | Failure

_NO_PAGES: Final = PageSet()
_NO_RECORD: Final = ConsensusRecord({}, [])


class ConsensusValue:
    """Applies requests to one consensus key in memory. `record` is the value after the requests so far.

    For a large collection, the caller retries after `PagesMissing` (fetch pages) or `NeedsSteps` (precompute the
    write).
    """

    __slots__ = (
        "_clock",
        "_completions",
        "_expiry_checked_ms",
        "_expiry_checked_record",
        "_key_hash",
        "_pending_before",
        "_refused_before",
        "_rules",
        "_senders",
        "dot",
        "fanout",
        "next_event",
        "operations",
        "pages",
        "pending",
        "record",
        "refused",
    )

    def __init__(
        self,
        next_event: NextEvent,
        clock: Clock,
        key: bytes,
        base: Record | None,
        ttl_ms: int,
        pages: PageSet | None = None,
        fanout: int = 0,
    ) -> None:
        """`base` is the value to start from, and `ttl_ms` is the bucket's default TTL.

        A collection that grows large is split into a tree of pages with this `fanout`; with 0, it is never split.
        """
        self.pages = pages or _NO_PAGES
        self.fanout = 0 if pages is None else fanout
        self.next_event = next_event
        self._clock = clock
        self._key_hash = key_hash(key)
        self._rules = WriteRules(ttl_ms, linear=True)
        self.record = base
        self.operations = operations_of(base)
        stored = base if isinstance(base, ConsensusRecord) else _NO_RECORD
        self.refused = self._refused_before = stored.refused
        self.pending = self._pending_before = stored.pending
        """The state of the key's unfinished transactions. Only `values.transactions.intents` interprets it."""
        self._senders = stored.senders
        self._completions: CompletionRecords | None = None
        """The stored replies to forwarded writes (`completions`), unpacked when the first such write needs them."""
        self._expiry_checked_record: Record | None = None
        self._expiry_checked_ms = 0
        """The record that was last checked for expiry, and the time of that check. Checking a collection is slow, so an
        identical check is skipped."""
        self.dot: Dot | None = None
        """The dot of the latest write; None if no request has changed the value."""

    @property
    def changed(self) -> bool:
        """True if the requests have changed anything in the key's record."""
        if self._completions is not None and self._completions.changed:
            return True
        return self.dot is not None or self.refused != self._refused_before or self.pending is not self._pending_before

    def now_ms(self) -> int:
        return self._clock.wall_ms()

    def ttl_ms(self) -> int:
        return self._rules.ttl_ms

    def advance(self) -> None:
        """Give the key a new version with the same value and TTL."""
        record = self.record
        if record is not None and record.elements:
            actor = self.next_event(record)[0]
            self.dot = (actor, end_of_block(record.clock.get(actor, 0)) + 1)
            self.record = prune_clock(Record({**record.clock, actor: self.dot[1]}, record.siblings, record.elements))
        elif record is not None and record.siblings:
            last = record.siblings[-1]
            self._replace_content(last.value, last.content_type, last.kind, last.expiry_ms, last.operation)
        else:
            self._replace_content(b"", "", TOMBSTONE, 0)

    def advance_unless_changed(self, before: Record | None) -> None:
        """Give a collection a new version if a transaction's write has left it unchanged. WATCH must notice the write,
        even if its commands have undone each other."""
        if before is not None and self.record is before and has_data_elements(before.elements):
            self.advance()

    def senders(self, members: Container[int]) -> tuple[Sender, ...]:
        """Return the stored replies to writes that `members` have forwarded. They are kept to answer retries."""
        return self._senders if self._completions is None else self._completions.stored(members)

    def apply(self, request: Request) -> Result:
        """Apply one request, and return its result or failure."""
        if type(request) is not GetRequest and request.delivery is not None:
            return self._apply_once(request, request.delivery)
        return self._apply(request)

    def earlier(self, delivery: Delivery) -> PutResult | Failure | None:
        """The reply to a forwarded write that has already run or been superseded, or None if it must run now."""
        if self._completions is None:
            self._completions = CompletionRecords(self._senders)
        return self._completions.earlier(delivery)

    def complete(self, delivery: Delivery, request: WriteRequest, result: PutResult | Failure) -> None:
        """Store the reply to a forwarded write that has just run, so that a resend gets the same reply. Call `earlier`
        first."""
        assert self._completions is not None
        if self.record is None:
            self._replace_content(b"", "", TOMBSTONE, 0)  # An absent key needs a tombstone to store the reply in.
        self._completions.record_result(delivery, request, result)

    def _apply_once(self, request: DataWrite | Inquiry, delivery: Delivery) -> Result:
        earlier = self.earlier(delivery)
        if earlier is not None:
            return earlier
        result = self._apply(request)
        assert not isinstance(result, GetResult), "a put has the result of a put"
        if delivery.attempt or (self.changed and self.record is not None):
            self.complete(delivery, request, result)
        return result

    def delete_if_expired(self) -> None:
        record, now_ms = self.record, self._clock.wall_ms()
        if record is not None and (record is not self._expiry_checked_record or now_ms != self._expiry_checked_ms):
            self._expiry_checked_record, self._expiry_checked_ms = record, now_ms
            if (tombstone := tombstone_if_expired(record, now_ms)) is not None:
                self._replace_content(b"", tombstone.content_type, TOMBSTONE, tombstone.expiry_ms)
                # Once the key has been dead for longer than any request runs, no sender awaits a reply.
                if self._senders and expires_at_ms(record, now_ms, False) <= now_ms - REQUEST_TIMEOUT_MAX_MS:
                    self._senders = tuple([without_large_replies(sender) for sender in self._senders])

    def _apply(self, request: Request) -> Result:
        if _is_client_request(request):
            self.delete_if_expired()
        try:
            if type(request) is PutRequest:
                return self._earlier_result(request) or self._put(request)
            if type(request) is GetRequest:
                return self._read_current_value()
            return self._refused_result() if type(request) is Inquiry else self._put(request)
        except WrongType as error:
            return Failure("wrong type", str(error))
        except CallerError as error:
            return Failure("caller", str(error), code=error_code(error))

    def _read_current_value(self) -> GetResult:
        found = get_result(self.record, self._key_hash, self._clock.wall_ms())
        if found.collection is not None and self.pages.made:
            self.pages.shown += roots_of(found.collection.elements)
        return found

    def _earlier_result(self, request: PutRequest) -> PutResult | Failure | None:
        """Return the result of a write that has already run, or None. Raises `CallerError` if its id was reused."""
        record, operation = self.record, request.operation
        if not operation or record is None:
            return None
        if operation in self.refused:
            return self._refused_result()
        done = sibling_of_earlier_attempt(record, request)
        if done is not None and not record.elements:
            return self._done_result()
        if done is not None or operation in self.operations or has_ended(record, operation):
            if done is None and not request.repeated:
                raise CallerError(ALREADY_REPLACED_ERROR)
            return PutResult(_unmatchable_context(context_of(record, self._key_hash)), len(record.siblings))
        return None

    def _put(self, request: DataWrite) -> PutResult | Failure:
        if request.condition != ALWAYS and not self._meets_condition(request):
            if request.repeated and request.operation:
                if self.record is None:
                    self._replace_content(b"", "", TOMBSTONE, 0)
                self.refused = (*self.refused, request.operation)[-ENDED_MAX:]
            return self._refused_result()
        if type(request) is not PutRequest:
            return self._apply_changes(request.changes, request.condition == IF_UNCHANGED)
        if request.delete:
            if self.record is not None or request.condition or request.repeated:
                self._replace_content(b"", "", TOMBSTONE, 0, request.operation, request.repeated)
            return self._done_result()
        now_ms = self._clock.wall_ms()
        if request.spares_collection and (failure := flattening_failure(self.record, now_ms)) is not None:
            return failure
        kind, expiry_ms = resolve_expiry(request, self._rules.ttl_ms, now_ms)
        if request.inherits_expiry and (own_ms := _own_expiry_ms(self.record, now_ms)) >= 0:
            kind, expiry_ms = kind_of(own_ms, True), own_ms
        self._replace_content(request.value, request.content_type, kind, expiry_ms, request.operation, request.repeated)
        return self._done_result()

    def _replace_content(
        self, value: bytes, content_type: str, kind: int, expiry_ms: int, operation: int = 0, repeated: bool = False
    ) -> None:
        """Replace the key's whole content with one value or tombstone."""
        seen = context_of(self.record)
        actor, time = self.next_event(self.record)
        record = update(self.record, seen, actor, time, value, content_type, kind, expiry_ms, operation, repeated)
        # A record from before the bucket became `conflicts=none` may list many ids of old retries. Shorten that list.
        if has_long_ended_list(record):
            record = Record(record.clock, [with_needed_retries(record.siblings[0], 0, self._rules)], record.elements)
        self.record = prune_clock(record)
        self.dot = (actor, self.record.clock[actor])
        if operation and operation not in self.operations:
            self.operations = (*self.operations, operation)[-CONSENSUS_OPERATIONS_MAX:]

    def _meets_condition(self, request: DataWrite) -> bool:
        if request.condition == IF_UNCHANGED:
            seen = request.context
            if seen is None or (seen.key_hash and seen.key_hash != self._key_hash):
                raise CallerError(FOREIGN_CONTEXT_ERROR)
            return seen.clock == ({} if self.record is None else self.record.clock)
        return self._read_current_value().found == (request.condition == IF_PRESENT)

    def _apply_changes(self, changes: tuple[Change, ...], is_commit: bool) -> PutResult:
        if len(changes) == 1 and changes[0].name == EXPIRY:
            return self._change_expiry(changes[0])
        before = self.record
        if before is not None and changes == DELETE and _holds_a_string(before):
            self._replace_content(b"", "", TOMBSTONE, 0)
            return self._done_result((1,))
        outcomes = self._write_elements(changes)
        if is_commit:
            self.advance_unless_changed(before)
        return self._done_result(outcomes)

    def opened(self) -> OpenValue | None:
        """Return the value in its open form, or None if it has none, as a string or an expired key."""
        if self.record is not None and _holds_a_string(self.record):
            return None
        version = NextVersion(self.record, self.pages, self.next_event, self._clock.wall_ms(), self._rules.ttl_ms)
        return open_value(version)

    def write_open_value(self, opened: OpenValue) -> None:
        """Write the changes in `opened` as the key's next version. Raises `PagesMissing`, `CallerError`."""
        if not opened.changes:
            return
        if not opened.kind:
            self._replace_content(b"", "", TOMBSTONE, 0)
            return
        self.record = prune_clock(opened.record(self.fanout))
        self.dot = (opened.version.actor, opened.version.counter)

    def _write_elements(self, changes: tuple[Change, ...]) -> tuple[object, ...]:
        opened = self.opened() if self.fanout and self.pages.incremental is None else None
        results: list[Outcome] = []
        if opened is not None and (after := opened.after(changes, results)) is not None:
            self.write_open_value(after)
            return tuple(results)
        event = (*self.next_event(self.record), self._clock.wall_ms())
        if self.pages.requires_steps and is_long(changes) and self.fanout:
            last = self.pages.incremental
            if last is None or not last.is_same_write(self.record, changes, event[0], True):
                raise NeedsSteps(IncrementalWrite(self.record, changes, event, True), self._rules)
        write = RecordWrite(self.pages, self.record, changes, event, self._rules, self.fanout)
        outcomes = tuple(write.elements.apply(changes))
        if write.elements.changed:
            self.record, self.dot = prune_clock(write.result()), write.elements.dot
        return outcomes

    def _change_expiry(self, change: Change) -> PutResult:
        """Change the TTL, which gives the key a new version although its value stays."""
        before, record, expiry_ms = self._read_current_value(), self.record, change.value
        assert isinstance(expiry_ms, int)
        returned = before if change.action == GET_AND_EXPIRE else without_values(before)
        if record is None or not before.found or not _is_new_expiry_allowed(before, expiry_ms, change.conditions):
            return PutResult(before.context, 0, (None,), False, returned)
        if has_data_elements(record.elements):
            self._write_elements((Change(change.action, EXPIRY, expiry_ms),))
        else:
            value = before.siblings[-1]
            kind = kind_of(expiry_ms, True) if expiry_ms or before.own_expiry_ms or self._rules.ttl_ms else value.kind
            self._replace_content(value.value, value.content_type, kind, expiry_ms, value.operation)
        return PutResult(context_of(self.record, self._key_hash), 1, (1,), True, returned)

    def _refused_result(self) -> PutResult:
        return PutResult(context_of(self.record, self._key_hash), 0, (), False, self._read_current_value())

    def _done_result(self, outcomes: tuple[object, ...] = ()) -> PutResult:
        record = self.record
        context = context_of(record, self._key_hash)
        siblings = 0 if record is None else len(record.siblings)
        if record is not None and not record.elements:
            context = with_expiry_of(context, record.siblings)
        return PutResult(context, siblings, outcomes)  # type: ignore[arg-type]


def _own_expiry_ms(record: Record | None, now_ms: int) -> int:
    """The expiry that a client has set for a key that has not expired (0: never), or -1."""
    if record is not None and not record.elements:
        return own_expiry_of(record.siblings)
    return get_result(record, 0, now_ms).own_expiry_ms


def _holds_a_string(record: Record) -> bool:
    return not record.elements and any(sibling.kind != TOMBSTONE for sibling in record.siblings)


def _is_client_request(request: Request) -> bool:
    """True unless `request` is an internal no-op write, which is flagged as a retry but has no operation id.

    Such a write only settles earlier, undecided writes, so it must not delete the key as expired.
    """
    return type(request) is GetRequest or not request.repeated or bool(request.operation)


def _unmatchable_context(context: Context) -> Context:
    """Return `context`, altered to match no version of the key. It goes into the reply to a retried write that has been
    overwritten since.

    The new context's time is 0, because clients derive lock tokens from the time and must not get the current lock
    holder's token.
    """
    actor, counter = next(iter(context.clock.items()))
    clock = {**context.clock, actor: counter - 1}
    if counter == 1:
        del clock[actor]
    return replace(context, clock=clock, time=0)


def _is_new_expiry_allowed(before: GetResult, expiry_ms: int, conditions: int) -> bool:
    """True if the NX, XX, GT and LT conditions allow the new expiry. A key without a TTL counts as expiring last."""
    found = before.collection or before.siblings[-1]
    now = found.expiry_ms or 1 << 62
    return not (
        (conditions & IF_ABSENT and found.expiry_ms)
        or (conditions & IF_PRESENT and not found.expiry_ms)
        or (conditions & IF_GREATER and expiry_ms <= now)
        or (conditions & IF_LESS and expiry_ms >= now)
    )
