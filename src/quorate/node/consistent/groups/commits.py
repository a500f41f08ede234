"""Commits a transaction in one round, if all its keys are in one group.

The commit is a put of the transaction's first key, the *primary*, whose step `CommitAll` contains the puts of the
other keys. So it is forwarded and repeated like any write, and the primary's completion record makes it run only once.
The leader checks every key's version, and puts all the new records into one entry.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_of_storage_key, storage_key
from quorate.base.limits import ONE_ROUND_RECORDS_BYTES_MAX
from quorate.dynamo.requests import Outcome, PutResult
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.key_writes import KeyWrite
from quorate.node.consistent.proposals import may_have_dropped_completion
from quorate.replica.registers.tail import Tail
from quorate.values.elements.changes import are_well_formed
from quorate.values.plain.operations import OUTCOME_FORGOTTEN
from quorate.values.registers.register_values import RegisterValue, Result
from quorate.values.requests import Delivery, PutRequest
from quorate.values.step_types import CommitAll, Validate
from quorate.values.transactions.intents import Blocked
from quorate.values.versions.contexts import context_of

NEEDS_INTENTS: Final = PutResult(EMPTY_CONTEXT, 0, (-1,), False)
"""The reply to a commit that cannot be done in one round, and must store a pending write (*intent*) in each key first.
Any other refusal of a commit lists the positions of the keys that have changed.
"""

_decode_puts: Final = msgspec.msgpack.Decoder(list[PutRequest]).decode


def decode_other_puts(node: NodeContext, live_buckets: LiveBuckets, commit: PutRequest) -> dict[bytes, PutRequest]:
    """Decode a commit's puts other than the primary's, by storage key. A `Validate` put only checks a version."""
    assert type(commit.step) is CommitAll
    try:
        puts = _decode_puts(commit.step.puts)
    except msgspec.DecodeError as error:
        raise CallerError(f"a commit cannot be decoded: {error}") from error
    return puts_by_key(node, live_buckets, puts)


def puts_by_key(node: NodeContext, live_buckets: LiveBuckets, puts: list[PutRequest]) -> dict[bytes, PutRequest]:
    view, found = node.view, {}
    for put in puts:
        if not are_well_formed(put.changes):
            raise CallerError("a commit contains invalid changes")
        key = storage_key(node.place(view.bucket(put.bucket), put.bucket, put.key)[0], put.bucket, put.key)
        found[key] = live_buckets.without_outdated_context(put) if view.has_bucket_epochs else put
    return found


def log_position_hash(tail: Tail) -> int:
    """Return a nonzero hash that identifies the log's last entry. It changes with every write, change of leader and
    ring change.
    """
    return xxh3_64_intdigest(msgspec.msgpack.encode(tail.last)) >> 1 | 1


def may_commit_together(node: NodeContext, live_buckets: LiveBuckets, key: bytes) -> bool:
    """False if a leader cannot use `key` with other keys now, for example during a conversion or on a full disk."""
    bucket = node.view.bucket_of(key)
    if not bucket.serialised or bucket.converting:
        return False
    has_ended = node.view.has_bucket_epochs and live_buckets.has_ended(bucket_of_storage_key(key))
    return not (has_ended or node.read_only_mode.no_growth_reason)


def passes_gate(node: NodeContext, puts: dict[bytes, PutRequest]) -> bool:
    """False if a bucket refuses one of a commit's other puts. With intents, that put then gets its own error."""
    return all(node.gate.refusal(node.view.bucket(put.bucket), put.bucket, put, False) is None for put in puts.values())


def result_without_running(
    node: NodeContext, ring_version: int, delivery: Delivery | None, primary: RegisterValue
) -> Result | Blocked | None:
    """Return the result of a commit or program that has already run, or cannot run now. None if it must run."""
    if delivery is None:
        return Failure("caller", "a commit has no sequence number, so a retry of it could not be recognised")
    if may_have_dropped_completion(node.view, ring_version, delivery):
        return OUTCOME_FORGOTTEN
    earlier = primary.earlier(delivery)
    if earlier is None and primary.pending is not None and primary.pending.intent is not None:
        return Blocked(primary.pending.intent, None)
    return earlier


def apply_all(
    node: NodeContext,
    ring_version: int,
    commit: PutRequest,
    others: dict[bytes, PutRequest],
    writes: list[KeyWrite],
    locked: list[bytes],
    refusal: PutResult | None,
) -> tuple[Result | Blocked, list[KeyWrite]]:
    """Run a commit on `writes`, the primary first. Returns its result, and the writes that take effect.

    `locked` are the keys that other transactions have locked. A `refusal` becomes the result, unless an earlier attempt
    at this commit has already run.
    """
    primary, delivery = writes[0].value, commit.delivery
    if (earlier := result_without_running(node, ring_version, delivery, primary)) is not None:
        return earlier, writes[:1]
    assert delivery is not None
    if sum([write.size_bytes for write in writes]) > ONE_ROUND_RECORDS_BYTES_MAX:
        refusal = NEEDS_INTENTS
    puts = [replace(commit, step=None, delivery=None), *others.values()]
    result = refusal or _refusal(puts, writes, locked) or _run_puts(puts, writes)
    is_done = isinstance(result, PutResult) and result.done
    if is_done or delivery.attempt:
        primary.complete(delivery, commit, result)
    return result, writes if is_done else writes[:1]


def _refusal(puts: list[PutRequest], writes: list[KeyWrite], locked: list[bytes]) -> PutResult | None:
    changed: list[Outcome] = []
    for position, (put, write) in enumerate(zip(puts, writes, strict=True)):
        if write.key in locked or is_outdated(put, write.value):
            changed.append(position)
    return PutResult(EMPTY_CONTEXT, 0, tuple(changed), False) if changed else None


def is_outdated(put: PutRequest, value: RegisterValue) -> bool:
    """True if another transaction holds the key, or if it has changed since the transaction of `put` read it."""
    if value.pending is not None and value.pending.intent is not None:
        return True
    if not put.condition:
        return False
    value.delete_if_expired()
    return put.context is None or put.context.clock != context_of(value.record).clock


def _run_puts(puts: list[PutRequest], writes: list[KeyWrite]) -> PutResult | Failure:
    """Run a commit's puts. The put of the first key (the *primary*) runs last, because that key's record is stored even
    if the commit fails.
    """
    outcomes: list[Outcome] = []
    for position in [*range(1, len(puts)), 0]:
        put = puts[position]
        if type(put.step) is Validate:
            continue
        result = writes[position].value.apply(put)
        if isinstance(result, Failure):
            return result
        if not (isinstance(result, PutResult) and result.done):
            return PutResult(EMPTY_CONTEXT, 0, (position,), False)
        if not put.condition:
            outcomes.append(result.outcomes[0] if result.outcomes else None)
    return PutResult(EMPTY_CONTEXT, 0, tuple(outcomes))
