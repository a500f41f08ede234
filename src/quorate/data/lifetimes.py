"""How a write passes a key's lifetime on. `types/expiry.py` has the commands that change it.

An *expiry* is Unix milliseconds, `NEVER`, or `BUCKET`. A *ttl* is milliseconds from now, or one of the same constants.
"""

from __future__ import annotations

from typing import Final

from quorate.core.buckets import TTL_S_MAX
from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.store import GetResult, KeyStore

NEVER: Final = 0
BUCKET: Final = -1
"""The key has no lifetime of its own: the bucket's `ttl`, if there is one, counts from the last write."""
TTL_MS_MAX: Final = TTL_S_MAX * 1000

_SAME_WRITE_MS: Final = 5


def expiry_after(ttl_ms: int, now_ms: int) -> int:
    return now_ms + ttl_ms if ttl_ms > 0 else ttl_ms


def ttl_until(expiry_ms: int, now_ms: int) -> int:
    return min(max(1, expiry_ms - now_ms), TTL_MS_MAX) if expiry_ms > 0 else expiry_ms


def expiry_of(found: GetResult) -> int:
    """When an existing key expires, whatever gave it the lifetime."""
    return (found.collection or found.siblings[-1]).expiry_ms


def own_expiry(store: KeyStore, bucket: bytes, found: GetResult) -> int:
    """The expiry that a command gave the key, or `BUCKET`."""
    if not found.found:
        return BUCKET
    value = found.collection or found.siblings[-1]
    ttl_ms = 1000 * store.bucket_properties(bucket).ttl
    if not ttl_ms:
        return value.expiry_ms or BUCKET
    # A read does not say where the lifetime came from. The bucket's ends one ttl after the last write.
    follows_bucket = abs(value.expiry_ms - (value.time >> LOGICAL_BITS) - ttl_ms) <= _SAME_WRITE_MS
    return BUCKET if follows_bucket else value.expiry_ms


def carried_expiry(store: KeyStore, source: bytes, found: GetResult, target: bytes) -> int:
    """The expiry of a value that is read in the bucket `source`, and written to `target`.

    A lifetime of the key's own stays. Any other gives way to the target's `ttl`, if the target has one.
    """
    if found.found and not store.bucket_properties(target).ttl:
        return expiry_of(found) or BUCKET
    return own_expiry(store, source, found)
