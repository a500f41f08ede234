"""Terms sort as their values do, and any stored value can be indexed."""

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.versions.record import Sibling
from quorate.values.collections.members import Members
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.terms import shown_terms, term_of
from tests.support.project.sampling import examples

TEXT, NUMBER = Index("i", "a.b"), Index("i", "a.b", "number")
NUMBERS = (
    st.decimals(-(10**30), 10**30)
    | st.integers(-200, 200).map(Decimal)
    | st.floats(-1e300, 1e300).map(repr).map(Decimal)
)


def index_sort_key(index: Index, value: object, key: bytes) -> bytes:
    term = term_of(index, value if isinstance(value, bytes) else str(value).encode())
    assert term is not None
    return term + key


@examples(30)
@given(NUMBERS, NUMBERS, st.binary(max_size=2), st.binary(max_size=2))
def test_numeric_index_terms_sort_by_value_and_then_by_key(
    one: Decimal, other: Decimal, key: bytes, other_key: bytes
) -> None:
    assert (index_sort_key(NUMBER, one, key) < index_sort_key(NUMBER, other, other_key)) == (
        (one, key) < (other, other_key)
    )


@examples(30)
@given(*[st.lists(st.sampled_from([0, 1, 2, 255]), max_size=3).map(bytes)] * 4)
def test_text_index_terms_sort_by_bytes_and_then_by_key(one: bytes, other: bytes, key: bytes, other_key: bytes) -> None:
    assert (index_sort_key(TEXT, one, key) < index_sort_key(TEXT, other, other_key)) == (
        (one, key) < (other, other_key)
    )


@pytest.mark.parametrize(
    ("value", "text", "number"),
    [
        (b'{"a": {"b": "\\u00e9"}}', "é".encode(), None),
        (b'{"a": {"b": 1.50 }}', b"1.50", b"1.5"),
        (b'{"a": {"b": "-7"}}', b"-7", b"-7e0"),
        (b'{"a": {"b": true}}', b"true", None),
        (b'{"a": {"b": 1e99999999}}', b"1e99999999", None),
        (b'{"a": {"b": null}}', None, None),
        (b'{"a": {"b": [1, null, [2], {"c": 3}, 1]}}', b"1", b"1"),
        (b'{"a": {"b": []}}', None, None),
        (b'{"a": [{"b": 1}]}', None, None),
        (b'{"a": {"b": 1200}}', b"1200", b"1.2e3"),
        (b'{"a": {"b": 7}}', b"7", b"07"),
        (b'{"a": {"b": "\\ud800"}}', None, None),
        (b'{"a": {"b": "\xff"}}', None, None),
        (b'{"a": 1, "\xff": 2}', None, None),
        pytest.param(b'{"a":' + b"[" * 100_000, None, None, id="deep"),
        (b"", None, None),
    ],
)
def test_a_json_field_is_indexed_only_under_its_valid_scalars_of_the_index_type(
    value: bytes, text: bytes | None, number: bytes | None
) -> None:
    for index, expected in ((TEXT, text), (NUMBER, number)):
        terms = shown_terms(index, [Sibling(1, 1, 0, value)], Members())
        assert terms == (set() if expected is None else {term_of(index, expected)})
