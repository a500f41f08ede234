"""Finds the median of the hosts' clocks, from readings that each took a round trip.

One wrong clock cannot move the median of three or more beyond the right ones. A delay only widens a reading, so a
stalled node or a slow link never moves the time.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.limits import CLOCK_TOLERANCE_MS

HOSTS_FOR_MEDIAN: Final = 3


class Reading(NamedTuple):
    """The bounds of a clock's *offset*: its time minus this node's monotonic clock."""

    low_ms: float
    high_ms: float

    @classmethod
    def exactly(cls, offset_ms: float) -> Reading:
        return cls(offset_ms, offset_ms)

    def distance_ms(self, other: Reading) -> float:
        """How far this clock is at least ahead of `other`. Negative if it is behind, and 0 if the two may be equal."""
        return max(0.0, self.low_ms - other.high_ms) + min(0.0, self.high_ms - other.low_ms)

    def agrees_with(self, other: Reading) -> bool:
        return abs(self.distance_ms(other)) < CLOCK_TOLERANCE_MS


def has_median(readings: Sequence[Reading]) -> bool:
    """True if these clocks show the right time even if one of them is wrong."""
    return len(readings) >= HOSTS_FOR_MEDIAN or (len(readings) == 2 and readings[0].agrees_with(readings[1]))


def median_of(readings: Sequence[Reading]) -> Reading:
    """Return the bounds of the median. For an even number of clocks, they include both middle ones."""
    lows_ms = sorted(one.low_ms for one in readings)
    highs_ms = sorted(one.high_ms for one in readings)
    return Reading(lows_ms[(len(readings) - 1) // 2], highs_ms[len(readings) // 2])


def corrected_offset_ms(used_ms: float, system_ms: float, median: Reading) -> float:
    """Return the offset to use from now on: the `used` one if the median allows it, or else the nearest that it does.

    The system's clock comes before any other, because a time service may keep it right.
    """
    if Reading.exactly(used_ms).agrees_with(median):
        return used_ms
    if Reading.exactly(system_ms).agrees_with(median):
        return system_ms
    return min(max(used_ms, median.low_ms), median.high_ms)
