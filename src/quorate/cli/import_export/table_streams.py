"""Gives a DynamoDB table a new stream after a backup or an export was loaded into it.

The loaded stream ends at an earlier position than its readers have reached. If it continued, new changes would get
sequence numbers that were used before, and these readers would skip them without an error.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import Unavailable
from quorate.base.keyspace import canonical_name
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.cli.connections.link import Link
from quorate.data.tables import limits
from quorate.data.tables.table import DESCRIPTION_KEY, JSON_TYPE, Stream, Table
from quorate.node.buckets.table_names import BUCKET_PREFIX

_ATTEMPTS: Final = 20


def renew_streams(buckets: Iterable[bytes], node: str, password: str | None, staged: int = 0) -> None:
    """Disable each table's stream, which stays readable, and enable another with the same view and shards."""
    for bucket in buckets:
        if bucket.startswith(BUCKET_PREFIX):
            with Link(node, password, patience_ms=REQUEST_TIMEOUT_MAX_MS) as link:
                if not any(_renewed(link, bucket, staged) for _ in range(_ATTEMPTS)):
                    raise Unavailable("a table keeps changing, so it still has the stream that was loaded")


def _renewed(link: Link, bucket: bytes, staged: int) -> bool:
    """Give the table in `bucket` a new stream. Return False if a client changed the table's description
    concurrently."""
    name = canonical_name(bucket, DESCRIPTION_KEY)
    options: list[bytes | str | int] = ["TIMEOUT", REQUEST_TIMEOUT_MAX_MS]
    if staged:
        options += ["STAGED", staged]
    context, siblings, *_ = link.command("KV.GET", name, *options)
    try:
        table = msgspec.json.decode(siblings[-1][0], type=Table) if siblings else None
    except ValueError:  # The value is not a table description, because an ordinary bucket can also have a table's name.
        return True
    if table is None or table.stream is None:
        return True
    if not staged and link.document("KV.BUCKET", bucket)["conflicts"] == "none":
        options += ["IF", context]
    description = msgspec.json.encode(_with_new_stream(table, table.stream))
    reply = link.command("KV.PUT", name, description, "TYPE", JSON_TYPE, "TTL", 0, *options, write=True)
    return not isinstance(reply, list)


def _with_new_stream(table: Table, old: Stream) -> Table:
    now_ms = max(int(time.time() * 1000), old.created_ms + 1)
    kept = [stream for stream in table.streams[:-1] if stream.is_kept(now_ms)]
    streams = (*kept, replace(old, disabled_ms=now_ms), replace(old, created_ms=now_ms))
    return replace(table, streams=streams[-limits.STREAMS_MAX :], settles_ms=now_ms + limits.SETTLING_MS)
