"""The documents that show who uses what: the sizes and traffic of buckets, and the traffic of users."""

from typing import Final, Literal

import msgspec

USAGE_ROWS_MAX: Final = 100
"""The most buckets or users in one ranking, and in one metric."""
OTHER_BUCKETS: Final = ":others"
"""Stands for the buckets without properties that have no row of their own. No bucket's name has a colon."""
MAXMEMORY: Final = ":maxmemory"
"""Stands for all Redis databases together, while `maxmemory` limits them."""


class BucketUsage(msgspec.Struct):
    """A bucket's size for one copy, and its estimated rates in the last minute. The size of a bucket without properties
    is an estimate too. While there is none, it is null, and the bucket is part of `:others`. The row `:maxmemory` shows
    that limit."""

    bucket: str
    keys: int | None = None
    live_bytes: int | None = None
    dead_bytes: int | None = None
    max_size: int | None = None
    when_full: Literal["refuse", "evict"] | None = None
    reads_per_s: float = 0
    writes_per_s: float = 0
    written_bytes_per_s: float = 0
    """The size of the write commands, including refused ones."""
    evictions_per_s: float = 0
    refusals_per_s: float = 0
    top_writer: str | None = None
    """The user who has recently sent the most bytes to the bucket."""
    unevictable_bytes: int | None = None
    """For a limit that evicts, the size of the keys that its policy spares."""

    @property
    def used_fraction(self) -> float:
        return (self.live_bytes or 0) / self.max_size if self.max_size else 0


class UserUsage(msgspec.Struct):
    """A user's rates in the last minute, over all protocols."""

    user: str
    commands_per_s: float = 0
    received_bytes_per_s: float = 0
    sent_bytes_per_s: float = 0
    waited_ms_per_s: float = 0
    """The time that the user's connections have waited for busy nodes, added up."""


class UsageDocument(msgspec.Struct, frozen=True):
    """The fullest, busiest and largest buckets, and the busiest users."""

    buckets: list[BucketUsage]
    users: list[UserUsage]
    missing: list[str]
    """Nodes whose traffic is not included."""


Figures = dict[str, dict[str, float]]
"""For each figure, such as `evictions`, its value for each bucket or user."""


class UsageTotals(msgspec.Struct, frozen=True):
    """One node's counts since it started, and the cluster's sizes, for the metrics."""

    counts: Figures = {}
    sizes: list[BucketUsage] = []
    overload_shares: dict[str, float] = {}
    """`OverloadReport.users`. It is here because only some users may see these names."""
