"""Decides when the writers of a cache must wait for eviction.

They wait above a *ceiling*, which is usually 110% of the limit. If the limit of a 40 GB cache is lowered to 10 GB, the
ceiling begins at 41 GB, and follows the size down to 11 GB. So only writers that outrun eviction ever wait.
"""

from typing import Final, Literal

HEADROOM_SHARE: Final = 0.1
WAIT_MS_MAX: Final = 10_000


class CacheCeiling:
    """The ceiling of one limit."""

    def __init__(self, limit_bytes: int) -> None:
        self._headroom_bytes = HEADROOM_SHARE * limit_bytes
        self._lowest_bytes = limit_bytes + self._headroom_bytes
        self._ceiling_bytes = float("inf")
        self._waiting_since_ms: float | None = None
        self._peak_bytes = 0

    def judge(self, used_bytes: int, now_ms: float) -> Literal["open", "wait", "stuck"]:
        """Take the next measure. A cache is stuck if eviction has freed nothing while its writers waited."""
        if used_bytes <= self._ceiling_bytes:
            self._lower_to(used_bytes + self._headroom_bytes)
            self._waiting_since_ms = None
            return "open"
        if self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
            self._peak_bytes = used_bytes
            # Writers repay twice their overshoot. Otherwise they could keep the cache at a high ceiling forever.
            self._lower_to(2 * self._ceiling_bytes - used_bytes)
        self._peak_bytes = max(self._peak_bytes, used_bytes)
        if now_ms - self._waiting_since_ms < WAIT_MS_MAX:
            return "wait"
        if used_bytes == self._peak_bytes:
            return "stuck"
        # The excess is too large to wait for, as after a restore. Writers may use half of what was freed.
        self._ceiling_bytes = (used_bytes + self._peak_bytes) / 2
        return self.judge(used_bytes, now_ms)

    def _lower_to(self, size_bytes: float) -> None:
        self._ceiling_bytes = max(self._lowest_bytes, min(self._ceiling_bytes, size_bytes))
