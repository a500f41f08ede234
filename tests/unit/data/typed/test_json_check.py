"""A value with a JSON content type must be JSON that clients can decode."""

import pytest

from quorate.data.typed.json_check import json_error


@pytest.mark.parametrize("kind", ["application/json", "Application/JSON; charset=utf-8", "application/problem+json"])
def test_only_valid_json_passes_as_json(kind):
    invalid = [b"", b'{"a":', b"1 2", b"NaN", b"{'a': 1}", b'"\xff"', b"[1,]", b"[" * 100_000]
    valid = [b"null", b" 1e999 ", '{"ü": []}'.encode(), b'"\\ud800"', b"\xef\xbb\xbf{}", b"9" * 100]
    assert [value for value in invalid + valid if json_error(value, kind)] == invalid


def test_other_content_types_are_not_checked():
    assert not any(json_error(b"{", kind) for kind in ("", "text/plain", "application/x-ndjson"))
