"""Convert a HyperLogLog of Redis, which is a string there. Both stores hash alike, so the registers carry over."""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode

from quorate.base.hyperloglog import REGISTER_MAX, REGISTERS

MEDIA_TYPE = b"application/vnd.quorate.hyperloglog+json"
_HEADER_BYTES = 16
_DENSE, _SPARSE = b"HYLL\0\0\0\0", b"HYLL\1\0\0\0"


def registers_in(value: bytes) -> bytes | None:
    """Decode a Redis HyperLogLog into one byte for each register. Return None if `value` is an ordinary string."""
    if value.startswith(_DENSE) and len(value) == _HEADER_BYTES + REGISTERS * 6 // 8:
        words = (int.from_bytes(value[at : at + 3], "little") for at in range(_HEADER_BYTES, len(value), 3))
        registers = bytes(word >> shift & 63 for word in words for shift in (0, 6, 12, 18))
    elif value.startswith(_SPARSE):
        registers = _expanded(value[_HEADER_BYTES:])
    else:
        return None
    return registers if len(registers) == REGISTERS and max(registers) <= REGISTER_MAX else None


def _expanded(runs: bytes) -> bytes:
    """Expand Redis's sparse encoding into one byte for each register.

    A run of zeros is 00llllll or 01llllll llllllll, and a run of a value is 1vvvvvll. All fields count from 1.
    """
    registers, codes = bytearray(), iter(runs)
    for code in codes:
        if code & 0x80:
            registers += bytes([(code >> 2 & 31) + 1]) * ((code & 3) + 1)
        else:
            registers += bytes(((code & 63) << 8 | next(codes, 0) if code & 0x40 else code) + 1)
        if len(registers) > REGISTERS:
            break
    return bytes(registers)


def document_of(registers: bytes) -> bytes:
    return b'{"registers":"%b"}' % b64encode(zlib.compress(registers))


def registers_of_document(document: bytes) -> bytes:
    return zlib.decompress(b64decode(json.loads(document)["registers"]))
