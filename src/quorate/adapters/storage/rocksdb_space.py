"""Measures and reduces the disk space of a RocksDB store. The methods block, so call them in a background thread.

A compaction runs in slices of about one table file. So it needs little free space, reports progress, can stop between
slices, and leaves room for RocksDB's own compactions.
"""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from rocksdict import BottommostLevelCompaction, CompactOptions, Rdict

from quorate.adapters.storage.failures import write_error
from quorate.adapters.storage.rocksdb_options import MERGE_BYTES_MAX, TABLE_FILE_BYTES
from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.ports import Space
from quorate.interface.reports.compaction import DiskRoom, Usage

SLICE_FREE_BYTES: Final = 512 * MIB
"""The free space that compacting one slice needs. RocksDB stops all writes if a compaction runs out of space."""
FLUSH_TIMEOUT_S: Final = 15.0
_BACKGROUND_ERRORS_PROPERTY: Final = "rocksdb.background-errors"

Slice = tuple[int, bytes | None, bytes | None]
"""A range to compact: column family, first key and last key. None means that the range is open at that end."""
IDLE_FLUSH_TIMEOUT_S: Final = 600.0
_FLUSH_POLL_INTERVAL_S: Final = 0.005
_FLUSH_QUIET_S: Final = 0.1
"""If no flush has run for this long, a flush request has been either completed or dropped."""
_FLUSH_REQUESTS_MAX: Final = 3


class RocksDbSpace:
    """Measures and compacts the database in `path`. Methods raise `StorageError`, and must return before it closes."""

    def __init__(self, path: Path, families: Callable[[], list[Rdict]]) -> None:
        self._path = path
        self._families = families

    def usage(self) -> Usage:
        with self._as_storage_errors():
            data, hints = (self._families()[space] for space in (Space.DATA, Space.HINTS))
            tables = data.live_files()  # This lists the tables of all column families.

            def counted(what: str) -> int:
                names = (f"rocksdb.num-{what}-active-mem-table", f"rocksdb.num-{what}-imm-mem-tables")
                return sum(family.property_int_value(name) or 0 for name in names for family in (data, hints))

            return Usage(
                table_bytes=sum(table["size"] for table in tables),
                log_bytes=sum(map(size_or_zero, self._path.glob("*.log"))),
                entries=sum(table["num_entries"] for table in tables) + counted("entries"),
                removals=sum(table["num_deletions"] for table in tables) + counted("deletes"),
                writes=data.latest_sequence_number(),
            )

    def room(self) -> DiskRoom:
        """Return the disk's free space, and how much of it RocksDB may need. Unlike the other methods, this one may run
        on the event loop."""
        with self._as_storage_errors():
            disk = shutil.disk_usage(self._path)
            memory_bytes = self._sum_property("rocksdb.cur-size-all-mem-tables")
            return DiskRoom(
                disk.total, disk.free, memory_bytes + self._compaction_bytes_max(MERGE_BYTES_MAX, memory_bytes)
            )

    def _compaction_bytes_max(self, deeper_bytes: int, memory_bytes: int = 0) -> int:
        """Return the most bytes that a compaction can write if it merges all level-0 tables with `deeper_bytes` of
        deeper tables."""
        flushed_bytes = self._sum_property("rocksdb.num-files-at-level0") * TABLE_FILE_BYTES
        return memory_bytes + min(self._sum_property("rocksdb.live-sst-files-size"), flushed_bytes + deeper_bytes)

    def _sum_property(self, name: str) -> int:
        return sum(int(family.property_value(name) or 0) for family in self._families())

    def flush(self, records_too: bool = True) -> None:
        """Write memtables to tables. A log file is deleted only when every column family has flushed its writes from
        that log.
        """
        with self._as_storage_errors():
            for space, family in enumerate(self._families()):
                if records_too or space != Space.DATA:
                    flush_busy(family, FLUSH_TIMEOUT_S)

    def slices(self) -> list[Slice]:
        """Return key ranges that together cover all column families, each with about one table of data."""
        with self._as_storage_errors():
            families = self._families()
            tables = families[Space.DATA].live_files()
        deepest = max([1, *(table["level"] for table in tables)])
        ends = sorted({table["end_key"] for table in tables if table["level"] == deepest})[:-1]
        ranges = zip([None, *(end + b"\x00" for end in ends)], [*ends, None], strict=True)
        others: list[Slice] = [(space, None, None) for space in range(len(families)) if space != Space.DATA]
        return [*others, *((int(Space.DATA), first, last) for first, last in ranges)]

    def compact(self, part: Slice) -> None:
        options = CompactOptions()
        options.set_exclusive_manual_compaction(False)
        # Otherwise RocksDB may move a table to the last level without rewriting it, and keep its deleted values.
        options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
        with self._as_storage_errors():
            needed_bytes = self._compaction_bytes_max(SLICE_FREE_BYTES)
            if shutil.disk_usage(self._path).free < needed_bytes:
                raise StorageError(
                    f"a compaction needs {needed_bytes // MIB + 1} MiB of free space in {self._path}. Free some "
                    "space, and try again"
                )
            space, first, last = part
            family = self._families()[space]
            # A manual compaction first waits for a flush, without a time limit. So flush here, with a limit.
            flush_busy(family, FLUSH_TIMEOUT_S)
            compact_range(self._families(), space, first, last, options)

    @contextlib.contextmanager
    def _as_storage_errors(self) -> Iterator[None]:
        try:
            yield
        except StorageError:
            raise
        except Exception as error:
            raise write_error(self._path, error) from error


