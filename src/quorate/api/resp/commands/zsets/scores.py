"""Parses scores and range bounds, and encodes members with scores, for the commands on sorted sets."""

from __future__ import annotations

import re
from collections.abc import Sequence
from math import inf
from typing import Final

from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call
from quorate.base.errors import CallerError
from quorate.base.numbers import number_of
from quorate.node.crdt.sorted_sets import Entry, Place

_INFINITIES: Final = {
    sign + name: value for name in (b"inf", b"infinity") for sign, value in ((b"", inf), (b"+", inf), (b"-", -inf))
}
_LONG_DECIMAL: Final = re.compile(rb"-?\d{200,309}(\.\d{0,300})?")
"""How printf's %f writes a huge score, such as DBL_MAX. It is longer than the numbers that `number_of` accepts."""


def score(text: bytes, problem: str = "value is not a valid float") -> float:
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


def score_place(text: bytes, high: bool) -> Place:
    """Parse the low or `high` bound of a range of scores. `5` is inclusive, and `(5` is exclusive."""
    exclusive = text.startswith(b"(")
    return Place(score(text[1:] if exclusive else text, "min or max is not a float"), exclusive != high)


def name_place(text: bytes, high: bool) -> Place:
    """Parse a bound of a range of names. `[a` is inclusive, `(a` is exclusive, and `-` and `+` are unbounded."""
    if text == b"-":
        return Place(b"", after=False)
    if text == b"+":
        return Place(None, after=True)
    if text[:1] not in (b"[", b"("):
        raise CallerError("min or max not valid string range item")
    return Place(text[1:], (text[:1] == b"(") != high)


async def members(call: Call, entries: list[Entry], with_scores: bool) -> bytes:
    """Encode members, optionally with their scores. A long list of `entries` is emptied."""
    if not with_scores:
        return await long_replies.array(call, entries, lambda entry: replies.bulk(entry[1]))
    return await long_replies.pairs(call, entries, lambda entry: b"".join(_pair(*entry, call.resp3)))


def flat(entries: Sequence[Entry], resp3: bool) -> bytes:
    """Encode one flat array, in which each member is followed by its score."""
    return replies.array([part for number, member in entries for part in _pair(number, member, resp3)])


def pairs(entries: Sequence[Entry], resp3: bool) -> bytes:
    """Encode an array of [member, score] arrays."""
    return replies.array([replies.array(_pair(number, member, resp3)) for number, member in entries])


def _pair(number: float, member: bytes, resp3: bool) -> tuple[bytes, bytes]:
    return replies.bulk(member), replies.double(number, resp3)
