"""Implements the `DiskReads` port: while the disk is slow, threads read the *cold* rows, which are not cached.

RocksDB knows only its own cache. A row that is missing from it may still be in the operating system's page cache, and
then handing the read to a thread costs more than the read itself. So `disk_speed` compares the two costs. A thread
cannot measure whether the disk is fast again, because its timings include waits for the GIL. So the loop still makes
an occasional cold read itself, as a sample.

Scans are not moved to threads, because `rocksdict` releases the GIL only in a `get` with a list of keys.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from time import monotonic, thread_time
from typing import Final

from rocksdict import Rdict

from quorate._platform import RunQueueClock
from quorate.adapters.storage.disk_speed import HANDOVER_S, DiskSpeed, ReadTimer
from quorate.adapters.storage.failures import FailedRead, read_error
from quorate.adapters.storage.log_sync import STOP_TIMEOUT_SECONDS, Deliver
from quorate.base.errors import StorageError
from quorate.base.limits import READ_THREADS_MAX
from quorate.base.ports import Row

_CHECKED_GETS: Final = 100
_TIMED_KEYS_MIN: Final = 4
"""A read of fewer keys at once says nothing about the disk, because its time includes a wait for the GIL."""
_TABLES_OPENED_PER_READ: Final = 16


class RocksDbReads:
    """Prefetches uncached rows in threads. `families` holds the engine's column family for each `Space`. `is_slow` says
    whether to assume a slow disk until reads have been measured.
    """

    def __init__(self, families: list[Rdict], deliver: Deliver, is_slow: bool) -> None:
        self._families = families
        self._deliver = deliver
        self._run_queue = RunQueueClock()
        self.timer = ReadTimer(monotonic, self._run_queue.seconds, thread_time)
        self._speed = DiskSpeed(is_slow)
        self.waited_ms = 0.0
        self.gets_to_check = 0
        """How many of the next gets the engine checks with `misses_cache`. A slow get starts this countdown."""
        self._threads: list[threading.Thread] = []
        self._tasks: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._prefetches_in_flight = 0
        self._prefetched_rows: deque[tuple[Row, Callable[[Row], None]]] = deque()
        self._is_report_due = self._has_stopped = False
        self._failed_read: FailedRead | None = None
        self._error_listeners: list[Callable[[StorageError], None]] = []

    # --- The speed of the disk ---

    def watch(self, on_speed: Callable[[bool], None]) -> None:
        self._speed.on_verdict.append(on_speed)
        on_speed(self._speed.is_slow)

    def misses_cache(self, row: Row) -> bool:
        """True if `row` may exist, but is not in RocksDB's memory. This does not read the disk."""
        try:
            found = self._families[row[0]].key_may_exist(row[1], True)
        except Exception:
            return False  # The caller's own read reports the failure.
        # For some cold rows, the binding returns an empty value instead of None. So treat both as a miss.
        return isinstance(found, tuple) and found[0] and not found[1]

    def end_get(self, began_s: float, was_cold: bool) -> None:
        """Account for a get that was slow, or is known to have been cold."""
        took_s = self._end_read(began_s)
        if was_cold:
            self._speed.on_cold_reads(1, began_s, self.timer.wait_s(took_s))
        elif began_s >= self._speed.trusted_until_s:
            self.gets_to_check = _CHECKED_GETS

    def end_get_many(self, began_s: float, count: int) -> None:
        took_s = self.timer.end(began_s)
        if count and took_s > count * HANDOVER_S:
            self.waited_ms += 1000 * took_s
            if count >= _TIMED_KEYS_MIN:
                self._speed.on_cold_reads(count, began_s, self.timer.wait_s(took_s))

    def time_move(self, move: Callable[[], None]) -> None:
        """Call `move`, which moves an iterator."""
        began_s = self.timer.begin()
        move()
        self._end_read(began_s)

    def _end_read(self, began_s: float) -> float:
        took_s = self.timer.end(began_s)
        if took_s > HANDOVER_S:
            self.waited_ms += 1000 * took_s
        return took_s

    def is_cold(self, row: Row) -> bool:
        if not self.misses_cache(row):
            return False
        if monotonic() < self._speed.next_sample_s:
            return True
        began_s = self.timer.begin_cold()
        with suppress(Exception):  # The caller's own read reports the failure.
            self._families[row[0]].get(row[1])
        self._speed.on_cold_reads(1, began_s, self.timer.wait_s(self._end_read(began_s)))
        return False

    # --- Errors ---

    def watch_errors(self, on_error: Callable[[StorageError], None]) -> None:
        self._error_listeners.append(on_error)

    def on_error(self, path: Path, error: Exception) -> None:
        """Note that a read of the store in `path` has failed. Any thread may call this."""
        self._failed_read = FailedRead(path, error)
        for listener in self._error_listeners:
            self._call_on_loop(partial(listener, read_error(path, error)))

    def retry_failed_read(self, done: Callable[[StorageError | None], None]) -> None:
        self._submit(partial(self._retry_failed_read, done))

    def _retry_failed_read(self, done: Callable[[StorageError | None], None]) -> None:
        failed = self._failed_read
        self._call_on_loop(partial(done, None if failed is None else failed.retry()))

    def _call_on_loop(self, callback: Callable[[], None]) -> None:
        if not self._has_stopped:
            with suppress(RuntimeError):  # The event loop is closed, so nothing is waiting.
                self._deliver(callback)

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
        self._run_queue.close()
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
            self._call_on_loop(self._report_prefetched_rows)

    def _report_prefetched_rows(self) -> None:
        self._is_report_due = False
        while self._prefetched_rows and not self._has_stopped:
            row, done = self._prefetched_rows.popleft()
            self._prefetches_in_flight -= 1
            done(row)
