"""Refuses a bucket's writes for a short time, and delays all writes while the disk is behind. Either is a *hold*.

While `--written-between` changes keys in one region, the others refuse the bucket's writes
(`cli.recovery.other_regions`). That hold is a lease: if the command dies, every key is valid, and writes should resume.

While the disk is behind (`server.runtime.compactor`), writes without a deadline of their own are delayed, not refused.
A delay only slows a fast client down, whereas most clients would not retry a refused write.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name
from quorate.base.limits import MIB
from quorate.base.ports import Clock
from quorate.values.request_parts import is_transactional, value_bytes_of
from quorate.values.requests import WriteRequest

HOLDS_MAX: Final = 64
WAITING_MAX: Final = 1_024
"""The most writes that may wait for a slow disk."""
WAITING_BYTES_MAX: Final = 64 * MIB
WAIT_MS_MAX: Final = 20_000
_BUCKET_HELD: Final = Failure(
    "unavailable",
    "an operator is changing this bucket's keys in another region; try again later",
    [],
    1_000,
)
_DISK_BEHIND_FAILURE: Final = Failure(
    "overloaded", "this node's disk cannot keep up with the writes; try again later", [], 100
)
_DISK_HOLD_KEY: Final = b":"
"""The key in `WriteHolds.until_ms` for the hold caused by a slow disk. No bucket can have this name."""

Reply = Callable[[Any], None]
Put = Callable[[WriteRequest, Reply], None]


class WriteHolds:
    """Tracks the buckets in which this node starts no writes, and queues the writes that wait for the disk."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.until_ms: dict[bytes, float] = {}
        """Maps a bucket to the monotonic time at which its hold ends. It is usually empty."""
        self._waiting_writes: deque[tuple[float, Put, WriteRequest, Reply]] = deque()
        self._waiting_bytes = 0

    def hold(self, bucket: bytes, duration_ms: int) -> bool:
        """Refuse writes to `bucket` for the next `duration_ms`, or allow them again if that is 0. Returns False if too
        many buckets are held.
        """
        self.until_ms.pop(bucket, None)
        self._drop_expired_holds()
        if duration_ms:
            if len(self.until_ms) >= HOLDS_MAX:
                return False
            self.until_ms[bucket] = self._clock.monotonic_ms() + duration_ms
        return True

    def slow_down(self, behind: bool) -> None:
        """Set whether the disk is behind. Call this regularly: it also starts the queued writes once the disk has
        caught up, and refuses those that have waited too long."""
        if behind:
            self.until_ms[_DISK_HOLD_KEY] = float("inf")
        else:
            self.until_ms.pop(_DISK_HOLD_KEY, None)
        while self._waiting_writes and (not behind or self._waiting_writes[0][0] <= self._clock.monotonic_ms()):
            _, put, request, reply = self._waiting_writes.popleft()
            self._waiting_bytes -= value_bytes_of(request)
            if behind:
                reply(_DISK_BEHIND_FAILURE)
            else:
                put(request, reply)

    def delays(self, put: Put, request: WriteRequest, reply: Reply) -> bool:
        """Queue the write if the disk is behind, and return True if it was queued. Writes that can be retried by id,
        steps of transactions and writes with their own deadline are never queued."""
        if request.timeout_ms or request.operation or is_transactional(request) or request.delivery is not None:
            return False
        has_room = len(self._waiting_writes) < WAITING_MAX and self._waiting_bytes < WAITING_BYTES_MAX
        if not has_room or self.refusal(request.bucket) is not _DISK_BEHIND_FAILURE:
            return False
        self._waiting_writes.append((self._clock.monotonic_ms() + WAIT_MS_MAX, put, request, reply))
        self._waiting_bytes += value_bytes_of(request)
        return True

    def refusal(self, bucket: bytes) -> Failure | None:
        """Return a failure if a lease or a slow disk blocks writes to `bucket`."""
        self._drop_expired_holds()
        if bucket_name(bucket) in self.until_ms:
            return _BUCKET_HELD
        return _DISK_BEHIND_FAILURE if _DISK_HOLD_KEY in self.until_ms else None

    def _drop_expired_holds(self) -> None:
        now_ms = self._clock.monotonic_ms()
        self.until_ms = {bucket: until_ms for bucket, until_ms in self.until_ms.items() if until_ms > now_ms}
