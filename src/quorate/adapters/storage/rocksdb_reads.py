"""Implements the `DiskReads` port: while the disk is slow, threads read the *cold* rows, which are not cached.

RocksDB knows only its own cache. A row that is missing from it may still be in the operating system's page cache, and
then handing the read to a thread costs more than the read itself. So the disk counts as slow only after several cold
reads have blocked the event loop. A thread cannot measure whether the disk is fast again, because its timings include
waits for the GIL. So the loop still makes an occasional cold read itself, as a sample.

Scans are not moved to threads, because `rocksdict` releases the GIL only in a `get` with a list of keys.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from time import monotonic
from typing import Final

from rocksdict import Rdict

from quorate.adapters.storage.log_sync import STOP_TIMEOUT_SECONDS, Deliver
from quorate.base.limits import READ_THREADS_MAX
from quorate.base.ports import Row

WAIT_MIN_S: Final = 0.000_15
"""A read that takes longer than this has probably waited for the disk. A page cache hit takes a tenth as long."""
FAST_READS: Final = 100
"""The disk counts as fast after this many fast reads in a row."""
SLOW_READS: Final = 3
"""The disk counts as slow after this many slow reads of cold rows. One is not enough, because the operating system may
just have descheduled the thread.
"""
_SAMPLING_SHARE: Final = 0.001
"""The fraction of its time that the event loop may spend on cold reads that sample the disk's speed."""
_TABLES_OPENED_PER_READ: Final = 16


class RocksDbReads:
    """Prefetches uncached rows in threads. `families` holds the engine's column family for each `Space`. `is_slow` says
    whether to assume a slow disk until reads have been measured.
    """

    def __init__(self, families: list[Rdict], deliver: Deliver, is_slow: bool) -> None:
        self._families = families
        self._deliver = deliver
        self._is_slow_at_first = is_slow
        self._on_speed_change: Callable[[bool], None] = lambda is_slow: None
        self.waited_ms = 0.0
        self.gets_to_check = 0
        """How many of the next gets the engine checks with `misses_cache`. Each slow get restarts this countdown."""
        self._slow_gets = self._fast_samples = 0
        self._next_sample_s = 0.0
        self._threads: list[threading.Thread] = []
        self._tasks: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._prefetches_in_flight = 0
        self._prefetched_rows: deque[tuple[Row, Callable[[Row], None]]] = deque()
        self._is_report_due = self._has_stopped = False

    # --- The speed of the disk ---

    def watch(self, on_speed: Callable[[bool], None]) -> None:
        self._on_speed_change = on_speed
        on_speed(self._is_slow_at_first)

    def misses_cache(self, row: Row) -> bool:
        """True if `row` may exist, but is not in RocksDB's memory. This does not read the disk."""
        with suppress(Exception):  # The caller's own read reports the failure.
            found = self._families[row[0]].key_may_exist(row[1], True)
            # For some cold rows, the binding returns an empty value instead of None. So treat both as a miss.
            return isinstance(found, tuple) and found[0] and not found[1]
        return False

    def on_slow_get(self, took_s: float, was_cold: bool) -> None:
        self.waited_ms += 1000 * took_s
        self._slow_gets = self._slow_gets + was_cold if self.gets_to_check else 0
        self.gets_to_check = FAST_READS
        if was_cold and self._slow_gets >= SLOW_READS:
            self._on_speed_change(True)

    def is_cold(self, row: Row) -> bool:
        if not self.misses_cache(row):
            return False
        if monotonic() < self._next_sample_s:
            return True
        self._sample_read_speed(row)
        return False

    def _sample_read_speed(self, row: Row) -> None:
        began_s = monotonic()
        with suppress(Exception):  # The caller's own read reports the failure.
            self._families[row[0]].get(row[1])
        took_s = monotonic() - began_s
        self._fast_samples += 1
        if took_s > WAIT_MIN_S:
            self.waited_ms += 1000 * took_s
            self._fast_samples, self._next_sample_s = 0, began_s + took_s / _SAMPLING_SHARE
        elif self._fast_samples >= FAST_READS:
            self._fast_samples = self._slow_gets = 0
            self._on_speed_change(False)

    # --- Threads ---

    def warm(self, row: Row, done: Callable[[Row], None]) -> None:
        self._prefetches_in_flight += 1
        self._submit(partial(self._prefetch_row, row, done))

    def open_tables(self, keys: list[bytes]) -> None:
        """Open the table files in the background by reading one key of each. At startup, RocksDB opens only a few."""

        def read_all() -> None:
            for first in range(0, len(keys), _TABLES_OPENED_PER_READ):
                self._read_into_cache(0, keys[first : first + _TABLES_OPENED_PER_READ])

        if len(keys) > _TABLES_OPENED_PER_READ:
            self._submit(read_all)

    def stop(self) -> bool:
        """End the threads, and drop their tasks. Returns False if one is stuck on a hanging disk."""
        self._has_stopped, ends_s = True, monotonic() + STOP_TIMEOUT_SECONDS
        for _ in self._threads:
            self._tasks.put(lambda: None)
        for thread in self._threads:
            thread.join(max(0.0, ends_s - monotonic()))
        return not any(thread.is_alive() for thread in self._threads)

    def _submit(self, task: Callable[[], None]) -> None:
        self._tasks.put(task)
        if len(self._threads) < min(self._prefetches_in_flight + 1, READ_THREADS_MAX):
            thread = threading.Thread(target=self._run_worker, name="quorate-read", daemon=True)
            thread.start()
            self._threads.append(thread)

    def _run_worker(self) -> None:
        while not self._has_stopped:
            self._tasks.get()()

    def _read_into_cache(self, space: int, keys: list[bytes]) -> None:
        if not self._has_stopped:
            with suppress(Exception):  # The read on the event loop reports the failure.
                self._families[space].get(list(keys))

    def _prefetch_row(self, row: Row, done: Callable[[Row], None]) -> None:
        self._read_into_cache(row[0], [row[1]])
        self._prefetched_rows.append((row, done))
        if not self._is_report_due:
            self._is_report_due = True
            with suppress(RuntimeError):  # The event loop is closed, so no request is waiting.
                self._deliver(self._report_prefetched_rows)

    def _report_prefetched_rows(self) -> None:
        self._is_report_due = False
        while self._prefetched_rows and not self._has_stopped:
            row, done = self._prefetched_rows.popleft()
            self._prefetches_in_flight -= 1
            done(row)
