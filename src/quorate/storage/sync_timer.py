"""Measures how long this node's syncs take, including the one that has not ended yet.

A busy or paused event loop also delays the end of a sync, and must not be mistaken for a slow disk. So time is counted
in ticks of a timer, and a tick that comes late counts for little. The timer runs only while a sync is unfinished.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.node_ports import Ports
from quorate.base.time_parts import Part
from quorate.base.wait_log import SHORTEST_MS

TICK_MS: Final = 20.0
SLOW_SYNC_MS: Final = 4 * TICK_MS
SAMPLES: Final = 9
PATIENCE_MAX_MS: Final = 8_000
_LATE_TICK_MS: Final = TICK_MS / 4
_TICK_CREDIT_MAX_MS: Final = 5 * TICK_MS


class SyncTimer:
    """Passes requests for a sync to the engine, and times them."""

    def __init__(self, ports: Ports) -> None:
        self._ports = ports
        self._counted_ms = 0.0
        """The sum of all ticks."""
        self._ticked_ms: float | None = None
        """When the current tick began, or None while the timer rests."""
        self._unfinished: deque[float] = deque()
        """The value of `_counted_ms` at each unfinished request, oldest first."""
        self._samples_ms: deque[float] = deque([0.0] * SAMPLES, SAMPLES)
        self._overlapping = 0
        """The unfinished requests that overlap the last sample. They are not sampled, or one slow sync that serves many
        requests would count many times."""
        self.patience_ms = 0
        """The time to add to a timeout for work that includes a sync, on the assumption that all disks are alike. It is
        0 unless syncs are slow."""
        self.on_slow: list[Callable[[], None]] = []
        """Called with each tick while a sync has taken at least `SLOW_SYNC_MS`."""

    @property
    def is_syncing(self) -> bool:
        return bool(self._unfinished)

    @property
    def waiting_ms(self) -> float:
        """The age of the oldest unfinished sync, or 0."""
        return self._counted_ms - self._unfinished[0] if self._unfinished else 0.0

    @property
    def last_ms(self) -> float:
        return self._samples_ms[-1]

    @property
    def median_ms(self) -> float:
        return sorted(self._samples_ms)[SAMPLES // 2]

    @property
    def mean_ms(self) -> float:
        return sum(self._samples_ms) / SAMPLES

    def sync(self, done: Callable[[StorageError | None], None]) -> None:
        """Like `Engine.sync`."""
        clock = self._ports.clock
        asked_ms = clock.monotonic_ms()

        def synced(error: StorageError | None) -> None:
            began_ms = self._unfinished.popleft()
            if self._overlapping:
                self._overlapping -= 1
            else:
                self._samples_ms.append(self._counted_ms - began_ms)
                self._overlapping = len(self._unfinished)
            if self.patience_ms:
                self._update_patience()
            if clock.monotonic_ms() - asked_ms >= SHORTEST_MS:
                self._ports.waits.note(Part.DISK, asked_ms)
            done(error)

        self._unfinished.append(self._counted_ms)
        if self._ticked_ms is None:
            self._begin_tick()
        try:
            self._ports.engine.sync(synced)
        except StorageError as error:
            synced(error)

    def _begin_tick(self) -> None:
        self._ticked_ms = self._ports.clock.monotonic_ms()
        self._ports.scheduler.call_later(TICK_MS, self._end_tick)

    def _end_tick(self) -> None:
        assert self._ticked_ms is not None
        elapsed_ms = self._ports.clock.monotonic_ms() - self._ticked_ms
        self._ticked_ms = None
        if not self._unfinished:
            return
        if self.waiting_ms >= SLOW_SYNC_MS:  # The sync has outlasted too many iterations for the loop to be the cause.
            self._counted_ms += min(elapsed_ms, _TICK_CREDIT_MAX_MS)
        else:
            self._counted_ms += TICK_MS if elapsed_ms < 2 * TICK_MS else _LATE_TICK_MS
        self._begin_tick()
        if self.waiting_ms >= SLOW_SYNC_MS:
            self._update_patience()
            for listener in self.on_slow:
                listener()

    def _update_patience(self) -> None:
        """Allow for two syncs, because a request may first have to wait for one that is already running."""
        sync_ms = max(self.waiting_ms, self.last_ms, self.mean_ms)
        self.patience_ms = min(int(2 * sync_ms), PATIENCE_MAX_MS) if sync_ms >= SLOW_SYNC_MS else 0
