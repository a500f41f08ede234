"""Measures JSON without decoding it. Its time and memory depend on the number of values far more than on its bytes."""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.base.limits import KIB
from quorate.base.steps import Divided

_SLICE_BYTES: Final = 64 * KIB
_OBJECT_BYTES: Final = 184
_ARRAY_BYTES: Final = 64
_VALUE_BYTES: Final = 60
"""What CPython takes for a small dict, for an empty list, and for a short string with its place in a container."""


class JsonSize(NamedTuple):
    values: int
    """Counted by the commas between them, so {"N": "1"} is one value."""
    decoded_bytes: int
    """An estimate of its memory."""


def measured(text: bytes) -> Divided[JsonSize]:
    """`text` need not be valid."""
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
