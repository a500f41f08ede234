"""Sizes the *window*: the number of requests that a node's clients may have in flight.

It follows Little's law, so it needs no table of costs. At 30,000 requests a second, 3,000 requests are 100 ms of work.
The window holds less work while a light client must not wait behind it, or while clients with short timeouts give up.
It is not always that small, because slow disks need many requests in flight.
"""

from math import inf
from typing import Final, NamedTuple

WINDOW_INITIAL: Final = 256
EFFICIENT_WINDOW: Final = 128
"""A smaller window makes poor batches. It is used only if this one would hold too much work."""
WINDOW_MIN: Final = 32
_WINDOW_MIN_AT_PEAK: Final = 8
"""A fault can begin a peak too. The few requests that wait for it must not fill the window."""
_WORK_MS: Final = 100.0
_WORK_BESIDE_LIGHT_SHARE_MS: Final = 10.0
_WORK_PART_OF_TIMEOUT: Final = 0.25
"""A client also waits to be accepted, for its turn, and for the slowest command of its pipeline."""
DELAY_MS_MAX: Final = 200.0
_DELAY_PART_OF_TIMEOUT: Final = 0.5


class WindowSizes(NamedTuple):
    """The sizes that do not follow the rate. They suit a real core, so the simulator scales them to its slow ones."""

    initial: int
    efficient: int
    least: int
    least_at_peak: int


WINDOW_SIZES: Final = WindowSizes(WINDOW_INITIAL, EFFICIENT_WINDOW, WINDOW_MIN, _WINDOW_MIN_AT_PEAK)


def tolerated_delay_ms(timeout_ms: float) -> float:
    """How long admitted requests may take if their clients give up after `timeout_ms`."""
    return min(DELAY_MS_MAX, _DELAY_PART_OF_TIMEOUT * timeout_ms)


def next_window(
    window: int,
    per_ms: float,
    timeout_ms: float,
    network_ms: float,
    has_light_share: bool,
    sizes: WindowSizes = WINDOW_SIZES,
) -> int:
    """Move `window` halfway to the size that suits a rate of `per_ms`. `timeout_ms` is infinite outside a peak."""
    work_ms_max = min(DELAY_MS_MAX, _WORK_PART_OF_TIMEOUT * timeout_ms)
    work_ms = min(work_ms_max, _WORK_BESIDE_LIGHT_SHARE_MS if has_light_share else _WORK_MS)
    efficient = min(float(sizes.efficient), per_ms * work_ms_max)
    wanted = max(efficient, per_ms * (work_ms + network_ms))
    return max(sizes.least if timeout_ms == inf else sizes.least_at_peak, int(window + wanted + 1) // 2)
