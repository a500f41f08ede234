"""XGROUP, and the commands on pending entries."""

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_key, on_keys
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.commands.streams import syntax
from quorate.api.resp.commands.streams.syntax import (
    GROUP,
    SYNTAX_ERROR,
    id_reply,
    parse_bound,
    parse_stream_options,
    requiring_group,
)
from quorate.api.resp.options import parse_int64
from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data.events import writes
from quorate.data.types.streams import access, groups
from quorate.data.types.streams.groups import ClaimOptions
from quorate.data.types.streams.stored import UNKNOWN, VISITS_PER_STEP, Entry, Group, Stream, each, id_text, parse_id

_XGROUP_ARGUMENT_COUNTS: Final = {
    b"CREATE": (5, USUAL_ARGUMENTS_MAX),
    b"SETID": (5, USUAL_ARGUMENTS_MAX),
    b"DESTROY": (4, 4),
    b"CREATECONSUMER": (5, 5),
    b"DELCONSUMER": (5, 5),
    b"HELP": (2, 2),
}
_HELP: Final = [
    b"XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD n]",
    b"XGROUP SETID key group id|$ [ENTRIESREAD n]",
    b"XGROUP DESTROY key group",
    b"XGROUP CREATECONSUMER key group consumer",
    b"XGROUP DELCONSUMER key group consumer",
]
_MISSING_KEY_MESSAGE: Final = (
    "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to "
    "create an empty stream automatically."
)
_XCLAIM_NUMERIC_OPTIONS: Final = (b"IDLE", b"TIME", b"RETRYCOUNT")
_AUTOCLAIM_COUNT_MAX: Final = (1 << 59) - 1
"""The largest COUNT that Redis accepts."""
_AUTOCLAIM_COUNT_DEFAULT: Final = 100


async def xgroup(call: Call, arguments: list[bytes]) -> bytes:
    action = syntax.parse_subcommand(arguments, _XGROUP_ARGUMENT_COUNTS)
    if action == b"HELP":
        return replies.bulks(_HELP)
    key = call.key(arguments[2])
    name = arguments[3]
    if action in (b"CREATE", b"SETID"):
        return await _set_position(call, arguments, action == b"CREATE")

    def refusal(stream: Stream) -> bytes:
        if not stream.exists:
            raise CallerError(_MISSING_KEY_MESSAGE)
        return syntax.no_group_error(arguments[2], name) if action != b"DESTROY" and stream.group(name) is None else b""

    if action == b"CREATECONSUMER":
        return await access.update(
            call,
            key,
            lambda stream: refusal(stream) or replies.integer(groups.create_consumer(stream, name, arguments[4])),
        )

    def step(stream: Stream) -> Divided[tuple[int, bool]]:
        return (
            groups.destroy(stream, name) if action == b"DESTROY" else groups.delete_consumer(stream, name, arguments[4])
        )

    return await access.read(call, key, refusal) or replies.integer(await access.remove_in_steps(call, key, step))


async def _set_position(call: Call, arguments: list[bytes], creates: bool) -> bytes:
    """XGROUP CREATE | SETID key group id [options]"""
    problem = f"unknown subcommand or wrong number of arguments for '{arguments[1].decode()}'. Try XGROUP HELP."
    given = parse_stream_options(arguments[5:], (b"MKSTREAM",) if creates else (), (b"ENTRIESREAD",), problem)
    name = arguments[3]
    text = arguments[4]
    read = parse_int64(given.get(b"ENTRIESREAD", b"-1"))
    if read < UNKNOWN:
        raise CallerError("value for ENTRIESREAD must be positive or -1")

    def run(stream: Stream) -> bytes:
        if not stream.exists and b"MKSTREAM" not in given:
            raise CallerError(_MISSING_KEY_MESSAGE)
        if not creates and stream.group(name) is None:
            return syntax.no_group_error(arguments[2], name)
        is_end = not creates and text in (b"-", b"+")
        last = stream.head().last if text == b"$" else parse_bound(text, high=False) if is_end else parse_id(text)
        if creates and stream.group(name) is not None:
            return replies.error("BUSYGROUP", "Consumer Group name already exists")
        groups.create(stream, name, Group(last, read))
        return replies.OK

    return await access.update(call, call.key(arguments[2]), run)


async def xack(call: Call, arguments: list[bytes]) -> bytes:
    def acknowledge(stream: Stream) -> Divided[int]:
        if stream.group(arguments[2]) is None:
            return 0
        ids = yield from each(arguments[3:], parse_id)
        return (yield from groups.acknowledge(stream, arguments[2], ids))

    return replies.integer(await access.update(call, call.key(arguments[1]), acknowledge))


async def xpending(call: Call, arguments: list[bytes]) -> bytes:
    """XPENDING key group [[IDLE ms] start end count [consumer]]"""
    key = call.key(arguments[1])
    group = arguments[2]
    rest = arguments[3:]
    if not rest:
        return await access.read(
            call, key, requiring_group(arguments, lambda stream: _encode_pending_summary(stream, group, call.resp3))
        )
    idle_ms_min = 0
    if len(rest) >= 3 and rest[0].upper() == b"IDLE":
        idle_ms_min = parse_int64(rest[1])
        rest = rest[2:]
    if len(rest) not in (3, 4):
        raise CallerError(SYNTAX_ERROR)
    count = max(0, parse_int64(rest[2]))
    first = parse_bound(rest[0], high=False)
    last = parse_bound(rest[1], high=True)

    def rows(stream: Stream) -> Divided[bytes]:
        found: list[bytes] = []
        pending = stream.each_pending(group, rest[3] if len(rest) == 4 else None, first, last)
        for scanned, (entry_id, one) in enumerate(pending):
            if len(found) == count:
                break
            if scanned and not scanned % VISITS_PER_STEP:
                yield
            if (idle_ms := groups.idle_ms(stream, one.delivered_ms)) >= idle_ms_min:
                found.append(replies.encode([id_text(entry_id), one.consumer, idle_ms, one.deliveries], call.resp3))
        return replies.array(found)

    return await access.read(call, key, requiring_group(arguments, rows))


