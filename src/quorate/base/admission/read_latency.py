"""Estimates the 95th percentile of get latency. A get that takes longer asks one more replica.

The estimate takes a large step up for each slower get, and a small step down for each faster one. The steps balance
when 5% of gets are slower ("Frugal streaming": Ma, Muthukrishnan, Sandler, 2013). They are percentages of the estimate,
so it follows any change within a few hundred gets. A decaying histogram would cost a hundred times as much.
"""

from __future__ import annotations

from typing import Final

QUANTILE: Final = 0.95
STEP: Final = 0.02
FLOOR_MS: Final = 0.1


class LatencyQuantile:
    """A running estimate of the 95th percentile, in milliseconds."""

    def __init__(self, estimate_ms: float) -> None:
        self.estimate_ms = estimate_ms

    def observe(self, latency_ms: float) -> None:
        if latency_ms > self.estimate_ms:
            self.estimate_ms *= 1.0 + STEP * QUANTILE
        elif self.estimate_ms > FLOOR_MS:
            self.estimate_ms *= 1.0 - STEP * (1.0 - QUANTILE)
