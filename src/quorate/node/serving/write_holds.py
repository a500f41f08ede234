"""Refuses clients' writes while a backup is loaded. A write to a key that is not restored yet would build on nothing.

A hold is a lease in memory that `quorate restore` renews on every member, so it ends if the command dies.

Writes are also held while the disk is behind (`server.runtime.write_backlog`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorate.core.keyspace import bucket_name
from quorate.core.ports import Clock
from quorate.core.store import Failure

HOLDS_MAX: Final = 64
_HELD: Final = Failure("unavailable", "a backup is being restored; try again when it is loaded", [], 1_000)
_BEHIND: Final = Failure("overloaded", "this node's disk is behind with its writes", [], 100)
_DISK: Final = b":"
"""Stands for the disk among the holds. No bucket has this name."""


class WriteHolds:
    """The buckets in which this node starts no writes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.until_ms: dict[bytes, float] = {}
        """By bucket; the empty name stands for all. Writes look no further if this is empty."""

    def hold(self, bucket: bytes, duration_ms: int) -> bool:
        """Begin or renew a hold, or with 0 end it. False if there are too many."""
        self.until_ms.pop(bucket, None)
        self._expire()
        if duration_ms:
            if len(self.until_ms) >= HOLDS_MAX:
                return False
            self.until_ms[bucket] = self._clock.monotonic_ms() + duration_ms
        return True

    def slow_down(self, behind: bool) -> None:
        if behind:
            self.until_ms[_DISK] = float("inf")
        else:
            self.until_ms.pop(_DISK, None)

    def refusal(self, bucket: bytes) -> Failure | None:
        self._expire()
        if bucket_name(bucket) in self.until_ms or b"" in self.until_ms:
            return _HELD
        return _BEHIND if _DISK in self.until_ms else None

    def holds_any(self, buckets: Sequence[bytes]) -> bool:
        """True if a restore holds one of these. The empty name stands for all."""
        self._expire()
        held = self.until_ms.keys() - {_DISK}
        return any(name in held or b"" in held or (held and not name) for name in buckets)

    def _expire(self) -> None:
        now_ms = self._clock.monotonic_ms()
        self.until_ms = {bucket: until_ms for bucket, until_ms in self.until_ms.items() if until_ms > now_ms}
