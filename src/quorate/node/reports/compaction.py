"""When a node rewrites its files to give back disk space, and what it offers to `quorate compact`.

The engine merges files as they are written, by their sizes. A tombstone or a removal is small whatever it replaces, and
an idle node writes nothing, so the engine alone would keep garbage for ever. Two signs start a compaction:

- Removals are a large share of the engine's entries. This finds collected tombstones, dropped buckets, delivered hints
  and partitions that have moved away, within seconds.
- The files are much larger than the records that a sweep has just counted. This finds large values that were replaced.

Either sign suggests that a fixed share of the files is garbage, so the work is proportional to what was removed. If a
compaction frees little, as when small keys come and go beside large ones, the next one needs a stronger sign.
"""

from __future__ import annotations

from typing import Any, Final, Protocol

import msgspec

from quorate.base.limits import COMPACTION_GARBAGE_BYTES_MIN, KIB

REMOVALS_SHARE_MAX: Final = 0.2
FILES_TO_RECORDS_MAX: Final = 1.5
FREED_SHARE_MIN: Final = 0.1
REMOVAL_WORTH_BYTES: Final = 4 * KIB
"""After a compaction that freed less than that share, each removal pays for rewriting only this much."""


class Usage(msgspec.Struct, frozen=True):
    """What a store takes on its disk."""

    table_bytes: int = 0
    log_bytes: int = 0
    entries: int = 0
    """All versions of all keys, and removals."""
    removals: int = 0
    writes: int = 0
    """Grows with each key that is written or removed."""

    @property
    def disk_bytes(self) -> int:
        return self.table_bytes + self.log_bytes


class Room(msgspec.Struct, frozen=True):
    """The file system of a store."""

    disk_bytes: int
    free_bytes: int
    needed_bytes: int
    """What a flush and the largest merge may write before they delete their input."""


class CompactionPolicy:
    """Decides from measurements whether a compaction is worth its cost."""

    def __init__(self) -> None:
        self._record_bytes: int | None = None
        self._overhead_bytes = 0
        """By how much the files exceeded the records after a compaction. Another one would not free this."""
        self._oversized = False
        self._freed_little = False

    def on_sweep(self, record_bytes: int, usage: Usage) -> None:
        """A sweep has just found records of this size."""
        self._record_bytes = record_bytes
        self._overhead_bytes = min(self._overhead_bytes, max(0, usage.table_bytes - record_bytes))
        allowed_bytes = FILES_TO_RECORDS_MAX * (record_bytes + self._overhead_bytes) + COMPACTION_GARBAGE_BYTES_MIN
        self._oversized = usage.table_bytes > allowed_bytes

    def is_due(self, usage: Usage) -> bool:
        if usage.table_bytes < COMPACTION_GARBAGE_BYTES_MIN:
            return False
        if self._oversized:
            return True
        if self._freed_little and usage.removals * REMOVAL_WORTH_BYTES < usage.table_bytes:
            return False
        return usage.removals > REMOVALS_SHARE_MAX * usage.entries

    def on_compacted(self, before: Usage, usage: Usage) -> None:
        if not self._oversized and self.is_due(before):
            self._freed_little = usage.table_bytes > (1 - FREED_SHARE_MIN) * before.table_bytes
        if self._oversized and self._record_bytes is not None:
            self._overhead_bytes = max(0, usage.table_bytes - self._record_bytes)
        self._oversized = False


class Compactions(Protocol):
    """One node's side of `quorate compact`."""

    def request(self) -> None:
        """Compact all that is stored by now, in the background."""
        ...

    def progress(self) -> dict[str, Any]:
        """The `state` of the last request (idle, compacting, done or failed), and its figures."""
        ...
