"""Applies the steps of a transaction (`protocol`) to one key, and decides how they affect other requests.

An *intent* is a pending put, stored in the key. It does not change the key's version until it is applied. Applying
cannot fail: the put had a *trial* run when the intent was stored, the value cannot change under an intent, and the put
runs with the time and bucket TTL of that trial.

A transaction commits by writing its *primary* key, on condition that this key still has the *expected* version. So
giving the primary a new version aborts it. A proposer may apply a step twice, so every step is idempotent.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.limits import COMMIT_RECORDS_MAX, PAGE_FANOUT
from quorate.dynamo.requests import GetRequest, GetResult, Outcomes, PutResult
from quorate.dynamo.versions.actor import ACTOR_MAX, EPOCH_MASK
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import decode_record, encode_record
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT, Actor, Record
from quorate.dynamo.versions.version_vectors import descends
from quorate.values.collections.open_value import NextEvent
from quorate.values.consensus.next_values import ConsensusValue, Result
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import encode_consensus_record, pending_in, trace_in
from quorate.values.elements.changes import ALWAYS, CLEAR, is_long
from quorate.values.expiry.key_epochs import has_expired, has_live_value
from quorate.values.intent_types import CommitRecord, Intent, KeyName, Pending
from quorate.values.pages.page_set import PageSet
from quorate.values.request_parts import changes_of, is_ordinary, routed_write, step_of
from quorate.values.requests import (
    NO_VERSION,
    DataWrite,
    FetchAndHold,
    RunPrograms,
    TransactionStep,
    TransactionWrite,
    WriteRequest,
)
from quorate.values.step_types import (
    Abort,
    Apply,
    Check,
    Commit,
    Conclude,
    Discard,
    Forget,
    Guard,
    LockedWrite,
    Prepare,
    Reserve,
    VerdictStep,
    WritingStep,
)
from quorate.values.transactions.protocol import ABORTED, COMMITTED, OPEN, CommitPart
from quorate.values.versions.contexts import context_of
from quorate.values.write_encoding import decode_data_write, encode_write

REFUSED: Final = PutResult(EMPTY_CONTEXT, 0, (), False)
DONE: Final = PutResult(EMPTY_CONTEXT, 0)
_NOTHING_PENDING: Final = Pending()

_PagingArguments = tuple[PageSet | None, int]
"""The `pages` and `fanout` arguments of `ConsensusValue`, which it needs for large collections."""


class Blocked(NamedTuple):
    """The result of a request that found an intent on its key, and has not run."""

    intent: Intent
    before: GetResult | None
    """For a get, the value to return if the transaction has not committed yet. None if the request must wait."""


def apply(value: ConsensusValue, request: GetRequest | WriteRequest) -> Result | Blocked:
    """Apply a transaction step, or an ordinary request to a consensus key that may have an intent."""
    intent = (value.pending or _NOTHING_PENDING).intent
    if type(request) is GetRequest:
        return value.apply(request) if intent is None else _get_under(intent, value, request)
    if type(request) is RunPrograms or type(request) is FetchAndHold:
        return _not_for_one_key(request)
    if intent is not None and (is_ordinary(request) or type(step_of(request)) is Reserve):
        return Blocked(intent, None)
    if type(request) is TransactionStep:
        return _apply_step(value, request)
    if type(request) is TransactionWrite:
        return _apply_write(value, routed_write(request), request.step)
    return value.apply(request)


def resolve_for_restore(
    key: bytes, body: bytes, body_of: Callable[[KeyName], bytes | None], pages: PageSet | None = None
) -> bytes:
    """Return a record from a backup, with its intent applied if the transaction had committed, and otherwise dropped.

    `body_of` reads other records of the same backup.
    """
    intent = (pending_in(body) or _NOTHING_PENDING).intent
    if intent is None:
        return body
    record: Record = decode_record(body)
    if has_commit_record(pending_in(body_of(intent.primary) or b""), intent.transaction):
        record = if_committed(key, record, intent, pages)
    trace = trace_in(body)
    return encode_consensus_record(record, NO_BALLOT, trace=trace) if trace else encode_record(record)


def if_committed(
    key: bytes, record: Record, intent: Intent, pages: PageSet | None, names: set[bytes] | None = None
) -> Record:
    """Return `record` as it will be if its intent commits. If `names` is given, only those elements need be up to
    date."""
    if names is not None and intent.write and is_long(changes_of(write := decode_data_write(intent.write))):
        changes = tuple([one for one in changes_of(write) if one.name in names or one.action == CLEAR])
        intent = replace(intent, write=encode_write(replace(write, changes=changes)) if changes else b"")
    # Write as an actor that belongs to no member. The actor depends only on the transaction's id, so every restore
    # produces the same version.
    actor = ACTOR_MAX - (intent.transaction & EPOCH_MASK)
    return _value_after_commit(record, intent, key, lambda _: (actor, 0), (pages, PAGE_FANOUT)).record or record


def _value_after_commit(
    record: Record, intent: Intent, key: bytes, next_event: NextEvent, paging: _PagingArguments
) -> ConsensusValue:
    """Return the value of `record` after the put in `intent`."""
    value = _as_prepared(record, intent, key, next_event, paging)
    if intent.write:
        value.apply(decode_data_write(intent.write))
        value.advance_unless_changed(record)
    return value


def has_commit_record(pending: Pending | None, transaction: int) -> bool:
    return pending is not None and any(one.transaction == transaction for one in pending.commit_records)


def _get_under(intent: Intent, value: ConsensusValue, request: GetRequest) -> Result | Blocked:
    """Answer a get of a key that holds `intent`. The result is `Blocked` if the intent's transaction may change the
    key."""
    if value.record is not None and has_expired(value.record, value.now_ms()):
        return Blocked(intent, None)  # Deleting the expired value is a write, so it must wait.
    found = value.apply(request)
    return Blocked(intent, found) if intent.write and isinstance(found, GetResult) else found


def _apply_write(value: ConsensusValue, write: DataWrite, step: WritingStep) -> Result:
    if isinstance(step, LockedWrite):
        return value.apply(write)
    if isinstance(step, Prepare):
        return _prepare(value, write, step)
    if isinstance(step, Commit):
        return _commit(value, write, step)
    return _not_for_one_key(step)


def _apply_step(value: ConsensusValue, request: TransactionStep) -> Result:
    step = request.step
    if isinstance(step, Reserve):
        found = value.apply(GetRequest(request.bucket, request.key))
        return replace(DONE, before=found) if isinstance(found, GetResult) else found
    if isinstance(step, Guard):
        return _prepare(value, request, step)
    if isinstance(step, (Apply, Discard)):
        _resolve(value, request.key, step)
        return DONE
    if isinstance(step, Forget):
        _drop_commit_records(value, step)
        return DONE
    if isinstance(step, (Check, Abort, Conclude)):
        return replace(DONE, outcomes=(_verdict(value, request, step),))
    return _not_for_one_key(step)


def _not_for_one_key(step: object) -> Failure:
    return Failure("caller", f"the step {type(step).__name__} cannot be applied to a single key")


def _prepare(value: ConsensusValue, request: CommitPart, step: Prepare | Guard) -> Result:
    """Store the step's intent."""
    pending = value.pending or _NOTHING_PENDING
    intent = step.intent
    if pending.intent is not None:
        if pending.intent.transaction != intent.transaction:
            return REFUSED
        intent = pending.intent
    else:
        # Record the time first, so that the key cannot expire between the version check and the put's trial run.
        intent = replace(intent, now_ms=value.now_ms(), ttl_ms=value.ttl_ms())
        value.delete_if_expired()
        if request.context is not None and request.context.clock != context_of(value.record).clock:
            return REFUSED
    outcomes: Outcomes = ()
    if type(request) is not TransactionStep:
        write = replace(request, context=None, condition=ALWAYS)
        trial = _as_prepared(
            value.record, intent, request.key, _placeholder_actor_and_time, (value.pages, value.fanout)
        ).apply(write)
        if not isinstance(trial, PutResult):
            return trial
        intent = replace(intent, write=encode_write(write))
        outcomes = trial.outcomes[:1]
    if value.record is None:
        # An intent must be stored in a record. An empty record keeps the absent key's version.
        value.record = Record({}, [])
    _set_pending(value, intent, pending.commit_records)
    return replace(DONE, outcomes=outcomes)


