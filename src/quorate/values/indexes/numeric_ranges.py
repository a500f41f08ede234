"""Decides whether a text index answers a range of numbers wrongly.

A text index orders 10 before 9. It is right for numbers of one length, such as years, so a query is refused only if a
stored number proves it wrong. A JSON string is text, whatever it spells. A hash's field has no type, and a range of
postcodes from 1 to 3 is right as text. So if text and numbers would give different results, the query must say which it
means.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.base.numbers import Number, number_of
from quorate.dynamo.versions.record import Sibling
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.item_keys import PART_END
from quorate.values.indexes.terms import raw_fields

_REMEDY: Final = (
    'Drop it, and create it with type="number", or --type number. To compare text, use --text, text=true or TEXT. '
    'In Python, pass strings as the bounds, or start="" for all keys'
)


class NumericRange(NamedTuple):
    """The bounds of a query on a text index, each of which is a number or absent."""

    declared: Index
    low: Number | None
    high: Number | None
    has_one_length: bool
    """True for two natural numbers of one length. Only a sign or padding can then hide a number between them."""
    hashes_hold_numbers: bool
    """True if the query shows that it means numbers, also in the fields of hashes."""

    def contains(self, number: Number) -> bool:
        return (self.low is None or self.low <= number) and (self.high is None or number < self.high)

    def is_number(self, term: bytes, siblings: Sequence[Sibling]) -> bool:
        """True if a key that is indexed under `term` holds it as a JSON literal, or in a hash."""
        fields = raw_fields(self.declared, siblings)
        return term.removesuffix(PART_END) in fields if fields else True

    def may_sort(self, siblings: Sequence[Sibling]) -> bool:
        """False for a hash whose digits may be meant as text."""
        return self.hashes_hold_numbers or bool(raw_fields(self.declared, siblings))

    def refusal(self, verb: str, term: bytes) -> CallerError:
        number = term.removesuffix(PART_END)[:32].decode(errors="replace")
        return CallerError(
            f"index '{self.declared.name}' is a text index, so it would {verb} the number {number}. {_REMEDY}"
        )

    def refusal_of_large_index(self) -> CallerError:
        return CallerError(
            f"index '{self.declared.name}' is a text index, and too large to check that it misplaces no number. Give "
            f"two bounds with equally many digits, or change the index. {_REMEDY}"
        )


def numeric_range(
    index: Index, start: bytes | None, stop: bytes | None, as_text: bool, as_numbers: bool
) -> NumericRange | None:
    """Return the range of a query if it may mean numbers although the index is a text index."""
    bounds = [bound for bound in (start, stop) if bound is not None]
    if index.type != "text" or any(number_of(bound) is None for bound in bounds):
        return None
    is_empty_as_text = start is not None and stop is not None and start > stop
    if as_text and not is_empty_as_text:
        return None
    are_natural = all(bound.isdigit() and bound[:1] != b"0" for bound in bounds)
    has_one_length = are_natural and len(start or b"") == len(stop or b"") > 0
    means_numbers = as_numbers or is_empty_as_text
    return NumericRange(index, number_of(start or b""), number_of(stop or b""), has_one_length, means_numbers)


def number_in(term: bytes) -> Number | None:
    """The number that a term of a text index spells, if any."""
    return number_of(term.removesuffix(PART_END))
