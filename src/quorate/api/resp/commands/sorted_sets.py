"""Commands on sorted sets: single members, pops, ranges (ZRANGE) and combinations (ZUNION)."""

import re
from collections.abc import Sequence
from functools import partial
from math import inf
from typing import Final

from msgspec.structs import replace

from quorate.api.arguments import MUST_BE_POSITIVE, Convert, integer_option, parse_integer
from quorate.api.resp import long_replies, pops, replies
from quorate.api.resp.call import Call, DataCommand, on_key, on_keys
from quorate.api.resp.command import BULK_ARGUMENTS_MAX, READ, USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.collections import (
    count_command,
    intercard_command,
    random_member_command,
    remove_command,
    scan_command,
)
from quorate.api.resp.options import INTEGER_MAX, counted_keys, parse_options
from quorate.api.resp.traffic.pipeline import REMOVES_SCORES, SETS_SCORES
from quorate.api.resp.traits import Pops
from quorate.base.errors import CallerError
from quorate.base.numbers import number_of
from quorate.data import slices
from quorate.data.events import Events, pops_from_named_end, removes, stores, writes
from quorate.data.failures import Failed
from quorate.data.keys import refuse_during_conversion
from quorate.data.session import Operation
from quorate.data.types import queues, sorted_sets
from quorate.data.types.algebra import Operator
from quorate.data.workspaces.operations import chain, then
from quorate.values.collections.sorted_sets import Entry, RangeBound
from quorate.values.elements.changes import IF_ABSENT, IF_GREATER, IF_LESS, IF_PRESENT
from quorate.values.elements.elements import SORTED_SET
from quorate.values.elements.rescoring import Aggregate, total

_GROUP: Final = "sorted-set"
_ZADD_CONDITIONS: Final = {b"NX": IF_ABSENT, b"XX": IF_PRESENT, b"GT": IF_GREATER, b"LT": IF_LESS}
_ZADD_OPTIONS: Final = frozenset([*_ZADD_CONDITIONS, b"CH", b"INCR"])
_SERIAL_POPS_MAX: Final = 3
"""With more always-writable keys, ZMPOP first finds those that exist, instead of trying each in turn."""
_COUNT_OPTION: Final[dict[bytes, Convert]] = {
    b"COUNT": integer_option("COUNT", 1, INTEGER_MAX, "count should be greater than 0")
}
_INFINITIES: Final = {
    sign + name: value for name in (b"inf", b"infinity") for sign, value in ((b"", inf), (b"+", inf), (b"-", -inf))
}
_LONG_DECIMAL: Final = re.compile(rb"-?\d{200,309}(\.\d{0,300})?")
"""Matches a huge score, such as DBL_MAX, as printf's %f writes it. `number_of` refuses numbers that long."""
_BY_SCORE: Final = b"BYSCORE"
_BY_NAME: Final = b"BYLEX"
_LIMIT: Final = b"LIMIT"
_REVERSE: Final = b"REV"
_WITH_SCORES: Final = b"WITHSCORES"
_AGGREGATES: Final[dict[bytes, Aggregate]] = {b"SUM": total, b"MIN": min, b"MAX": max}

Names = tuple[bytes, ...]


def parse_score(text: bytes, problem: str = "value is not a valid float") -> float:
    """Parse a score, which may be infinite. Raises `CallerError`."""
    number = number_of(text)
    if number is None and _LONG_DECIMAL.fullmatch(text):
        number = number_of(b"%r" % float(text))
    if number is not None:
        return float(number)
    infinity = _INFINITIES.get(text.lower())
    if infinity is None:
        raise CallerError(problem)
    return infinity


def _members_reply(call: Call, entries: list[Entry], with_scores: bool) -> Operation[bytes]:
    """Encode members, optionally with their scores. If `entries` is long, the list is emptied as it is encoded."""
    if not with_scores:
        return long_replies.array(call, entries, lambda entry: replies.bulk(entry[1]))
    return long_replies.pairs(call, entries, lambda entry: b"".join(_encode_member_and_score(*entry, call.resp3)))


def pairs_reply(entries: Sequence[Entry], resp3: bool) -> bytes:
    """Encode an array of [member, score] arrays."""
    return replies.array([replies.array(_encode_member_and_score(number, member, resp3)) for number, member in entries])


def _encode_member_and_score(number: float, member: bytes, resp3: bool) -> tuple[bytes, bytes]:
    return replies.bulk(member), replies.double(number, resp3)


