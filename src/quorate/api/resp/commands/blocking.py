"""BLPOP, BZPOPMIN and their variants: take elements of a list or sorted set, and wait if there are none.

`api.resp.blocked` does the waiting.
"""

from collections.abc import Callable
from math import isfinite
from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.blocked import Request, blocking_command, make_pop_request
from quorate.api.resp.call import Call, on_keys
from quorate.api.resp.command import USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.sorted_sets import pairs_reply
from quorate.api.resp.options import INTEGER_MAX
from quorate.api.resp.pops import run_take
from quorate.api.resp.traits import Pops
from quorate.base.errors import CallerError
from quorate.data.events import POPS_BY_END, Events, moves, pops_from_named_end
from quorate.data.types import lists, queues
from quorate.values.elements.elements import LIST, SORTED_SET

_TIMEOUT_S_MAX: Final = 1e9
_END_NAMES_BY_TYPE: Final = {LIST: (b"LEFT", b"RIGHT"), SORTED_SET: (b"MIN", b"MAX")}
Encode = Callable[[queues.Popped, bool], list[bytes]]
"""Encodes the parts of a pop's reply that follow the key's name. The second argument selects RESP3."""


def _parse_timeout_ms(text: bytes) -> float:
    try:
        timeout_s = float(text)
    except ValueError:
        timeout_s = float("nan")
    if not isfinite(timeout_s):
        raise CallerError("timeout is not a float or out of range; it is in seconds, and 0 waits forever")
    if timeout_s < 0:
        raise CallerError("timeout is negative")
    return 1000 * min(timeout_s, _TIMEOUT_S_MAX)


def _parse_pop_end(text: bytes, kind: bytes) -> bool:
    """Parse LEFT, RIGHT, MIN or MAX. Returns True for the last end, which is RIGHT or MAX."""
    first, last = _END_NAMES_BY_TYPE[kind]
    if text.upper() not in (first, last):
        raise CallerError(f"syntax error; expected {first.decode()} or {last.decode()}")
    return text.upper() == last


def _parse_positive_integer(text: bytes, name: str) -> int:
    if not (text.isdigit() and len(text) < 20 and 0 < int(text) <= INTEGER_MAX):
        raise CallerError(f"{name} should be greater than 0")
    return int(text)


def _encode_one_member(taken: queues.Popped, resp3: bool) -> list[bytes]:
    if taken.kind == LIST:
        return [replies.bulk(taken.values[0])]
    score, member = taken.entries[0]
    return [replies.bulk(member), replies.double(score, resp3)]


def _encode_many_members(taken: queues.Popped, resp3: bool) -> list[bytes]:
    if taken.kind == LIST:
        return [replies.bulks(list(taken.values))]
    return [pairs_reply(taken.entries, resp3)]


def _build_pop_request(call: Call, names: list[bytes], kind: bytes, last: bool, count: int, encode: Encode) -> Request:
    """Build a request to pop from the first non-empty key. It blocks only if the caller adds a timeout."""
    named = [call.key(name) for name in names]
    name_of = dict(zip(reversed(named), reversed(names), strict=True))

    def reply_of(taken: queues.Popped) -> bytes:
        return replies.array([replies.bulk(name_of[taken.key]), *encode(taken, call.resp3)])

    return make_pop_request(queues.PopRequest(list(dict.fromkeys(named)), kind, last, count), reply_of)


def _single_pop_command(name: str, kind: bytes, last: bool, which: str, events: Events) -> Command:
    """Define a command of the form `BLPOP key [key …] timeout`."""

    def parse(call: Call, arguments: list[bytes]) -> Request:
        return _build_pop_request(call, arguments[1:-1], kind, last, 1, _encode_one_member)._replace(
            timeout_ms=_parse_timeout_ms(arguments[-1])
        )

    summary = f"Take the {which}, and wait for one if there is none"
    return blocking_command(
        name,
        parse,
        (3, USUAL_ARGUMENTS_MAX),
        summary,
        WRITE,
        "list" if kind == LIST else "sorted-set",
        pops=Pops.WAITING,
        events=events,
    )


