"""Cuts a stream of bytes into frames.

A frame is a 4-byte big-endian length of the rest, the sender's monotonic time in milliseconds (a big-endian double),
and a body. Handshake frames have the same format, so the estimate of the sender's clock (`age`) starts with the first
one.

Invariants:
- A length is checked as soon as its four bytes arrive. Whatever length a peer declares, the reader buffers at most
  `limit_bytes` plus one chunk.
- Each byte is copied at most twice. Whole frames are sliced out of their chunk, and a frame that spans chunks grows in
  one bytearray.
- A bytearray is never resized after a body was sliced from it, because a logged traceback may keep that view alive.
"""

import struct
from collections.abc import Iterator
from typing import Final

from quorate.base.errors import PeerError
from quorate.base.limits import FRAME_BYTES_MAX

_HEADER_FORMAT: Final = struct.Struct(">Id")
_LENGTH_BYTES: Final = 4
_TIMESTAMP_BYTES: Final = _HEADER_FORMAT.size - _LENGTH_BYTES
HEADER_BYTES: Final = _HEADER_FORMAT.size
BODY_BYTES_MAX: Final = FRAME_BYTES_MAX - _TIMESTAMP_BYTES
"""The size of the largest body. The frame limit counts both the body and the timestamp."""
SENT_MS_MAX: Final = 1e15
"""The largest valid timestamp, about 30,000 years. The range check against it also rejects infinity and NaN."""

_VIEW_BYTES_MIN: Final = 8 * 1024
"""Smaller bodies are copied out of their chunk, which is faster than creating a memoryview."""

Body = bytes | bytearray | memoryview

_unpack_header: Final = _HEADER_FORMAT.unpack_from


def frame_header(body_bytes: int, sent_ms: float) -> bytes:
    """Return the 12-byte header for a body of `body_bytes` that is sent at the monotonic time `sent_ms`."""
    return _HEADER_FORMAT.pack(_TIMESTAMP_BYTES + body_bytes, sent_ms)


class FrameReader:
    """Cuts one stream into frames.

    `limit_bytes` bounds a frame's length. It is small until the peer is authenticated, and may change between two
    frames of the same chunk.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._partial_frame = bytearray()
        """The start of an incomplete frame."""

    def arriving_bytes(self) -> int:
        """Return the length of the incomplete frame, or 0 if there is none."""
        start = self._partial_frame[:_LENGTH_BYTES]
        return int.from_bytes(start, "big") if len(start) == _LENGTH_BYTES else 0

    def frames(self, chunk: bytes) -> Iterator[tuple[float, Body]]:
        """Yield (sent_ms, body) for each frame that `chunk` completes. Consume all of them before passing the next
        chunk.

        Raises `PeerError` on an invalid frame, after which the reader must not be used.
        """
        data: bytes | bytearray = chunk
        if self._partial_frame:
            data = self._partial_frame
            data += chunk
        at, size = 0, len(data)
        while size - at >= HEADER_BYTES:
            header: tuple[int, float] = _unpack_header(data, at)
            length, sent_ms = header
            if not _TIMESTAMP_BYTES < length <= self.limit_bytes:
                raise self._bad_length_error(length)
            if not 0.0 <= sent_ms <= SENT_MS_MAX:
                raise PeerError(f"a frame has the invalid send time {sent_ms!r} ms")
            end = at + _LENGTH_BYTES + length
            if end > size:
                break
            body = at + HEADER_BYTES
            yield sent_ms, data[body:end] if length < _VIEW_BYTES_MIN else memoryview(data)[body:end]
            at = end
        if at < size or self._partial_frame:
            self._keep_partial(data, at)

    def _keep_partial(self, data: bytes | bytearray, at: int) -> None:
        """Buffer the incomplete frame that starts at `at`, and check its length if that has arrived."""
        if data is not self._partial_frame:
            self._partial_frame = bytearray(memoryview(data)[at:])
        elif at:
            self._partial_frame = data[at:]
        if len(self._partial_frame) >= _LENGTH_BYTES:
            length = self.arriving_bytes()
            if not _TIMESTAMP_BYTES < length <= self.limit_bytes:
                raise self._bad_length_error(length)

    def _bad_length_error(self, length: int) -> PeerError:
        return PeerError(
            f"a frame declares {length} bytes, but must have {_TIMESTAMP_BYTES + 1} to {self.limit_bytes}. Check that "
            "only Quorate nodes connect to the peer port"
        )
