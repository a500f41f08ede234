"""The keys that another node has just coordinated too. Their increments, additions and deletes take the key's lease.

The lease is optional: it only keeps the two coordinators from racing, which would leave their replies unknown
(`values.crdt.claims`). A write that does not get it goes on, so the bucket stays writable.
"""

from __future__ import annotations

from typing import Final

from quorate.base.ports import Clock
from quorate.replica.lease_table import HOLD_MS

CONTESTED_MS: Final = 1_000
"""How long a key stays contested after the other node's write."""
OPTIONAL_LEASE_TIMEOUT_MS: Final = 2 * HOLD_MS
"""Long enough for the lease of a failed holder to expire."""
_KEYS_MAX: Final = 10_000


class ContestedKeys:
    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._until_ms: Final[dict[bytes, float]] = {}
        """The oldest key comes first."""

    def add(self, key: bytes) -> None:
        until_ms = self._until_ms
        now_ms = self._clock.monotonic_ms()
        until_ms.pop(key, None)
        until_ms[key] = now_ms + CONTESTED_MS
        for _ in range(2):
            oldest = next(iter(until_ms))
            if until_ms[oldest] <= now_ms or len(until_ms) > _KEYS_MAX:
                del until_ms[oldest]

    def has(self, key: bytes) -> bool:
        return key in self._until_ms and self._until_ms[key] > self._clock.monotonic_ms()
