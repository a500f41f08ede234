"""Timers that survive a restart and need no memory. Each is a row, so the engine sorts them by time:

    prefix  Unix time  storage key

The owner writes and deletes the rows, in the write batch of the change that they belong to. Fired timers leave a long
stretch of deleted rows, which the engine is slow to skip. So scans begin at a lower bound that is kept in memory.
"""

from typing import Final

from quorate.base.ports import Engine, Space
from quorate.storage.scans import first_rows

_TIME_BYTES: Final = 8


class TimerRows:
    """The timers under one prefix. Store all queued rows before a read. Reads raise `StorageError`."""

    def __init__(self, engine: Engine, prefix: bytes) -> None:
        self._engine = engine
        self.prefix: Final = prefix
        self.end: Final = prefix + b"\xff" * _TIME_BYTES
        self.first_row = prefix
        """A lower bound on the rows that `take` has yet to return."""

    def row_of(self, time_ms: int, key: bytes) -> bytes:
        return self.prefix + max(0, time_ms).to_bytes(_TIME_BYTES, "big") + key

    def time_of(self, row: bytes) -> int:
        return int.from_bytes(row[len(self.prefix) : len(self.prefix) + _TIME_BYTES], "big")

    def key_of(self, row: bytes) -> bytes:
        return row[len(self.prefix) + _TIME_BYTES :]

    def add(self, time_ms: int, key: bytes) -> bytes:
        """Return the row of a new timer, which the caller must store."""
        row = self.row_of(time_ms, key)
        self.rewind(row)
        return row

    def rewind(self, row: bytes) -> None:
        """Make `take` continue no later than at `row`."""
        self.first_row = min(self.first_row, row)

    def may_be_due(self, before_ms: int) -> bool:
        return self.first_row < self.row_of(before_ms, b"")

    def take(self, before_ms: int, rows_max: int) -> dict[bytes, bytes]:
        """Return the next rows before `before_ms`, with their values. A restart repeats them until they are deleted."""
        end = self.row_of(before_ms, b"")
        found = first_rows(self._engine, Space.META, self.first_row, end, rows_max)
        self.first_row = found[-1][0] + b"\0" if found else max(self.first_row, end)
        return dict(found)

    def seek_next(self) -> None:
        """Move the lower bound to the next timer, or to `end`. Until that is due, `take` reads nothing."""
        found = first_rows(self._engine, Space.META, self.first_row, self.end, 1)
        self.first_row = found[0][0] if found else self.end
