"""Encodes latency histograms as text, in HdrHistogram's compressed V2 format, which all its libraries can read.

Values are microseconds with three significant digits. The counts of the buckets are ZigZag LEB128 numbers, and a
negative number stands for that many empty buckets.
"""

import base64
import struct
import zlib
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

LATENCY_US_MAX: Final = 600_000_000
_SIGNIFICANT_DIGITS: Final = 3
_HALF_BITS: Final = 10
"""Three significant digits need 2^10 histogram buckets for each doubling of the value."""
_COMPRESSED_HEADER: Final = struct.Struct(">II")
_HEADER: Final = struct.Struct(">IIIIQQd")
_COMPRESSED_COOKIE: Final = 0x1C849314
_ENCODING_COOKIE: Final = 0x1C849313
_DECOMPRESSED_BYTES_MAX: Final = 1 << 20


def encode(latencies_us: Mapping[int, int]) -> str:
    """Encode a mapping from latency to number of operations as base64 text. An empty mapping gives empty text."""
    counts = Counter[int]()
    for latency_us, count in latencies_us.items():
        counts[_bucket_index(min(LATENCY_US_MAX, max(1, latency_us)))] += count
    if not counts:
        return ""
    payload, position = bytearray(), 0
    for bucket, count in sorted(counts.items()):
        if bucket > position:
            _append_varint(payload, position - bucket)
        _append_varint(payload, count)
        position = bucket + 1
    compressed = zlib.compress(
        _HEADER.pack(_ENCODING_COOKIE, len(payload), 0, _SIGNIFICANT_DIGITS, 1, LATENCY_US_MAX, 1.0) + payload
    )
    return base64.b64encode(_COMPRESSED_HEADER.pack(_COMPRESSED_COOKIE, len(compressed)) + compressed).decode()


def decode(text: str) -> Counter[int]:
    """Return each bucket's count, keyed by its highest latency. Raises `ValueError` for an invalid `text`."""
    counts = Counter[int]()
    if not text:
        return counts
    try:
        data = zlib.decompressobj().decompress(
            base64.b64decode(text)[_COMPRESSED_HEADER.size :], _DECOMPRESSED_BYTES_MAX
        )
        cookie, length, _, digits, lowest, _, _ = _HEADER.unpack_from(data)
    except (zlib.error, struct.error) as error:
        raise ValueError(f"not an HDR histogram: {error}") from None
    if (cookie, length, digits, lowest) != (_ENCODING_COOKIE, len(data) - _HEADER.size, _SIGNIFICANT_DIGITS, 1):
        raise ValueError("not an HDR histogram of microseconds with three digits")
    bucket = 0
    for number in _decode_varints(data[_HEADER.size :]):
        if number > 0:
            if bucket > _bucket_index(LATENCY_US_MAX):
                raise ValueError("the histogram has a latency above its limit")
            shift = max(0, (bucket >> _HALF_BITS) - 1)
            counts[((bucket - (shift << _HALF_BITS) + 1) << shift) - 1] = number
        bucket += max(1, -number)
    return counts


def _bucket_index(latency_us: int) -> int:
    shift = max(0, latency_us.bit_length() - _HALF_BITS - 1)
    return (shift << _HALF_BITS) + (latency_us >> shift)


def _append_varint(payload: bytearray, number: int) -> None:
    rest = 2 * number if number >= 0 else -2 * number - 1
    while rest > 0x7F:
        payload.append(rest & 0x7F | 0x80)
        rest >>= 7
    payload.append(rest)


def _decode_varints(payload: bytes) -> Iterator[int]:
    value = shift = 0
    for byte in payload:
        value |= (byte & 0x7F) << shift
        shift += 7
        if shift > 63:
            raise ValueError("the histogram has a count that is too large")
        if byte < 0x80:
            yield -(value + 1) // 2 if value & 1 else value // 2
            value = shift = 0
