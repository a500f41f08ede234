"""Times the reads of the event loop, and decides whether threads would be cheaper.

Handing a read to a thread costs about `HANDOVER_S`. So each cold read on the loop adds its wait, less a handover, to a
balance called the *excess*. The disk counts as slow when the excess reaches its limit, and as fast when it is back at
0. Waits of 1 ms get there after about 25 reads. Waits of 0.1 ms never do, even if one in a hundred takes 5 ms.

A read's wait leaves out its processor time, which a thread would need too. It also leaves out the time in which the
loop had no core. Otherwise busy cores would look like a slow disk, and threads would make them even busier.
"""

from collections.abc import Callable
from typing import Final

HANDOVER_S: Final = 0.000_2
"""The extra cost of a read in a thread: switching threads, and parking and resuming the request."""
_EXCESS_MAX_S: Final = 0.02
_STEP_MAX_S: Final = _EXCESS_MAX_S / 4
"""The most that one measurement adds to the excess, so that a single stall decides nothing."""
_PAUSE_FACTOR_MIN: Final = 16
_PAUSE_FACTOR_MAX: Final = 1_024
"""After a sample that finds the disk slow, the next one follows after this many times its wait. The factor doubles
from its minimum, so that a short stall of a fast disk is soon forgotten."""
_TRUST_S: Final = 0.25
_WATCH_S: Final = 10.0
_BASELINE_AGE_MAX_S: Final = 0.000_5


class ReadTimer:
    """Measures reads by the clock `now_s`, less the waits for a core that the clock `queued_s` counts.

    The second clock costs more than a cached read. So it is read only after a slow read, and for `_WATCH_S` from then
    on also before reads, unless that baseline is still fresh. The first slow read may therefore be underestimated.
    """

    def __init__(self, now_s: Callable[[], float], queued_s: Callable[[], float], cpu_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._queued_s = queued_s
        self._cpu_s = cpu_s
        self._cpu_before_s = 0.0
        self._baseline_s = queued_s()
        self._fresh_until_s = 0.0
        self._watch_until_s = 0.0

    def begin(self) -> float:
        """Return the argument for `end`."""
        now_s = self._now_s()
        if self._fresh_until_s < now_s < self._watch_until_s:
            self._take_baseline(now_s)
            return self._now_s()
        return now_s

    def end(self, began_s: float) -> float:
        """Return the seconds that the read took."""
        now_s = self._now_s()
        if now_s - began_s <= HANDOVER_S:
            return now_s - began_s
        before_s = self._baseline_s
        self._take_baseline(now_s)
        self._watch_until_s = now_s + _WATCH_S
        return max(0.0, now_s - began_s - (self._baseline_s - before_s))

    def begin_cold(self) -> float:
        """Like `begin`, for a read whose `wait_s` is needed."""
        self._cpu_before_s = self._cpu_s()
        return self.begin()

    def wait_s(self, took_s: float) -> float:
        """Return the part of `end`'s result that was not processor time."""
        return max(0.0, took_s - (self._cpu_s() - self._cpu_before_s))

    def _take_baseline(self, now_s: float) -> None:
        self._baseline_s = self._queued_s()
        self._fresh_until_s = now_s + _BASELINE_AGE_MAX_S


class DiskSpeed:
    """Keeps the excess. `is_slow` says what to assume until reads have been measured."""

    def __init__(self, is_slow: bool) -> None:
        self.is_slow = is_slow
        self.on_verdict: list[Callable[[bool], None]] = []
        """Called with True whenever the excess reaches its limit, and with False when a slow disk has become fast."""
        self.next_sample_s = 0.0
        """From this time on, the loop makes cold reads itself although the disk is slow, until the next verdict."""
        self.trusted_until_s = 0.0
        """Until this time, reads need not be measured, because the disk has just proved fast."""
        self._excess_s = _EXCESS_MAX_S / 2 if is_slow else 0.0
        self._pause_factor = _PAUSE_FACTOR_MIN

    def on_cold_reads(self, count: int, began_s: float, wait_s: float) -> None:
        self._excess_s += min(wait_s - count * HANDOVER_S, _STEP_MAX_S)
        self.trusted_until_s = began_s + _TRUST_S if self._excess_s <= 0 else 0.0
        if self._excess_s >= _EXCESS_MAX_S:
            self._excess_s = _EXCESS_MAX_S
            self.next_sample_s = began_s + wait_s + min(wait_s, _STEP_MAX_S) * self._pause_factor
            self._pause_factor = min(2 * self._pause_factor, _PAUSE_FACTOR_MAX)
            self.is_slow = True
            for listener in self.on_verdict:
                listener(True)
        elif self._excess_s <= 0:
            self._excess_s = 0.0
            self._pause_factor = _PAUSE_FACTOR_MIN
            if self.is_slow:
                self.is_slow = False
                for listener in self.on_verdict:
                    listener(False)
