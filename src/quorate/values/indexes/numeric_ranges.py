"""Notices a range of numbers that a text index would answer wrongly.

A text index orders 10 before 9. It is right for numbers of one length, such as years, so a query is refused only if a
stored JSON number proves it wrong. A JSON string or a hash's field is text, whatever it spells.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from quorate.base.errors import CallerError
from quorate.base.numbers import number_of
from quorate.dynamo.versions.record import Sibling
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.terms import raw_fields


class NumericRange(NamedTuple):
    """The bounds of a query on a text index, each of which is a number or absent."""

    declared: Index
    start: bytes | None
    stop: bytes | None

    def check(self, siblings: Sequence[Sibling]) -> bool:
        """Raise `CallerError` if a value's number is in the range as text but not as a number, or the reverse. Returns
        False if the value has no number."""
        has_number = False
        for text in raw_fields(self.declared, siblings):
            if number_of(text) is None:
                continue
            has_number = True
            as_text = (self.start is None or self.start <= text) and (self.stop is None or text < self.stop)
            as_number = (self.start is None or not _is_less(text, self.start)) and (
                self.stop is None or _is_less(text, self.stop)
            )
            if as_text != as_number:
                raise CallerError(
                    f"index '{self.declared.name}' is a text index, so it would {'include' if as_text else 'miss'} the "
                    f'number {text[:32].decode()}. Drop it, and create it with type="number", or --type number'
                )
        return has_number


def numeric_range(index: Index, start: bytes | None, stop: bytes | None) -> NumericRange | None:
    """Return the range of a query if it has numeric bounds although the index is a text index."""
    bounds = [bound for bound in (start, stop) if bound is not None]
    is_numeric = index.type == "text" and bounds and all(number_of(bound) is not None for bound in bounds)
    return NumericRange(index, start, stop) if is_numeric else None


def _is_less(one: bytes, other: bytes) -> bool:
    return (number_of(one) or 0) < (number_of(other) or 0)