def _commit(value: ConsensusValue, request: DataWrite, step: Commit) -> Result:
    """Apply a `Commit` step to the transaction's primary key."""
    if has_commit_record(value.pending, step.transaction):
        return DONE
    _drop_commit_records(value, step)
    pending = value.pending or _NOTHING_PENDING
    if pending.intent is not None:
        return REFUSED
    if len(pending.commit_records) >= COMMIT_RECORDS_MAX:
        return Failure("overloaded", "too many transactions on this key are unfinished; try again later", [], 100)
    result = value.apply(request)
    if not isinstance(result, PutResult):
        return result
    if not result.done:
        return REFUSED
    if value.dot is None:
        # Create a version even if nothing changed, so that a retried Paxos round can tell whether this commit
        # succeeded.
        value.advance()
    _set_pending(value, None, (*pending.commit_records, CommitRecord(step.transaction, step.keys)))
    return DONE


def _verdict(value: ConsensusValue, request: TransactionStep, step: VerdictStep) -> int:
    """Return `COMMITTED`, `ABORTED` or `OPEN` for a transaction. `value` is the state of its primary key. Any step but
    `Check` aborts an open transaction."""
    if has_commit_record(value.pending, step.transaction):
        return COMMITTED
    record = value.record
    expected = (request.context or EMPTY_CONTEXT).clock
    clock = context_of(record).clock
    if clock == expected:
        if type(step) is Check:
            return OPEN
        value.advance()
    elif not (clock and expected) and not (record is not None and has_live_value(record, value.now_ms())):
        # Write a new tombstone, so that the commit must fail. Otherwise garbage collection could remove or restore a
        # tombstone, and give the key the expected version again.
        value.advance()
    elif expected != NO_VERSION and not descends(clock, expected):
        # The expected version may be a Paxos proposal that is still undecided. Write a new version, so that it can
        # never be decided.
        value.advance()
    return ABORTED


