"""Commands on sets."""

from functools import partial
from typing import Final

from quorate.api.resp import long_replies, pops, replies
from quorate.api.resp.call import Call, DataCommand, on_key, on_keys
from quorate.api.resp.command import BULK_ARGUMENTS_MAX, READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.commands.collections import (
    contains_command,
    count_command,
    intercard_command,
    parse_optional_count,
    random_member_command,
    remove_command,
    scan_command,
)
from quorate.api.resp.traffic.pipeline import ADDS_MEMBERS, REMOVES_MEMBERS
from quorate.api.resp.traits import Pops, if_keys_differ
from quorate.data.events import removes, stores, writes
from quorate.data.moves import SMOVE_NEEDS
from quorate.data.session import Operation
from quorate.data.types import algebra, elements, sets
from quorate.data.types.algebra import Operator
from quorate.data.workspaces.operations import chain, then
from quorate.values.elements.elements import SET

_GROUP: Final = "set"


def sadd(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(sets.add(call, call.key(arguments[1]), arguments[2:]), replies.integer)


def smembers(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return chain(sets.members(call, call.key(arguments[1])), partial(long_replies.members, call))


async def smismember(call: Call, arguments: list[bytes]) -> bytes:
    found = await elements.contains(call, call.key(arguments[1]), SET, arguments[2:])
    return await long_replies.array(call, found, replies.integer)


async def spop(call: Call, arguments: list[bytes]) -> bytes:
    """SPOP key [count]"""
    count = parse_optional_count(arguments, 0)
    found = await pops.pop_from_first_nonempty(
        call, [call.key(arguments[1])], SET, False, 1 if count is None else count
    )
    taken = found.values if found else ()
    if count is None:
        return replies.optional(taken[0] if taken else None, call.resp3)
    return replies.members(map(replies.bulk, taken), call.resp3)


async def smove(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await sets.move(call, call.key(arguments[1]), call.key(arguments[2]), arguments[3]))


def _combine_command(operator: Operator) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        found = await algebra.combine_names(call, [call.key(name) for name in arguments[1:]], SET, operator)
        return await long_replies.members(call, found)

    return run


def _store_command(operator: Operator) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        target, *keys = [call.key(name) for name in arguments[1:]]
        return replies.integer(await sets.store_combined(call, target, keys, operator))

    return run


_ANY_COUNT: Final = USUAL_ARGUMENTS_MAX
_sintercard: Final = intercard_command(SET)

COMMANDS = [
    on_key(
        "sadd",
        sadd,
        3,
        BULK_ARGUMENTS_MAX,
        "Add members to a set",
        WRITE,
        _GROUP,
        order=(ADDS_MEMBERS, slice(2, None)),
        is_short=True,
        events=writes("s", b"sadd"),
        grows=True,
        example="$set n",
    ),
    on_key(
        "srem",
        remove_command(SET),
        3,
        BULK_ARGUMENTS_MAX,
        "Remove members of a set",
        WRITE,
        _GROUP,
        order=(REMOVES_MEMBERS, slice(2, None)),
        is_short=True,
        events=removes("s", b"srem"),
        example="$set m",
    ),
    on_key("smembers", smembers, 2, 2, "All members of a set", READ, _GROUP),
    on_key("scard", count_command(SET), 2, 2, "How many members a set has", READ, _GROUP),
    on_key(
        "sismember",
        contains_command(SET),
        3,
        3,
        "Whether a set has a member",
        READ,
        _GROUP,
        is_short=True,
        example="$set m",
    ),
    on_key("smismember", smismember, 3, _ANY_COUNT, "Which of these members a set has", READ, _GROUP),
    on_key("srandmember", random_member_command(SET), 2, _ANY_COUNT, "Random members of a set", READ, _GROUP),
    on_key(
        "spop",
        spop,
        2,
        _ANY_COUNT,
        "Remove and return random members of a set",
        WRITE,
        _GROUP,
        pops=Pops.REQUEUED,
        events=removes("s", b"spop"),
        example="$set",
    ),
    on_keys(
        "smove",
        smove,
        4,
        4,
        "Move a member to another set",
        WRITE,
        _GROUP,
        (1, 2, 1),
        consensus=if_keys_differ(SMOVE_NEEDS),
        example="$set $to m",
    ),
    on_key("sscan", scan_command(SET), 3, _ANY_COUNT, "A page of a set's members", READ, _GROUP),
    on_keys(
        "sinter",
        _combine_command(Operator.INTERSECTION),
        2,
        _ANY_COUNT,
        "The intersection of sets",
        READ,
        _GROUP,
        example="$set $to",
    ),
    on_keys("sunion", _combine_command(Operator.UNION), 2, _ANY_COUNT, "The union of sets", READ, _GROUP),
    on_keys("sdiff", _combine_command(Operator.DIFFERENCE), 2, _ANY_COUNT, "The difference of sets", READ, _GROUP),
    on_keys(
        "sinterstore",
        _store_command(Operator.INTERSECTION),
        3,
        _ANY_COUNT,
        "Store the intersection of sets",
        WRITE,
        _GROUP,
        sources=slice(1, None),
        events=stores("s", b"sinterstore"),
        grows=True,
        example="$to $set",
    ),
    on_keys(
        "sunionstore",
        _store_command(Operator.UNION),
        3,
        _ANY_COUNT,
        "Store the union of sets",
        WRITE,
        _GROUP,
        sources=slice(1, None),
        events=stores("s", b"sunionstore"),
        grows=True,
        example="$to $set",
    ),
    on_keys(
        "sdiffstore",
        _store_command(Operator.DIFFERENCE),
        3,
        _ANY_COUNT,
        "Store the difference of sets",
        WRITE,
        _GROUP,
        sources=slice(1, None),
        events=stores("s", b"sdiffstore"),
        grows=True,
        example="$to $set",
    ),
    on_keys(
        "sintercard", _sintercard, 3, _ANY_COUNT, "The size of the intersection of sets", READ, _GROUP, (2, 2, 1), 1
    ),
]
