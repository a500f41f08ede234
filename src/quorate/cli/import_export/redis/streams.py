"""The commands that rebuild a stream, with its groups, consumers and pending entries."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any

from quorate.cli.import_export.redis.servers import Command, Server

PAGE = 200
_ID_MAX = (1 << 128) - 1
_STAND_IN = (b"", b"")


def first_page(key: bytes) -> Command:
    return b"XRANGE", key, b"-", b"+", b"COUNT", b"%d" % PAGE


def commands(server: Server, key: bytes, page: list[Any]) -> Iterator[Command]:
    """An entry can be pending after it was deleted. XCLAIM needs the entry, so a stand-in is added and deleted."""
    groups = [_fields(row) for row in server.call(b"XINFO", b"GROUPS", key)]
    entries = ((_number(row[0]), row[1]) for row in _paged(server, page, (b"XRANGE", key), (b"COUNT",)))
    pending = [((_number(row[0]), None) for row in _pending(server, key, group)) for group in groups]
    deleted, is_empty = [], True
    for number, rows in groupby(heapq.merge(entries, *pending, key=itemgetter(0)), itemgetter(0)):
        fields, is_empty = next(rows)[1], False
        yield b"XADD", key, _text(number), *(fields or _STAND_IN)
        if fields is None:
            deleted.append(number)
    if is_empty:
        yield b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"
        yield b"XGROUP", b"DESTROY", key, b""
    for group in groups:
        yield from _group(server, key, group)
    for number in deleted:
        yield b"XDEL", key, _text(number)
    head = _fields(server.call(b"XINFO", b"STREAM", key))
    counts: Command = ()
    if b"entries-added" in head:
        counts = b"ENTRIESADDED", b"%d" % head[b"entries-added"], b"MAXDELETEDID", head[b"max-deleted-entry-id"]
    yield b"XSETID", key, head[b"last-generated-id"], *counts


def compared(command: Command) -> Command:
    """Without the times and statistics, which two servers report differently."""
    return command[: {b"XCLAIM": 8, b"XGROUP": 5, b"XSETID": 3}.get(command[0])]


def _group(server: Server, key: bytes, group: dict[bytes, Any]) -> Iterator[Command]:
    name, read = group[b"name"], group.get(b"entries-read")
    position = () if read is None else (b"ENTRIESREAD", b"%d" % read)
    yield b"XGROUP", b"CREATE", key, name, group[b"last-delivered-id"], *position
    for consumer in server.call(b"XINFO", b"CONSUMERS", key, name):
        yield b"XGROUP", b"CREATECONSUMER", key, name, _fields(consumer)[b"name"]
    for entry_id, owner, idle_ms, deliveries in _pending(server, key, group):
        options = b"RETRYCOUNT", b"%d" % deliveries, b"IDLE", b"%d" % idle_ms, b"FORCE", b"JUSTID"
        yield b"XCLAIM", key, name, owner, b"0", entry_id, *options


def _pending(server: Server, key: bytes, group: dict[bytes, Any]) -> Iterator[Any]:
    if group[b"pending"]:
        command = b"XPENDING", key, group[b"name"]
        yield from _paged(server, server.call(*command, b"-", b"+", b"%d" % PAGE), command, ())


def _paged(server: Server, page: list[Any], command: Command, before_count: Command) -> Iterator[Any]:
    yield from page
    while len(page) == PAGE and (last := _number(page[-1][0])) < _ID_MAX:
        page = server.call(*command, _text(last + 1), b"+", *before_count, b"%d" % PAGE)
        yield from page


def _fields(row: list[Any]) -> dict[bytes, Any]:
    return dict(zip(row[::2], row[1::2], strict=True))


def _number(entry_id: bytes) -> int:
    time, _, sequence = entry_id.partition(b"-")
    return int(time) << 64 | int(sequence)


def _text(number: int) -> bytes:
    return b"%d-%d" % divmod(number, 1 << 64)
