"""Finds the longest common subsequence of two strings, as Redis's LCS does.

A row of the usual table is stored as bits, and computed from the previous row with one addition (Hyyrö's method).
A bit is 0 where the length of the subsequence grows by one.
"""

from typing import Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.base.steps import Divided

_TABLE_BITS_MAX: Final = 1 << 27
"""The largest product of the two lengths, as in Redis. The table then takes 16 MiB."""
_TABLE_BYTES_PER_STEP: Final = 1 << 18
_ROW_COST_BYTES: Final = 64
"""The fixed cost of computing one row of the table. It counts as this many bytes towards `_TABLE_BYTES_PER_STEP`."""
_CELLS_TRACED_PER_STEP: Final = 8_192


class Match(NamedTuple):
    """A run of bytes that both strings have. `first` and `second` are the offsets at which it begins in each string."""

    first: int
    second: int
    size: int


def find_matches(first: bytes, second: bytes) -> Divided[list[Match]]:
    """Return the runs that make up the subsequence, the last one first. Ties are broken as in Redis."""
    if (len(first) + 1) * (len(second) + 1) > _TABLE_BITS_MAX:
        raise CallerError(f"Insufficient memory: for LCS, the product of the two lengths is at most {_TABLE_BITS_MAX}")
    if not first or not second:
        return []
    table, width = (yield from _build_lcs_table(first, second)), (len(second) + 7) // 8
    found: list[Match] = []
    row, column = len(first) - 1, len(second) - 1
    while row >= 0 and column >= 0:
        if first[row] == second[column]:
            continues = bool(found) and found[-1][:2] == (row + 1, column + 1)
            found.append(Match(row, column, 1 + (found.pop().size if continues else 0)))
            row, column = row - 1, column - 1
        elif table[row * width + column // 8] >> column % 8 & 1:
            column -= 1
        else:
            row -= 1
        if (row + column) % _CELLS_TRACED_PER_STEP == _CELLS_TRACED_PER_STEP - 1:
            yield
    return found


def _build_lcs_table(first: bytes, second: bytes) -> Divided[bytearray]:
    width, table, cost = (len(second) + 7) // 8, bytearray(), 0
    bits = ones = (1 << len(second)) - 1
    positions: dict[int, int] = {}
    for byte in first:
        if byte not in positions:
            digits = second.translate(b"0" * byte + b"1" + b"0" * (255 - byte))
            positions[byte], cost = int(digits[::-1], 2), cost + len(second)
        equal = bits & positions[byte]
        bits = (bits + equal | bits - equal) & ones
        table += bits.to_bytes(width, "little")
        cost += width + _ROW_COST_BYTES
        if cost > _TABLE_BYTES_PER_STEP:
            cost = 0
            yield
    return table
