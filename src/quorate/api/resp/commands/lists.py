"""Commands on lists. The blocking ones are in `blocking`."""

from functools import partial
from typing import Final

from quorate.api.arguments import MUST_BE_POSITIVE, Convert, integer_option, parse_integer
from quorate.api.resp import long_replies, pops, replies
from quorate.api.resp.call import Call, DataCommand, on_key, on_keys
from quorate.api.resp.command import BULK_ARGUMENTS_MAX, READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.options import INTEGER_MAX, parse_options
from quorate.api.resp.traits import Pops
from quorate.base.errors import CallerError
from quorate.data.events import moves, removes, writes
from quorate.data.session import Operation
from quorate.data.types import lists, queues
from quorate.data.workspaces.operations import then
from quorate.values.elements.elements import LIST

_GROUP: Final = "list"
_LPOS_OPTIONS: Final[dict[bytes, Convert]] = {
    b"RANK": integer_option("RANK", -INTEGER_MAX, INTEGER_MAX),
    b"COUNT": integer_option("COUNT", 0, INTEGER_MAX, "COUNT can't be negative"),
    b"MAXLEN": integer_option("MAXLEN", 0, INTEGER_MAX, "MAXLEN can't be negative"),
}


def _parse_signed_integer(text: bytes, name: str = "an index") -> int:
    return parse_integer(text, name, -INTEGER_MAX, INTEGER_MAX)


async def _parse_list_index(call: Call, arguments: list[bytes]) -> int:
    """Parse the index of LINDEX or LSET. As in Redis, an invalid index is an error only if the list exists."""
    try:
        return _parse_signed_integer(arguments[2], "the index")
    except CallerError:
        if await lists.length(call, call.key(arguments[1])):
            raise
        return INTEGER_MAX


def _make_push_command(left: bool, only_existing: bool) -> DataCommand:
    def run(call: Call, arguments: list[bytes]) -> Operation[bytes]:
        return then(lists.push(call, call.key(arguments[1]), arguments[2:], left, only_existing), replies.integer)

    return run


async def pop(call: Call, arguments: list[bytes], left: bool) -> bytes:
    """LPOP or RPOP key [count]"""
    counted = len(arguments) == 3
    count = parse_integer(arguments[2], "the count", 0, INTEGER_MAX, MUST_BE_POSITIVE) if counted else 1
    key = call.key(arguments[1])
    if not count:
        return replies.bulks([]) if await lists.length(call, key) else replies.null_array(call.resp3)
    taken = await pops.pop_from_first_nonempty(call, [key], LIST, not left, count)
    if not counted:
        return replies.optional(taken.values[0] if taken else None, call.resp3)
    return replies.null_array(call.resp3) if taken is None else replies.bulks(list(taken.values))


async def lset(call: Call, arguments: list[bytes]) -> bytes:
    await lists.assign(call, call.key(arguments[1]), await _parse_list_index(call, arguments), arguments[3])
    return replies.OK


async def ltrim(call: Call, arguments: list[bytes]) -> bytes:
    await lists.trim(
        call, call.key(arguments[1]), _parse_signed_integer(arguments[2]), _parse_signed_integer(arguments[3])
    )
    return replies.OK


async def lrem(call: Call, arguments: list[bytes]) -> bytes:
    count = _parse_signed_integer(arguments[2], "the count")
    return replies.integer(await lists.remove(call, call.key(arguments[1]), arguments[3], count))


async def linsert(call: Call, arguments: list[bytes]) -> bytes:
    """LINSERT key BEFORE | AFTER pivot element"""
    where = arguments[2].upper()
    if where not in (b"BEFORE", b"AFTER"):
        raise CallerError("syntax error; expected BEFORE or AFTER after the key")
    key = call.key(arguments[1])
    return replies.integer(await lists.insert(call, key, arguments[3], arguments[4], where == b"AFTER"))


