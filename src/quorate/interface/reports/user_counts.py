"""Counts what each user sends to this node, and samples the buckets that the commands use.

A command that is not sampled costs an increment and a comparison. A user's first commands in a period are all sampled.
The gaps then grow with the count: after 3,200 commands, a sample stands for about 100. Gaps are random, or a bucket in
a repeating pattern of commands might never be sampled.
"""

from typing import Final

SAMPLED_BUCKETS_MAX: Final = 256
"""The most buckets of one user that are counted in one period."""
_COMMANDS_PER_GAP_STEP: Final = 16
_GAP_MAX: Final = 2_048


class BucketCounts:
    """One user's estimated use of one bucket."""

    def __init__(self) -> None:
        self.reads = 0
        self.writes = 0
        self.written_bytes = 0


class UserCounts:
    """One user's totals since the node started. All connections of the user share them."""

    def __init__(self) -> None:
        self.commands = 0
        self.received_bytes = 0
        self.sent_bytes = 0
        self.waited_ms = 0.0
        """The time that the user's connections have waited for a busy node."""
        self._buckets: dict[bytes, BucketCounts] = {}
        self._commands_before_period = 0
        self._sampled_at = 0
        self._next_sample_at = 1
        self._random_state = 1  # A private generator leaves the simulator's random numbers alone.

    def count_command(self) -> int:
        """Count a command. If the result is not 0, pass it to `add_sample` as the weight."""
        self.commands += 1
        if self.commands < self._next_sample_at:
            return 0
        weight = self.commands - self._sampled_at
        gap_max = min(_GAP_MAX, 1 + (self.commands - self._commands_before_period) // _COMMANDS_PER_GAP_STEP)
        self._random_state = self._random_state * 48_271 % 2_147_483_647
        self._sampled_at = self.commands
        self._next_sample_at = self.commands + 1 + self._random_state % gap_max
        return weight

    def add_sample(self, weight: int, size_bytes: int, bucket: bytes, is_write: bool) -> None:
        """Charge `bucket` with `weight` commands of this size."""
        if bucket not in self._buckets and len(self._buckets) >= SAMPLED_BUCKETS_MAX:
            return
        counts = self._buckets.setdefault(bucket, BucketCounts())
        if is_write:
            counts.writes += weight
            counts.written_bytes += weight * size_bytes
        else:
            counts.reads += weight

    def take_samples(self) -> dict[bytes, BucketCounts]:
        buckets = self._buckets
        self._buckets = {}
        return buckets

    def end_period(self) -> None:
        """Sample every command again. The open gap is dropped, or the end of a burst would be charged to whichever
        bucket the user touches next."""
        self._commands_before_period = self.commands
        self._sampled_at = self.commands
        self._next_sample_at = self.commands + 1