def _encode_pending_summary(stream: Stream, group: bytes, resp3: bool) -> Divided[bytes]:
    count = stream.pending_count(group)
    if not count:
        return replies.array([replies.integer(0), replies.null(resp3), replies.null(resp3), replies.null_array(resp3)])
    counts = yield from each(stream.consumers(group), lambda one: (one[0], stream.pending_count(group, one[0])))
    ends = [next(stream.each_pending(group))[0], stream.last_pending(group)]
    return replies.encode([count, *map(id_text, ends), [[name, b"%d" % own] for name, own in counts if own]], resp3)


async def xclaim(call: Call, arguments: list[bytes]) -> bytes:
    """XCLAIM key group consumer min-idle-time id [id …] [options]"""

    def claim(stream: Stream) -> Divided[bytes]:
        idle_ms_min = parse_int64(arguments[4], "Invalid min-idle-time argument for XCLAIM")
        end = next((at for at in range(5, len(arguments)) if not arguments[at][:1].isdigit()), len(arguments))
        valued = (*_XCLAIM_NUMERIC_OPTIONS, b"LASTID")
        given = parse_stream_options(arguments[end:], (b"FORCE", b"JUSTID"), valued, "Unrecognized XCLAIM option '{}'")
        idle_ms, delivered_ms, deliveries = [
            parse_int64(given[name], f"Invalid {name.decode()} option argument for XCLAIM") if name in given else None
            for name in _XCLAIM_NUMERIC_OPTIONS
        ]
        how = ClaimOptions(
            arguments[3],
            idle_ms_min,
            counts=b"JUSTID" not in given,
            force=b"FORCE" in given,
            idle_ms=idle_ms or 0,
            delivered_ms=delivered_ms,
            deliveries=None if deliveries is None or deliveries < 0 else deliveries,
            last=parse_id(given.get(b"LASTID", b"0")),
        )
        ids = yield from each(arguments[5:end], parse_id)
        claimed = yield from groups.claim(stream, arguments[2], how, ids)
        return (yield from _claim_reply(claimed, how, call.resp3))

    return await access.update(call, call.key(arguments[1]), requiring_group(arguments, claim))


async def xautoclaim(call: Call, arguments: list[bytes]) -> bytes:
    """XAUTOCLAIM key group consumer min-idle-time start [COUNT n] [JUSTID]"""
    idle_ms_min = parse_int64(arguments[4], "Invalid min-idle-time argument for XAUTOCLAIM")
    first = parse_bound(arguments[5], high=False)
    given = parse_stream_options(arguments[6:], (b"JUSTID",), (b"COUNT",))
    count = parse_int64(given[b"COUNT"], "COUNT must be > 0") if b"COUNT" in given else _AUTOCLAIM_COUNT_DEFAULT
    if not 0 < count <= _AUTOCLAIM_COUNT_MAX:
        raise CallerError("COUNT must be > 0")
    how = ClaimOptions(arguments[3], idle_ms_min, counts=b"JUSTID" not in given)

    def claim(stream: Stream) -> Divided[bytes]:
        cursor, claimed, deleted = yield from groups.claim_idle(stream, arguments[2], how, first, count)
        entries = yield from _claim_reply(claimed, how, call.resp3)
        return replies.array([id_reply(cursor), entries, replies.array(map(id_reply, deleted))])

    return await access.update(call, call.key(arguments[1]), requiring_group(arguments, claim))


def _claim_reply(entries: list[Entry], how: ClaimOptions, resp3: bool) -> Divided[bytes]:
    if how.counts:
        return (yield from syntax.entries_reply(entries, resp3))
    return replies.array([id_reply(entry_id) for entry_id, _ in entries])


COMMANDS = [
    on_keys(
        "xgroup",
        xgroup,
        2,
        USUAL_ARGUMENTS_MAX,
        "Manage the consumer groups of a stream",
        WRITE,
        GROUP,
        (2, 2, 1),
        events=lambda arguments: writes("t", b"xgroup-" + arguments[1].lower()),
        example="DESTROY $x g",
    ),
    on_key("xack", xack, 4, USUAL_ARGUMENTS_MAX, "Acknowledge pending entries", WRITE, GROUP, example="$x g 1-1"),
    on_key("xpending", xpending, 3, USUAL_ARGUMENTS_MAX, "The pending entries of a group", READ, GROUP),
    on_key(
        "xclaim",
        xclaim,
        6,
        USUAL_ARGUMENTS_MAX,
        "Give pending entries to another consumer",
        WRITE,
        GROUP,
        example="$x g c 0 1-1",
    ),
    on_key(
        "xautoclaim",
        xautoclaim,
        6,
        USUAL_ARGUMENTS_MAX,
        "XCLAIM, for the next idle entries",
        WRITE,
        GROUP,
        example="$x g c 0 0",
    ),
]
