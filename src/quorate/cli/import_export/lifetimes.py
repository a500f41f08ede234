"""Computes the expiry times that an import gives to the values of one key.

A value that followed its bucket's `ttl` gets the new bucket's `ttl`, unless it has expired. Expiry is judged at the
time when the batch was first sent, so a resumed import completes the keys that it has begun.
"""

from __future__ import annotations

from math import inf

from msgspec.structs import replace

from quorate.cli.import_export.export_format import Value


def renewed(values: list[Value], ttl_ms: int, sent_ms: int, now_ms: int) -> list[Value]:
    """Return `values`, oldest first, with their new expiry times. `sent_ms` is when their batch was first sent."""
    # If an uninterrupted import's values would have expired by now, nothing is left to complete.
    judged_ms = sent_ms if now_ms < sent_ms + ttl_ms else now_ms
    expiries = [None if one.by_bucket and _end(one.expires_ms) > judged_ms else one.expires_ms for one in values]
    ends = [now_ms + ttl_ms if expiry is None else _end(expiry) for expiry in expiries]
    for older in reversed(range(len(values) - 1)):
        for newer in range(older + 1, len(values)):
            was, newer_was = _end(values[older].expires_ms), _end(values[newer].expires_ms)
            if was > newer_was or ends[newer] == inf or expiries[older] is expiries[newer] is None:
                continue
            # If the newer sibling hid the older one for its whole life, the older one must not outlive it now.
            ends[older] = ends[newer] if was == newer_was else min(ends[older], ends[newer])
            expiries[older] = int(ends[older])
    return [replace(one, expires_ms=expiry) for one, expiry in zip(values, expiries, strict=True)]


def _end(expires_ms: int | None) -> float:
    return expires_ms or inf
