"""Lists the keys that may need garbage collection, so that its periodic *sweep* reads no others. The stored rows are:

    "due key "    storage key          the next sweep examines this key
    "due timer "  time  storage key    the key becomes due when the collector's horizon reaches this time

A write makes its key due in the same write batch, unless the write stores one plain value without a TTL. The rows need
not be exact. A needless row only costs a read, and the scrub (a slow scan of all records) adds any row that is missing.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.keyspace import prefix_end
from quorate.base.limits import MIB, SWEEP_CHUNK_RECORDS
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.metadata.view import NodeView
from quorate.replica.sizes.meter import Meter, earliest_expiry_ms
from quorate.replica.tombstones.expiry_queue import ExpiryQueue
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.scans import first_rows
from quorate.storage.timer_rows import TimerRows

_DUE_KEY_PREFIX: Final = b"due key "
_TIMER_PREFIX: Final = b"due timer "
_RECENT_BYTES_MAX: Final = 2 * MIB
_KEY_OVERHEAD_BYTES: Final = 100
"""Estimated memory of a key in a set, in addition to its length."""


class DueKeys:
    """The stored list of keys that garbage collection must examine. Changes join the commit queue's next batch. Methods
    that read raise `StorageError`."""

    def __init__(self, ports: Ports, view: NodeView, commits: CommitQueue) -> None:
        self.expiries = ExpiryQueue(ports, view, commits)
        self._engine = ports.engine
        self._commits = commits
        self._recently_listed: set[bytes] = set()
        """A cache of keys that are already listed as due, so that further writes to them need not add the row again."""
        self._recent_bytes = 0
        self._timers = TimerRows(ports.engine, _TIMER_PREFIX)
        self._walk_position = b""
        """The row at which `walk` continues. Empty if no walk is running."""
        self.on_scrubbed: list[Callable[[], None]] = []
        """Called when a scrub has added the missing rows, such as those of TTLs that were too distant before."""

    def note_write(self, key: bytes, body: bytes, measured: Meter) -> None:
        """Call this with each written record, unless it is one plain value without a TTL."""
        expiry_ms: int = measured.expiry_ms
        if not measured.has_one_expiry:
            expiry_ms = earliest_expiry_ms(body)
        self.expiries.note_write(key, body, expiry_ms, measured.is_string)
        if key not in self._recently_listed:
            self.add(key)

    def add(self, key: bytes) -> None:
        if self._recent_bytes >= _RECENT_BYTES_MAX:
            self._recently_listed, self._recent_bytes = set(), 0
        self._recently_listed.add(key)
        self._recent_bytes += _KEY_OVERHEAD_BYTES + len(key)
        self._commits.put_meta(_DUE_KEY_PREFIX + key, b"")

    def remove(self, key: bytes) -> None:
        """Remove `key` from the list. Call this in the same iteration of the event loop in which its record was read,
        or a newer write could be missed."""
        self._recently_listed.discard(key)
        self._commits.put_meta(_DUE_KEY_PREFIX + key, None)

    def set_timer(self, key: bytes, time_ms: int) -> None:
        self._commits.put_meta(self._timers.add(time_ms, key), b"")

    def commit(self) -> None:
        """Have the queued changes written, without waiting for that."""
        self._commits.wait(False, no_waiter, None)

    def fire_timers(self, horizon_ms: int) -> bool:
        """Fire one batch of the timers before `horizon_ms`, which makes their keys due. Returns False if there are
        none."""
        if self._walk_position:
            return False  # The keys would move to rows that the walk has passed.
        self._commits.flush()
        rows = self._timers.take(horizon_ms, SWEEP_CHUNK_RECORDS)
        for row in rows:
            self._commits.put_meta(row, None)
            self.add(self._timers.key_of(row))
        self.commit()
        return bool(rows)

    def between(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the first `SWEEP_CHUNK_RECORDS` due keys with start ≤ key < end."""
        return [
            row[len(_DUE_KEY_PREFIX) :] for row in self._scan_row_keys(_DUE_KEY_PREFIX + start, _DUE_KEY_PREFIX + end)
        ]

    def begin_walk(self) -> None:
        """Start a walk over all listed keys, which include those with a TTL. No timer fires until it ends."""
        self._walk_position = _DUE_KEY_PREFIX

    def end_walk(self) -> None:
        self._walk_position = b""

    def walk(self) -> list[bytes]:
        """Return the next keys of the walk, or none at its end. Timers come last, as the sweep moves keys to them."""
        self._commits.flush()
        if not self._walk_position:
            return []
        rows = self._scan_row_keys(self._walk_position, prefix_end(_DUE_KEY_PREFIX))
        keys = [row[len(_DUE_KEY_PREFIX) :] for row in rows]
        if not rows:
            rows = self._scan_row_keys(max(self._walk_position, self._timers.first_row), self._timers.end)
            keys = [self._timers.key_of(row) for row in rows]
        self._walk_position = rows[-1] + b"\0" if rows else b""
        return keys

    def _scan_row_keys(self, start: bytes, end: bytes) -> list[bytes]:
        return [row for row, _ in first_rows(self._engine, Space.META, start, end, SWEEP_CHUNK_RECORDS)]
