"""The commands that rebuild a stream, with its groups, consumers and pending entries."""

import heapq
from collections.abc import Iterator
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

from quorate.cli.import_export.redis.servers import FIRST_PAGE_ELEMENTS, Command, PageSizer, Server, pages

_ID_MAX = (1 << 128) - 1
_PLACEHOLDER_FIELD = (b"", b"")


def first_page_command(key: bytes, count: int) -> Command:
    return _next_xrange_command(key, 0, None, count)


def rebuild_stream(server: Server, key: bytes, page: Any, pace: PageSizer) -> Iterator[Command]:
    """Yield the commands that rebuild the stream `key`, whose first page of entries is `page`.

    A deleted entry can still be pending. XCLAIM needs the entry, so a placeholder is added and then deleted.
    """
    groups = [_pairs_to_dict(row) for row in server.call(b"XINFO", b"GROUPS", key)]
    entry_pages = pages(server, page, partial(_next_xrange_command, key), pace)
    entries = ((_parse_entry_id(row[0]), row[1]) for rows in entry_pages for row in rows)
    pending = [
        ((_parse_entry_id(row[0]), None) for row in _read_pending_entries(server, key, group)) for group in groups
    ]
    deleted, is_empty = [], True
    for number, rows in groupby(heapq.merge(entries, *pending, key=itemgetter(0)), itemgetter(0)):
        fields, is_empty = next(rows)[1], False
        yield b"XADD", key, _format_entry_id(number), *(fields or _PLACEHOLDER_FIELD)
        if fields is None:
            deleted.append(number)
    if is_empty:
        yield b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"
        yield b"XGROUP", b"DESTROY", key, b""
    head = _pairs_to_dict(server.call(b"XINFO", b"STREAM", key))
    counts: Command = ()
    if b"entries-added" in head:
        counts = b"ENTRIESADDED", b"%d" % head[b"entries-added"], b"MAXDELETEDID", head[b"max-deleted-entry-id"]
    set_head = b"XSETID", key, head[b"last-generated-id"], *counts
    yield set_head  # This comes first, because Redis 8 caps a group's ENTRIESREAD at the stream's ENTRIESADDED.
    for group in groups:
        yield from _rebuild_group(server, key, group)
    for number in deleted:
        yield b"XDEL", key, _format_entry_id(number)
    if deleted:
        yield set_head


def comparable_form(command: Command) -> Command:
    """Return `command` without the times and statistics that two servers report differently, for the comparison."""
    return command[: {b"XCLAIM": 8, b"XGROUP": 5, b"XSETID": 3}.get(command[0])]


def _rebuild_group(server: Server, key: bytes, group: dict[bytes, Any]) -> Iterator[Command]:
    name, read = group[b"name"], group.get(b"entries-read")
    position = () if read is None else (b"ENTRIESREAD", b"%d" % read)
    yield b"XGROUP", b"CREATE", key, name, group[b"last-delivered-id"], *position
    consumers = [_pairs_to_dict(row)[b"name"] for row in server.call(b"XINFO", b"CONSUMERS", key, name)]
    for consumer in consumers:
        yield b"XGROUP", b"CREATECONSUMER", key, name, consumer
    for entry_id, owner, idle_ms, deliveries in _read_pending_entries(server, key, group):
        # An entry that XNACK has released has no owner, and the idle time -1. It goes to a consumer with an empty
        # name, and looks so old that any consumer can claim it.
        if not owner and owner not in consumers:
            consumers.append(owner)
            yield b"XGROUP", b"CREATECONSUMER", key, name, owner
        age = (b"TIME", b"1") if idle_ms < 0 else (b"IDLE", b"%d" % idle_ms)
        options = b"RETRYCOUNT", b"%d" % deliveries, *age, b"FORCE", b"JUSTID"
        yield b"XCLAIM", key, name, owner, b"0", entry_id, *options


def _read_pending_entries(server: Server, key: bytes, group: dict[bytes, Any]) -> Iterator[Any]:
    if group[b"pending"]:
        request = partial(_next_xpending_command, key, group[b"name"])
        yield from chain.from_iterable(
            pages(server, server.ask(*request(0, None, FIRST_PAGE_ELEMENTS)), request, PageSizer())
        )


def _next_xrange_command(key: bytes, _done: int, last: Any, count: int) -> Command:
    return b"XRANGE", key, *_id_range_after(last), b"COUNT", b"%d" % count


def _next_xpending_command(key: bytes, group: bytes, _done: int, last: Any, count: int) -> Command:
    return b"XPENDING", key, group, *_id_range_after(last), b"%d" % count


def _id_range_after(row: Any) -> tuple[bytes, bytes]:
    first = 0 if row is None else _parse_entry_id(row[0]) + 1
    return (_format_entry_id(first), b"+") if first <= _ID_MAX else (b"+", b"-")


def _pairs_to_dict(row: list[Any]) -> dict[bytes, Any]:
    return dict(zip(row[::2], row[1::2], strict=True))


def _parse_entry_id(entry_id: bytes) -> int:
    time, _, sequence = entry_id.partition(b"-")
    return int(time) << 64 | int(sequence)


def _format_entry_id(number: int) -> bytes:
    return b"%d-%d" % divmod(number, 1 << 64)
