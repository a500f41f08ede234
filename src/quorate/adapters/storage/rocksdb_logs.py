"""Reads RocksDB's logs (`*.log` and `MANIFEST-*`), and fixes a kind of damage that would make RocksDB hang.

A log consists of 32 KiB blocks of records: checksum (4 bytes), length (2), type (1) and body. Some types are reserved
for recycled log files. If a flipped bit produces such a type after an ordinary record, RocksDB's reader loops forever,
before it looks at the checksum.

`fix_blocking_records` overwrites such a type with that of an ordinary record, and the checksum then decides whether the
record is intact. Quorate never recycles log files, so an intact log is never changed.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

BLOCK_BYTES: Final = 32 * 1024
_HEADER_BYTES: Final = 7
_RECORD_TYPE_OFFSET: Final = 6
_RECYCLED_TYPES: Final = frozenset({5, 6, 7, 8, 11, 131})
"""The record types that RocksDB writes only in recycled log files."""
_ORDINARY_TYPE: Final = b"\x01"
_OPENING_TYPES: Final = (1, 2)
_CLOSING_TYPES: Final = (1, 4)
"""An entry is one record of type 1, or spans several blocks with the types 2, 3, …, 3, 4."""
_HEAD_BYTES: Final = 64


def find_blocking_records(log: Path) -> list[int]:
    """The offsets of the records in `log` at which RocksDB's reader would hang. Raises `OSError`."""
    found = []
    with log.open("rb") as file:
        start = 0
        while block := file.read(BLOCK_BYTES):
            found += [start + at for at in _record_offsets(block) if block[at + _RECORD_TYPE_OFFSET] in _RECYCLED_TYPES]
            start += len(block)
    return found


def fix_blocking_records(log: Path) -> list[int]:
    """Overwrite the record types in `log` that would make RocksDB hang, and return their offsets. Raises `OSError`."""
    found = find_blocking_records(log)
    if found:
        with log.open("r+b") as file:
            for at in found:
                file.seek(at + _RECORD_TYPE_OFFSET)
                file.write(_ORDINARY_TYPE)
    return found


def complete_records_bytes(log: Path) -> int:
    """Return the length of the complete records in `log`. RocksDB ignores the rest as an unfinished write.

    Raises `OSError`.
    """
    start = whole = 0
    with log.open("rb") as file:
        while block := file.read(BLOCK_BYTES):
            for at in _record_offsets(block):
                end = at + _HEADER_BYTES + _record_length(block, at)
                if end > len(block):
                    return start + at
                whole = start + end
            start += len(block)
    return whole


def entry_heads(log: Path, first_block: int = 0) -> Iterator[tuple[bytes, int]]:
    """Yield the first bytes of each complete entry in `log`, and the offset of its end. It verifies no checksums.

    Raises `OSError`.
    """
    head: bytes | None = None
    with log.open("rb") as file:
        start = file.seek(first_block * BLOCK_BYTES)
        while block := file.read(BLOCK_BYTES):
            for at in _record_offsets(block):
                kind = block[at + _RECORD_TYPE_OFFSET]
                end = at + _HEADER_BYTES + _record_length(block, at)
                if not kind or end > len(block):
                    head = None
                    break
                if kind in _OPENING_TYPES:
                    head = b""
                if head is not None:
                    head = (head + block[at + _HEADER_BYTES : end])[:_HEAD_BYTES]
                    if kind in _CLOSING_TYPES:
                        yield head, start + end
                        head = None
            start += len(block)


def _record_offsets(block: bytes) -> Iterator[int]:
    """Yield the offset of each record in `block`, until a record's length is implausible."""
    at = 0
    while at + _HEADER_BYTES <= len(block):
        yield at
        at += _HEADER_BYTES + _record_length(block, at)


def _record_length(block: bytes, at: int) -> int:
    return int.from_bytes(block[at + 4 : at + _RECORD_TYPE_OFFSET], "little")
