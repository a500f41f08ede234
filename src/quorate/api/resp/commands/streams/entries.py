"""XADD, XRANGE and the other commands on entries."""

from functools import partial
from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_key
from quorate.api.resp.command import READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.commands.streams.syntax import (
    GROUP,
    SYNTAX_ERROR,
    id_reply,
    long_entries_reply,
    parse_bound,
    parse_stream_options,
)
from quorate.api.resp.options import parse_int64
from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data.events import removes, writes
from quorate.data.keys import Key
from quorate.data.session import Operation
from quorate.data.types.streams import access, entries
from quorate.data.types.streams.entries import NewId, TrimOptions
from quorate.data.types.streams.stored import ID_PART_MAX, INVALID_ID_ERROR, Id, Stream, each, parse_id
from quorate.data.workspaces.operations import chain, done

_ANY_ID: Final = NewId()


def _parse_trim_options(arguments: list[bytes], adds: bool) -> tuple[TrimOptions | None, bool, int]:
    """Parse `[NOMKSTREAM] [MAXLEN | MINID [= | ~] threshold] [LIMIT count]`, in any order. Returns the trim options,
    whether to create the stream, and the position of the first argument after the options."""
    trim = None
    limit = None
    creates = True
    at = 2
    while at < len(arguments):
        name = arguments[at].upper()
        following = arguments[at + 1 : at + 3]
        if name in (b"MAXLEN", b"MINID") and following:
            if trim is not None:
                raise CallerError("syntax error, MAXLEN and MINID options at the same time are not compatible")
            signed = len(following) == 2 and following[0] in (b"=", b"~")
            trim = _parse_trim(name, following[signed], signed and following[0] == b"~")
            at += 2 + signed
        elif name == b"LIMIT" and following:
            limit = parse_int64(following[0])
            at = at + 2
            if limit < 0:
                raise CallerError("The LIMIT argument must be >= 0.")
        elif name == b"NOMKSTREAM" and adds:
            creates = False
            at = at + 1
        elif adds:
            break
        else:
            raise CallerError(SYNTAX_ERROR)
    if limit and trim is None:
        raise CallerError("syntax error, LIMIT cannot be used without specifying a trimming strategy")
    if trim is None and not adds:
        raise CallerError("syntax error, XTRIM must be called with a trimming strategy")
    if limit is not None and (trim is None or not trim.approximate):
        raise CallerError("syntax error, LIMIT cannot be used without the special ~ option")
    return trim._replace(limit=limit) if trim and limit else trim, creates, at


def _parse_trim(name: bytes, threshold: bytes, approximate: bool) -> TrimOptions:
    if name == b"MINID":
        return TrimOptions(None, parse_id(threshold), approximate, 0)
    length = parse_int64(threshold)
    if length < 0:
        raise CallerError("The MAXLEN argument must be >= 0.")
    return TrimOptions(length, 0, approximate, 0)


def _parse_new_id(text: bytes) -> NewId:
    if text == b"*":
        return _ANY_ID
    if text.endswith(b"-*"):
        if not text[:-2].isdigit():
            raise CallerError(INVALID_ID_ERROR)
        return NewId(parse_id(text[:-2]) >> 64)
    found = parse_id(text)
    return NewId(found >> 64, found & ID_PART_MAX)


