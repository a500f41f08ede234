"""Queues (*parks*) work while its rows are read in the background, so the event loop never waits for the disk.

A row is *cold* if it is in no cache. The background read only fills the engine's cache, and the work then reads the row
as usual. So prefetching the wrong rows costs time, but never returns a stale value. While the disk is fast, nothing is
parked.

Each piece of parked work names its *lanes*, which are usually its keys. Work that shares a lane runs in order of
arrival.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from quorate.base.limits import COLD_REQUESTS_BYTES_MAX, COLD_REQUESTS_MAX, COLD_WAIT_MS_MAX, READ_THREADS_MAX
from quorate.base.node_ports import Ports
from quorate.base.ports import Row, Space
from quorate.base.steps import Wait
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.record_cache import RecordCache

RowFinder = Callable[[], list[Row]]
"""Returns the uncached rows that some work needs. It is called again after they are read, as they may refer to
others."""

_ROUNDS_MAX: Final = 16
"""The most rounds of background reads for one piece of work. After that it runs, even if rows are still uncached."""
_ROWS_IN_FLIGHT: Final = READ_THREADS_MAX // 2
"""The most concurrent reads for one piece of work, so that a large request cannot occupy all reader threads.
Work with more lanes, such as a peer batch, may have one for each."""
WARM_REQUESTS: Final = 50_000
"""After this many consecutive requests without a disk read, stop checking for uncached rows until reads are slow
again."""


class _ParkedWork:
    def __init__(self, lanes: Sequence[object], find: RowFinder, resume: Callable[[bool], None]) -> None:
        self.queue_keys = list(dict.fromkeys(lanes))
        self.find_rows = find
        self.resume = resume
        self.size_bytes = 0
        self.seen_rows: set[Row] = set()
        self.unread_rows: list[Row] = []
        self.reads_in_flight = 0
        self.read_rounds = 0
        self.has_ended = False


class ColdReads:
    """Holds the requests and background work that wait for rows to be read from the disk."""

    def __init__(self, ports: Ports, commits: CommitQueue, cache: RecordCache) -> None:
        self._commits = commits
        self._ports = ports
        self._reads = ports.engine.reads
        self._cache = cache
        self.is_on = False
        """True while the disk is slow, or requests are waiting for it. Otherwise callers need not check for uncached
        rows."""
        self.on_switch: list[Callable[[], None]] = []
        """Called when `is_on` has changed."""
        self.write_rows: list[Callable[[bytes], list[Row]]] = []
        """Hooks that return the other rows that a write of a storage key reads, such as its index entries."""
        self.referenced_rows: list[Callable[[bytes], list[Row]]] = []
        """Each returns uncached rows to which a key's cached record refers, and which a write of the key reads."""
        self.requests: dict[_ParkedWork, float] = {}
        """The requests that are waiting for the disk, with their deadlines, oldest first."""
        self._size_bytes = 0
        self._queues_by_key: dict[object, deque[_ParkedWork]] = {}
        self._waiters_by_row: dict[Row, list[_ParkedWork]] = {}
        self._warm_requests = 0
        self._is_disk_slow = self._has_timer = False
        self._reads.watch(self._on_disk_speed_change)

    def _on_disk_speed_change(self, is_slow: bool) -> None:
        self._is_disk_slow, self._warm_requests = is_slow, 0
        self._update_is_on()

    def _update_is_on(self) -> None:
        if self.is_on != (self._is_disk_slow or bool(self.requests)):
            self.is_on = not self.is_on
            for listener in self.on_switch:
                listener()

    # --- Which rows are cold ---

    def cold(self, rows: Iterable[Row]) -> list[Row]:
        """Return those of `rows` that would have to be read from the disk. Empty while the disk is fast."""
        return [row for row in rows if self._is_uncached(row)] if self._is_disk_slow else []

    def _is_uncached(self, row: Row) -> bool:
        return not self._commits.holds(row[1]) and self._reads.is_cold(row)

    def uncached_rows_for(self, keys: Iterable[bytes], writes: bool) -> list[Row]:
        """Return the uncached rows that are needed to read these storage keys, or to write them if `writes` is true."""
        found: list[Row] = []
        for key in keys if self._is_disk_slow else ():
            if self._cache.get(key) is None and self._is_uncached((Space.DATA, key)):
                found.append((Space.DATA, key))
            elif writes:
                found += [row for rows_of in self.referenced_rows for row in rows_of(key)]
            if writes:
                for rows_of in self.write_rows:
                    found += self.cold(rows_of(key))
        return found

    def would_park(self, key: bytes, writes: bool) -> bool:
        """True if a request for `key` would have to wait: for the disk, or behind earlier requests for the key."""
        return key in self._queues_by_key or bool(self.uncached_rows_for([key], writes))

    # --- Waiting ---

    def has_backlog(self) -> bool:
        """True if so many rows are being read that requests must wait singly, for their limit to hold."""
        return len(self._waiters_by_row) >= COLD_REQUESTS_MAX // 8

    def parks(
        self, lanes: Sequence[object], find: RowFinder, resume: Callable[[bool], None], size_bytes: int = 0
    ) -> bool:
        """Queue a request that must wait for the disk, and return True. Returns False if it can run now.

        Later, `resume(True)` is called to run the request, or `resume(False)` to refuse it because too many requests
        are waiting or it has waited too long.
        """
        rows = find()
        if not rows and self._queues_by_key.keys().isdisjoint(lanes):
            self._warm_requests += 1
            if self._warm_requests >= WARM_REQUESTS:
                self._on_disk_speed_change(False)
            return False
        is_full = max(len(self.requests), len(self._waiters_by_row) // _ROWS_IN_FLIGHT) >= COLD_REQUESTS_MAX
        if is_full or self._size_bytes >= COLD_REQUESTS_BYTES_MAX:
            self._ports.count("requests_shed")
            resume(False)
            return True
        work = _ParkedWork(lanes, find, resume)
        self.requests[work] = self._ports.clock.monotonic_ms() + COLD_WAIT_MS_MAX
        self._update_is_on()
        work.size_bytes = size_bytes
        self._size_bytes += size_bytes
        for lane in work.queue_keys:
            self._queues_by_key.setdefault(lane, deque()).append(work)
        self._begin_read_round(work, rows)
        self._set_timer()
        return True

    def when_warm(self, find: RowFinder, resume: Callable[[bool], None]) -> None:
        """Call `resume(True)` once the rows from `find` are cached, possibly immediately.

        Unlike `parks`, this never refuses, so callers must limit how much work they queue.
        """
        if self._is_disk_slow:
            self._advance(_ParkedWork([], find, resume))
        else:
            resume(True)

    def warmed(self, find: RowFinder) -> Wait[bool]:
        """Like `when_warm`, for a coroutine."""
        return Wait(partial(self.when_warm, find))

    def records(self, keys: Sequence[bytes], writes: bool = False) -> Wait[bool]:
        """Wait until these storage keys can be read without waiting for the disk. With `writes`, wait until they can
        also be written that way."""
        return self.warmed(partial(self.uncached_rows_for, keys, writes))

    def rows(self, space: Space, keys: Sequence[bytes]) -> Wait[bool]:
        """Wait until the engine has these rows in memory."""
        return self.warmed(lambda: self.cold([(space, key) for key in keys]))

    def _begin_read_round(self, work: _ParkedWork, rows: list[Row]) -> None:
        work.unread_rows = [row for row in dict.fromkeys(rows) if row not in work.seen_rows]
        work.seen_rows.update(rows)
        work.read_rounds += 1
        self._start_more_reads(work)

    def _start_more_reads(self, work: _ParkedWork) -> None:
        while work.unread_rows and work.reads_in_flight < max(_ROWS_IN_FLIGHT, len(work.queue_keys)):
            row = work.unread_rows.pop()
            work.reads_in_flight += 1
            if row in self._waiters_by_row:
                self._waiters_by_row[row].append(work)
            else:
                self._waiters_by_row[row], self._warm_requests = [work], 0
                self._ports.count("cold_reads")
                self._reads.warm(row, self._on_row_cached)

    def _on_row_cached(self, row: Row) -> None:
        for work in self._waiters_by_row.pop(row):
            work.reads_in_flight -= 1
            self._start_more_reads(work)
            if not work.reads_in_flight:
                self._ports.scheduler.call_soon(partial(self._advance, work))

    def _advance(self, work: _ParkedWork) -> None:
        """Read the next rows that `work` needs. If there are none, resume it, unless earlier work on one of its keys is
        still waiting."""
        if work.has_ended or work.reads_in_flight or self._ports.tasks.stopped:
            return
        if work.read_rounds < _ROUNDS_MAX:
            self._begin_read_round(work, work.find_rows())
        if not work.reads_in_flight and all(self._queues_by_key[lane][0] is work for lane in work.queue_keys):
            self._finish_work(work, True)

    def _finish_work(self, work: _ParkedWork, may_run: bool) -> None:
        work.has_ended, work.unread_rows = True, []
        self.requests.pop(work, None)
        self._size_bytes -= work.size_bytes
        self._update_is_on()
        for lane in work.queue_keys:
            waiting = self._queues_by_key[lane]
            waiting.popleft()
            if waiting:
                self._ports.scheduler.call_soon(partial(self._resume_ready_work, lane))
            else:
                del self._queues_by_key[lane]
        work.resume(may_run)

    def _resume_ready_work(self, lane: object) -> None:
        """Resume all ready work in the queue of `lane`, which is usually a key.

        Resuming only one request in each iteration of the event loop would never clear the queue of a busy key.
        """
        for work in list(self._queues_by_key.get(lane, ())):
            self._advance(work)
            if not work.has_ended:
                return

    def _set_timer(self) -> None:
        if self.requests and not self._has_timer and not self._ports.tasks.stopped:
            self._has_timer = True
            self._ports.scheduler.call_later(COLD_WAIT_MS_MAX / 10, self._refuse_overdue_requests)

    def _refuse_overdue_requests(self) -> None:
        self._has_timer, now_ms = False, self._ports.clock.monotonic_ms()
        self._set_timer()
        for work, deadline_ms in list(self.requests.items()):
            if deadline_ms > now_ms or self._ports.tasks.stopped:
                return
            for row in work.seen_rows:  # Release the refused request, even if its disk reads never finish.
                if work in self._waiters_by_row.get(row, ()):
                    self._waiters_by_row[row].remove(work)
            self._ports.count("requests_shed")
            self._finish_work(work, False)
