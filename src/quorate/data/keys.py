"""The type of a key in the data layer, and checks of whether a bucket supports an operation."""

from collections.abc import Iterable

from quorate.base.errors import CallerError
from quorate.base.failure import Code, CodedError
from quorate.base.keyspace import is_same_bucket_epoch
from quorate.base.limits import CLOCK_SKEW_MAX_MS, ELEMENT_NAME_BYTES_MAX
from quorate.data.failures import BECOMING_CONFLICTS_NONE, NOT_SERVING, Failed
from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.buckets import needs_consensus_message
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Context
from quorate.interface.store import KeyStore
from quorate.values.elements.changes import ALWAYS, IF_ABSENT, IF_UNCHANGED
from quorate.values.requests import DataWrite, PutRequest

Key = tuple[bytes, bytes]
"""A bucket and a key within it."""
SCRIPTS_NEED = "scripts that use several keys, or undeclared ones, need"
STREAMS_NEED = "streams need"
"""The start of the error message for streams in an always-writable bucket (`needs_no_conflicts`)."""
FIELD_TTLS_NEED = "TTLs of hash fields need"
"""The start of the error message for TTLs of hash fields in an always-writable bucket."""


def check_element_name(size: int) -> None:
    """Raise `CallerError` if a field or member of this many bytes is too long."""
    if size > ELEMENT_NAME_BYTES_MAX:
        raise CallerError(f"a field or member has at most {ELEMENT_NAME_BYTES_MAX} bytes; this one has {size}")


def needs_no_conflicts(bucket: bytes, feature: str) -> CallerError:
    """Return the error for a feature that an always-writable bucket lacks. `feature` begins the message, as in "lists
    need"."""
    return CodedError(needs_consensus_message(bucket, feature), Code.NEEDS_CONSENSUS)


def require_no_conflicts(store: KeyStore, keys: Iterable[Key], feature: str) -> None:
    """Raise `CallerError` unless all keys are in `conflicts=none` buckets, or `Failed` if this node is not serving."""
    checked: bytes | None = None
    for bucket, _ in keys:
        if bucket != checked and not store.bucket_properties(bucket).uses_consensus:
            raise needs_no_conflicts(bucket, feature) if store.serves else Failed(NOT_SERVING)
        checked = bucket


def require_streams(store: KeyStore, keys: Iterable[Key]) -> None:
    """Raise unless these keys can hold streams."""
    if not store.serves:
        raise Failed(NOT_SERVING)
    require_no_conflicts(store, keys, STREAMS_NEED)


def require_field_ttls(store: KeyStore, key: Key) -> None:
    """Raise unless the fields of this key can have TTLs."""
    require_no_conflicts(store, [key], FIELD_TTLS_NEED)


def condition_of_context(store: KeyStore, bucket: bytes, context: Context | None) -> int:
    """Return the condition that a put's context implies.

    A `conflicts=none` bucket has no siblings in which to keep a value that the writer has not seen, so there the put
    succeeds only if the key is unchanged since the context was read.
    """
    if context is None or not store.bucket_properties(bucket).uses_consensus:
        return ALWAYS
    return condition_for(context)


def condition_for(context: Context) -> int:
    """Return the condition that the key is as its writer has seen it. With an empty context, the writer has seen no
    value, so the key must be absent."""
    names_a_state = context.clock or (context.key_hash and not context.time)
    return IF_UNCHANGED if names_a_state else IF_ABSENT


def refuse_during_conversion(store: KeyStore, keys: Iterable[Key]) -> None:
    """Raise `Failed` if the keys' buckets are changing to `conflicts=none`. Call it before writing keys one by one.

    Other nodes may already use `conflicts=none`, and their clients must not see a half-finished write.
    """
    buckets = dict.fromkeys([bucket for bucket, _ in keys])
    becoming = all(store.bucket_properties(bucket, True).uses_consensus for bucket in buckets)
    if becoming and not all(store.bucket_properties(bucket).uses_consensus for bucket in buckets):
        raise Failed(BECOMING_CONFLICTS_NONE)


def require_accepted(store: KeyStore, writes: Iterable[DataWrite]) -> None:
    """Raise `CallerError` or `Failed` if a bucket refuses one of `writes`, so that they do not stop halfway."""
    gate = store.gate
    for write in writes:
        failure = gate.refusal_by_name(write, False)
        if failure is not None and failure.kind != "overloaded":  # A write waits for an overloaded node.
            raise CallerError(failure.message) if failure.kind == "caller" else Failed(failure)


def require_writable(store: KeyStore, keys: Iterable[Key]) -> None:
    """Like `require_accepted`, for writes that are not known yet. It raises if a bucket refuses even a delete."""
    require_accepted(store, [PutRequest(bucket, key, delete=True) for bucket, key in dict(keys).items()])


def is_same_version(one: Context, other: Context) -> bool:
    """True if two reads have found the same version of a key.

    The bucket's epoch must match too: a key that is absent in both reads may have been written in between, and then
    deleted with its bucket.
    """
    return one.clock == other.clock and is_same_bucket_epoch(one.key_hash, other.key_hash)


def recent_time_at(wall_ms: int) -> int:
    """Return the oldest timestamp that a write can get after `wall_ms`, on a node with a slow clock."""
    return (wall_ms - CLOCK_SKEW_MAX_MS) << LOGICAL_BITS


def shows_new_write(found: GetResult, earlier: Context | None, recent_time: int) -> bool:
    """True if `found` may show a write that began after its read was sent. `earlier` is the version that a
    previous read has found."""
    if not found.context.clock:
        return False
    if found.siblings and found.context.time < recent_time:  # In a collection, a removal leaves no time.
        return False
    return earlier is None or not is_same_version(earlier, found.context)
