"""Converts between TTLs and expiry times, for writes that keep a key's expiry.

An *expiry* is in Unix milliseconds, and a *ttl* in milliseconds from now. Both can also be `NEVER` or `BUCKET`.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.ports import Clock
from quorate.data.keys import Key
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.kinds import own_expiry_ms
from quorate.dynamo.versions.record import Context, Sibling
from quorate.values.requests import PutRequest

NEVER: Final = 0
BUCKET: Final = -1
"""In place of a TTL or expiry: the key has no TTL of its own. The bucket's `ttl`, if any, counts from the last
write."""
TTL_MS_MAX: Final = TTL_S_MAX * 1000


def expiry_after(ttl_ms: int, now_ms: int) -> int:
    return now_ms + ttl_ms if ttl_ms > 0 else ttl_ms


def ttl_until(expiry_ms: int, now_ms: int) -> int:
    return min(max(1, expiry_ms - now_ms), TTL_MS_MAX) if expiry_ms > 0 else expiry_ms


def uses_bucket_ttl(value: Sibling) -> bool:
    """True if the value has no TTL of its own, and so uses its bucket's."""
    return own_expiry_ms(value.kind, value.expiry_ms) == BUCKET


def expiring_at(request: PutRequest, expiry_ms: int, now_ms: int) -> PutRequest:
    """Return `request` with this exact expiry."""
    return replace(request, ttl_ms=ttl_until(expiry_ms, now_ms), expiry_ms=min(expiry_ms, now_ms + TTL_MS_MAX))


def with_expiry(request: PutRequest, expiry_ms: int, now_ms: int) -> PutRequest:
    """Return `request`, which names no TTL, with this expiry."""
    if expiry_ms == BUCKET:
        return request
    return replace(request, ttl_ms=NEVER) if expiry_ms == NEVER else expiring_at(request, expiry_ms, now_ms)


def inherits_ttl(seen: Context | None, ttl_ms: int) -> bool:
    """A client's put with a context keeps the TTL of the values that it replaces, unless it names a TTL."""
    return seen is not None and bool(seen.clock) and ttl_ms == BUCKET


def with_seen_expiry(request: PutRequest, clock: Clock) -> PutRequest:
    """Give a put that inherits a TTL the expiry in its context, in case its coordinator lacks the values."""
    seen = request.context
    if seen is None or seen.own_expiry_ms == BUCKET or not request.inherits_expiry:
        return request
    return with_expiry(request, seen.own_expiry_ms, clock.wall_ms())


def string_put(
    key: Key, value: bytes, content_type: str, expiry_ms: int, now_ms: int, seen: Context | None = None
) -> PutRequest:
    """Build a put of a string with an exact expiry. With a relative TTL, the time that the write takes would postpone
    the expiry."""
    ttl_ms = ttl_until(expiry_ms, now_ms)
    return PutRequest(*key, value, content_type, seen, ttl_ms=ttl_ms, expiry_ms=max(0, expiry_ms))
