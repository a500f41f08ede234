"""A token bucket that limits extra requests: retries, and duplicates that hedge against a slow replica.

Extra requests help when one replica is slow, but overload the cluster when all are (scylladb#5715). Only regular
requests add tokens, so the extra load is at most a fixed fraction of the regular load.
"""

from __future__ import annotations


class TokenBudget:
    """Each regular request earns `fraction` of a token, up to `tokens_max`; an extra request takes a whole one."""

    def __init__(self, fraction: float, tokens_max: float) -> None:
        assert 0 < fraction <= 1 <= tokens_max
        self._fraction = fraction
        self._tokens_max = tokens_max
        self.tokens = tokens_max

    def earn(self, requests: int = 1) -> None:
        tokens = self.tokens + self._fraction * requests
        self.tokens = tokens if tokens < self._tokens_max else self._tokens_max

    def take(self) -> bool:
        """Take a token for one extra request. Returns False if none is left."""
        if self.tokens < 1.0:
            return False
        self.tokens -= 1.0
        return True
