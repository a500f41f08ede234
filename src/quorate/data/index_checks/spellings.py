"""Finds the other spellings under which a text index lists a query's values.

The number 25 may be stored as 25.0. The text 10115 is stored as "10115" by Python's maps, which quote a string that
looks like JSON. Terms are a stored format, so a query reads these parts of the index too.
"""

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import Final, NamedTuple

from quorate.base.numbers import Number, number_of, text_of
from quorate.dynamo.versions.record import Sibling
from quorate.interface.index_queries import IndexRange
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.item_keys import PART_END
from quorate.values.indexes.numeric_ranges import number_in
from quorate.values.indexes.terms import raw_fields

_JSON_NUMBER: Final = re.compile(rb"-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?")
_START_OF_NUMBER: Final = re.compile(rb"-?\d*(\.\d*)?([eE][+-]?\d*)?")
_FIRST_NUMBER: Final = b"-"
_AFTER_NUMBERS: Final = b":"
_JSON_WORDS: Final = (b"true", b"false", b"null")
_TRAILING_ZEROS_MAX: Final = 40
_EXPONENT_MAX: Final = 400

Matches = Callable[[bytes, Sequence[Sibling]], bool]
"""Decides whether a key that is indexed under a term, and has these siblings, belongs in the result."""


class Part(NamedTuple):
    """A range of the index that a query reads. A query's parts do not overlap."""

    span: IndexRange
    matches: Matches = lambda term, siblings: True


def span_of_term(term: bytes, reverse: bool = False) -> IndexRange:
    return IndexRange(term, term[:-1] + bytes([term[-1] + 1]), reverse)


def parts_for_value(index: Index, span: IndexRange, value: bytes, as_text: bool, as_number: bool) -> list[Part]:
    """Return the parts of a query for `value`, whose own term is `span`."""
    is_number = _JSON_NUMBER.fullmatch(value) is not None
    parts = [Part(span)]
    if value in _JSON_WORDS or is_number:
        parts.append(Part(span_of_term(b'"%b"%b' % (value, PART_END)), partial(_is_in_hash, index)))
    number = number_of(value) if is_number and not as_text else None
    if number is not None and abs(Decimal(number).adjusted()) <= _EXPONENT_MAX:
        spans = _spans_of_number(number)
        parts = [part for part in parts if not any(one.contains(part.span.begin) for one in spans)]
        parts += [Part(one, partial(_is_same_number, index, value, as_number)) for one in spans]
    return parts


def _spans_of_number(number: Number) -> list[IndexRange]:
    """Return where the usual spellings of a number are: the shortest, those with more zeros, and Python's."""
    shortest = text_of(number)
    is_whole = b"." not in shortest
    decimal = shortest + b".0" * is_whole
    spans = [IndexRange(decimal + PART_END, span_of_term(decimal + b"0" * _TRAILING_ZEROS_MAX + PART_END).end)]
    if is_whole:
        spans.append(span_of_term(shortest + PART_END))
    if b"e" in (with_exponent := repr(float(number)).encode()):
        spans.append(span_of_term(with_exponent + PART_END))
    return spans


def _is_same_number(index: Index, value: bytes, as_number: bool, term: bytes, siblings: Sequence[Sibling]) -> bool:
    """A hash's field has no type, and the version 1.10 is not 1.1. So it is a number only if the query says so."""
    text = term.removesuffix(PART_END)
    if text == value:
        return True
    fields = raw_fields(index, siblings)
    return number_in(term) == number_of(value) and (text in fields if fields else as_number)


def _is_in_hash(index: Index, term: bytes, siblings: Sequence[Sibling]) -> bool:
    return not raw_fields(index, siblings)


def parts_for_range(index: Index, span: IndexRange, start: bytes | None, stop: bytes | None) -> list[Part]:
    """Return the parts of a query from `start` to `stop`, whose own terms are `span`."""
    low, high = max(start or b"", _FIRST_NUMBER), min(stop or _AFTER_NUMBERS, _AFTER_NUMBERS)
    has_quoted_bound = any(bound and bound.startswith(b'"') for bound in (start, stop))
    if has_quoted_bound or low >= high or not _START_OF_NUMBER.fullmatch(_common_prefix(low, high)):
        return [Part(span)]

    def matches(term: bytes, siblings: Sequence[Sibling]) -> bool:
        return span.contains(without_quotes(index, term, siblings))

    if span.contains(b'"'):
        return [Part(span, matches)]
    # The closing quote sorts after a space, so cut each bound where a number must end. `matches` drops what that adds.
    first, last = [re.split(rb"[\x00-\x22]", bound)[0] for bound in (low, high)]
    return [Part(IndexRange(b'"' + first, b'"' + last + b"#"), matches), Part(span)]


def _common_prefix(one: bytes, other: bytes) -> bytes:
    length = min(len(one), len(other))
    return one[: next((at for at in range(length) if one[at] != other[at]), length)]


def without_quotes(index: Index, term: bytes, siblings: Sequence[Sibling]) -> bytes:
    """Return the term of the text that a hash's quoted number stands for. Any other term stays as it is."""
    text = term.removesuffix(PART_END)
    is_quoted = text[:1] == text[-1:] == b'"' and _JSON_NUMBER.fullmatch(text[1:-1])
    return text[1:-1] + PART_END if is_quoted and _is_in_hash(index, term, siblings) else term
