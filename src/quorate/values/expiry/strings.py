"""Chooses the expiry of a string, and changes it in place, without a new version.

Each change raises `Sibling.kind`, so a merge of two copies of the sibling keeps the later change.
"""

from msgspec.structs import replace

from quorate.base.limits import (
    CLOCK_SKEW_MAX_MS,
)
from quorate.dynamo.versions.dotted_version_vectors import is_live
from quorate.dynamo.versions.kinds import (
    BY_BUCKET,
    kind_of,
    own_expiry_ms,
    shortened_by_bucket,
    ttl_changes,
    with_ttl_changes,
)
from quorate.dynamo.versions.record import KIND_MAX, VALUE, Record, Sibling
from quorate.values.requests import PutRequest
from quorate.values.versions.expiry_origins import may_get_earlier_change, next_change_count, stamp_to_write


def resolve_expiry(request: PutRequest, bucket_ttl_ms: int, now_ms: int) -> tuple[int, int]:
    """Return (kind, expiry in Unix ms or 0) for the value of a put. The kind records how its TTL was chosen."""
    if request.expiry_ms:
        return VALUE, request.expiry_ms
    ttl_ms = request.ttl_ms
    if ttl_ms > 0:
        return VALUE, now_ms + ttl_ms
    if not ttl_ms:
        return kind_of(0, own=True), 0
    return BY_BUCKET, (now_ms + bucket_ttl_ms if bucket_ttl_ms else 0)


def change_expiry(record: Record, expiry_ms: int, now_ms: int, bucket_has_ttl: bool) -> Record:
    """Set the live values of `record` to expire at `expiry_ms` (0: never). Returns `record` itself if nothing
    changes."""
    siblings = [
        with_own_expiry(sibling, expiry_ms, now_ms)
        if is_live(sibling, now_ms) and (expiry_ms or bucket_has_ttl or not _is_permanent(sibling))
        else sibling
        for sibling in record.siblings
    ]
    return record if siblings == record.siblings else Record(record.clock, siblings, record.elements)


def _is_permanent(value: Sibling) -> bool:
    """True if a client has made `value` permanent, and no change from another replica can still override that."""
    return not (may_get_earlier_change(value) or own_expiry_ms(value.kind, value.expiry_ms))


def with_own_expiry(sibling: Sibling, expiry_ms: int, now_ms: int) -> Sibling:
    """`sibling` with an expiry that a client has set. In a merge, this copy wins over the old one."""
    # An expiry far in the past would get the record purged too soon. So raise it to a recent time that has passed even
    # on the slowest clock.
    if expiry_ms:
        expiry_ms = max(expiry_ms, now_ms - CLOCK_SKEW_MAX_MS)
    changes = ttl_changes(sibling.kind)
    if stamp := stamp_to_write(sibling):
        sibling = sibling.with_origin(sibling.origin, stamp.changed(sibling.time))
    after = next_change_count(sibling.origin, changes, now_ms, expiry_ms)
    return _with_expiry(sibling, with_ttl_changes(sibling.kind, max(changes, after)), expiry_ms)


def with_bucket_expiry(sibling: Sibling, expiry_ms: int) -> Sibling:
    """`sibling` with an expiry from the bucket's TTL. In a merge, any change by a client wins over it."""
    return _with_expiry(sibling, shortened_by_bucket(sibling.kind), expiry_ms)


def _with_expiry(sibling: Sibling, kind: int, expiry_ms: int) -> Sibling:
    return replace(sibling, kind=min(kind, KIND_MAX), expiry_ms=expiry_ms)
