"""Compresses frames between regions, where bandwidth is scarce and often billed.

A compressed body starts with zlib's header byte, which no list of messages starts with. So the receiver needs no flag,
and the sender can skip bodies that are small or do not shrink.
"""

import zlib
from typing import Final

from quorate.base.errors import PeerError
from quorate.net.framing import BODY_BYTES_MAX, Body

COMPRESSED_MARKER: Final = 0x78
"""The first byte of a compressed body. In msgpack it would be the integer 120, which is not a list."""
_ZLIB_LEVEL: Final = 1
_COMPRESSIBLE_BYTES_MIN: Final = 256
_SIZE_FRACTION_MAX: Final = 0.9
"""A body is sent uncompressed unless it shrinks to this fraction of its size."""
_FRAMES_TO_SKIP: Final = 31
"""After a body that compresses badly, skip compression for this many bodies, to save processor time."""


class Compressor:
    """Compresses the bodies that one side of a connection sends."""

    __slots__ = ("_frames_skipped",)

    def __init__(self) -> None:
        self._frames_skipped = 0

    def shrink(self, body: bytes) -> bytes:
        """Return `body`, compressed if that saves enough."""
        if len(body) < _COMPRESSIBLE_BYTES_MIN:
            return body
        if self._frames_skipped:
            self._frames_skipped -= 1
            return body
        small = zlib.compress(body, _ZLIB_LEVEL)
        if len(small) <= _SIZE_FRACTION_MAX * len(body):
            return small
        self._frames_skipped = _FRAMES_TO_SKIP
        return body


def decompress(body: Body) -> bytes:
    """Decompress `body`. Raises `PeerError` if it is invalid, or expands to more than a frame may hold."""
    stream = zlib.decompressobj()
    try:
        whole = stream.decompress(body, BODY_BYTES_MAX)
    except zlib.error as error:
        raise PeerError(f"a peer sent a frame that cannot be decompressed: {error}") from error
    if not stream.eof or stream.unused_data or not whole:
        raise PeerError("a peer sent a compressed frame that is truncated or too large")
    return whole
