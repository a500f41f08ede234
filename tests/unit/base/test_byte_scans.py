"""The loops that replace methods of `bytes` give the same results as those methods."""

from hypothesis import example, given
from hypothesis import strategies as st

from quorate.base.byte_scans import DIGITS_MAX, decimal_in, index_of
from tests.support.project.sampling import examples

NUMBER_LIKE_BYTES = st.text("0123456789/:@-", max_size=22).map(str.encode)


@examples(30)
@given(NUMBER_LIKE_BYTES, st.integers(0, 30))
def test_a_byte_search_stops_at_its_limit(text: bytes, limit: int) -> None:
    assert index_of(text, ord(":"), limit) == text.find(b":", 0, limit)


@examples(30)
@given(NUMBER_LIKE_BYTES)
@example(b"9" * DIGITS_MAX)
@example(b"9" * (DIGITS_MAX + 1))
def test_only_digit_strings_within_the_range_parse_as_a_number(text: bytes) -> None:
    expected = int(text) if text.isdigit() and len(text) <= DIGITS_MAX else -1
    assert decimal_in(b"1" + text + b"1", 1, 1 + len(text)) == expected
