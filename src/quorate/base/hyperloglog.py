"""HyperLogLog: estimates the number of distinct items within about 0.8%, in 16 KiB. The estimates equal Redis's.

Fourteen bits of an item's hash choose one of 16,384 registers. The register keeps the longest run of trailing zeros in
the remaining bits. Two sketches merge by taking the maximum of each register.

The hash is MurmurHash64A (A. Appleby). The estimator is algorithm 6 of O. Ertl, "New cardinality estimation algorithms
for HyperLogLog sketches" (2017), which needs no correction for small or large counts.
"""

from collections.abc import Iterable
from math import inf, log, sqrt
from struct import Struct
from typing import Final

REGISTER_COUNT: Final = 1 << 14
_ZERO_RUN_MAX: Final = 64 - 14
"""The longest run of zeros in the bits of a hash that do not choose the register."""
REGISTER_MAX: Final = _ZERO_RUN_MAX + 1
ADDITION_STRUCT: Final = Struct(">HB")
"""A register's index and value."""
_MURMUR_SEED: Final = 0xADC83B19
_MURMUR_MULTIPLIER: Final = 0xC6A4A7935BD1E995
_64_BITS: Final = (1 << 64) - 1


def hash_of(element: bytes) -> int:
    """The MurmurHash64A of `element`, with the seed that Redis uses."""
    size = len(element)
    whole = size & ~7
    state = _MURMUR_SEED ^ (size * _MURMUR_MULTIPLIER & _64_BITS)
    for at in range(0, whole, 8):
        word = int.from_bytes(element[at : at + 8], "little") * _MURMUR_MULTIPLIER & _64_BITS
        word = (word ^ word >> 47) * _MURMUR_MULTIPLIER & _64_BITS
        state = (state ^ word) * _MURMUR_MULTIPLIER & _64_BITS
    if size > whole:
        state = (state ^ int.from_bytes(element[whole:], "little")) * _MURMUR_MULTIPLIER & _64_BITS
    state = (state ^ state >> 47) * _MURMUR_MULTIPLIER & _64_BITS
    return state ^ state >> 47


def registers_of(elements: Iterable[bytes]) -> bytes:
    """The sketch of these elements: one byte for each register."""
    registers = bytearray(REGISTER_COUNT)
    for index, run in map(_register_for, elements):
        registers[index] = max(registers[index], run)
    return bytes(registers)


def _register_for(element: bytes) -> tuple[int, int]:
    """The index of the register that `element` raises, and the value."""
    found = hash_of(element)
    rest = found >> 14 | 1 << _ZERO_RUN_MAX
    return found & REGISTER_COUNT - 1, (rest & -rest).bit_length()


def sparse_registers_of(elements: Iterable[bytes]) -> bytes:
    """The sketch of a few elements in the *sparse* encoding: an `ADDITION_STRUCT` for each register that is not 0."""
    highest = dict(sorted(map(_register_for, elements)))
    return b"".join([ADDITION_STRUCT.pack(index, run) for index, run in highest.items()])


def is_sparse(registers: bytes) -> bool:
    """The length tells the encodings apart, because `REGISTER_COUNT` is no multiple of an addition's size."""
    return not len(registers) % ADDITION_STRUCT.size


def is_valid_if_sparse(registers: bytes) -> bool:
    if not is_sparse(registers):
        return True
    additions = ADDITION_STRUCT.iter_unpack(registers)
    return len(registers) < REGISTER_COUNT and all(index < REGISTER_COUNT for index, _ in additions)


def estimate(registers: bytes) -> int:
    """The estimated number of distinct items in a sketch."""
    # Most values occur in no register, and a search shows that many times faster than a count.
    counts = [registers.count(run) if run in registers else 0 for run in range(_ZERO_RUN_MAX + 2)]
    total = REGISTER_COUNT * _tau(1 - counts[-1] / REGISTER_COUNT)
    for count in reversed(counts[1:-1]):
        total = (total + count) / 2
    total += REGISTER_COUNT * _sigma(counts[0] / REGISTER_COUNT)
    return int(REGISTER_COUNT * REGISTER_COUNT / (2 * log(2) * total) + 0.5)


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
