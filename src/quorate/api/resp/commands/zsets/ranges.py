"""Commands on ranges of sorted sets, by rank, score or name: ZRANGE and its variants."""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, DataCommand, on_key, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ, WRITE, Command
from quorate.api.resp.commands.zsets import scores
from quorate.api.resp.options import INTEGER_MAX
from quorate.base.errors import CallerError
from quorate.data.types import sorted_sets

_GROUP: Final = "sorted-set"
_BY_SCORE: Final = b"BYSCORE"
_BY_NAME: Final = b"BYLEX"
_LIMIT: Final = b"LIMIT"
_REVERSE: Final = b"REV"
_WITH_SCORES: Final = b"WITHSCORES"

Names = tuple[bytes, ...]


def _rank(text: bytes) -> int:
    return integer(text, "a rank", -INTEGER_MAX - 1, INTEGER_MAX)


def _parse(arguments: list[bytes], known: Names, implied: Names) -> tuple[sorted_sets.Range, bool]:
    """Parse `first last [option …]`. Returns the range, and whether WITHSCORES is given. `implied` has the options that
    the command's name implies."""
    first, last, *rest = arguments
    options, offset, limit, at = set(implied), 0, -1, 0
    while at < len(rest):
        name = rest[at].upper()
        if name not in known and (name != _WITH_SCORES or _BY_NAME not in implied):
            given = rest[at][:32].decode("latin-1")
            raise CallerError(f"syntax error; there is no option '{given}' here, but {b', '.join(known).decode()}")
        options.add(name)
        if name == _LIMIT:
            if at + 2 >= len(rest):
                raise CallerError("syntax error; LIMIT needs an offset and a count")
            offset, limit = _rank(rest[at + 1]), _rank(rest[at + 2])
            at += 2
        at += 1
    by_score, by_name, reverse = _BY_SCORE in options, _BY_NAME in options, _REVERSE in options
    if by_score and by_name:
        raise CallerError("syntax error, BYSCORE and BYLEX exclude each other")
    if _LIMIT in options and not (by_score or by_name):
        raise CallerError("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if _WITH_SCORES in options and by_name:
        raise CallerError("syntax error, WITHSCORES not supported in combination with BYLEX")
    if not (by_score or by_name):
        return sorted_sets.ByRank(_rank(first), _rank(last), reverse), _WITH_SCORES in options
    low, high = (last, first) if reverse else (first, last)
    place = scores.name_place if by_name else scores.score_place
    chosen = sorted_sets.Between(place(low, False), place(high, True), by_name, reverse, offset, limit)
    return chosen, _WITH_SCORES in options


def _reader(name: str, summary: str, known: Names, implied: Names = ()) -> Command:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        chosen, with_scores = _parse(arguments[2:], known, implied)
        found = await sorted_sets.entries_in(call, call.key(arguments[1]), chosen)
        return await scores.members(call, found, with_scores)

    return on_key(name, run, 4, ANY_NUMBER, summary, READ, _GROUP)


def _count(*implied: bytes) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        chosen, _ = _parse(arguments[2:], (), implied)
        return replies.integer(len(await sorted_sets.look(call, call.key(arguments[1]), chosen.span)))

    return run


def _remove(*implied: bytes) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        chosen, _ = _parse(arguments[2:], (), implied)
        return replies.integer(await sorted_sets.remove_range(call, call.key(arguments[1]), chosen))

    return run


async def zrangestore(call: Call, arguments: list[bytes]) -> bytes:
    """ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]"""
    chosen, _ = _parse(arguments[3:], (_BY_SCORE, _BY_NAME, _REVERSE, _LIMIT), ())
    target, source = call.key(arguments[1]), call.key(arguments[2])
    return replies.integer(await sorted_sets.store_range(call, target, source, chosen))


_ALL: Final = (_BY_SCORE, _BY_NAME, _REVERSE, _LIMIT, _WITH_SCORES)
_OF_SCORES: Final = (_LIMIT, _WITH_SCORES)

COMMANDS = [
    _reader("zrange", "Members in a range of ranks, scores or names", _ALL),
    _reader("zrevrange", "Members in a range of ranks, the highest first", (_WITH_SCORES,), (_REVERSE,)),
    _reader("zrangebyscore", "Members in a range of scores", _OF_SCORES, (_BY_SCORE,)),
    _reader("zrevrangebyscore", "Members in a range of scores, the highest first", _OF_SCORES, (_BY_SCORE, _REVERSE)),
    _reader("zrangebylex", "Members in a range of names", (_LIMIT,), (_BY_NAME,)),
    _reader("zrevrangebylex", "Members in a range of names, the last first", (_LIMIT,), (_BY_NAME, _REVERSE)),
    on_key("zcount", _count(_BY_SCORE), 4, 4, "How many members have a score in this range", READ, _GROUP),
    on_key("zlexcount", _count(_BY_NAME), 4, 4, "How many members have a name in this range", READ, _GROUP),
    on_keys("zrangestore", zrangestore, 5, ANY_NUMBER, "Store a range of members", WRITE, _GROUP, (1, 2, 1)),
    on_key("zremrangebyrank", _remove(), 4, 4, "Remove members in a range of ranks", WRITE, _GROUP),
    on_key("zremrangebyscore", _remove(_BY_SCORE), 4, 4, "Remove members in a range of scores", WRITE, _GROUP),
    on_key("zremrangebylex", _remove(_BY_NAME), 4, 4, "Remove members in a range of names", WRITE, _GROUP),
]
