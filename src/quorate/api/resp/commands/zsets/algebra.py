"""Commands that combine sorted sets: ZUNION, ZINTER, ZDIFF, their STORE forms, and ZINTERCARD."""

from __future__ import annotations

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ, WRITE, Command
from quorate.api.resp.commands.collections import counting_common
from quorate.api.resp.commands.zsets import scores
from quorate.api.resp.options import counted_keys
from quorate.base.errors import CallerError
from quorate.data import slices
from quorate.data.types import sorted_sets
from quorate.data.types.algebra import Operator

_GROUP: Final = "sorted-set"
_AGGREGATES: Final[dict[bytes, sorted_sets.Aggregate]] = {b"SUM": sorted_sets.total, b"MIN": min, b"MAX": max}


def _parse(
    call: Call, arguments: list[bytes], operator: Operator, stores: bool
) -> tuple[sorted_sets.Combination, bool]:
    """Parse `numkeys key [key …] [option …]`. Returns the combination, and whether WITHSCORES is given."""
    keys = [call.key(name) for name in counted_keys(arguments, 1 + stores)]
    known = [] if operator is Operator.DIFFERENCE else [b"WEIGHTS", b"AGGREGATE"]
    known += [] if stores else [b"WITHSCORES"]
    how, with_scores, at = sorted_sets.Combination(keys, [1.0] * len(keys), operator), False, 2 + stores + len(keys)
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
            weights = [scores.score(text, "weight value is not a float") for text in arguments[at : at + len(keys)]]
            how = how._replace(weights=weights)
            at += len(keys)
        else:
            raise CallerError("syntax error; WEIGHTS needs one for each key, and AGGREGATE SUM, MIN or MAX")
    return how, with_scores


def _reader(name: str, operator: Operator, summary: str) -> Command:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        how, with_scores = _parse(call, arguments, operator, stores=False)
        entries = await slices.in_order(call, await sorted_sets.combined(call, how))
        return await scores.members(call, entries, with_scores)

    return on_keys(name, run, 3, ANY_NUMBER, summary, READ, _GROUP, (2, 2, 1), count_at=1)


def _writer(name: str, operator: Operator, summary: str) -> Command:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        how, _ = _parse(call, arguments, operator, stores=True)
        return replies.integer(await sorted_sets.store_combined(call, call.key(arguments[1]), how))

    return on_keys(name, run, 4, ANY_NUMBER, summary, WRITE, _GROUP, (1, 3, 2), count_at=2)


_ZINTERCARD: Final = "How many members all these sorted sets have"

COMMANDS = [
    _reader("zunion", Operator.UNION, "What any of these sorted sets has"),
    _reader("zinter", Operator.INTERSECTION, "What all these sorted sets have"),
    _reader("zdiff", Operator.DIFFERENCE, "What only the first of these sorted sets has"),
    on_keys(
        "zintercard", counting_common(sorted_sets.COMBINABLE), 3, ANY_NUMBER, _ZINTERCARD, READ, _GROUP, (2, 2, 1), 1
    ),
    _writer("zunionstore", Operator.UNION, "Store what any of these sorted sets has"),
    _writer("zinterstore", Operator.INTERSECTION, "Store what all these sorted sets have"),
    _writer("zdiffstore", Operator.DIFFERENCE, "Store what only the first sorted set has"),
]
