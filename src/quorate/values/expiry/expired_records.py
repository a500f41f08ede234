"""What a node must know about a record to delete it once it has expired (`node.upkeep.tombstones.expired_values`)."""

from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.draft import Draft
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import has_blind_flag
from quorate.dynamo.versions.record_types import TOMBSTONE, Record
from quorate.storage.element_types import Expiry
from quorate.values.elements.elements import expiry_elements, has_data_elements, value_elements
from quorate.values.expiry.fields import field_expiries
from quorate.values.expiry.key_epochs import has_expired, holds_values, key_epoch_of
from quorate.values.versions.contexts import context_of
from quorate.values.versions.delete_causes import EXPIRED, EXPIRED_OVERWRITE, OVERWRITES


def expires_at_ms(record: Record, now_ms: int, with_fields: bool) -> int:
    """When all values of `record` have expired, or `with_fields` its first hash field. 0 if that never happens.

    For an expired key, it is not before the last write, whose coordinator's clock may have been ahead.
    """
    if len(record.siblings) == 1 and not record.elements:
        only = record.siblings[0]
        return max(only.expiry_ms, only.time >> LOGICAL_BITS) if only.expiry_ms and only.kind != TOMBSTONE else 0
    if not holds_values(record):
        return 0
    found = key_epoch_of(record, now_ms)
    if not found.lives:
        ended_ms = max([found.since >> LOGICAL_BITS, *[one.expiry_ms for one in record.siblings]])
        return max(min(ended_ms, now_ms), context_of(record).time >> LOGICAL_BITS)
    if not has_data_elements(record.elements):
        times = [one.expiry_ms for one in found.siblings]
        return max(times) if all(times) else 0
    times = field_expiries(value_elements(record.elements)) if with_fields else []
    return min(filter(None, [found.expiry_ms, *times]), default=0)


def tombstone_if_expired(record: Record, now_ms: int) -> Draft | None:
    """The tombstone for an expired `conflicts=none` key. It keeps the expiry, so that a replica that never stores the
    value can announce it. The expiry is 0 if the key has ended with its last hash field."""
    if not has_expired(record, now_ms):
        return None
    found = key_epoch_of(record, 0)
    expiry_ms = found.expiry_ms or max([one.expiry_ms for one in found.siblings], default=0)
    return Draft(b"", EXPIRED, TOMBSTONE, expiry_ms if expiry_ms <= now_ms else 0)


def created_ms(record: Record) -> int:
    """The earliest time at which another node may have held a value that shares a TTL with one in `record`.

    It is 0 for a string that has inherited its TTL (APPEND, KEEPTTL), or that passes it on to all older values.
    """
    times = [one.value.since if isinstance(one.value, Expiry) else 0 for one in expiry_elements(record.elements)]
    times += [0 if one.origin or one.hides_older else one.time for one in record.siblings if one.kind != TOMBSTONE]
    return min(times, default=0) >> LOGICAL_BITS


def cause_of(record: Record) -> str:
    """The cause for the tombstone that replaces the expired `record`."""
    return EXPIRED_OVERWRITE if is_blind_overwrite(record) else EXPIRED


def is_blind_overwrite(record: Record) -> bool:
    """True if the latest value of `record` was written without a context."""
    if not record.siblings or has_data_elements(record.elements):
        return False
    last = winner(record.siblings)
    return last.content_type in OVERWRITES if last.kind == TOMBSTONE else has_blind_flag(last.kind)
