"""XINFO, which describes a stream, its groups and their consumers."""

from itertools import islice
from typing import Any, Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_keys
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX
from quorate.api.resp.commands.streams import syntax
from quorate.api.resp.options import INTEGER_MAX, parse_int64
from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data.types.streams import access
from quorate.data.types.streams.groups import GroupProgress, idle_ms
from quorate.data.types.streams.stored import UNKNOWN, VISITS_PER_STEP, Consumer, Entry, Group, Stream, each, id_text

_XINFO_ARGUMENT_COUNTS: Final = {
    b"STREAM": (3, USUAL_ARGUMENTS_MAX),
    b"GROUPS": (3, 3),
    b"CONSUMERS": (4, 4),
    b"HELP": (2, 2),
}
_HELP: Final = [b"XINFO STREAM key [FULL [COUNT n]]", b"XINFO GROUPS key", b"XINFO CONSUMERS key group"]
_FULL_COUNT_DEFAULT: Final = 10


async def xinfo(call: Call, arguments: list[bytes]) -> bytes:
    subject = syntax.parse_subcommand(arguments, _XINFO_ARGUMENT_COUNTS)
    if subject == b"HELP":
        return replies.bulks(_HELP)

    def reply(stream: Stream) -> Divided[bytes]:
        document: Any
        if not stream.exists:
            raise CallerError("no such key")
        if subject == b"STREAM":
            document = (
                (yield from _describe_stream_fully(stream, _parse_full_count(arguments[3:])))
                if arguments[3:]
                else _describe_stream(stream)
            )
        elif subject == b"GROUPS":
            document = yield from each(stream.groups(), lambda one: _describe_group(stream, *one))
        elif stream.group(arguments[3]) is None:
            return syntax.no_group_error(arguments[2], arguments[3])
        else:
            document = yield from each(
                stream.consumers(arguments[3]), lambda one: _describe_consumer(stream, arguments[3], *one)
            )
        return (yield from _encode_in_steps(document, call.resp3))

    return await access.read(call, call.key(arguments[2]), reply)


def _encode_in_steps(value: Any, resp3: bool) -> Divided[bytes]:
    """Encode a document like `replies.encode`, but in steps."""
    if isinstance(value, dict):
        parts = []
        for name, one in value.items():
            parts += [replies.encode(name, resp3), (yield from _encode_in_steps(one, resp3))]
        return replies.pairs(parts, resp3)
    if not isinstance(value, list):
        return replies.encode(value, resp3)
    parts = []
    for one in value:
        parts.append((yield from _encode_in_steps(one, resp3)) if isinstance(one, dict) else replies.encode(one, resp3))
        if not len(parts) % VISITS_PER_STEP:
            yield
    return replies.array(parts)


def _parse_full_count(options: list[bytes]) -> int:
    """Parse `FULL [COUNT n]`, and return how many entries to show."""
    if [text.upper() for text in options[:2]] != [b"FULL", b"COUNT"][: len(options)] or len(options) not in (1, 3):
        raise CallerError("unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.")
    count = parse_int64(options[2]) if options[1:] else _FULL_COUNT_DEFAULT
    return _FULL_COUNT_DEFAULT if count < 0 else count or INTEGER_MAX


def _describe_stream_head(stream: Stream) -> dict[str, Any]:
    head = stream.head()
    return {
        "length": stream.length(),
        "radix-tree-keys": 0,  # Clients expect these two fields, although Quorate has no radix tree.
        "radix-tree-nodes": 0,
        "last-generated-id": id_text(head.last),
        "max-deleted-entry-id": id_text(head.deleted_max),
        "entries-added": head.added,
        "recorded-first-entry-id": id_text(GroupProgress(stream).first),
    }


def _entry_row(entry: Entry) -> list[Any]:
    return [id_text(entry[0]), entry[1]]


def _describe_stream(stream: Stream) -> dict[str, Any]:
    first, last = [next(map(_entry_row, stream.entries(limit=1, reverse=reverse)), None) for reverse in (False, True)]
    return {**_describe_stream_head(stream), "groups": len(stream.groups()), "first-entry": first, "last-entry": last}


def _describe_group_position(stream: Stream, group: Group) -> dict[str, Any]:
    read = None if group.read == UNKNOWN else group.read
    return {"last-delivered-id": id_text(group.last), "entries-read": read, "lag": GroupProgress(stream).lag(group)}


def _describe_group(stream: Stream, name: bytes, group: Group) -> dict[str, Any]:
    counts = {"consumers": len(stream.consumers(name)), "pending": stream.pending_count(name)}
    return {"name": name, **counts, **_describe_group_position(stream, group)}


def _describe_consumer(stream: Stream, group: bytes, name: bytes, consumer: Consumer) -> dict[str, Any]:
    return {
        "name": name,
        "pending": stream.pending_count(group, name),
        "idle": idle_ms(stream, consumer.seen_ms),
        "inactive": UNKNOWN if consumer.active_ms == UNKNOWN else idle_ms(stream, consumer.active_ms),
    }


def _describe_stream_fully(stream: Stream, count: int) -> Divided[dict[str, Any]]:
    groups = []
    for name, group in stream.groups():
        groups.append((yield from _describe_group_fully(stream, name, group, count)))
    entries = yield from stream.entries_in_steps(0, count)
    return {**_describe_stream_head(stream), "entries": (yield from each(entries, _entry_row)), "groups": groups}


def _describe_group_fully(stream: Stream, name: bytes, group: Group, count: int) -> Divided[dict[str, Any]]:
    def pending(consumer: bytes | None) -> Divided[dict[str, Any]]:
        found = islice(stream.each_pending(name, consumer), count)
        rows = yield from each(found, lambda one: [id_text(one[0]), *(one[1] if consumer is None else one[1][1:])])
        yield
        return {"pel-count": stream.pending_count(name, consumer), "pending": rows}

    consumers = []
    for consumer, times in stream.consumers(name):
        own = yield from pending(consumer)
        consumers.append({"name": consumer, "seen-time": times.seen_ms, "active-time": times.active_ms, **own})
    return {
        "name": name,
        **_describe_group_position(stream, group),
        **(yield from pending(None)),
        "consumers": consumers,
    }


COMMANDS = [
    on_keys(
        "xinfo",
        xinfo,
        2,
        USUAL_ARGUMENTS_MAX,
        "Describe a stream or its groups",
        READ,
        syntax.GROUP,
        (2, 2, 1),
        example="STREAM $x",
    )
]
