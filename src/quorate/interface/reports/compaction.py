"""Decides when a node compacts its files to free disk space.

The engine merges files by their sizes as they are written. A tombstone is small however much data it deletes, and an
idle node writes nothing, so the engine alone would keep garbage forever.

Records, metadata and hints are compacted separately, each when writes have made a third of it obsolete. So a compaction
writes about two bytes for each byte of garbage, whatever the size of the store.

A restart keeps only the count of deleted bytes. Two signs find uncounted garbage:
- *Removals* (the engine's own delete markers) are a large share of the entries.
- The files are much larger than the records, as counted by the periodic scan of all records (the *sweep*).

If a compaction frees little after one of these signs, the threshold for the next one rises.
"""

from typing import Final

import msgspec

from quorate.base.limits import COMPACTION_GARBAGE_BYTES_MIN, KIB

GARBAGE_SHARE_MAX: Final = 1 / 3
FULL_DISK_GARBAGE_SHARE_MAX: Final = 0.02
"""Replaces `GARBAGE_SHARE_MAX` while the node refuses writes for lack of space."""
REMOVALS_SHARE_MAX: Final = 0.2
FILES_TO_RECORDS_MAX: Final = 1.5
FREED_SHARE_MIN: Final = 0.1
REMOVAL_WORTH_BYTES: Final = 4 * KIB
"""After a compaction that freed little, the next one waits until there is at least one removal per this many bytes of
files."""


class Garbage(msgspec.Struct, frozen=True):
    """Uncompressed bytes that writes have made obsolete. Replacing 1,000 bytes by 30 deletes 970, and overwrites 30."""

    deleted_bytes: int = 0
    overwritten_bytes: int = 0


class Usage(msgspec.Struct, frozen=True):
    """The disk usage of one space of a store, as its engine reports it."""

    table_bytes: int = 0
    entries: int = 0
    """The number of entries in the files, including old versions and removals."""
    removals: int = 0
    merged_bytes: int = 0
    """The uncompressed size of the last level, which has one version of each key."""
    unmerged_bytes: int = 0
    """The uncompressed size of the other levels and the memtables."""
    garbage: Garbage = Garbage()
    """The total since the store was opened, including what has been freed."""


class StoreUsage(msgspec.Struct, frozen=True):
    """The disk usage of a whole store."""

    spaces: tuple[Usage, ...] = ()
    log_bytes: int = 0
    writes: int = 0
    """A counter that grows with each key that is written or removed."""

    @property
    def table_bytes(self) -> int:
        return sum(usage.table_bytes for usage in self.spaces)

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
    """Decides from the disk usage of one space when its compaction is due."""

    def __init__(self) -> None:
        self._record_bytes: int | None = None
        self._overhead_bytes = 0
        """How much larger the files were than the records just after the last compaction. This is fixed overhead, so it
        does not count as garbage."""
        self._has_oversized_files = False
        self._freed_little = False
        self._freed = Garbage()

    def on_sweep(self, record_bytes: int, usage: Usage) -> None:
        """Compare the size of the files with `record_bytes`, the size of all records in the latest full scan."""
        self._record_bytes = record_bytes
        self._overhead_bytes = min(self._overhead_bytes, max(0, usage.table_bytes - record_bytes))
        allowed_bytes = FILES_TO_RECORDS_MAX * (record_bytes + self._overhead_bytes) + COMPACTION_GARBAGE_BYTES_MIN
        self._has_oversized_files = usage.table_bytes > allowed_bytes

    def is_due(self, usage: Usage, lacks_space: bool = False) -> bool:
        stored_bytes = usage.merged_bytes + usage.unmerged_bytes
        deleted_bytes = usage.garbage.deleted_bytes - self._freed.deleted_bytes
        # The engine has dropped an old version by the time its successor reaches the last level. In a large store,
        # the other levels hold about a tenth of the data, so overwrites alone never start a compaction there.
        overwritten_bytes = min(usage.garbage.overwritten_bytes - self._freed.overwritten_bytes, usage.unmerged_bytes)
        share_max = FULL_DISK_GARBAGE_SHARE_MAX if lacks_space else GARBAGE_SHARE_MAX
        allowed_bytes = max(COMPACTION_GARBAGE_BYTES_MIN, share_max * stored_bytes)
        return min(deleted_bytes + overwritten_bytes, stored_bytes) >= allowed_bytes or self._shows_old_garbage(usage)

    def _shows_old_garbage(self, usage: Usage) -> bool:
        if usage.table_bytes < COMPACTION_GARBAGE_BYTES_MIN:
            return False
        if self._has_oversized_files:
            return True
        if self._freed_little and usage.removals * REMOVAL_WORTH_BYTES < usage.table_bytes:
            return False
        return usage.removals > REMOVALS_SHARE_MAX * usage.entries

    def on_compacted(self, before: Usage, usage: Usage) -> None:
        self._freed = before.garbage
        if not self._has_oversized_files and self._shows_old_garbage(before):
            self._freed_little = usage.table_bytes > (1 - FREED_SHARE_MIN) * before.table_bytes
        if self._has_oversized_files and self._record_bytes is not None:
            self._overhead_bytes = max(0, usage.table_bytes - self._record_bytes)
        self._has_oversized_files = False
