"""Chooses the expiry of a string, and changes it in place, without a new version.

Each change raises `Sibling.kind`, so a merge of two copies of the sibling keeps the later change.
"""

from __future__ import annotations

from msgspec.structs import replace

from quorate.base.limits import (
    CLOCK_SKEW_MAX_MS,
)
from quorate.dynamo.versions.dotted_version_vectors import is_live, own_expiry_ms
from quorate.dynamo.versions.record import (
    BY_BUCKET,
    EXPIRY_CHANGED,
    KIND_MAX,
    VALUE,
    Record,
    Sibling,
)
from quorate.dynamo.versions.record_types import BLIND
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
        return EXPIRY_CHANGED, 0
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


def kind_of(expiry_ms: int, own: bool) -> int:
    """The `Sibling.kind` of a new value. `own` is True if a client has set its expiry, and False if the bucket's TTL
    applies."""
    if own:
        return VALUE if expiry_ms else EXPIRY_CHANGED
    return BY_BUCKET


def with_blind_flag(kind: int) -> int:
    """Return `kind` with the flag `BLIND`, which marks a value that was written without a context."""
    return (kind or EXPIRY_CHANGED) + BLIND


def with_own_expiry(sibling: Sibling, expiry_ms: int, now_ms: int) -> Sibling:
    """`sibling` with an expiry that a client has set. In a merge, this copy wins over the old one."""
    # An expiry far in the past would get the record purged too soon. So raise it to a recent time that has passed even
    # on the slowest clock.
    if expiry_ms:
        expiry_ms = max(expiry_ms, now_ms - CLOCK_SKEW_MAX_MS)
    changes = sibling.kind // EXPIRY_CHANGED
    if stamp := stamp_to_write(sibling):
        sibling = sibling.with_origin(sibling.origin, stamp.changed(sibling.time))
    after = next_change_count(sibling.origin, changes, now_ms, expiry_ms)
    return _with_expiry(sibling, max(changes, after) * EXPIRY_CHANGED + (sibling.kind & BLIND), expiry_ms)


def with_bucket_expiry(sibling: Sibling, expiry_ms: int) -> Sibling:
    """`sibling` with an expiry from the bucket's TTL. In a merge, any change by a client wins over it."""
    below_next_change = (sibling.kind // EXPIRY_CHANGED + 1) * EXPIRY_CHANGED - BY_BUCKET + (sibling.kind & BLIND)
    return _with_expiry(sibling, min(sibling.kind + BY_BUCKET, below_next_change), expiry_ms)


def _with_expiry(sibling: Sibling, kind: int, expiry_ms: int) -> Sibling:
    return replace(sibling, kind=min(kind, KIND_MAX), expiry_ms=expiry_ms)
