"""Gives a typed write the fields that its bucket's indexes cover, so that it can spell them alike (`stored_names`).

Only types with aliases, computed fields or omitted defaults need them. That costs one request a second for each bucket.
"""

from __future__ import annotations

import json
from time import monotonic
from typing import Final

from quorate.base.errors import Unavailable
from quorate.client.calls import Calls
from quorate.client.typed import typed_codec_in
from quorate.client.values import Codec
from quorate.client.wire.commands import read_command

_FRESH_S: Final = 1.0
_REFRESH_TIMEOUT_MS: Final = 250
_BUCKETS_CACHED_MAX: Final = 1_024


async def codec_for_write(calls: Calls, bucket: bytes, codec: Codec | None, timeout_ms: float | None) -> Codec | None:
    """Return the codec that encodes a write. Raises `Unavailable` if it needs the indexes, and has never got them."""
    typed = typed_codec_in(codec)
    if typed is None or not typed.names_vary:
        return codec
    cache = calls.indexed_fields
    fetched_s, fields = cache.get(bucket, (0.0, None))
    if fields is None:
        fields = await _fetch_fields(calls, bucket, timeout_ms)
        if len(cache) >= _BUCKETS_CACHED_MAX:
            cache.clear()
        cache[bucket] = monotonic(), fields
    elif monotonic() - fetched_s > _FRESH_S:
        cache[bucket] = monotonic(), fields  # Concurrent writes go on with the known fields.
        try:
            fields = await _fetch_fields(calls, bucket, min(timeout_ms or calls.timeout_ms, _REFRESH_TIMEOUT_MS))
            cache[bucket] = monotonic(), fields
        except Unavailable:
            pass  # Indexes rarely change, and the write may still succeed.
    return typed.for_indexes(fields)


async def _fetch_fields(calls: Calls, bucket: bytes, timeout_ms: float | None) -> list[str]:
    return list(json.loads(await calls.execute(read_command("KV.INDEX", b"FIELDS", bucket), b"", timeout_ms)))
