"""Draws how long a fault lasts, in the simulator and in the trials.

Many bugs need a fault that ends between two timers: after a node resends a request, say, but before it suspects the
peer. Timers range from milliseconds to many seconds, so each factor of ten is equally likely.
"""

from typing import Final, Protocol

FAULT_MIN_MS: Final = 10
FAULT_MAX_MS: Final = 30_000


class RandomSource(Protocol):
    """A `SeededRng` or a `random.Random`."""

    def uniform(self, low: float, high: float, /) -> float: ...


def fault_length_ms(random: RandomSource, longest_ms: int = FAULT_MAX_MS) -> int:
    """Draw a length from 10 ms to `longest_ms`, evenly in its logarithm."""
    factor: float = (longest_ms / FAULT_MIN_MS) ** random.uniform(0.0, 1.0)
    return round(FAULT_MIN_MS * factor)
