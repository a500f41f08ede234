"""The two clocks of a simulated machine, with realistic errors.

The wall clock has a constant skew, drifts, and jumps when a fault moves it. The monotonic clock starts at a random
value, has the same drift, and never goes back.
"""

from __future__ import annotations

from quorate_testing.sim.base.loop import VirtualLoop

WALL_START_MS = 1_750_000_000_000
"""The true wall time at the start of a simulation."""


class MachineClock:
    """The `Clock` port. It outlives the node's process, as a machine's clock does."""

    __slots__ = ("_loop", "_monotonic_offset_ms", "rate", "wall_offset_ms")

    def __init__(self, loop: VirtualLoop, rate: float, wall_offset_ms: float, monotonic_offset_ms: float) -> None:
        """`rate` is the clock drift: the machine's milliseconds per true millisecond."""
        self._loop = loop
        self.rate = rate
        self.wall_offset_ms = wall_offset_ms
        self._monotonic_offset_ms = monotonic_offset_ms

    def wall_ms(self) -> int:
        return int(WALL_START_MS + self.wall_offset_ms + self._loop.now_us * self.rate / 1000)

    def monotonic_ms(self) -> float:
        return self._monotonic_offset_ms + self._loop.now_us * self.rate / 1000

    def jump(self, by_ms: float) -> None:
        """Move the wall clock forwards or backwards. The monotonic clock is unaffected."""
        self.wall_offset_ms += by_ms