def _resolve(value: ConsensusValue, key: bytes, step: Apply | Discard) -> None:
    """Apply an `Apply` or `Discard` step, which removes the transaction's intent."""
    pending = value.pending or _NOTHING_PENDING
    intent = pending.intent
    if intent is None or intent.transaction != step.transaction or value.record is None:
        return
    if type(step) is Apply:
        after = _value_after_commit(value.record, intent, key, value.next_event, (value.pages, value.fanout))
        value.record, value.dot = after.record, after.dot or value.dot
    _set_pending(value, None, pending.commit_records)


def _drop_commit_records(value: ConsensusValue, step: Commit | Forget) -> None:
    if value.pending is not None and step.finished:
        kept = [one for one in value.pending.commit_records if one.transaction not in step.finished]
        _set_pending(value, value.pending.intent, tuple(kept))


def _set_pending(value: ConsensusValue, intent: Intent | None, commit_records: tuple[CommitRecord, ...]) -> None:
    value.pending = Pending(intent, commit_records) if intent is not None or commit_records else None


class _StoppedClock:
    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms

    def wall_ms(self) -> int:
        return self._now_ms

    def monotonic_ms(self) -> float:
        return 0.0


def _as_prepared(
    record: Record | None, intent: Intent, key: bytes, next_event: NextEvent, paging: _PagingArguments
) -> ConsensusValue:
    """Wrap `record` with a clock stopped at the intent's time, so that the put has the same result as in its trial
    run."""

    def event(before: Record | None) -> tuple[Actor, int]:
        return next_event(before)[0], max(intent.now_ms << LOGICAL_BITS, context_of(before).time + 1)

    return ConsensusValue(event, _StoppedClock(intent.now_ms), key, record, intent.ttl_ms, *paging)


def _placeholder_actor_and_time(record: Record | None) -> tuple[Actor, int]:
    return ACTOR_MAX, 0
