"""Codecs: how each kind of object is stored, and that it is read back unchanged."""

import pickle
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError, PeerError, SiblingsError
from quorate.client.values import Got, decode_value, encode_value, got_of_reply, merged_value
from tests.support.project.sampling import examples

json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(codec="utf-8")),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(st.characters(codec="utf-8")), inner, max_size=3)
    ),
    max_leaves=8,
)


@pytest.mark.extended
@examples(30)
@given(json_values)
def test_json_values_round_trip_unchanged(value: Any) -> None:
    data, kind = encode_value(value, None, None)
    assert isinstance(data, bytes)
    assert decode_value(data, kind, None) == value


@examples(30)
@given(st.binary())
def test_bytes_are_stored_unchanged(value: bytes) -> None:
    assert encode_value(value, None, None) == (value, "")
    assert decode_value(value, "", None) == value
    assert decode_value(value, "application/octet-stream", None) == value
    assert decode_value(value, "image/png", None) == value


def test_each_kind_of_value_gets_its_content_type() -> None:
    assert encode_value("Käse", None, None) == ("Käse".encode(), "text/plain; charset=utf-8")
    assert encode_value({"a": 1}, None, None) == (b'{"a":1}', "application/json")
    assert encode_value({"a": 1}, "application/vnd.cart+json", None) == (b'{"a":1}', "application/vnd.cart+json")
    assert decode_value(b'{"a":1}', "application/vnd.cart+json", None) == {"a": 1}
    assert decode_value(b"[1]", "Application/JSON; charset=utf-8", None) == [1]
    assert decode_value("é".encode("latin-1"), 'text/plain; charset="iso-8859-1"', None) == "é"
    assert encode_value(b"\x89PNG", "image/png", None) == (b"\x89PNG", "image/png")


@pytest.mark.parametrize(
    "value",
    [
        *(float("nan"), {"a": float("inf")}, object(), {1, 2}, {"a": object()}, "\ud800", ["\ud800"]),
        *({1: "a"}, {None: "a"}, {"a": [({"b": 1}, {2.5: "a"})]}),
    ],
)
def test_a_value_that_cannot_be_stored_is_refused_rather_than_changed(value: Any) -> None:
    with pytest.raises(CallerError):
        encode_value(value, None, None)


def test_a_list_that_contains_itself_is_refused() -> None:
    endless: list[Any] = []
    endless.append(endless)
    with pytest.raises(CallerError):
        encode_value(endless, None, None)


@pytest.mark.parametrize("content_type", ["a\r\nb", "x" * 128, "text/ä"])
def test_a_bad_content_type_is_refused(content_type: str) -> None:
    with pytest.raises(CallerError, match="content type"):
        encode_value(b"", content_type, None)


@pytest.mark.parametrize(
    ("data", "content_type"),
    [
        (b"{", "application/json"),
        (b"\xff", "text/plain"),
        (b"a", "text/plain; charset=klingon"),
        (b"[" * 99_999, "application/json"),
    ],
)
def test_bytes_that_do_not_match_their_content_type_are_reported(data: bytes, content_type: str) -> None:
    with pytest.raises(CallerError, match="not valid"):
        decode_value(data, content_type, None)


class PickleCodec:
    def encode(self, value: Any) -> tuple[bytes, str]:
        return pickle.dumps(value), "application/x-pickle"

    def decode(self, data: bytes, content_type: str) -> Any:
        assert content_type == "application/x-pickle"
        return pickle.loads(data)


def test_a_custom_codec_replaces_the_default() -> None:
    data, kind = encode_value({1, 2}, None, PickleCodec())
    assert decode_value(data, kind, PickleCodec()) == {1, 2}


def sibling_rows(*values: bytes) -> list[Any]:
    return [[value, b"application/json", 1_700_000_000_123, 0] for value in values]


def test_a_get_result_can_hold_zero_one_or_several_values() -> None:
    nothing, one, two = (
        got_of_reply([b"ctx", sibling_rows(*values)], None) for values in ([], [b"0"], [b"[1]", b"[2]"])
    )
    assert not nothing and nothing.value is None and nothing.siblings == [] and nothing.context == "ctx"
    assert one and one.value == 0, "a falsy value is a value"
    assert two and len(two) == 2
    with pytest.raises(SiblingsError, match="2 concurrent values"):
        _ = two.value
    assert [sibling.value for sibling in two.siblings] == [[1], [2]]
    assert one.siblings[0].last_modified.isoformat() == "2023-11-14T22:13:20.123000+00:00"
    assert one.siblings[0].data == b"0" and one.siblings[0].content_type == "application/json"


def test_a_get_result_can_be_pickled() -> None:
    two = pickle.loads(pickle.dumps(got_of_reply([b"ctx", sibling_rows(b"[1]", b"[2]")], None)))
    assert (two.context, [sibling.value for sibling in two.siblings]) == ("ctx", [[1], [2]])
    assert pickle.loads(pickle.dumps(two.siblings[1])).value == [2]


def test_a_get_result_can_merge_its_siblings() -> None:
    two: Got = got_of_reply([b"ctx", sibling_rows(b"[1]", b"[2]")], None)
    assert merged_value(two, lambda a, b: a + b) == [1, 2]
    with pytest.raises(SiblingsError):
        merged_value(two, None)
    assert merged_value(got_of_reply([b"ctx", sibling_rows(b"7")], None), None) == 7
    assert merged_value(got_of_reply([b"ctx", []], None), None) is None


@pytest.mark.parametrize(
    "reply",
    [
        [],
        [b"c"],
        [b"c", 5],
        [b"c", [5]],
        [b"c", [[b"v", b"t", 1]]],
        [b"c", [[None, b"t", 1, 0]]],
        [None, []],
        [b"\xff", []],
        [b"c", [[b"v", b"t", b"1", 0]]],
        [b"c", [[b"v", b"t", 1, None]]],
    ],
)
def test_a_malformed_reply_is_reported_as_the_nodes_error(reply: list[Any]) -> None:
    with pytest.raises(PeerError):
        got_of_reply(reply, None)
