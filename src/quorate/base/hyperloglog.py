"""HyperLogLog: estimates the number of distinct items within about 0.8%, in 16 KiB. The estimates equal Redis's.

Fourteen bits of an item's hash choose one of 16,384 registers. The register keeps the longest run of trailing zeros in
the remaining bits. Two sketches merge by taking the maximum of each register.

The hash is MurmurHash64A (A. Appleby). The estimator is algorithm 6 of O. Ertl, "New cardinality estimation algorithms
for HyperLogLog sketches" (2017), which needs no correction for small or large counts.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf, log, sqrt
from typing import Final

REGISTERS: Final = 1 << 14
_RUN_MAX: Final = 64 - 14
"""The longest run of zeros in the bits of a hash that do not choose the register."""
REGISTER_MAX: Final = _RUN_MAX + 1
_SEED: Final = 0xADC83B19
_FACTOR: Final = 0xC6A4A7935BD1E995
_64_BITS: Final = (1 << 64) - 1


def hash_of(element: bytes) -> int:
    """The MurmurHash64A of `element`, with the seed that Redis uses."""
    size = len(element)
    whole = size & ~7
    state = _SEED ^ (size * _FACTOR & _64_BITS)
    for at in range(0, whole, 8):
        word = int.from_bytes(element[at : at + 8], "little") * _FACTOR & _64_BITS
        word = (word ^ word >> 47) * _FACTOR & _64_BITS
        state = (state ^ word) * _FACTOR & _64_BITS
    if size > whole:
        state = (state ^ int.from_bytes(element[whole:], "little")) * _FACTOR & _64_BITS
    state = (state ^ state >> 47) * _FACTOR & _64_BITS
    return state ^ state >> 47


def registers_of(elements: Iterable[bytes]) -> bytes:
    """The sketch of these elements: one byte for each register."""
    registers = bytearray(REGISTERS)
    for element in elements:
        found = hash_of(element)
        rest = found >> 14 | 1 << _RUN_MAX
        run = (rest & -rest).bit_length()
        index = found & REGISTERS - 1
        registers[index] = max(registers[index], run)
    return bytes(registers)


def estimate(registers: bytes) -> int:
    """The estimated number of distinct items in a sketch."""
    counts = [registers.count(run) for run in range(_RUN_MAX + 2)]
    total = REGISTERS * _tau(1 - counts[-1] / REGISTERS)
    for count in reversed(counts[1:-1]):
        total = (total + count) / 2
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    return int(REGISTERS * REGISTERS / (2 * log(2) * total) + 0.5)


def _tau(share: float) -> float:
    """Ertl's function tau. `share` is the fraction of registers that are not full."""
    if share in (0, 1):
        return 0
    power, found, before = 1.0, 1 - share, inf
    while found != before:
        share = sqrt(share)
        before = found
        power /= 2
        found -= (1 - share) ** 2 * power
    return found / 3


def _sigma(share: float) -> float:
    """Ertl's function sigma. `share` is the fraction of registers that are empty."""
    if share == 1:
        return inf
    power, found, before = 1.0, share, inf
    while found != before:
        share *= share
        before = found
        found += share * power
        power *= 2
    return found
