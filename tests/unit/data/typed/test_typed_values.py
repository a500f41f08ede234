"""Typed values as JSON: what was read can be written again."""

from base64 import b64encode
from typing import Any
from zlib import compress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate.base.hyperloglog import REGISTER_COUNT, registers_of
from quorate.base.steps import finished
from quorate.client.asynchronous_collections import decode_field, encode_field_value
from quorate.data.typed.typed_values import as_typed_put, siblings_of
from quorate.dynamo.requests import Collection, GetResult
from quorate.dynamo.versions.record_types import Context
from quorate.storage.element_types import Element
from quorate.values.elements.changes import ASSIGN, CLEAR, Change
from quorate.values.elements.elements import EXPIRY, HASH, HYPERLOGLOG, SET, SORTED_SET, encode_score
from quorate.values.elements.media_types import MEDIA_TYPES
from quorate.values.expiry.fields import assignments
from quorate.values.requests import ChangeElements, PutRequest
from tests.support.project.sampling import examples

ACTOR = 1 << 48
VALUES = {HASH: st.binary(), SET: st.none(), SORTED_SET: st.floats(allow_nan=False).map(encode_score)}


def make_get_result(kind: bytes, found: dict[bytes, Any]) -> GetResult:
    elements = [Element(kind + name, ACTOR, 7, 5 << 16, value) for name, value in sorted(found.items())]
    return GetResult(Context({ACTOR: 7}), [], Collection(tuple(elements), 0, 5 << 16))


def put_of(media_type: str, value: bytes, ttl_ms: int = -1) -> ChangeElements:
    return finished(as_typed_put(PutRequest(b"b", b"k", value, media_type, ttl_ms=ttl_ms), 1_000, uses_consensus=True))


@examples(30)
@given(st.sampled_from([HASH, SET, SORTED_SET]), st.data())
def test_a_value_that_was_read_can_be_written_back(kind: bytes, data: st.DataObject) -> None:
    found = data.draw(st.dictionaries(st.binary(), VALUES[kind], min_size=1, max_size=5))
    result = make_get_result(kind, found)
    (sibling,) = siblings_of(result)
    clear, *changes = put_of(sibling.content_type, sibling.value).changes
    assert clear.action == CLEAR
    assert result.collection is not None
    expected = list(assignments(result.collection.elements))
    assert sorted(changes, key=lambda change: change.name) == expected


@pytest.mark.extended
def test_a_hyperloglog_that_was_read_can_be_written_back() -> None:
    for elements, size_max in ((3, 120), (100_000, 12_000)):
        registers = registers_of(b"%d" % number for number in range(elements))
        (sibling,) = siblings_of(make_get_result(HYPERLOGLOG, {b"": registers}))
        assert put_of(sibling.content_type, sibling.value).changes[1] == Change(ASSIGN, HYPERLOGLOG, registers)
        assert msgspec.json.decode(sibling.value)["count"] == pytest.approx(elements, rel=0.03)
        assert len(sibling.value) < size_max


@pytest.mark.parametrize(
    "registers", [b"", bytes(REGISTER_COUNT - 1), bytes(REGISTER_COUNT * 100), b"\xff" * REGISTER_COUNT]
)
def test_an_invalid_hyperloglog_is_refused(registers: bytes) -> None:
    document = {"registers": b64encode(compress(registers)).decode()}
    with pytest.raises(CallerError, match="exactly as it was read"):
        put_of(MEDIA_TYPES[HYPERLOGLOG], msgspec.json.encode(document))


def test_a_typed_value_keeps_its_ttl() -> None:
    hash_type = MEDIA_TYPES[HASH]
    assert put_of(hash_type, b'{"a":1}', ttl_ms=500).changes[1:] == (
        Change(ASSIGN, HASH + b"a", b"1"),
        Change(ASSIGN, EXPIRY, 1_500),
    )
    assert put_of(hash_type, b'{"a":1}', ttl_ms=0).changes[-1] == Change(ASSIGN, EXPIRY, 0)
    assert len(put_of(hash_type, b'{"a":1}').changes) == 2, "the bucket's lifetime counts"


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (HASH, b"{"),
        (HYPERLOGLOG, b'"abc"'),
        (HYPERLOGLOG, b'{"registers": "a"}'),
        (HYPERLOGLOG, b'{"registers": 5}'),
        (HYPERLOGLOG, b'{"registers": "AAAA"}'),
        (HASH, b'["a"]'),
        (HASH, b'{"a": [1]}'),
        (HASH, b'{"a": true}'),
        (HASH, b'{"a": "\\ud800"}'),
        (SET, b'{"a": 1}'),
        (SET, b"[null]"),
        (SET, b'"' + b"x" * 70_000 + b'"'),
        (SORTED_SET, b'{"a": "high"}'),
        (SORTED_SET, b'{"a": NaN}'),
        (SORTED_SET, b"[" * 100_000),
    ],
)
def test_an_invalid_typed_value_is_refused(kind: bytes, value: bytes) -> None:
    with pytest.raises(CallerError):
        put_of(MEDIA_TYPES[kind], value)


json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(codec="utf-8")),
    lambda inner: st.lists(inner, max_size=3),
    max_leaves=4,
)


@examples(30)
@given(json_values | st.sampled_from(["3", "-", "007", "null", "NaN", "-Infinity", '"', " 1", "[", "1e5", "1" * 5_000]))
def test_map_values_round_trip_unchanged(value: Any) -> None:
    data = encode_field_value(None, value)
    assert decode_field(None, data) == value
    assert type(decode_field(None, data)) is type(value)


def test_a_field_that_spells_a_number_is_written_back_unchanged() -> None:
    texts = ["1.10", "1e5", "-0", " 1", "true ", "12e999", "12345678901234567.89"]
    numbers = ["7", "1.0", "1e-05", "0.00001", "20.29000000000000004"]
    for text, value in zip(texts + numbers, [*texts, *map(float, numbers)], strict=True):
        assert decode_field(None, text.encode()) == value
        assert encode_field_value(None, decode_field(None, text.encode())) == text.encode()
    assert decode_field(None, b'"1.10"') == "1.10"


def test_a_map_stores_text_and_numbers_as_redis_clients_expect_them() -> None:
    assert [encode_field_value(None, value) for value in ("red", 3, 0.5, {"a": 1})] == [
        b"red",
        b"3",
        b"0.5",
        b'{"a":1}',
    ]
    assert encode_field_value(None, "3") == b'"3"'
    with pytest.raises(CallerError, match="pass a codec"):
        encode_field_value(None, b"red")


def test_the_json_of_a_hash_is_readable() -> None:
    (sibling,) = siblings_of(make_get_result(HASH, {b"name": "Jürgen".encode(), b"visits": b"3"}))
    assert msgspec.json.decode(sibling.value) == {"name": "Jürgen", "visits": "3"}


def test_a_list_needs_a_bucket_without_conflicts() -> None:
    request = PutRequest(b"b", b"k", b"[]", "application/vnd.quorate.list+json")
    with pytest.raises(CallerError, match="lists need a conflicts=none bucket"):
        finished(as_typed_put(request, 1_000, uses_consensus=False))