def compact_range(
    families: list[Rdict], space: int, first: bytes | None, last: bytes | None, options: CompactOptions
) -> None:
    """Compact a key range. Raises `OSError` if RocksDB counts a new background error, which the binding would hide."""
    errors = families[Space.DATA].property_int_value(_BACKGROUND_ERRORS_PROPERTY)
    families[space].compact_range(first, last, options)
    if families[Space.DATA].property_int_value(_BACKGROUND_ERRORS_PROPERTY) != errors:
        # Flush in order to get the compaction's own error: the flush raises it, unless RocksDB has already recovered.
        families[space].flush(False)
        raise OSError("a compaction has failed; the cause is in the file LOG in the store's directory")


def size_or_zero(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def flush_busy(family: Rdict, timeout_s: float) -> None:
    """Flush a column family that is still being written, for at most `timeout_s`. Raises the binding's errors.

    If flushes are behind, RocksDB can drop a flush request and then wait for it forever, so this function polls instead
    of waiting. Each request makes a memtable immutable, and too many immutable memtables block writes. So a request is
    repeated only if it seems to have been dropped.
    """
    deadline = time.monotonic() + timeout_s
    for _ in range(_FLUSH_REQUESTS_MAX):
        family.flush(False)
        running_s = time.monotonic()
        while time.monotonic() < running_s + _FLUSH_QUIET_S:
            if not family.property_int_value("rocksdb.num-immutable-mem-table") or time.monotonic() > deadline:
                return
            time.sleep(_FLUSH_POLL_INTERVAL_S)
            if family.property_int_value("rocksdb.num-running-flushes"):
                running_s = time.monotonic()


def flush_idle(family: Rdict) -> None:
    """Completely flush a column family that receives no more writes. Raises the binding's errors, and
    `TimeoutError`."""
    deadline = time.monotonic() + IDLE_FLUSH_TIMEOUT_S
    family.flush(False)
    while family.property_int_value("rocksdb.num-immutable-mem-table"):
        if time.monotonic() > deadline:
            raise TimeoutError(
                f"writing the memtables to disk took longer than {IDLE_FLUSH_TIMEOUT_S:.0f} s. Check the disk"
            )
        time.sleep(_FLUSH_POLL_INTERVAL_S)
        family.flush(False)
    # The memtables are empty by now, so this call only raises the error of the last flush, if there was one.
    family.flush()
