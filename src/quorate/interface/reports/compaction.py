"""Decides when a node compacts its files to free disk space.

The engine merges files by their sizes as they are written. A *removal* (the engine's own delete marker) is small
however much data it deletes, and an idle node writes nothing, so the engine alone would keep garbage forever. Either of
two signs starts a compaction:

- Removals are a large share of the engine's entries. This finds purged tombstones, dropped buckets, delivered hints and
  partitions that have moved away, within seconds.
- The files are much larger than the records, as counted by the periodic scan of all records (the *sweep*). This finds
  replaced large values.

Both signs mean that a fixed share of the files is garbage, so the cost of compaction is proportional to what was
removed. If a compaction frees little, the threshold for the next one rises.
"""

from __future__ import annotations

from typing import Any, Final, Protocol

import msgspec

from quorate.base.limits import COMPACTION_GARBAGE_BYTES_MIN, KIB

REMOVALS_SHARE_MAX: Final = 0.2
FILES_TO_RECORDS_MAX: Final = 1.5
FREED_SHARE_MIN: Final = 0.1
REMOVAL_WORTH_BYTES: Final = 4 * KIB
"""After a compaction that freed little, the next one waits until there is at least one removal per this many bytes of
files."""


class Usage(msgspec.Struct, frozen=True):
    """The disk usage of a store, as its engine reports it."""

    table_bytes: int = 0
    log_bytes: int = 0
    entries: int = 0
    """The number of entries in the files, including old versions and removals."""
    removals: int = 0
    writes: int = 0
    """A counter that grows with each key that is written or removed."""

    @property
    def disk_bytes(self) -> int:
        return self.table_bytes + self.log_bytes


class DiskRoom(msgspec.Struct, frozen=True):
    """The size and the free space of the file system that holds a store."""

    disk_bytes: int
    free_bytes: int
    needed_bytes: int
    """The temporary space that the storage engine may need, because a flush and the largest file merge write their
    output before they delete their input."""


class CompactionPolicy:
    """Decides from a store's disk usage when a compaction is due."""

    def __init__(self) -> None:
        self._record_bytes: int | None = None
        self._overhead_bytes = 0
        """How much larger the files were than the records just after the last compaction. This is fixed overhead, so it
        does not count as garbage."""
        self._has_oversized_files = False
        self._freed_little = False

    def on_sweep(self, record_bytes: int, usage: Usage) -> None:
        """Compare the size of the files with `record_bytes`, the size of all records in the latest full scan."""
        self._record_bytes = record_bytes
        self._overhead_bytes = min(self._overhead_bytes, max(0, usage.table_bytes - record_bytes))
        allowed_bytes = FILES_TO_RECORDS_MAX * (record_bytes + self._overhead_bytes) + COMPACTION_GARBAGE_BYTES_MIN
        self._has_oversized_files = usage.table_bytes > allowed_bytes

    def is_due(self, usage: Usage) -> bool:
        if usage.table_bytes < COMPACTION_GARBAGE_BYTES_MIN:
            return False
        if self._has_oversized_files:
            return True
        if self._freed_little and usage.removals * REMOVAL_WORTH_BYTES < usage.table_bytes:
            return False
        return usage.removals > REMOVALS_SHARE_MAX * usage.entries

    def on_compacted(self, before: Usage, usage: Usage) -> None:
        if not self._has_oversized_files and self.is_due(before):
            self._freed_little = usage.table_bytes > (1 - FREED_SHARE_MIN) * before.table_bytes
        if self._has_oversized_files and self._record_bytes is not None:
            self._overhead_bytes = max(0, usage.table_bytes - self._record_bytes)
        self._has_oversized_files = False


class Compactions(Protocol):
    """The interface through which `quorate compact` controls one node."""

    def request(self) -> None:
        """Begin to compact everything that is stored now, in the background."""

    def progress(self) -> dict[str, Any]:
        """The `state` of the last request (idle, compacting, done or failed), and its figures."""
