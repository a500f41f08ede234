"""Lists keys by the time at which they may have expired, for `node.upkeep.tombstones.expired_values`. The rows are:

    "expires "  Unix time  storage key

A write adds its row in the same write batch, and removes none. An outdated row only costs a read, and the scrub adds
any row that is missing. Keys without a TTL have no rows.

Times are rounded, so that a key whose TTL is renewed with every request has few rows. A distant time is rounded down
coarsely: a TTL of a day may be examined after 21 hours, which sets a more exact timer for the remaining three.
"""

from collections.abc import Callable
from typing import Final
from zlib import crc32

from msgspec import UNSET

from quorate.base.keyspace import bucket_name, bucket_of_storage_key
from quorate.base.limits import SWEEP_CHUNK_RECORDS
from quorate.base.node_ports import Ports
from quorate.metadata.view import NodeView
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.timer_rows import TimerRows
from quorate.values.pages.layout import may_be_paged

_PREFIX: Final = b"expires "
_STEPS_PER_DELAY: Final = 12
_EXACT_STEPS_MAX: Final = 24
"""A timer that is at most this many steps away is rounded up to a step."""


class ExpiryQueue:
    """The stored timers of keys with a TTL. Changes join the commit queue's next batch. Reads raise `StorageError`."""

    def __init__(self, ports: Ports, view: NodeView, commits: CommitQueue) -> None:
        self._ports = ports
        self._view = view
        self._commits = commits
        self._bytes_min = ports.options.expired_bytes_min
        self.step_ms = max(1, ports.options.expired_kept_ms // _STEPS_PER_DELAY)
        """The precision of timers."""
        self.timers = TimerRows(ports.engine, _PREFIX)
        self.on_earlier_timer: list[Callable[[], None]] = []

    def note_write(self, key: bytes, body: bytes, expiry_ms: int, is_string: bool) -> None:
        """`expiry_ms` is the record's earliest expiry, or 0. `is_string` saves the search for pages."""
        if expiry_ms and self.is_worth_deleting(key, body, is_string):
            self.set_timer(key, expiry_ms, self._ports.clock.wall_ms())

    def is_worth_deleting(self, key: bytes, body: bytes, is_string: bool = False) -> bool:
        """False for a record that has neither pages nor index rows, and is hardly larger than its tombstone."""
        if len(body) >= self._bytes_min or (not is_string and may_be_paged(body)):
            return True
        indexes = self._view.metadata.used_indexes  # The property `indexes` would cost a small `SET EX` 2% more.
        return indexes is not UNSET and bucket_name(bucket_of_storage_key(key)) in indexes

    def set_timer(self, key: bytes, time_ms: int, now_ms: int) -> None:
        """Set a timer for `time_ms`, and in any case later than `now_ms`."""
        left_ms = time_ms - now_ms
        unit_ms = self.step_ms
        if left_ms <= _EXACT_STEPS_MAX * unit_ms:
            time_ms = max(time_ms, now_ms) + unit_ms
        elif left_ms > 2 * self._ports.options.scrub_interval_ms:
            return  # A later scrub sets this timer.
        else:
            while 8 * unit_ms <= left_ms:
                unit_ms *= 2
        # Each key rounds to its own times, or hours of writes would become due together.
        row = self.timers.row_of(time_ms - (time_ms + crc32(key)) % unit_ms, key)
        self._commits.put_meta(row, b"")
        if row < self.timers.first_row:
            self.timers.rewind(row)
            for listener in self.on_earlier_timer:
                listener()

    def take(self, before_ms: int) -> list[bytes]:
        """Return the next rows with a time before `before_ms`. Until they are removed, a restart repeats them."""
        if not self.timers.may_be_due(before_ms):
            return []
        self._commits.flush()
        rows = list(self.timers.take(before_ms, SWEEP_CHUNK_RECORDS))
        if not rows:
            self.timers.seek_next()
        return rows

    def is_empty(self) -> bool:
        return self.timers.first_row == self.timers.end

    def remove(self, rows: list[bytes]) -> None:
        for row in rows:
            self._commits.put_meta(row, None)
        self._commits.wait(False, no_waiter, None)