def zadd(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member …]"""
    conditions = 0
    options = set()
    at = 2
    while at < len(arguments) and (option := arguments[at].upper()) in _ZADD_OPTIONS:
        conditions |= _ZADD_CONDITIONS.get(option, 0)
        options.add(option)
        at += 1
    given = arguments[at:]
    if not given or len(given) % 2:
        raise CallerError("syntax error; expected a score before each member")
    if conditions & IF_ABSENT and conditions & IF_PRESENT:
        raise CallerError("XX and NX options at the same time are not compatible")
    if (conditions & ~IF_PRESENT).bit_count() > 1:
        raise CallerError("GT, LT, and/or NX options at the same time are not compatible")
    key = call.key(arguments[1])
    if b"INCR" in options:
        if len(given) > 2:
            raise CallerError("INCR option supports a single increment-element pair")
        added = sorted_sets.add(call, key, given[1], parse_score(given[0]), conditions)
        return then(added, lambda score: _encode_optional_score(score, call.resp3))
    entries = zip(map(parse_score, given[::2]), given[1::2])  # noqa: B905 - checked above, and `strict` is slow
    assigned = sorted_sets.assign(call, key, entries, conditions)
    return then(assigned, lambda counts: replies.integer(sum(counts) if b"CH" in options else counts[0]))


async def zincrby(call: Call, arguments: list[bytes]) -> bytes:
    amount = parse_score(arguments[2])
    return _encode_optional_score(await sorted_sets.add(call, call.key(arguments[1]), arguments[3], amount), call.resp3)


async def zscore(call: Call, arguments: list[bytes]) -> bytes:
    (score,) = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:])
    return _encode_optional_score(score, call.resp3)


async def zmscore(call: Call, arguments: list[bytes]) -> bytes:
    found = await sorted_sets.scores(call, call.key(arguments[1]), arguments[2:])
    return await long_replies.array(call, found, lambda score: _encode_optional_score(score, call.resp3))


def _encode_optional_score(score: float | None, resp3: bool) -> bytes:
    return replies.null(resp3) if score is None else replies.double(score, resp3)


async def zrank(call: Call, arguments: list[bytes], reverse: bool = False) -> bytes:
    """ZRANK or ZREVRANK key member [WITHSCORE]"""
    with_score = len(arguments) == 4
    if with_score and arguments[3].upper() != b"WITHSCORE":
        raise CallerError("syntax error; only WITHSCORE may follow the member")
    found = await sorted_sets.rank(call, call.key(arguments[1]), arguments[2], reverse)
    if found is None:
        return replies.null_array(call.resp3) if with_score else replies.null(call.resp3)
    place = replies.integer(found[0])
    return replies.array([place, _encode_optional_score(found[1], call.resp3)]) if with_score else place


async def zpop(call: Call, arguments: list[bytes], highest: bool = False) -> bytes:
    """ZPOPMIN or ZPOPMAX key [count]"""
    counted = len(arguments) == 3
    count = parse_integer(arguments[2], "the count", 0, INTEGER_MAX, MUST_BE_POSITIVE) if counted else 1
    taken = await pops.pop_from_first_nonempty(call, [call.key(arguments[1])], SORTED_SET, highest, count)
    entries = list(taken.entries if taken else ())
    if counted:
        return await _members_reply(call, entries, True)
    return replies.array([part for entry in entries for part in _encode_member_and_score(*entry, call.resp3)])


async def zmpop(call: Call, arguments: list[bytes]) -> bytes:
    """ZMPOP numkeys key [key …] MIN | MAX [COUNT n]"""
    names = counted_keys(arguments, 1)
    at = 2 + len(names)
    end = arguments[at].upper() if at < len(arguments) else b""
    if end not in (b"MIN", b"MAX"):
        raise CallerError("syntax error; expected MIN or MAX after the keys")
    count = parse_options(arguments, at + 1, _COUNT_OPTION).get(b"COUNT", 1)
    keys = [call.key(name) for name in names]
    is_whole = call.spans(keys)
    if not is_whole and len(keys) > 1:
        refuse_during_conversion(call.store, keys)
    candidates = keys
    if not is_whole and call.workspace is None and len(keys) > _SERIAL_POPS_MAX:
        candidates = await queues.without_absent(call, keys)
    for part in [keys] if is_whole else [[key] for key in candidates]:
        try:
            taken = await pops.pop_from_first_nonempty(call, part, SORTED_SET, end == b"MAX", count)
        except Failed as error:
            if not error.failure.taken:
                raise
            raise Failed(replace(error.failure, taken=(names[keys.index(part[0])], *error.failure.taken))) from error
        if taken:
            return replies.array([replies.bulk(names[keys.index(taken.key)]), pairs_reply(taken.entries, call.resp3)])
        await call.pause()  # Yield between keys, because reads of local keys never wait.
    return replies.null_array(call.resp3)


# Ranges.


def _parse_rank(text: bytes) -> int:
    return parse_integer(text, "a rank", -INTEGER_MAX - 1, INTEGER_MAX)


def _parse_score_bound(text: bytes, high: bool) -> RangeBound:
    """Parse the low or `high` bound of a range of scores. `5` is inclusive, and `(5` is exclusive."""
    exclusive = text.startswith(b"(")
    return RangeBound(parse_score(text[1:] if exclusive else text, "min or max is not a float"), exclusive != high)


def _parse_lex_bound(text: bytes, high: bool) -> RangeBound:
    """Parse a bound of a range of names. `[a` is inclusive, `(a` is exclusive, and `-` and `+` are unbounded."""
    if text == b"-":
        return RangeBound(b"", after=False)
    if text == b"+":
        return RangeBound(None, after=True)
    if text[:1] not in (b"[", b"("):
        raise CallerError("min or max not valid string range item")
    return RangeBound(text[1:], (text[:1] == b"(") != high)


def _parse_range(arguments: list[bytes], known: Names, implied: Names) -> tuple[sorted_sets.Range, bool]:
    """Parse `first last [option …]`. Returns the range, and whether WITHSCORES is given. `implied` has the options that
    the command's name implies."""
    first, last, *rest = arguments
    options = set(implied)
    offset = 0
    limit = -1
    at = 0
    while at < len(rest):
        name = rest[at].upper()
        if name not in known and (name != _WITH_SCORES or _BY_NAME not in implied):
            given = rest[at][:32].decode("latin-1")
            raise CallerError(
                f"syntax error; unknown option '{given}'. Supported options: {b', '.join(known).decode()}"
            )
        options.add(name)
        if name == _LIMIT:
            if at + 2 >= len(rest):
                raise CallerError("syntax error; LIMIT needs an offset and a count")
            offset = _parse_rank(rest[at + 1])
            limit = _parse_rank(rest[at + 2])
            at += 2
        at += 1
    by_score = _BY_SCORE in options
    by_name = _BY_NAME in options
    reverse = _REVERSE in options
    if by_score and by_name:
        raise CallerError("syntax error, BYSCORE and BYLEX cannot be combined")
    if _LIMIT in options and not (by_score or by_name):
        raise CallerError("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if _WITH_SCORES in options and by_name:
        raise CallerError("syntax error, WITHSCORES not supported in combination with BYLEX")
    if not (by_score or by_name):
        return sorted_sets.ByRank(_parse_rank(first), _parse_rank(last), reverse), _WITH_SCORES in options
    low, high = (last, first) if reverse else (first, last)
    place = _parse_lex_bound if by_name else _parse_score_bound
    chosen = sorted_sets.Between(place(low, False), place(high, True), by_name, reverse, offset, limit)
    return chosen, _WITH_SCORES in options


def _range_command(name: str, summary: str, known: Names, implied: Names = ()) -> Command:
    def run(call: Call, arguments: list[bytes]) -> Operation[bytes]:
        chosen, with_scores = _parse_range(arguments[2:], known, implied)
        found = sorted_sets.read_range(call, call.key(arguments[1]), chosen)
        return chain(found, lambda entries: _members_reply(call, entries, with_scores))

    return on_key(name, run, 4, USUAL_ARGUMENTS_MAX, summary, READ, _GROUP)


def _make_count_command(*implied: bytes) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        chosen, _ = _parse_range(arguments[2:], (), implied)
        return replies.integer(len(await sorted_sets.read_sorted_set(call, call.key(arguments[1]), chosen.span)))

    return run


def _make_remove_range_command(*implied: bytes) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        chosen, _ = _parse_range(arguments[2:], (), implied)
        return replies.integer(await sorted_sets.remove_range(call, call.key(arguments[1]), chosen))

    return run


async def zrangestore(call: Call, arguments: list[bytes]) -> bytes:
    """ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]"""
    chosen, _ = _parse_range(arguments[3:], (_BY_SCORE, _BY_NAME, _REVERSE, _LIMIT), ())
    target = call.key(arguments[1])
    source = call.key(arguments[2])
    return replies.integer(await sorted_sets.store_range(call, target, source, chosen))


_ZRANGE_OPTIONS: Final = (_BY_SCORE, _BY_NAME, _REVERSE, _LIMIT, _WITH_SCORES)
_SCORE_RANGE_OPTIONS: Final = (_LIMIT, _WITH_SCORES)


# Combinations.


def _parse_combination(
    call: Call, arguments: list[bytes], operator: Operator, stores: bool
) -> tuple[sorted_sets.Combination, bool]:
    """Parse `numkeys key [key …] [option …]`. Returns the combination, and whether WITHSCORES is given."""
    keys = [call.key(name) for name in counted_keys(arguments, 1 + stores)]
    known = [] if operator is Operator.DIFFERENCE else [b"WEIGHTS", b"AGGREGATE"]
    known += [] if stores else [b"WITHSCORES"]
    how = sorted_sets.Combination(keys, [1.0] * len(keys), operator)
    with_scores = False
    at = 2 + stores + len(keys)
    while at < len(arguments):
        name = arguments[at].upper()
        at += 1
        if name not in known:
            raise CallerError(f"syntax error near '{arguments[at - 1][:32].decode('latin-1')}'")
        if name == b"WITHSCORES":
            with_scores = True
        elif name == b"AGGREGATE" and at < len(arguments) and arguments[at].upper() in _AGGREGATES:
            how = how._replace(aggregate=_AGGREGATES[arguments[at].upper()])
            at += 1
        elif name == b"WEIGHTS" and at + len(keys) <= len(arguments):
            weights = [parse_score(text, "weight value is not a float") for text in arguments[at : at + len(keys)]]
            how = how._replace(weights=weights)
            at += len(keys)
        else:
            raise CallerError(
                "syntax error; WEIGHTS needs one weight for each key, and AGGREGATE needs SUM, MIN or MAX"
            )
    return how, with_scores


def _combine_command(name: str, operator: Operator, summary: str, example: str = "") -> Command:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        how, with_scores = _parse_combination(call, arguments, operator, stores=False)
        entries = await slices.sort_in_steps(call, await sorted_sets.combine_sorted_sets(call, how))
        return await _members_reply(call, entries, with_scores)

    return on_keys(name, run, 3, USUAL_ARGUMENTS_MAX, summary, READ, _GROUP, (2, 2, 1), count_at=1, example=example)


def _store_command(name: str, operator: Operator, summary: str, example: str = "") -> Command:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        how, _ = _parse_combination(call, arguments, operator, stores=True)
        return replies.integer(await sorted_sets.store_combined(call, call.key(arguments[1]), how))

    return on_keys(
        name,
        run,
        4,
        USUAL_ARGUMENTS_MAX,
        summary,
        WRITE,
        _GROUP,
        (1, 1, 1),
        count_at=2,
        sources=slice(1, None),
        events=stores("z", name.encode()),
        grows=True,
        example=example,
    )


_ANY_COUNT: Final = USUAL_ARGUMENTS_MAX
_zrandmember: Final = random_member_command(SORTED_SET, b"WITHSCORES", replies.double)
_zscan: Final = scan_command(SORTED_SET, replies.double)
_zintercard: Final = intercard_command(sorted_sets.COMBINABLE_KINDS)


def _events_of_zadd(arguments: Sequence[bytes]) -> Events:
    return writes("z", b"zincr" if b"INCR" in map(bytes.upper, arguments[2:-2]) else b"zadd")


COMMANDS = [
    # ZADD's members are picked from the end, because its options come first. Taking an option for a member is harmless.
    on_key(
        "zadd",
        zadd,
        4,
        BULK_ARGUMENTS_MAX,
        "Give members of a sorted set a score",
        WRITE,
        _GROUP,
        order=(SETS_SCORES, slice(None, 2, -2)),
        is_short=True,
        events=_events_of_zadd,
        grows=True,
        example="$z GT 2 m",
    ),
    on_key(
        "zincrby",
        zincrby,
        4,
        4,
        "Add to a member's score",
        WRITE,
        _GROUP,
        order=(SETS_SCORES, slice(3, None)),
        events=writes("z", b"zincr"),
        grows=True,
        example="$z 1 m",
    ),
    on_key(
        "zrem",
        remove_command(SORTED_SET),
        3,
        BULK_ARGUMENTS_MAX,
        "Remove members of a sorted set",
        WRITE,
        _GROUP,
        order=(REMOVES_SCORES, slice(2, None)),
        is_short=True,
        events=removes("z", b"zrem"),
        example="$z m",
    ),
    on_key("zscore", zscore, 3, 3, "The score of a member", READ, _GROUP, is_short=True, example="$z m"),
    on_key("zmscore", zmscore, 3, _ANY_COUNT, "The scores of several members", READ, _GROUP),
    on_key("zcard", count_command(SORTED_SET), 2, 2, "How many members a sorted set has", READ, _GROUP),
    on_key("zrank", zrank, 3, 4, "The rank of a member, from the lowest score", READ, _GROUP, example="$z m"),
    on_key(
        "zrevrank",
        partial(zrank, reverse=True),
        3,
        4,
        "The rank of a member, from the highest score",
        READ,
        _GROUP,
        example="$z m",
    ),
    on_key("zrandmember", _zrandmember, 2, 4, "Random members of a sorted set", READ, _GROUP),
    on_key("zscan", _zscan, 3, _ANY_COUNT, "A page of members with their scores", READ, _GROUP),
    on_key(
        "zpopmin",
        zpop,
        2,
        3,
        "Take the members with the lowest scores",
        WRITE,
        _GROUP,
        pops=Pops.REQUEUED,
        events=removes("z", b"zpopmin"),
        example="$z",
    ),
    on_key(
        "zpopmax",
        partial(zpop, highest=True),
        2,
        3,
        "Take the members with the highest scores",
        WRITE,
        _GROUP,
        pops=Pops.REQUEUED,
        events=removes("z", b"zpopmax"),
        example="$z",
    ),
    on_keys(
        "zmpop",
        zmpop,
        4,
        _ANY_COUNT,
        "Take members of the first sorted set that has any",
        WRITE,
        _GROUP,
        (2, 2, 1),
        1,
        pops=Pops.REQUEUED,
        events=pops_from_named_end(1),
        example="1 $z MIN",
    ),
    _range_command("zrange", "Members in a range of ranks, scores or names", _ZRANGE_OPTIONS),
    _range_command("zrevrange", "Members in a range of ranks, the highest first", (_WITH_SCORES,), (_REVERSE,)),
    _range_command("zrangebyscore", "Members in a range of scores", _SCORE_RANGE_OPTIONS, (_BY_SCORE,)),
    _range_command(
        "zrevrangebyscore",
        "Members in a range of scores, the highest first",
        _SCORE_RANGE_OPTIONS,
        (_BY_SCORE, _REVERSE),
    ),
    _range_command("zrangebylex", "Members in a range of names", (_LIMIT,), (_BY_NAME,)),
    _range_command("zrevrangebylex", "Members in a range of names, the last first", (_LIMIT,), (_BY_NAME, _REVERSE)),
    on_key("zcount", _make_count_command(_BY_SCORE), 4, 4, "How many members have a score in this range", READ, _GROUP),
    on_key(
        "zlexcount", _make_count_command(_BY_NAME), 4, 4, "How many members have a name in this range", READ, _GROUP
    ),
    on_keys(
        "zrangestore",
        zrangestore,
        5,
        USUAL_ARGUMENTS_MAX,
        "Store a range of members",
        WRITE,
        _GROUP,
        (1, 2, 1),
        sources=slice(1, None),
        events=stores("z", b"zrangestore"),
        grows=True,
        example="$to $z 0 1",
    ),
    on_key(
        "zremrangebyrank",
        _make_remove_range_command(),
        4,
        4,
        "Remove members in a range of ranks",
        WRITE,
        _GROUP,
        events=removes("z", b"zremrangebyrank"),
        example="$z 0 1",
    ),
    on_key(
        "zremrangebyscore",
        _make_remove_range_command(_BY_SCORE),
        4,
        4,
        "Remove members in a range of scores",
        WRITE,
        _GROUP,
        events=removes("z", b"zremrangebyscore"),
        example="$z 0 1",
    ),
    on_key(
        "zremrangebylex",
        _make_remove_range_command(_BY_NAME),
        4,
        4,
        "Remove members in a range of names",
        WRITE,
        _GROUP,
        events=removes("z", b"zremrangebylex"),
        example="$z - +",
    ),
    _combine_command("zunion", Operator.UNION, "The union of sorted sets", example="2 $z $to"),
    _combine_command("zinter", Operator.INTERSECTION, "The intersection of sorted sets"),
    _combine_command("zdiff", Operator.DIFFERENCE, "The difference of sorted sets"),
    on_keys(
        "zintercard",
        _zintercard,
        3,
        _ANY_COUNT,
        "The size of the intersection of sorted sets",
        READ,
        _GROUP,
        (2, 2, 1),
        1,
    ),
    _store_command("zunionstore", Operator.UNION, "Store the union of sorted sets", example="$to 1 $z"),
    _store_command("zinterstore", Operator.INTERSECTION, "Store the intersection of sorted sets", example="$to 1 $z"),
    _store_command("zdiffstore", Operator.DIFFERENCE, "Store the difference of sorted sets", example="$to 1 $z"),
]
