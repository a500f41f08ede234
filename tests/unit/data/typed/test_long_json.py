"""Parsing JSON in steps gives the same result as `json`."""

import json
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.steps import finished
from quorate.data.typed import long_json
from tests.support.project.sampling import examples

texts = st.text('a"\\,]}é\udcff', max_size=3)
json_documents = st.recursive(
    texts | st.integers() | st.none(), lambda inner: st.lists(inner) | st.dictionaries(texts, inner), max_leaves=8
)


def decode_or_error(decode: Any, data: bytes) -> Any:
    try:
        return decode(data)
    except ValueError:
        return ValueError


@pytest.mark.extended
@examples(30)
@given(
    json_documents,
    st.sampled_from([None, 1]),
    st.integers(0, 30),
    st.sampled_from([b"", b",", b"]", b'"', b":", b" 1"]),
)
def test_valid_and_invalid_text_is_parsed_like_the_json_module_does(
    document: Any, indent: int | None, at: int, damage: bytes
):
    data = json.dumps(document, indent=indent).encode()
    with patch.object(long_json, "_SHORT_BYTES", 0):
        assert json.loads(finished(long_json.encode_in_steps(document))) == document
        for given_data in (data, data[:at] + damage + data[at + 1 :], data + damage, data.decode().encode("utf-16")):
            in_steps = decode_or_error(lambda one: finished(long_json.decoded(one, 100)), given_data)
            assert in_steps == decode_or_error(json.loads, given_data)


def test_long_json_is_parsed_in_many_steps_unless_it_has_too_many_items():
    document = {"entries": [[str(number), ["\udcff" * 20]] for number in range(3_000)]}
    assert len(list(long_json.encode_in_steps(document))) > 1
    assert len(list(long_json.decoded(json.dumps(document).encode(), 10))) > 10
    assert finished(long_json.decoded(json.dumps([0] * 200_000).encode(), 10)) == [0] * 11
