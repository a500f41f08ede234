"""Reads keys with their values in pages, to find the keys whose copies in Redis are current.

That costs the nodes a fraction of a read for each key. A row is only compared: a key that differs is read again.
"""

import json
from collections.abc import Iterator
from typing import Any

from quorate.base.databases import FUNCTIONS_BUCKET, locate
from quorate.base.keyspace import ALL_BUCKETS, canonical_name, slot_of_name, split_name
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


def read_rows(calls: SyncCalls, bucket: bytes, takes_latest: bool) -> Iterator[dict[int, dict[bytes, KeyContent]]]:
    """Yield pages of `bucket` or `ALL_BUCKETS`, by database and name. A large collection comes without commands.

    Raises `CallerError` or `Unavailable`.
    """
    cursor = name = b""
    while True:
        # Ask a replica of the partition in which the last page ended: it reads the values from its own disk.
        head = protocol.encode(b"KV.SNAPSHOT", bucket, b"ROWS", cursor)
        command = protocol.Command("KV.SNAPSHOT", head, list, protocol.Safety.READ, slot_of_name(name))
        cursor, rows, *_ = calls.run(command, split_name(name)[0], None)
        page: dict[int, dict[bytes, KeyContent]] = {}
        for listed, siblings, *_ in rows:
            name = listed if bucket == ALL_BUCKETS else canonical_name(bucket, listed)
            if name.startswith(FUNCTIONS_BUCKET + b":"):
                continue
            database, key = locate(*split_name(name))
            expires_ms = siblings[-1][2] if siblings else 0
            commands = _rebuild_row(key, siblings, takes_latest) if siblings else iter(())
            page.setdefault(database, {})[key] = KeyContent(key, None, expires_ms, commands)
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
