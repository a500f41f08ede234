"""Frames between regions are compressed, since the line is long and often paid for by the byte.

A compressed body begins as zlib's streams do, with a byte that no list of messages begins with. So the receiver needs
no flag, and either side may send bodies as they are: small ones, and those of values that are compressed already, which
cost time and save nothing.
"""

from __future__ import annotations

import zlib
from typing import Final

from quorate.base.errors import PeerError
from quorate.net.framing import BODY_BYTES_MAX, Body

COMPRESSED: Final = 0x78
"""The first byte. As the first of messages it would be the number 120."""
_LEVEL: Final = 1
_BYTES_MIN: Final = 256
_WORTH: Final = 0.9
"""A body that keeps more of its size is sent as it is …"""
_PASSED_OVER: Final = 31
"""… and so are as many after it."""


class Compressor:
    """For the bodies that one side of a connection sends."""

    __slots__ = ("_passed_over",)

    def __init__(self) -> None:
        self._passed_over = 0

    def shrink(self, body: bytes) -> bytes:
        """`body`, compressed if that is worth it."""
        if len(body) < _BYTES_MIN:
            return body
        if self._passed_over:
            self._passed_over -= 1
            return body
        small = zlib.compress(body, _LEVEL)
        if len(small) <= _WORTH * len(body):
            return small
        self._passed_over = _PASSED_OVER
        return body


def expanded(body: Body) -> bytes:
    """What was compressed; raises `PeerError` if it is more than a frame may hold, or nothing that was compressed."""
    stream = zlib.decompressobj()
    try:
        whole = stream.decompress(body, BODY_BYTES_MAX)
    except zlib.error as error:
        raise PeerError(f"a peer sent a frame that cannot be expanded: {error}") from error
    if not stream.eof or stream.unused_data or not whole:
        raise PeerError("a peer sent a compressed frame that is not whole, or too large")
    return whole
