"""Why a node has deleted a key without a client's request. A tombstone stores the cause as its content type."""

from typing import Final

from quorate.dynamo.versions.record_types import TOMBSTONE, Record

EXPIRED: Final = "ttl"
EXPIRED_OVERWRITE: Final = "ttl set"
"""The expired value was written without a context. Like that value, its tombstone hides the older values that it should
have replaced, but could not reach (`values.versions.algebra.live_siblings`)."""
EVICTED: Final = "evict"
EVICTED_OVERWRITE: Final = "evict set"
OVERWRITES: Final = (EXPIRED_OVERWRITE, EVICTED_OVERWRITE)
CAUSES: Final = (EXPIRED, EXPIRED_OVERWRITE, EVICTED, EVICTED_OVERWRITE)


def was_deleted_as_expired(record: Record) -> bool:
    """True if all siblings of `record` are tombstones of expired values."""
    return bool(record.siblings) and all(
        one.kind == TOMBSTONE and one.content_type in (EXPIRED, EXPIRED_OVERWRITE) for one in record.siblings
    )
