"""Decides when to send an extra request (a retry or a hedge) because a replica is slow, and limits their number.

A get that takes longer than the 95th percentile asks one more replica. That helps when one replica is slow, but
overloads the cluster when all are (scylladb#5715). So each extra request costs a token, and only regular requests earn
tokens. That limits the extra load to a fixed fraction of the regular load.
"""

from typing import Final

QUANTILE: Final = 0.95
ESTIMATE_STEP_FRACTION: Final = 0.02
ESTIMATE_MIN_MS: Final = 0.1


class LatencyQuantile:
    """A running estimate of the 95th percentile, in milliseconds.

    It takes a large step up for each slower get, and a small step down for each faster one. The steps balance when 5%
    of gets are slower ("Frugal streaming": Ma, Muthukrishnan, Sandler, 2013). They are percentages of the estimate, so
    it follows any change within a few hundred gets. A decaying histogram would cost a hundred times as much.
    """

    def __init__(self, estimate_ms: float) -> None:
        self.estimate_ms = estimate_ms

    def observe(self, latency_ms: float) -> None:
        if latency_ms > self.estimate_ms:
            self.estimate_ms *= 1.0 + ESTIMATE_STEP_FRACTION * QUANTILE
        elif self.estimate_ms > ESTIMATE_MIN_MS:
            self.estimate_ms *= 1.0 - ESTIMATE_STEP_FRACTION * (1.0 - QUANTILE)


class TokenBudget:
    """Each regular request earns `fraction` of a token, up to `tokens_max`; an extra request takes a whole one."""

    def __init__(self, fraction: float, tokens_max: float) -> None:
        assert 0 < fraction <= 1 <= tokens_max
        self._tokens_per_request = fraction
        self._tokens_max = tokens_max
        self.tokens = tokens_max

    def earn(self, requests: int = 1) -> None:
        tokens = self.tokens + self._tokens_per_request * requests
        self.tokens = tokens if tokens < self._tokens_max else self._tokens_max

    def take(self) -> bool:
        """Take a token for one extra request. Returns False if none is left."""
        if self.tokens < 1.0:
            return False
        self.tokens -= 1.0
        return True
