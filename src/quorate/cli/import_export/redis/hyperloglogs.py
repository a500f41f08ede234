"""Converts between a HyperLogLog's registers and the string in which Redis stores them."""

import re

from quorate.base.hyperloglog import REGISTER_COUNT, REGISTER_MAX

_HYPERLOGLOG_HEADER_BYTES = 16
_DENSE = b"HYLL\0\0\0\0"
_SPARSE = b"HYLL\1\0\0\0"
_NO_CACHED_COUNT = bytes(7) + b"\x80"
_SPARSE_BYTES_MAX = 3_000
"""The default of Redis's setting hll-sparse-max-bytes."""
_SPARSE_VALUE_MAX = 32
_SHORT_ZERO_RUN_MAX = 64
_RUN_PATTERN = re.compile(rb"\x00+|(.)\1{0,3}", re.DOTALL)


def encode_hyperloglog(registers: bytes) -> bytes:
    """Encode one byte for each register as Redis would: sparse if that is short, and otherwise dense."""
    if max(registers) <= _SPARSE_VALUE_MAX:
        sparse = _SPARSE + _NO_CACHED_COUNT + b"".join(_encode_run(run[0]) for run in _RUN_PATTERN.finditer(registers))
        if len(sparse) <= _SPARSE_BYTES_MAX:
            return sparse
    quartets = (registers[at : at + 4] for at in range(0, REGISTER_COUNT, 4))
    words = (a | b << 6 | c << 12 | d << 18 for a, b, c, d in quartets)
    return _DENSE + _NO_CACHED_COUNT + b"".join(word.to_bytes(3, "little") for word in words)


def _encode_run(run: bytes) -> bytes:
    repeats = len(run) - 1
    if run[0]:
        return bytes([0x80 | (run[0] - 1) << 2 | repeats])
    return bytes([repeats]) if len(run) <= _SHORT_ZERO_RUN_MAX else (0x4000 | repeats).to_bytes(2, "big")


def decode_hyperloglog(value: bytes) -> bytes | None:
    """Decode a Redis HyperLogLog into one byte for each register. Return None if `value` is an ordinary string."""
    if value.startswith(_DENSE) and len(value) == _HYPERLOGLOG_HEADER_BYTES + REGISTER_COUNT * 6 // 8:
        words = (int.from_bytes(value[at : at + 3], "little") for at in range(_HYPERLOGLOG_HEADER_BYTES, len(value), 3))
        registers = bytes(word >> shift & 63 for word in words for shift in (0, 6, 12, 18))
    elif value.startswith(_SPARSE):
        registers = _expand_sparse_registers(value[_HYPERLOGLOG_HEADER_BYTES:])
    else:
        return None
    return registers if len(registers) == REGISTER_COUNT and max(registers) <= REGISTER_MAX else None


def _expand_sparse_registers(runs: bytes) -> bytes:
    """Expand Redis's sparse encoding into one byte for each register.

    A run of zeros is 00llllll or 01llllll llllllll, and a run of a value is 1vvvvvll. All fields count from 1.
    """
    registers, codes = bytearray(), iter(runs)
    for code in codes:
        if code & 0x80:
            registers += bytes([(code >> 2 & 31) + 1]) * ((code & 3) + 1)
        else:
            registers += bytes(((code & 63) << 8 | next(codes, 0) if code & 0x40 else code) + 1)
        if len(registers) > REGISTER_COUNT:
            break
    return bytes(registers)
