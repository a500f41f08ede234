"""Reads a whole bucket in pages, to find the keys whose copies in Redis are current.

That costs the nodes a fraction of a read for each key. A row is only compared: a key that differs is read again.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from quorate.base.databases import locate
from quorate.base.errors import CallerError, Unavailable
from quorate.base.keyspace import canonical_name, slot_of_name
from quorate.cli.import_export.redis.contents import KeyContent, rebuild_latest_sibling
from quorate.cli.import_export.redis.servers import Command
from quorate.client.calls.synchronous import SyncCalls
from quorate.client.wire import protocol

_VERBS_BY_CONTENT_TYPE = {
    b"application/vnd.quorate.hash+json": b"HSET",
    b"application/vnd.quorate.list+json": b"RPUSH",
    b"application/vnd.quorate.set+json": b"SADD",
    b"application/vnd.quorate.sorted-set+json": b"ZADD",
}


def read_bucket(calls: SyncCalls, bucket: bytes, takes_latest: bool) -> Iterator[dict[bytes, KeyContent]]:
    """Yield pages of keys by their names in Redis. The caller must read all other keys one by one: large collections
    are left out, and a page that fails ends the iteration."""
    cursor = last_key = b""
    while True:
        # Ask a replica of the partition in which the last page ended: it reads the values from its own disk.
        slot = slot_of_name(canonical_name(bucket, last_key))
        head = protocol.encode(b"KV.SNAPSHOT", bucket, b"ROWS", cursor)
        command = protocol.Command("KV.SNAPSHOT", head, list, protocol.Safety.READ, slot)
        try:
            cursor, rows, *_ = calls.run(command, bucket, None)
        except (CallerError, Unavailable):
            return
        page = {}
        for key, siblings, *_ in rows:
            last_key = key
            name = locate(bucket, key)[1]
            if siblings:
                page[name] = KeyContent(name, None, siblings[-1][2], _rebuild_row(name, siblings, takes_latest))
        yield page
        if not cursor:
            return


def _rebuild_row(name: bytes, siblings: list[Any], takes_latest: bool) -> Iterator[Command]:
    value, content_type, *_ = siblings[-1]
    verb = _VERBS_BY_CONTENT_TYPE.get(content_type)
    if verb is None:
        yield from rebuild_latest_sibling(name, siblings, takes_latest)
    elif verb == b"HSET":
        for field, held in json.loads(value).items():
            yield verb, name, _to_bytes(field), _to_bytes(held["value"] if isinstance(held, dict) else held)
            if isinstance(held, dict):
                yield b"HPEXPIREAT", name, b"%d" % held["expires_at_ms"], b"FIELDS", b"1", _to_bytes(field)
    elif verb == b"ZADD":
        for member, score in json.loads(value).items():
            yield verb, name, _to_bytes(float(score) + 0.0), _to_bytes(member)
    else:
        yield verb, name, *map(_to_bytes, json.loads(value))


def _to_bytes(value: str | float) -> bytes:
    return str(value).encode("utf-8", "surrogateescape")
