"""Divides scans into slices, each of which waits for the disk only briefly.

A scan always reads on the event loop. Unlike a get, it cannot have its rows read by a background thread.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from quorate.base.limits import COLD_REQUESTS_MAX, SCAN_CHUNK_BYTES, SCAN_CHUNK_RECORDS, SCAN_WAIT_MS_MAX
from quorate.base.node_ports import Ports
from quorate.base.ports import BatchedScan, Engine, Space

_PAUSE_PER_WAIT: Final = 3
"""After a slice, a background scan pauses for this many times as long as it has waited for the disk."""
_PAUSE_MS_MAX: Final = 100.0
_QUEUE_PAUSE_MS: Final = 1.0


class ScanSlice:
    """One slice of a scan. It measures how long the event loop has waited for the disk since the slice began.

    Callers limit a slice's processor time separately, by counting rows and bytes.
    """

    def __init__(self, engine: Engine) -> None:
        self._disk_reads = engine.reads
        self._disk_wait_at_start_ms = engine.reads.waited_ms
        self._disk_wait_at_first_row_ms = -1.0

    def is_over(self) -> bool:
        """True if the scan should let other work run. Read some rows before calling this, because the first seek alone
        can take the whole time allowed."""
        return self._disk_reads.waited_ms - self._disk_wait_at_start_ms >= SCAN_WAIT_MS_MAX

    def ends_before_row(self) -> bool:
        """Like `is_over`, for a scan that starts each slice with a new seek. Call it before each row.

        The time of that seek is not counted. Otherwise a slice could wait for a whole block and return only one row.
        """
        if self._disk_wait_at_first_row_ms < 0:
            self._disk_wait_at_first_row_ms = self._disk_reads.waited_ms
        return self._disk_reads.waited_ms - self._disk_wait_at_first_row_ms >= SCAN_WAIT_MS_MAX

    def rest_ms(self) -> float:
        """How long to pause after this slice, so that a background scan blocks requests only a quarter of the time."""
        return min(_PAUSE_PER_WAIT * (self._disk_reads.waited_ms - self._disk_wait_at_start_ms), _PAUSE_MS_MAX)


class ScanQueue:
    """Runs the scans of requests in order, and pauses after each `SCAN_WAIT_MS_MAX` spent waiting for the disk.

    Otherwise all scans that arrive together would run in one iteration of the event loop, and even a get of a cached
    key would wait for all of them.
    """

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._current_slice = ScanSlice(ports.engine)
        self._waiting_scans: deque[Callable[[bool], None]] = deque()
        self._is_paused = False

    def run(self, scan: Callable[[bool], None]) -> None:
        """Call `scan(True)` now or soon. If too many scans are waiting, call `scan(False)` to refuse this one."""
        if not self._waiting_scans and not self._current_slice.is_over():
            scan(True)
        elif len(self._waiting_scans) >= COLD_REQUESTS_MAX:
            self._ports.count("requests_shed")
            scan(False)
        else:
            self._waiting_scans.append(scan)
            self._pause()

    def _pause(self) -> None:
        if self._waiting_scans and not self._is_paused:
            self._is_paused = True
            self._ports.scheduler.call_later(_QUEUE_PAUSE_MS, self._resume)

    def _resume(self) -> None:
        self._current_slice, self._is_paused = ScanSlice(self._ports.engine), False
        if self._ports.tasks.stopped:
            return
        try:
            # Also limit the number of scans, because scans of cached rows never reach the limit on disk waits.
            for _ in range(min(len(self._waiting_scans), SCAN_CHUNK_RECORDS)):
                if not self._current_slice.is_over():
                    self._waiting_scans.popleft()(True)
        finally:
            self._pause()


def first_rows(engine: Engine, space: Space, start: bytes, end: bytes, rows_max: int) -> list[tuple[bytes, bytes]]:
    """Return the first rows of a range, as many as one slice allows. Raises `StorageError`.

    The result is empty only if the range is empty.
    """
    time, found, size_bytes = ScanSlice(engine), [], 0
    for row in engine.scan(space, start, end) if start < end else ():
        found.append(row)
        size_bytes += len(row[1])
        if len(found) >= rows_max or size_bytes >= SCAN_CHUNK_BYTES or time.ends_before_row():
            break
    return found


def _take_singly(
    rows: Iterator[tuple[bytes, bytes]], rows_max: int, bytes_max: int, time: ScanSlice
) -> tuple[list[tuple[bytes, bytes]], bool]:
    """`BatchedScan.take` for any scan."""
    found = []
    size_bytes = 0
    for row in rows:
        found.append(row)
        size_bytes += len(row[0]) + len(row[1])
        if len(found) >= rows_max or size_bytes >= bytes_max or time.is_over():
            return found, True
    return found, False


class Cursor:
    """Reads a long range slice by slice, with one iterator, so that the engine can read ahead.

    The rows are a snapshot from the first `read`, without queued writes. So read a row again before you change it. The
    snapshot holds memory and files: `release` it before a long pause.
    """

    def __init__(self, engine: Engine, space: Space, start: bytes, end: bytes) -> None:
        self._engine = engine
        self._space = space
        self._end = end
        self._rows: Iterator[tuple[bytes, bytes]] | None = None
        self.position = start
        """All rows before this key have been returned."""
        self.rest_ms = 0.0
        """How long background work should pause after the latest `read`."""

    @property
    def is_done(self) -> bool:
        return self.position >= self._end

    def open(self) -> Iterator[tuple[bytes, bytes]]:
        """Take the snapshot now, unless there is one. Raises `StorageError`."""
        if self._rows is None:
            self._rows = self._engine.bulk_scan(self._space, self.position, self._end)
        return self._rows

    def read(self, rows_max: int = SCAN_CHUNK_RECORDS, bytes_max: int = SCAN_CHUNK_BYTES) -> list[tuple[bytes, bytes]]:
        """Return the next rows: at least one, unless the range has no more. Raises `StorageError`."""
        time = ScanSlice(self._engine)
        rows = self.open()
        self._rows = None  # If the iterator raises, it must not be reused: it would look exhausted.
        if isinstance(rows, BatchedScan):
            found, has_more = rows.take(rows_max, bytes_max, time.is_over)
        else:
            found, has_more = _take_singly(rows, rows_max, bytes_max, time)
        if has_more:
            self.position = found[-1][0] + b"\0"
            self._rows = rows
        else:
            self.position = self._end
        self.rest_ms = time.rest_ms()
        return found

    def release(self) -> None:
        """Drop the snapshot. The next `read` continues at `position` in a new one."""
        self._rows = None
