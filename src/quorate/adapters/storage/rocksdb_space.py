"""Measuring and reducing the disk space of a RocksDB store. Every method blocks, and is for a background thread.

A compaction goes in slices of about one table file. So it needs little free space, reports progress, can stop between
slices, and leaves room for RocksDB's own compactions.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from rocksdict import BottommostLevelCompaction, CompactOptions, Rdict

from quorate.adapters.storage.failures import write_error
from quorate.adapters.storage.rocksdb_flush import flush_busy
from quorate.core.compaction import Usage
from quorate.core.errors import StorageError
from quorate.core.limits import MIB
from quorate.core.ports import Space

SLICE_FREE_BYTES: Final = 512 * MIB
"""Room for what one slice may write before its input is deleted. RocksDB stops all writes if a compaction has none."""
FLUSH_TIMEOUT_S: Final = 15.0

Slice = tuple[int, bytes | None, bytes | None]
"""(column family, first key, last key); None is no bound."""


class RocksDbSpace:
    """Of the database in `path`. No call may be running when it is closed. All raise `StorageError`."""

    def __init__(self, path: Path, families: Callable[[], list[Rdict]]) -> None:
        self._path = path
        self._families = families

    def usage(self) -> Usage:
        with self._reported():
            data, hints = (self._families()[space] for space in (Space.DATA, Space.HINTS))
            tables = data.live_files()  # Of all families.

            def counted(what: str) -> int:
                names = (f"rocksdb.num-{what}-active-mem-table", f"rocksdb.num-{what}-imm-mem-tables")
                return sum(family.property_int_value(name) or 0 for name in names for family in (data, hints))

            return Usage(
                table_bytes=sum(table["size"] for table in tables),
                log_bytes=sum(map(_size_bytes, self._path.glob("*.log"))),
                entries=sum(table["num_entries"] for table in tables) + counted("entries"),
                removals=sum(table["num_deletions"] for table in tables) + counted("deletes"),
                writes=data.latest_sequence_number(),
            )

    def flush(self, records_too: bool = True) -> None:
        """Write memtables to tables. A log file stays until every family has flushed what it wrote there."""
        with self._reported():
            for space, family in enumerate(self._families()):
                if records_too or space != Space.DATA:
                    flush_busy(family, FLUSH_TIMEOUT_S)

    def slices(self) -> list[Slice]:
        """Ranges that together cover all keys of all families."""
        with self._reported():
            families = self._families()
            tables = families[Space.DATA].live_files()
        deepest = max([1, *(table["level"] for table in tables)])
        ends = sorted({table["end_key"] for table in tables if table["level"] == deepest})[:-1]
        ranges = zip([None, *(end + b"\x00" for end in ends)], [*ends, None], strict=True)
        others: list[Slice] = [(space, None, None) for space in range(len(families)) if space != Space.DATA]
        return [*others, *((int(Space.DATA), first, last) for first, last in ranges)]

    def compact(self, part: Slice) -> None:
        """Rewrite the tables of one slice without what was replaced or removed."""
        needed_bytes = min(SLICE_FREE_BYTES, self.usage().table_bytes)
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        # Otherwise RocksDB may move a table to the last level unread, with its removals.
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        with self._reported():
            if shutil.disk_usage(self._path).free < needed_bytes:
                raise StorageError(f"a compaction needs {needed_bytes // MIB + 1} MiB of free space in {self._path}")
            space, first, last = part
            family = self._families()[space]
            flush_busy(family, FLUSH_TIMEOUT_S)  # A compaction begins with RocksDB's own wait for a flush.
            family.compact_range(first, last, options)

    @contextlib.contextmanager
    def _reported(self) -> Iterator[None]:
        try:
            yield
        except StorageError:
            raise
        except Exception as error:
            raise write_error(self._path, error) from error


def _size_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
