"""Admission control of background work (SOSP 2007, §6.5).

Hints and repair compete with clients for the event loop and the disk. So a controller compares the clients' p99 latency
in the latest window of `WINDOW_MS` with the usual p99 of the last minute. If it exceeds `LATENCY_TOLERANCE_FACTOR`
times the usual, the rate of background work is halved, down to `RATE_MIN_PER_S`. Otherwise, or without clients, the
rate grows.
"""

from typing import Final

WINDOW_MS: Final = 250.0
WINDOWS_KEPT: Final = 240
"""How many measuring windows of `WINDOW_MS` are kept. Together they cover one minute."""
LATENCY_TOLERANCE_FACTOR: Final = 1.5
RATE_MIN_PER_S: Final = 250.0
"""The lowest rate of background work, a few percent of a node's capacity. It keeps repair going even if clients'
latency stays high for other reasons."""
RATE_MAX_PER_S: Final = 20_000.0
INITIAL_RATE_PER_S: Final = 1_000.0
RATE_GROWTH_FACTOR: Final = 1.25
WINDOW_REQUESTS_MIN: Final = 10
"""A window with fewer client requests than this is too small to measure their latency."""
SAMPLES_MAX: Final = 512


class BackgroundAdmission:
    """Limits the operations per second of background work: everything that is not a client's request."""

    def __init__(self, now_ms: float) -> None:
        self.rate_per_s = INITIAL_RATE_PER_S
        self._samples: list[float] = []
        """The latencies of clients' requests in the current window, in milliseconds."""
        self._has_demand = False
        self._history: list[float] = []
        """The p99 latency of each recent window, in milliseconds."""
        self._window_ends_ms = now_ms + WINDOW_MS
        self._tokens = 0.0
        self._tokens_refilled_ms = now_ms

    def on_foreground(self, latency_ms: float, now_ms: float) -> None:
        """Record the latency of a client's request. Only the first requests of each window are kept."""
        if now_ms >= self._window_ends_ms:
            self._start_next_window(now_ms)
        if len(self._samples) < SAMPLES_MAX:
            self._samples.append(latency_ms)

    def take(self, wanted: int, now_ms: float) -> int:
        """Take tokens for up to `wanted` operations, and return how many may run now."""
        if now_ms >= self._window_ends_ms:
            self._start_next_window(now_ms)
        self._has_demand = True
        elapsed_ms = max(0.0, now_ms - self._tokens_refilled_ms)
        self._tokens_refilled_ms = now_ms
        burst = max(1.0, self.rate_per_s * WINDOW_MS / 1000)
        self._tokens = min(burst, self._tokens + self.rate_per_s * elapsed_ms / 1000)
        granted = min(wanted, int(self._tokens))
        self._tokens -= granted
        return granted

    def delay_ms(self) -> float:
        """How long to wait before calling `take` again."""
        return max(5.0, 8_000.0 / self.rate_per_s)

    def baseline_ms(self) -> float:
        """The usual p99 latency: the median of the last minute's windows, or 0 if there are none."""
        if not self._history:
            return 0.0
        return sorted(self._history)[len(self._history) // 2]

    def _start_next_window(self, now_ms: float) -> None:
        self._window_ends_ms = now_ms + WINDOW_MS
        samples, self._samples = self._samples, []
        wanted, self._has_demand = self._has_demand, False
        disturbed = False
        if wanted and len(samples) < WINDOW_REQUESTS_MIN:
            self.rate_per_s = max(self.rate_per_s, INITIAL_RATE_PER_S)
        if len(samples) >= WINDOW_REQUESTS_MIN:
            samples.sort()
            recent_ms = samples[int(len(samples) * 0.99)]
            baseline_ms = self.baseline_ms()
            disturbed = baseline_ms > 0 and recent_ms > LATENCY_TOLERANCE_FACTOR * baseline_ms
            self._history.append(recent_ms)
            del self._history[:-WINDOWS_KEPT]
        if disturbed:
            self.rate_per_s = max(RATE_MIN_PER_S, self.rate_per_s / 2)
        elif wanted:
            # Raise the rate only if background work ran in this window. An idle window does not show that more is safe.
            self.rate_per_s = min(RATE_MAX_PER_S, self.rate_per_s * RATE_GROWTH_FACTOR)