def xadd(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    """XADD key [options] id field value [field value …]"""
    trim, creates, at = _parse_trim_options(arguments, adds=True)
    wanted = _parse_new_id(arguments[at]) if at < len(arguments) else _ANY_ID
    key = call.key(arguments[1])
    fields = arguments[at + 1 :]
    if not fields or len(fields) % 2:
        raise CallerError("wrong number of arguments for 'xadd' command")
    if wanted.ms == 0 and wanted.sequence == 0:
        raise CallerError("The ID specified in XADD must be greater than 0-0")

    def add(stream: Stream) -> tuple[Id | None, bool]:
        if not (creates or stream.exists):
            return None, False
        added = entries.add(stream, wanted, fields)
        return added, trim is not None and entries.trim(stream, trim, added)[1]

    def finish(result: tuple[Id | None, bool]) -> Operation[bytes]:
        reply = replies.null(call.resp3) if result[0] is None else id_reply(result[0])
        return _trim_rest(call, key, trim, reply) if result[1] and trim is not None else done(reply)

    return chain(access.update_briefly(call, key, add), finish)


async def _trim_rest(call: Call, key: Key, trim: TrimOptions, reply: bytes) -> bytes:
    call.progress = "the entry was added, but trimming the stream did not finish"
    await access.remove_in_steps(call, key, lambda stream: entries.trim(stream, trim))
    return reply


async def xtrim(call: Call, arguments: list[bytes]) -> bytes:
    trim, _, _ = _parse_trim_options(arguments, adds=False)
    assert trim is not None, "XTRIM needs one"
    key = call.key(arguments[1])
    return replies.integer(await access.remove_in_steps(call, key, lambda stream: entries.trim(stream, trim)))


async def xdel(call: Call, arguments: list[bytes]) -> bytes:
    def delete(stream: Stream) -> Divided[int]:
        ids = yield from each(arguments[2:] if stream.exists else (), parse_id)
        return (yield from entries.delete(stream, ids))

    return replies.integer(await access.update(call, call.key(arguments[1]), delete))


async def xlen(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await access.read(call, call.key(arguments[1]), Stream.length))


async def xrange(call: Call, arguments: list[bytes], reverse: bool = False) -> bytes:
    """XRANGE key start end [COUNT n], or XREVRANGE key end start [COUNT n]"""
    first = parse_bound(arguments[2 + reverse], high=False)
    last = parse_bound(arguments[3 - reverse], high=True)
    count = parse_stream_options(arguments[4:], (), (b"COUNT",)).get(b"COUNT")
    limit = -1 if count is None else max(0, parse_int64(count))
    found = await access.entries(call, call.key(arguments[1]), first, last, limit, reverse)
    if found is not None and not limit:
        return replies.null_array(call.resp3)
    return await long_entries_reply(call, found or [])


async def xsetid(call: Call, arguments: list[bytes]) -> bytes:
    """XSETID key id [ENTRIESADDED n] [MAXDELETEDID id]"""
    last = parse_id(arguments[2])
    given = parse_stream_options(arguments[3:], (), (b"ENTRIESADDED", b"MAXDELETEDID"))
    added = parse_int64(given[b"ENTRIESADDED"]) if b"ENTRIESADDED" in given else None
    if added is not None and added < 0:
        raise CallerError("entries_added must be positive")
    deleted_max = parse_id(given.get(b"MAXDELETEDID", b"0"))
    if last < deleted_max:
        raise CallerError("The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    await access.update(
        call, call.key(arguments[1]), lambda stream: entries.set_last_id(stream, last, added, deleted_max)
    )
    return replies.OK


COMMANDS = [
    on_key(
        "xadd",
        xadd,
        5,
        USUAL_ARGUMENTS_MAX,
        "Append an entry to a stream",
        WRITE,
        GROUP,
        events=writes("t", b"xadd"),
        grows=True,
        example="$x * f v",
    ),
    on_key(
        "xtrim",
        xtrim,
        4,
        USUAL_ARGUMENTS_MAX,
        "Remove the oldest entries of a stream",
        WRITE,
        GROUP,
        events=removes("t", b"xtrim"),
        example="$x MAXLEN 0",
    ),
    on_key(
        "xdel",
        xdel,
        3,
        USUAL_ARGUMENTS_MAX,
        "Remove entries of a stream",
        WRITE,
        GROUP,
        events=writes("t", b"xdel"),
        example="$x 1-1",
    ),
    on_key("xlen", xlen, 2, 2, "How many entries a stream has", READ, GROUP),
    on_key("xrange", xrange, 4, USUAL_ARGUMENTS_MAX, "The entries between two ids", READ, GROUP),
    on_key(
        "xrevrange",
        partial(xrange, reverse=True),
        4,
        USUAL_ARGUMENTS_MAX,
        "XRANGE, with the last entry first",
        READ,
        GROUP,
    ),
    on_key(
        "xsetid",
        xsetid,
        3,
        USUAL_ARGUMENTS_MAX,
        "Set the last id of a stream",
        WRITE,
        GROUP,
        events=writes("t", b"xsetid"),
        example="$x 2-2",
    ),
]