def _parse_multi_pop(call: Call, arguments: list[bytes], kind: bytes) -> Request:
    """Parse `numkeys key [key …] end [COUNT n]`."""
    at = 1 + _parse_positive_integer(arguments[0], "numkeys")
    if at >= len(arguments):
        raise CallerError("syntax error; fewer keys were given than numkeys specifies")
    last = _parse_pop_end(arguments[at], kind)
    options = arguments[at + 1 :]
    counted = len(options) > 1 and options[0].upper() == b"COUNT"
    count = _parse_positive_integer(options[1], "count") if counted else 1
    if len(options) != 2 * counted:
        raise CallerError("syntax error; the only option is COUNT")
    return _build_pop_request(call, arguments[1:at], kind, last, count, _encode_many_members)


def _multi_pop_command(name: str, kind: bytes, summary: str, group: str) -> Command:
    """Define BLMPOP or BZMPOP, which take a timeout followed by the arguments of LMPOP or ZMPOP."""

    def parse(call: Call, arguments: list[bytes]) -> Request:
        return _parse_multi_pop(call, arguments[2:], kind)._replace(timeout_ms=_parse_timeout_ms(arguments[1]))

    return blocking_command(
        name,
        parse,
        (5, USUAL_ARGUMENTS_MAX),
        summary,
        WRITE,
        group,
        (3, 3, 1),
        2,
        pops=Pops.WAITING,
        events=pops_from_named_end(2),
    )


async def lmpop(call: Call, arguments: list[bytes]) -> bytes:
    """LMPOP numkeys key [key …] LEFT | RIGHT [COUNT n]"""
    request = _parse_multi_pop(call, arguments[1:], LIST)
    lists.require_list_support(call, request.keys)
    assert request.pop is not None
    take, encode = request.pop
    taken = await run_take(call, take)
    return replies.null_array(call.resp3) if taken is None else encode(taken).reply


def _parse_blocking_move(call: Call, arguments: list[bytes]) -> Request:
    """BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout, or BRPOPLPUSH source destination timeout"""
    from_last, to_last = [_parse_pop_end(text, LIST) for text in arguments[3:-1]] or (True, False)
    source = call.key(arguments[1])
    target = call.key(arguments[2])
    take = queues.PopRequest([source], LIST, from_last, 1, target, to_last)
    return make_pop_request(take, lambda moved: replies.bulk(moved.value), _parse_timeout_ms(arguments[-1]))


COMMANDS = [
    _single_pop_command("blpop", LIST, False, "first element of a list", events=POPS_BY_END[b"LEFT"]),
    _single_pop_command("brpop", LIST, True, "last element of a list", events=POPS_BY_END[b"RIGHT"]),
    _single_pop_command("bzpopmin", SORTED_SET, False, "member with the lowest score", events=POPS_BY_END[b"MIN"]),
    _single_pop_command("bzpopmax", SORTED_SET, True, "member with the highest score", events=POPS_BY_END[b"MAX"]),
    on_keys(
        "lmpop",
        lmpop,
        4,
        USUAL_ARGUMENTS_MAX,
        "Take elements of the first list that has any",
        WRITE,
        "list",
        (2, 2, 1),
        1,
        pops=Pops.REQUEUED,
        events=pops_from_named_end(1),
        example="1 $l LEFT",
    ),
    _multi_pop_command("blmpop", LIST, "LMPOP, and wait for an element if there is none", "list"),
    _multi_pop_command("bzmpop", SORTED_SET, "ZMPOP, and wait for a member if there is none", "sorted-set"),
    blocking_command(
        "blmove",
        _parse_blocking_move,
        (6, 6),
        "LMOVE, and wait for an element if there is none",
        WRITE,
        "list",
        (1, 2, 1),
        pops=Pops.WAITING,
        events=lambda arguments: moves(arguments[3], arguments[4]),
    ),
    blocking_command(
        "brpoplpush",
        _parse_blocking_move,
        (4, 4),
        "RPOPLPUSH, and wait if there is no element",
        WRITE,
        "list",
        (1, 2, 1),
        pops=Pops.WAITING,
        events=moves(b"RIGHT", b"LEFT"),
    ),
]
