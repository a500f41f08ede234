"""Encodes and applies the value of a `RESCORE` change, which computes a member's new score from its current one."""

from collections.abc import Callable
from math import isnan
from struct import Struct
from typing import Final

Aggregate = Callable[[float, float], float]


def number(value: float) -> float:
    """Replace NaN with 0, as Redis does when infinities cancel each other."""
    return 0.0 if isnan(value) else value


def total(one: float, other: float) -> float:
    """Add two scores. Infinities that cancel each other give 0."""
    return number(one + other)


_AGGREGATES: Final[tuple[Aggregate | None, ...]] = (None, total, min, max)
_RESCORE_STRUCT: Final = Struct(">dBd")


def encode(weight: float, aggregate: Aggregate | None = None, other: float = 0.0) -> bytes:
    """Encode a change that multiplies the score by `weight`. An `aggregate` then combines the product with `other`, and
    gives an absent member the score `other`."""
    return _RESCORE_STRUCT.pack(weight, _AGGREGATES.index(aggregate), other)


def is_valid(value: object) -> bool:
    if not isinstance(value, bytes) or len(value) != _RESCORE_STRUCT.size:
        return False
    weight, place, other = _RESCORE_STRUCT.unpack(value)
    return place < len(_AGGREGATES) and not isnan(weight) and not isnan(other)


def apply_rescore(value: bytes, score: float | None) -> float | None:
    """The score after the change `value`. For both `score` and the result, None means that the member is absent."""
    weight: float
    other: float
    weight, place, other = _RESCORE_STRUCT.unpack(value)
    aggregate = _AGGREGATES[place]
    if score is None:
        return None if aggregate is None else other
    score = number(weight * score)
    return score if aggregate is None else aggregate(score, other)
