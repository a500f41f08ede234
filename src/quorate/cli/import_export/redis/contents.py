"""Read keys page by page, as the commands that rebuild them. The same code reads both sides for the comparison.

Rejected: DUMP and replication. Both need a parser for every version of RDB, and hosted services disable them.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from xxhash import xxh3_128_intdigest

from quorate.cli.import_export.redis import hyperloglogs, streams
from quorate.cli.import_export.redis.servers import Command, KeyRefused, Server
from quorate.client.wire.protocol import encode
from quorate.core.limits import VALUE_BYTES_CEILING

PAGE = 500
_SCANS = {b"hash": (b"HSCAN", b"HSET", 2), b"set": (b"SSCAN", b"SADD", 1), b"zset": (b"ZSCAN", b"ZADD", 2)}
_WORDS_OF_MEMBER = {b"HSET": 2, b"SADD": 1, b"ZADD": 2, b"RPUSH": 1}


class Content(NamedTuple):
    key: bytes
    expires_ms: int
    """Unix milliseconds; 0: never."""
    commands: Iterator[Command]
    """There are none if the key does not exist. Raises `KeyRefused`."""


def read(
    server: Server, keys: list[bytes], has_expiry_times: bool = True, has_field_lifetimes: bool = False
) -> Iterator[Content]:
    """Finish with each content before taking the next: then only one page is in memory."""
    lifetime, now_ms = (b"PEXPIRETIME", 0) if has_expiry_times else (b"PTTL", int(time.time() * 1000))
    heads = list(server.each((verb, key) for key in keys for verb in (b"TYPE", lifetime)))
    kinds = dict(zip(keys, heads[::2], strict=True))
    strings = [key for key in keys if kinds[key] == b"string"]
    for key, size in zip(strings, server.each((b"STRLEN", key) for key in strings), strict=True):
        if isinstance(size, int) and size > VALUE_BYTES_CEILING:
            kinds[key] = b"string of %d bytes" % size
    pages = server.each(_first_page(kinds[key], key) for key in keys)
    for key, left, page in zip(keys, heads[1::2], pages, strict=True):
        expires_ms = now_ms + left if isinstance(left, int) and left >= 0 else 0
        yield Content(key, expires_ms, _commands(server, key, (kinds[key], left, page), has_field_lifetimes))


def _first_page(kind: Any, key: bytes) -> Command:
    if kind in _SCANS:
        return _SCANS[kind][0], key, b"0", b"COUNT", b"%d" % PAGE
    if kind == b"list":
        return b"LRANGE", key, b"0", b"%d" % (PAGE - 1)
    if kind == b"stream":
        return streams.first_page(key)
    return (b"GET" if kind == b"string" else b"EXISTS"), key


def _commands(server: Server, key: bytes, replies: tuple[Any, Any, Any], field_lifetimes: bool) -> Iterator[Command]:
    kind, left, page = server.checked(replies[0]), server.checked(replies[1]), replies[2]
    if kind == b"none" or left == -2:
        return
    if kind == b"string":
        yield from _string(server, key, page)
    elif kind in _SCANS:
        yield from _members(server, key, kind, server.checked(page), field_lifetimes and kind == b"hash")
    elif kind == b"list":
        yield from _elements(server, key, server.checked(page))
    elif kind == b"stream":
        yield from streams.commands(server, key, server.checked(page))
    else:
        raise KeyRefused(f"Quorate cannot store a {kind.decode(errors='replace')}")


def _string(server: Server, key: bytes, value: Any) -> Iterator[Command]:
    if isinstance(value, Exception) and str(value).startswith("WRONGTYPE"):
        # Quorate calls a HyperLogLog a string, but does not return it as one.
        rows = [row for row in server.call(b"KV.GET", key)[1] if row[1] == hyperloglogs.MEDIA_TYPE]
        registers = hyperloglogs.registers_of_document(rows[0][0]) if rows else None
    elif value is None:
        return
    else:
        registers = hyperloglogs.registers_in(server.checked(value))
    if registers is None:
        yield b"SET", key, server.checked(value)
    else:
        yield b"KV.PUT", key, hyperloglogs.document_of(registers), b"TYPE", hyperloglogs.MEDIA_TYPE


def _members(server: Server, key: bytes, kind: bytes, page: Any, field_lifetimes: bool) -> Iterator[Command]:
    scan, add, width = _SCANS[kind]
    while True:
        cursor, words = page
        if kind == b"zset":
            words[::2], words[1::2] = [repr(float(score) + 0.0).encode() for score in words[1::2]], words[::2]
        if field_lifetimes and words:
            fields = words[::2]
            if max(server.call(b"HPTTL", key, b"FIELDS", b"%d" % len(fields), *fields)) >= 0:
                raise KeyRefused("fields of this hash have lifetimes of their own, which Quorate cannot store")
        for at in range(0, len(words), width * PAGE):
            yield add, key, *words[at : at + width * PAGE]
        if cursor == b"0":
            return
        page = server.call(scan, key, cursor, b"COUNT", b"%d" % PAGE)


def _elements(server: Server, key: bytes, page: list[bytes]) -> Iterator[Command]:
    count = 0
    while page:
        yield b"RPUSH", key, *page
        count += len(page)
        page = server.call(b"LRANGE", key, b"%d" % count, b"%d" % (count + PAGE - 1)) if len(page) == PAGE else []


def digest(content: Content) -> int:
    """The same for equal contents, whatever their pages and the order of their members."""
    total = position = 0
    for command in content.commands:
        verb = command[0]
        width = _WORDS_OF_MEMBER.get(verb)
        if width is None:
            total += xxh3_128_intdigest(encode(*streams.compared(command)))
            continue
        for at in range(2, len(command), width):
            position += verb == b"RPUSH"
            total += xxh3_128_intdigest(encode(verb, *command[at : at + width]), position)
    return total
