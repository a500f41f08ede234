"""Lists the table files of one column family. The binding's list mixes all families, and has no sequence numbers."""

import re
from typing import Final, NamedTuple

from rocksdict import Rdict

_LINE_PATTERN: Final = re.compile(
    r"^--- level (\d+) |^ (\d+):(\d+)\[(\d+) \.\. \d+\]\['(\w*)'[^']*'(\w*)'", re.MULTILINE
)
"""Matches `--- level 0 ---` and ` 9:1058[1 .. 7]['61' seq:1, type:1 .. '7A' seq:7, type:1]`."""


class Table(NamedTuple):
    level: int
    number: int
    size_bytes: int
    oldest_write: int
    """The lowest sequence number in the table."""
    first_key: bytes
    last_key: bytes

    def overlaps(self, first: bytes | None, last: bytes | None) -> bool:
        return (first is None or first <= self.last_key) and (last is None or self.first_key <= last)


def tables_of(family: Rdict) -> list[Table]:
    tables = []
    level = 0
    listing = family.property_value("rocksdb.sstables") or ""
    for heading, number, size, oldest, first, last in _LINE_PATTERN.findall(listing):
        if heading:
            level = int(heading)
        else:
            tables.append(Table(level, int(number), int(size), int(oldest), bytes.fromhex(first), bytes.fromhex(last)))
    return tables


def last_level(tables: list[Table]) -> int:
    """Return the deepest level in use. That is never level 0, whose tables overlap."""
    return max([1, *(table.level for table in tables)])


def uncompressed_bytes(family: Rdict, tables: list[Table]) -> int:
    """Estimate the size of the tables' contents. It is too low until RocksDB has loaded their statistics."""
    ratios = {
        level: max(1.0, float(family.property_value(f"rocksdb.compression-ratio-at-level{level}") or 1))
        for level in {table.level for table in tables}
    }
    return int(sum(table.size_bytes * ratios[table.level] for table in tables))
