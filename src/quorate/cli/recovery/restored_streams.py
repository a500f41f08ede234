"""Gives each DynamoDB table that `restore --replace` has staged a new stream.

The backup's stream ends at an earlier position than its readers have reached. If it continued, new changes would get
sequence numbers that were used before, and these readers would skip them without an error.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from quorate.cli.connections.link import Link
from quorate.core.keyspace import canonical_name
from quorate.core.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.core.tables import BUCKET_PREFIX
from quorate.core.tables.table import DESCRIPTION_KEY, JSON_TYPE, Table


def renew_streams(buckets: Iterable[bytes], staged: int, node: str, password: str | None) -> None:
    """Disable each stream, which stays readable, and enable another with the same view and shards."""
    names = [canonical_name(bucket, DESCRIPTION_KEY) for bucket in buckets if bucket.startswith(BUCKET_PREFIX)]
    with Link(node, password, patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
        for name in names:
            table = _staged_table(link, name, staged)
            if table is None or table.stream is None:
                continue
            now_ms = max(int(time.time() * 1000), table.stream.created_ms + 1)
            streams = replace(table.stream, disabled_ms=now_ms), replace(table.stream, created_ms=now_ms)
            description = msgspec.json.encode(replace(table, streams=(*table.streams[:-1], *streams)))
            options = "TYPE", JSON_TYPE, "TTL", 0, "STAGED", staged, "TIMEOUT", REQUEST_TIMEOUT_MAX_MS
            link.command("KV.PUT", name, description, *options, write=True)


def _staged_table(link: Link, name: bytes, staged: int) -> Table | None:
    siblings = link.command("KV.GET", name, "STAGED", staged)[1]
    try:
        return msgspec.json.decode(siblings[-1][0], type=Table) if siblings else None
    except ValueError:  # An ordinary bucket can have such a name.
        return None
