"""XINFO."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ
from quorate.api.resp.commands.streams import syntax
from quorate.api.resp.options import INTEGER_MAX
from quorate.core.errors import CallerError
from quorate.data.types.streams import access
from quorate.data.types.streams.groups import Progress, idle_ms
from quorate.data.types.streams.stored import UNKNOWN, Consumer, Entry, Group, Stream, id_text

_SUBCOMMANDS: Final = {b"STREAM": (3, ANY_NUMBER), b"GROUPS": (3, 3), b"CONSUMERS": (4, 4), b"HELP": (2, 2)}
_HELP: Final = [b"XINFO STREAM key [FULL [COUNT n]]", b"XINFO GROUPS key", b"XINFO CONSUMERS key group"]
_FULL_COUNT: Final = 10


async def xinfo(call: Call, arguments: list[bytes]) -> bytes:
    subject = syntax.subcommand(arguments, _SUBCOMMANDS)
    if subject == b"HELP":
        return replies.bulks(_HELP)

    def reply(stream: Stream) -> bytes:
        document: Any
        if not stream.exists:
            raise CallerError("no such key")
        if subject == b"STREAM":
            document = _full(stream, _full_count(arguments[3:])) if arguments[3:] else _stream(stream)
        elif subject == b"GROUPS":
            document = [_group(stream, name, group) for name, group in stream.groups()]
        elif stream.group(arguments[3]) is None:
            return syntax.no_group(arguments[2], arguments[3])
        else:
            document = [_consumer(stream, arguments[3], name, one) for name, one in stream.consumers(arguments[3])]
        return replies.encode(document, call.resp3)

    return await access.read(call, call.key(arguments[2]), reply)


def _full_count(options: list[bytes]) -> int:
    """FULL [COUNT n]"""
    if [text.upper() for text in options[:2]] != [b"FULL", b"COUNT"][: len(options)] or len(options) not in (1, 3):
        raise CallerError("unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.")
    count = syntax.number(options[2]) if options[1:] else _FULL_COUNT
    return _FULL_COUNT if count < 0 else count or INTEGER_MAX


def _head(stream: Stream) -> dict[str, Any]:
    head = stream.head()
    return {
        "length": stream.length(),
        "radix-tree-keys": 0,  # Clients expect these two. There is no such tree here.
        "radix-tree-nodes": 0,
        "last-generated-id": id_text(head.last),
        "max-deleted-entry-id": id_text(head.deleted_max),
        "entries-added": head.added,
        "recorded-first-entry-id": id_text(Progress(stream).first),
    }


def _shown(entries: list[Entry]) -> list[Any]:
    return [[id_text(entry_id), fields] for entry_id, fields in entries]


def _stream(stream: Stream) -> dict[str, Any]:
    first, last = [next(iter(_shown(stream.entries(limit=1, reverse=reverse))), None) for reverse in (False, True)]
    return {**_head(stream), "groups": len(stream.groups()), "first-entry": first, "last-entry": last}


def _position(stream: Stream, group: Group) -> dict[str, Any]:
    read = None if group.read == UNKNOWN else group.read
    return {"last-delivered-id": id_text(group.last), "entries-read": read, "lag": Progress(stream).lag(group)}


def _group(stream: Stream, name: bytes, group: Group) -> dict[str, Any]:
    counts = {"consumers": len(stream.consumers(name)), "pending": stream.pending_count(name)}
    return {"name": name, **counts, **_position(stream, group)}


def _consumer(stream: Stream, group: bytes, name: bytes, consumer: Consumer) -> dict[str, Any]:
    return {
        "name": name,
        "pending": stream.pending_count(group, name),
        "idle": idle_ms(stream, consumer.seen_ms),
        "inactive": UNKNOWN if consumer.active_ms == UNKNOWN else idle_ms(stream, consumer.active_ms),
    }


def _full(stream: Stream, count: int) -> dict[str, Any]:
    groups = [_full_group(stream, name, group, count) for name, group in stream.groups()]
    return {**_head(stream), "entries": _shown(stream.entries(limit=count)), "groups": groups}


def _full_group(stream: Stream, name: bytes, group: Group, count: int) -> dict[str, Any]:
    def pending(consumer: bytes | None) -> dict[str, Any]:
        found = islice(stream.each_pending(name, consumer), count)
        rows = [[id_text(entry_id), *(one if consumer is None else one[1:])] for entry_id, one in found]
        return {"pel-count": stream.pending_count(name, consumer), "pending": rows}

    consumers = [
        {"name": consumer, "seen-time": times.seen_ms, "active-time": times.active_ms, **pending(consumer)}
        for consumer, times in stream.consumers(name)
    ]
    return {"name": name, **_position(stream, group), **pending(None), "consumers": consumers}


COMMANDS = [on_keys("xinfo", xinfo, 2, ANY_NUMBER, "Describe a stream or its groups", READ, syntax.GROUP, (2, 2, 1))]
