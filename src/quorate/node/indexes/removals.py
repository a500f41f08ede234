"""Remembers the index entries that this replica has removed in the last few seconds.

One page of a query's results can take several requests. If a write moves a key's entry into the range that was already
listed, no request would return the key. So a later request also returns the entries that were removed since the first
one (`data.indexes.Walk`).
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import Final

from quorate.base.limits import MIB
from quorate.base.ports import Clock

KEPT_BYTES_MAX: Final = 4 * MIB
_ENTRY_BYTES: Final = 200
"""Estimated memory of a remembered entry, in addition to the length of its key."""


class Removals:
    """The latest removed rows of all of a node's indexes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._rows: deque[tuple[float, bytes, bytes]] = deque()
        """(monotonic time, key, value) of each row, oldest first."""
        self._bytes = 0
        self._complete_since_ms = clock.monotonic_ms()

    def add(self, row: bytes, value: bytes) -> None:
        self._rows.append((self._clock.monotonic_ms(), row, value))
        self._bytes += _ENTRY_BYTES + len(row)
        while self._bytes > KEPT_BYTES_MAX:
            self._complete_since_ms, oldest, _ = self._rows.popleft()
            self._bytes -= _ENTRY_BYTES + len(oldest)

    def reaches_back(self, age_ms: int) -> bool:
        """True if every removal of the last `age_ms` is remembered."""
        return self._clock.monotonic_ms() - age_ms > self._complete_since_ms

    def between(self, begin: bytes, end: bytes, age_ms: int) -> list[tuple[bytes, bytes]]:
        """The rows with begin ≤ key < end that were removed in the last `age_ms`, in no order."""
        since_ms = self._clock.monotonic_ms() - age_ms
        recent = takewhile(lambda removal: removal[0] >= since_ms, reversed(self._rows))
        return [(row, value) for _, row, value in recent if begin <= row < end]
