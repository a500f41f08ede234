"""Reads the batches in a running store's write-ahead logs, from another process.

No write bypasses these logs: Quorate ingests no files, and has no compaction filters. RocksDB moves a finished log to
an archive folder instead of deleting it, and `archived_logs` lists those for whoever removes them.

The reader syncs a log before it reads it, so a power cut cannot undo a batch that it has returned. It verifies no
checksums, which would be slow in Python. Records have their own, and sequence numbers reveal a missing batch.
"""

import os
import re
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from quorate._platform import sync_file
from quorate.adapters.storage.rocksdb_logs import BLOCK_BYTES
from quorate.adapters.storage.rocksdb_options import FAMILY_NAMES

ARCHIVE_NAME: Final = "archive"
_RECORD_HEADER: Final = struct.Struct("<4xHB")
_BATCH_HEADER: Final = struct.Struct("<QI")
_WHOLE, _LAST = 1, 4
_DELETE, _PUT, _FAMILY_DELETE, _FAMILY_PUT, _FAMILY_RANGE, _RANGE = 0, 1, 4, 5, 14, 15


class LogPosition(NamedTuple):
    """The place after a batch."""

    store: str
    """RocksDB's id of the database. A store that was rebuilt has a new one."""
    log: int
    offset: int
    sequence: int
    """The sequence number of the next write."""


class WriteBatch(NamedTuple):
    encoded: bytes
    first: int
    """The sequence number of its first write."""
    end: LogPosition


def archived_logs(database: Path) -> list[Path]:
    """Return the logs that the store no longer needs, the oldest first."""
    return sorted((database / ARCHIVE_NAME).glob("[0-9]*.log"), key=lambda log: int(log.stem))


class LogReader:
    """Reads the logs in the folder `database`. Raises `OSError`."""

    def __init__(self, database: Path) -> None:
        self._database = database
        self.store = (database / "IDENTITY").read_text().strip()
        # The log names column families by number, and RocksDB's options file lists them in that order.
        names = re.findall(r'\[CFOptions "(\w+)"\]', max(database.glob("OPTIONS-*[0-9]")).read_text())
        spaces = {name: int(space) for space, name in FAMILY_NAMES.items()}
        self._spaces = [spaces[name] for name in names]

    def has(self, position: LogPosition) -> bool:
        """False if the log with `position` was removed, or the store was set back or rebuilt."""
        with suppress(FileNotFoundError), self._open(position.log) as file:
            return position.store == self.store and position.offset <= os.fstat(file.fileno()).st_size
        return False

    def batches(self, position: LogPosition | None) -> Iterator[WriteBatch]:
        """Yield the batches after `position`, or all that are left."""
        live = list(self._database.glob("[0-9]*.log"))  # List these first, because logs move to the archive.
        first_log, offset = (0, 0) if position is None else (position.log, position.offset)
        numbers = sorted({int(log.stem) for log in live + archived_logs(self._database) if int(log.stem) >= first_log})
        for place, number in enumerate(numbers):
            # After a power cut, RocksDB discards the torn end of a log, and reuses its sequence numbers.
            limit = next(filter(None, map(self._first_sequence, numbers[place + 1 :])), None)
            with suppress(FileNotFoundError), self._open(number) as file:
                size_bytes = os.fstat(file.fileno()).st_size
                sync_file(file.fileno())
                for encoded, end in _entries(file, offset if number == first_log else 0, size_bytes):
                    first, count = _BATCH_HEADER.unpack_from(encoded)
                    if limit is not None and first >= limit:
                        break
                    if count:
                        yield WriteBatch(encoded, first, LogPosition(self.store, number, end, first + count))

    def _first_sequence(self, number: int) -> int:
        with suppress(FileNotFoundError), self._open(number) as file:
            for encoded, _ in _entries(file, 0, os.fstat(file.fileno()).st_size):
                return int(_BATCH_HEADER.unpack_from(encoded)[0])
        return 0

    def _open(self, number: int) -> BinaryIO:
        try:
            return (self._database / f"{number:06}.log").open("rb")
        except FileNotFoundError:
            return (self._database / ARCHIVE_NAME / f"{number:06}.log").open("rb")

    def decode(self, encoded: bytes) -> tuple[list[tuple[int, bytes, bytes | None]], list[tuple[int, bytes, bytes]]]:
        """Return a batch's writes and its deleted ranges. No batch has both. Raises `ValueError` if it is damaged."""
        writes: list[tuple[int, bytes, bytes | None]] = []
        ranges = []
        at = _BATCH_HEADER.size
        try:
            for _ in range(_BATCH_HEADER.unpack_from(encoded)[1]):
                kind = encoded[at]
                if kind in (_PUT, _DELETE, _RANGE):
                    space, at = 0, at + 1
                elif kind in (_FAMILY_PUT, _FAMILY_DELETE, _FAMILY_RANGE):
                    space, at = self._spaces[encoded[at + 1]], at + 2
                else:
                    raise ValueError(f"a batch has a write of the unknown kind {kind}")
                key, at = _string_at(encoded, at)
                if kind in (_DELETE, _FAMILY_DELETE):
                    writes.append((space, key, None))
                    continue
                value, at = _string_at(encoded, at)
                if kind < _FAMILY_RANGE:
                    writes.append((space, key, value))
                else:
                    ranges.append((space, key, value))
        except IndexError:
            at = -1
        if at != len(encoded):
            raise ValueError("a batch does not have the size that its writes declare")
        return writes, ranges


def _entries(file: BinaryIO, offset: int, size_bytes: int) -> Iterator[tuple[bytes, int]]:
    """Yield each complete entry between `offset` and `size_bytes`, with the offset after it (see `rocksdb_logs`)."""
    file.seek(offset)
    pieces = []
    while block := file.read(min(BLOCK_BYTES - offset % BLOCK_BYTES, size_bytes - offset)):
        at, size = 0, len(block)
        while at + _RECORD_HEADER.size <= size:
            length, kind = _RECORD_HEADER.unpack_from(block, at)
            at += _RECORD_HEADER.size + length
            if not kind or at > size:
                return
            pieces.append(block[at - length : at])
            if kind in (_WHOLE, _LAST):
                entry, pieces = b"".join(pieces), []
                if len(entry) >= _BATCH_HEADER.size:
                    yield entry, offset + at
        offset += size


def _string_at(encoded: bytes, at: int) -> tuple[bytes, int]:
    """Return the bytes that follow their length at `at`, and the offset after them."""
    size = encoded[at]
    if size > 127:
        size, shift = size & 127, 7
        while encoded[at] > 127:
            at += 1
            size |= (encoded[at] & 127) << shift
            shift += 7
    end = at + 1 + size
    return encoded[at + 1 : end], end
