"""Decides whether a text index answers a range of numbers wrongly.

A text index orders 10 before 9. It is right for numbers of one length, such as years, so a query is refused only if a
stored number proves it wrong. A JSON string is text, whatever it spells. A hash's field has no type, so it counts as a
number, unless the query says otherwise or its bounds look like prefixes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from quorate.base.errors import CallerError
from quorate.base.numbers import Number, number_of
from quorate.dynamo.versions.record import Sibling
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.item_keys import PART_END
from quorate.values.indexes.terms import raw_fields


class NumericRange(NamedTuple):
    """The bounds of a query on a text index, each of which is a number or absent."""

    declared: Index
    low: Number | None
    high: Number | None
    has_one_length: bool
    """True for two natural numbers of one length. Only a sign or padding can then hide a number between them."""
    hashes_hold_text: bool

    def contains(self, number: Number) -> bool:
        return (self.low is None or self.low <= number) and (self.high is None or number < self.high)

    def is_number(self, term: bytes, siblings: Sequence[Sibling]) -> bool:
        """True if a key that is indexed under `term` holds it as a JSON literal, or in a hash that may hold numbers."""
        fields = raw_fields(self.declared, siblings)
        return term.removesuffix(PART_END) in fields if fields else not self.hashes_hold_text

    def refusal(self, verb: str, term: bytes, siblings: Sequence[Sibling]) -> CallerError:
        message = (
            f"index '{self.declared.name}' is a text index, so it would {verb} the number "
            f'{term.removesuffix(PART_END)[:32].decode(errors="replace")}. Drop it, and create it with type="number", '
            "or --type number"
        )
        if not raw_fields(self.declared, siblings):
            message += ". To compare text, pass strings as the bounds in Python, or use --text, text=true or TEXT"
        return CallerError(message)


def numeric_range(index: Index, start: bytes | None, stop: bytes | None, hashes_hold_text: bool) -> NumericRange | None:
    """Return the range of a query if it has numeric bounds although the index is a text index."""
    bounds = [bound for bound in (start, stop) if bound is not None]
    if index.type != "text" or not bounds or any(number_of(bound) is None for bound in bounds):
        return None
    are_natural = all(bound.isdigit() and bound[:1] != b"0" for bound in bounds)
    has_one_length = are_natural and len(start or b"") == len(stop or b"")
    return NumericRange(index, number_of(start or b""), number_of(stop or b""), has_one_length, hashes_hold_text)


def are_prefixes(start: bytes | None, stop: bytes | None, terms: Sequence[bytes]) -> bool:
    """True if a query has found only values that are well longer than its bounds, as with postcodes from 1 to 3. One
    more digit is enough if the bounds are neighbours, as for those that begin with 1011."""
    low, high = number_of(start or b""), number_of(stop or b"")
    more_digits = 1 if isinstance(low, int) and high == low + 1 else 2
    length_min = max(len(start or b""), len(stop or b"")) + more_digits
    return bool(terms) and all(len(term.removesuffix(PART_END)) >= length_min for term in terms)


def number_in(term: bytes) -> Number | None:
    """The number that a term of a text index spells, if any."""
    return number_of(term.removesuffix(PART_END))
