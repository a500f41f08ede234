"""Commands on single members of sorted sets, and pops."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from quorate.api.arguments import NEGATIVE, Convert, integer, integer_option
from quorate.api.resp import long_replies, pops, replies
from quorate.api.resp.call import Call, DataCommand, on_key, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ, VERY_MANY, WRITE
from quorate.api.resp.commands.collections import counting, sampling, scanning
from quorate.api.resp.commands.zsets import scores
from quorate.api.resp.options import INTEGER_MAX, counted_keys, parse_options
from quorate.base.errors import CallerError
from quorate.data import slices
from quorate.data.failures import Failed
from quorate.data.keys import require_lasting_kind
from quorate.data.types import sorted_sets
from quorate.node.crdt.changes import IF_ABSENT, IF_GREATER, IF_LESS, IF_PRESENT
from quorate.node.crdt.elements import SORTED_SET

_GROUP: Final = "sorted-set"
_CONDITIONS: Final = {b"NX": IF_ABSENT, b"XX": IF_PRESENT, b"GT": IF_GREATER, b"LT": IF_LESS}
_COUNT_OPTION: Final[dict[bytes, Convert]] = {
    b"COUNT": integer_option("COUNT", 1, INTEGER_MAX, "count should be greater than 0")
}


async def zadd(call: Call, arguments: list[bytes]) -> bytes:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]"""
    conditions, options, at = 0, set(), 2
    while at < len(arguments) and (option := arguments[at].upper()) in (*_CONDITIONS, b"CH", b"INCR"):
        conditions |= _CONDITIONS.get(option, 0)
        options.add(option)
        at += 1
    given = arguments[at:]
    if not given or len(given) % 2:
        raise CallerError("syntax error; each member needs a score before it")
    if conditions & IF_ABSENT and conditions & IF_PRESENT:
        raise CallerError("XX and NX options at the same time are not compatible")
    if (conditions & ~IF_PRESENT).bit_count() > 1:
        raise CallerError("GT, LT, and/or NX options at the same time are not compatible")
    key = call.key(arguments[1])
    if b"INCR" in options:
        if len(given) > 2:
            raise CallerError("INCR option supports a single increment-element pair")
        return _score(await sorted_sets.add(call, key, given[1], scores.score(given[0]), conditions), call.resp3)
    entries = await slices.collected(call, zip(map(scores.score, given[::2]), given[1::2], strict=True))
    added, changed = await sorted_sets.assign(call, key, entries, conditions)
    return replies.integer(added + changed if b"CH" in options else added)


async def zincrby(call: Call, arguments: list[bytes]) -> bytes:
    amount = scores.score(arguments[2])
    return _score(await sorted_sets.add(call, call.key(arguments[1]), arguments[3], amount), call.resp3)


async def zrem(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await sorted_sets.remove(call, call.key(arguments[1]), arguments[2:]))


async def zscore(call: Call, arguments: list[bytes]) -> bytes:
    (score,) = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:])
    return _score(score, call.resp3)


async def zmscore(call: Call, arguments: list[bytes]) -> bytes:
    found = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:])
    return await long_replies.array(call, found, lambda score: _score(score, call.resp3))


def _score(score: float | None, resp3: bool) -> bytes:
    return replies.null(resp3) if score is None else replies.double(score, resp3)


def _rank(reverse: bool) -> DataCommand:
    """ZRANK or ZREVRANK key member [WITHSCORE]"""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        with_score = len(arguments) == 4
        if with_score and arguments[3].upper() != b"WITHSCORE":
            raise CallerError("syntax error; after the member, only WITHSCORE may stand")
        found = await sorted_sets.rank(call, call.key(arguments[1]), arguments[2], reverse)
        if found is None:
            return replies.null_array(call.resp3) if with_score else replies.null(call.resp3)
        place = replies.integer(found[0])
        return replies.array([place, _score(found[1], call.resp3)]) if with_score else place

    return run


def _pop(highest: bool) -> DataCommand:
    """ZPOPMIN or ZPOPMAX key [count]"""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        counted = len(arguments) == 3
        count = integer(arguments[2], "the count", 0, INTEGER_MAX, NEGATIVE) if counted else 1
        taken = await pops.from_first(call, [call.key(arguments[1])], SORTED_SET, highest, count)
        entries = list(taken.entries if taken else ())
        return await scores.members(call, entries, True) if counted else scores.flat(entries, call.resp3)

    return run


async def zmpop(call: Call, arguments: list[bytes]) -> bytes:
    """ZMPOP numkeys key [key …] MIN | MAX [COUNT n]"""
    names = counted_keys(arguments, 1)
    at = 2 + len(names)
    end = arguments[at].upper() if at < len(arguments) else b""
    if end not in (b"MIN", b"MAX"):
        raise CallerError("syntax error; after the keys, MIN or MAX must stand")
    count = parse_options(arguments, at + 1, _COUNT_OPTION).get(b"COUNT", 1)
    keys = [call.key(name) for name in names]
    is_whole = call.spans(keys)
    if not is_whole and len(keys) > 1:
        require_lasting_kind(call.store, keys)
    for part in [keys] if is_whole else [[key] for key in keys]:
        try:
            taken = await pops.from_first(call, part, SORTED_SET, end == b"MAX", count)
        except Failed as error:
            if not error.failure.taken:
                raise
            raise Failed(replace(error.failure, taken=(names[keys.index(part[0])], *error.failure.taken))) from error
        if taken:
            return replies.array([replies.bulk(names[keys.index(taken.key)]), scores.pairs(taken.entries, call.resp3)])
        await call.pause()  # Yield between keys, because reads of local keys never wait.
    return replies.null_array(call.resp3)


_ANY: Final = ANY_NUMBER
_zrandmember: Final = sampling(SORTED_SET, b"WITHSCORES", replies.double)
_zscan: Final = scanning(SORTED_SET, replies.double)

COMMANDS = [
    on_key("zadd", zadd, 4, VERY_MANY, "Give members of a sorted set a score", WRITE, _GROUP),
    on_key("zincrby", zincrby, 4, 4, "Add to a member's score", WRITE, _GROUP),
    on_key("zrem", zrem, 3, VERY_MANY, "Remove members of a sorted set", WRITE, _GROUP),
    on_key("zscore", zscore, 3, 3, "The score of a member", READ, _GROUP),
    on_key("zmscore", zmscore, 3, _ANY, "The scores of several members", READ, _GROUP),
    on_key("zcard", counting(SORTED_SET), 2, 2, "How many members a sorted set has", READ, _GROUP),
    on_key("zrank", _rank(reverse=False), 3, 4, "How many members are before this one", READ, _GROUP),
    on_key("zrevrank", _rank(reverse=True), 3, 4, "How many members are after this one", READ, _GROUP),
    on_key("zrandmember", _zrandmember, 2, 4, "Random members of a sorted set", READ, _GROUP),
    on_key("zscan", _zscan, 3, _ANY, "A page of members with their scores", READ, _GROUP),
    on_key("zpopmin", _pop(highest=False), 2, 3, "Take the members with the lowest scores", WRITE, _GROUP),
    on_key("zpopmax", _pop(highest=True), 2, 3, "Take the members with the highest scores", WRITE, _GROUP),
    on_keys("zmpop", zmpop, 4, _ANY, "Take members of the first sorted set that has any", WRITE, _GROUP, (2, 2, 1), 1),
]
