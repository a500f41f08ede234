"""What front ends need to know about `max_size` and `maxmemory` (`node.common.limits.quotas`)."""

from collections import Counter
from collections.abc import Callable
from typing import Protocol

from quorate.base.failure import Failure


class QuotaState(Protocol):
    """Names are those of buckets with properties. `:` stands for all others, and in `full` for `maxmemory`."""

    full: dict[bytes, Failure]
    """The limits that are reached, each with the answer to a write. That is `overloaded` while eviction catches up."""
    evictions: Counter[bytes]
    refusals: Counter[bytes]
    """How many keys this node has evicted, and how many writes it has refused, since it started."""
    database_bytes: int | None
    """The size that counts towards `maxmemory`. None if that is not set, or the size is not known yet."""

    def reached_limits(self, bucket: bytes, key: bytes) -> list[bytes]:
        """The names in `full` that keep the key from growing."""

    def refresh(self, done: Callable[[None], None]) -> None:
        """Call `done` once `full` reflects all earlier writes."""

    def count_refusal(self, bucket: bytes) -> None: ...
