"""The hybrid logical clock (HLC) that gives each write its time, for last-write-wins.

A time is one integer: Unix milliseconds << 16 | a logical counter. If the wall clock stands still or goes back, the
counter keeps rising, and carries into the milliseconds.

Invariants (Kulkarni et al., "Logical Physical Clocks", OPODIS 2014):

- A write is later than all that its writer has seen, whatever the wall clocks show. The exception is a forged
  time of `TIME_MAX` (the year 6429), which no write can exceed. The writes' ids then break the tie.
- The times of one clock only grow, except for a write that must follow a time more than `skew_max_ms` ahead.
- No peer or context can move the clock more than `skew_max_ms` ahead of the local wall clock.

A put whose context is far in the future is accepted, because refusing it would make the key unwritable. But the clock
does not adopt that time, or one machine with a wrong year could set every node's clock for good.
"""

from typing import Final

LOGICAL_BITS: Final = 16
TIME_MAX: Final = (1 << 63) - 1


class HybridLogicalClock:
    """One node's source of times for its writes."""

    def __init__(self, skew_max_ms: int) -> None:
        self.skew_max_ms = skew_max_ms
        """How far ahead of the local wall clock another node's time may be and still be adopted."""
        self._latest_time = 0

    def tick(self, wall_ms: int, after: int = 0) -> int:
        """Return the time for a new write. It is later than `after`, the latest time that the writer has seen.

        If `after` is more than `skew_max_ms` ahead, the result is `after` + 1 and the clock does not advance. Only in
        that case can two calls return the same time.
        """
        time = wall_ms << LOGICAL_BITS
        if time <= self._latest_time:
            time = self._latest_time + 1
        if after >= time:
            following = after + 1
            if following >> LOGICAL_BITS > wall_ms + self.skew_max_ms:
                return min(following, TIME_MAX)
            time = following
        self._latest_time = time
        return time

    def restart(self) -> None:
        """Forget the times so far, as a new process does, because they came from a wrong wall clock."""
        self._latest_time = 0

    def ahead_ms(self, wall_ms: int) -> int:
        """How far in the future new writes are dated, because some wall clock is or was ahead."""
        return max(0, (self._latest_time >> LOGICAL_BITS) - wall_ms)

    def observe(self, time: int, wall_ms: int) -> bool:
        """Advance the clock to a peer's `time`. Returns False instead if that is over `skew_max_ms` ahead."""
        if time >> LOGICAL_BITS > wall_ms + self.skew_max_ms:
            return False
        self._latest_time = max(self._latest_time, time)
        return True
