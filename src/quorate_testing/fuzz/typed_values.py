"""Generates wire values for msgspec types. Most are at the ends of their range, and a few are outside it."""

from collections.abc import Callable, Container
from typing import Any, Final

from msgspec import inspect

from quorate_testing.sim.base.random_streams import SeededRng

OUT_OF_RANGE_SHARE: Final = 0.02
"""Share of values that are out of range, or have the wrong type."""
PLAUSIBLE_SHARE: Final = 0.75
"""Share of fields that get a plausible value, if one is available for their name."""
INT_MIN, INT_MAX = -(2**63), 2**64 - 1
COLLECTION_LENGTH_MAX: Final = 40
MAX_LENGTH_SHARE: Final = 0.01
"""Share of values that have the maximum length."""
LENGTH_CAP: Final = 70_000
NO_VALUE: Final = object()

ValueForField = Callable[[str], Any]
"""Returns a plausible value for a field name, or `NO_VALUE`."""


class TypedValues:
    """Generates values from types. `named` supplies plausible values for known field names."""

    def __init__(self, rng: SeededRng, named: ValueForField, certain: Container[str] = ()) -> None:
        """The fields listed in `certain` always get their value from `named`."""
        self._rng = rng
        self._value_for_field = named
        self._always_named_fields = certain

    def message(self, kind: inspect.StructType) -> list[Any]:
        """Return a message of this type."""
        return [kind.tag, *(self.field(kind, place) for place in range(len(kind.fields)))]

    def field(self, kind: inspect.StructType, place: int) -> Any:
        """Return a value for one field of a message."""
        field = kind.fields[place]
        if field.name in self._always_named_fields or self._rng.chance(PLAUSIBLE_SHARE):
            value = self._value_for_field(field.name)
            if value is not NO_VALUE:
                return value
        return self.of(field.type)

    def of(self, kind: inspect.Type) -> Any:
        """Return a value of this type, or occasionally an invalid one."""
        if self._rng.chance(OUT_OF_RANGE_SHARE):
            return self._rng.choice([None, -1, 0, INT_MAX, b"", "", [], {}, b"\xff" * 9, [[]], True, 1.5])
        match kind:
            case inspect.IntType():
                return self._random_integer(kind)
            case inspect.BytesType():
                return self._rng.token_bytes(self._random_length(kind.min_length, kind.max_length))
            case inspect.StrType():
                return "é" * self._random_length(kind.min_length, kind.max_length)
            case inspect.BoolType():
                return self._rng.chance(0.5)
            case inspect.ListType() | inspect.VarTupleType():
                length = self._random_length(kind.min_length, kind.max_length)
                return [self.of(kind.item_type) for _ in range(min(length, COLLECTION_LENGTH_MAX))]
            case inspect.TupleType():
                return [self.of(item) for item in kind.item_types]
            case inspect.DictType():
                length = min(self._random_length(kind.min_length, kind.max_length), COLLECTION_LENGTH_MAX)
                return {self._random_dict_key(kind.key_type): self.of(kind.value_type) for _ in range(length)}
            case inspect.StructType():
                found = [self.field(kind, place) for place in range(len(kind.fields))]
                return found if kind.tag is None else [kind.tag, *found]
            case inspect.UnionType():
                return self.of(self._rng.choice(kind.types))
            case inspect.LiteralType():
                return self._rng.choice(kind.values)
            case _:
                return None

    def _random_dict_key(self, kind: inspect.Type) -> Any:
        """Return a value of this type that is hashable, and so can be a key of a dict."""
        value = self.of(kind)
        return 0 if isinstance(value, list | dict) else value

    def _random_integer(self, kind: inspect.IntType) -> int:
        low = INT_MIN if kind.ge is None else kind.ge
        high = INT_MAX if kind.le is None and kind.lt is None else kind.le if kind.lt is None else kind.lt - 1
        assert high is not None
        if self._rng.chance(OUT_OF_RANGE_SHARE):
            return min(max(self._rng.choice([low - 1, high + 1]), INT_MIN), INT_MAX)
        near = [low, low + 1, high, high - 1, 2, 3, 7, 1000, 2**16, 2**31, 2**47, 2**48 - 1, 2**48, 2**62, 2**63 - 1]
        return min(max(self._rng.choice(near), low), high)

    def _random_length(self, low: int | None, high: int | None) -> int:
        low, high = low or 0, LENGTH_CAP if high is None else min(high, LENGTH_CAP)
        if self._rng.chance(MAX_LENGTH_SHARE):
            return high
        return min(low + self._rng.choice([0, 0, 1, 2, 3, 8, COLLECTION_LENGTH_MAX]), high)