def llen(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(lists.length(call, call.key(arguments[1])), replies.integer)


async def lindex(call: Call, arguments: list[bytes]) -> bytes:
    return replies.optional(
        await lists.get(call, call.key(arguments[1]), await _parse_list_index(call, arguments)), call.resp3
    )


async def lrange(call: Call, arguments: list[bytes]) -> bytes:
    key = call.key(arguments[1])
    found = await lists.read_range(call, key, _parse_signed_integer(arguments[2]), _parse_signed_integer(arguments[3]))
    return await long_replies.array(call, found, replies.bulk)


async def lpos(call: Call, arguments: list[bytes]) -> bytes:
    """LPOS key element [RANK n] [COUNT n] [MAXLEN n]"""
    options = parse_options(arguments, 3, _LPOS_OPTIONS)
    rank = options.get(b"RANK", 1)
    count = options.get(b"COUNT")
    if not rank:
        raise CallerError(
            "RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
            "or use negative to start from the end of the list"
        )
    key = call.key(arguments[1])
    needed = 0 if count == 0 else abs(rank) - 1 + (count or 1)
    found = await lists.find_indexes(call, key, arguments[2], rank < 0, options.get(b"MAXLEN", 0), needed)
    found = found[abs(rank) - 1 :]
    if count is None:
        return replies.integer(found[0]) if found else replies.null(call.resp3)
    return await long_replies.array(call, found[:count] if count else found, replies.integer)


async def lmove(call: Call, arguments: list[bytes]) -> bytes:
    """LMOVE source destination LEFT | RIGHT LEFT | RIGHT, or RPOPLPUSH source destination"""
    ends = [text.upper() for text in arguments[3:]] or [b"RIGHT", b"LEFT"]
    if not {*ends} <= {b"LEFT", b"RIGHT"}:
        raise CallerError("syntax error; expected LEFT or RIGHT for the source, and for the destination")
    source = call.key(arguments[1])
    target = call.key(arguments[2])
    from_left = ends[0] == b"LEFT"
    to_left = ends[1] == b"LEFT"
    if not pops.may_be_undone(call, [source, target]):
        return replies.optional(await lists.move(call, source, target, from_left, to_left), call.resp3)
    moved = await pops.run_take(call, queues.PopRequest([source], LIST, not from_left, 1, target, not to_left))
    return replies.optional(moved.value if isinstance(moved, queues.Moved) else None, call.resp3)


COMMANDS = [
    on_key(
        "lpush",
        _make_push_command(True, False),
        3,
        BULK_ARGUMENTS_MAX,
        "Add elements in front of a list",
        WRITE,
        _GROUP,
        is_short=True,
        events=writes("l", b"lpush"),
        grows=True,
        example="$l 1",
    ),
    on_key(
        "rpush",
        _make_push_command(False, False),
        3,
        BULK_ARGUMENTS_MAX,
        "Add elements to the end of a list",
        WRITE,
        _GROUP,
        is_short=True,
        events=writes("l", b"rpush"),
        grows=True,
        example="$l 1",
    ),
    on_key(
        "lpushx",
        _make_push_command(True, True),
        3,
        USUAL_ARGUMENTS_MAX,
        "LPUSH, only if the list exists",
        WRITE,
        _GROUP,
        grows=True,
        example="$l 1",
    ),
    on_key(
        "rpushx",
        _make_push_command(False, True),
        3,
        USUAL_ARGUMENTS_MAX,
        "RPUSH, only if the list exists",
        WRITE,
        _GROUP,
        events=writes("l", b"rpush"),
        grows=True,
        example="$l 1",
    ),
    on_key(
        "lpop",
        partial(pop, left=True),
        2,
        3,
        "Remove and return the first elements of a list",
        WRITE,
        _GROUP,
        pops=Pops.REQUEUED,
        events=removes("l", b"lpop"),
        example="$l",
    ),
    on_key(
        "rpop",
        partial(pop, left=False),
        2,
        3,
        "Remove and return the last elements of a list",
        WRITE,
        _GROUP,
        pops=Pops.REQUEUED,
        events=removes("l", b"rpop"),
        example="$l",
    ),
    on_key(
        "lset",
        lset,
        4,
        4,
        "Replace an element of a list",
        WRITE,
        _GROUP,
        events=writes("l", b"lset"),
        example="$l 0 3",
    ),
    on_key(
        "ltrim",
        ltrim,
        4,
        4,
        "Keep only a part of a list",
        WRITE,
        _GROUP,
        events=removes("l", b"ltrim"),
        example="$l 0 0",
    ),
    on_key(
        "lrem",
        lrem,
        4,
        4,
        "Remove elements of a list by their value",
        WRITE,
        _GROUP,
        events=removes("l", b"lrem"),
        example="$l 0 1",
    ),
    on_key(
        "linsert",
        linsert,
        5,
        5,
        "Insert an element before or after another",
        WRITE,
        _GROUP,
        events=writes("l", b"linsert"),
        grows=True,
        example="$l AFTER 1 3",
    ),
    on_key("llen", llen, 2, 2, "How many elements a list has", READ, _GROUP),
    on_key("lindex", lindex, 3, 3, "An element of a list", READ, _GROUP),
    on_key("lrange", lrange, 4, 4, "A part of a list", READ, _GROUP),
    on_key("lpos", lpos, 3, USUAL_ARGUMENTS_MAX, "Find the position of an element in a list", READ, _GROUP),
    on_keys(
        "lmove",
        lmove,
        5,
        5,
        "Move an element from one list to another",
        WRITE,
        _GROUP,
        (1, 2, 1),
        pops=Pops.REQUEUED,
        events=lambda arguments: moves(arguments[3], arguments[4]),
        example="$l $to LEFT LEFT",
    ),
    on_keys(
        "rpoplpush",
        lmove,
        3,
        3,
        "Move the last element to the front of another list",
        WRITE,
        _GROUP,
        (1, 2, 1),
        pops=Pops.REQUEUED,
        events=moves(b"RIGHT", b"LEFT"),
        example="$l $to",
    ),
]
