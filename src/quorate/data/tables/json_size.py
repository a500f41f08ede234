"""Estimates the cost of decoding JSON, which depends far more on the number of its values than on its length."""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.base.limits import KIB
from quorate.base.steps import Divided

_SLICE_BYTES: Final = 64 * KIB
_OBJECT_BYTES: Final = 184
_ARRAY_BYTES: Final = 64
_VALUE_BYTES: Final = 60
"""CPython's memory for a small dict, an empty list, and a short string together with its slot in a container."""


class JsonSize(NamedTuple):
    values: int
    """The number of commas outside strings, plus one. So {"N": "1"} counts as one value."""
    decoded_bytes: int
    """An estimate of the memory that the decoded JSON takes."""


def measured(text: bytes) -> Divided[JsonSize]:
    """Measure `text` in steps. It need not be valid JSON."""
    commas = objects = arrays = in_string = 0
    escape = b""
    for begin in range(0, len(text), _SLICE_BYTES):
        if begin:
            yield
        piece = escape + text[begin : begin + _SLICE_BYTES]
        if b"\\" in piece:
            piece = piece.replace(b"\\\\", b"").replace(b'\\"', b"")
        escape = b"\\" if piece.endswith(b"\\") else b""
        parts = piece.split(b'"')
        outside = b"".join(parts[in_string::2])
        in_string = (in_string + len(parts) - 1) % 2
        commas += outside.count(b",")
        objects += outside.count(b"{")
        arrays += outside.count(b"[")
    return JsonSize(commas + 1, len(text) + _VALUE_BYTES * commas + _OBJECT_BYTES * objects + _ARRAY_BYTES * arrays)
