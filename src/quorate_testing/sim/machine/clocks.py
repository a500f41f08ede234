"""The two clocks of a simulated machine, with realistic errors.

The wall clock has a constant skew, drifts, and jumps when a fault moves it. The monotonic clock starts at a random
value, has the same drift, and never goes back.
"""

from quorate_testing.sim.base.loop import VirtualLoop

WALL_START_MS = 1_750_000_000_000
"""The true wall time at the start of a simulation."""


class MachineClock:
    """The `Clock` port. It outlives the node's process, as a machine's clock does."""

    __slots__ = ("_loop", "_monotonic_offset_ms", "_stopped_wall_ms", "_wall_rate", "rate", "wall_offset_ms")

    def __init__(self, loop: VirtualLoop, rate: float, wall_offset_ms: float, monotonic_offset_ms: float) -> None:
        """`rate` is the clock drift: the machine's milliseconds per true millisecond."""
        self._loop = loop
        self.rate = rate
        """The rate of the monotonic clock and the timers. It may be changed until the simulation begins."""
        self._wall_rate = rate
        self.wall_offset_ms = wall_offset_ms
        self._monotonic_offset_ms = monotonic_offset_ms
        self._stopped_wall_ms: int | None = None

    def wall_ms(self) -> int:
        if self._stopped_wall_ms is not None:
            return self._stopped_wall_ms
        return int(WALL_START_MS + self.wall_offset_ms + self._loop.now_us * self._wall_rate / 1000)

    def monotonic_ms(self) -> float:
        return self._monotonic_offset_ms + self._loop.now_us * self.rate / 1000

    def match_wall_rate(self) -> None:
        """Let the monotonic clock go on at the rate of the wall clock. A running process keeps its timers' rate."""
        self._monotonic_offset_ms += self._loop.now_us * (self.rate - self._wall_rate) / 1000
        self.rate = self._wall_rate

    def suspend(self, for_ms: float) -> None:
        """Make the monotonic clock miss the next `for_ms`. The machine's process must be paused for that long."""
        self._monotonic_offset_ms -= for_ms * self.rate

    def stop_wall(self) -> None:
        """Stop the wall clock until `set_wall`. The monotonic clock is unaffected."""
        self._stopped_wall_ms = self.wall_ms()

    def set_wall(self, wall_ms: float) -> None:
        self._stopped_wall_ms = None
        self.jump(wall_ms - self.wall_ms())

    def jump(self, by_ms: float) -> None:
        """Move the wall clock forwards or backwards. The monotonic clock is unaffected."""
        self.wall_offset_ms += by_ms
