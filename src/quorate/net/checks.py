"""Checks arriving messages against the state of the cluster, which the decoder does not know.

Each message selects its own checks (`PeerMessage.check`). They reject what no node of this cluster would send, such as
a partition that does not exist. Whether a valid message is still up to date is for its handler to decide.
"""

from collections.abc import Callable, Iterable
from typing import Any

from quorate.base.errors import PeerError
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import MEMBERS_MAX
from quorate.base.ports import Clock
from quorate.base.ranges import CLOCKS_APART_MAX_MS


class Checks:
    """The checks of one node. Every method raises `PeerError` if its argument is impossible."""

    def __init__(self, partitions: int, clock: Clock, last_number: Callable[[], int]) -> None:
        """`last_number()` returns the highest member number that the node's ring has assigned."""
        self._partition_count = partitions
        self._clock = clock
        self._last_member_number = last_number

    def key_of(self, message: Any) -> None:
        """Reject a message whose field `key` is not a valid storage key."""
        self._check_storage_key(message.key)

    def keys(self, keys: Iterable[bytes]) -> None:
        """Reject any invalid storage key."""
        for key in keys:
            self._check_storage_key(key)

    def _check_storage_key(self, key: bytes) -> None:
        if not is_storage_key(key, self._partition_count):
            raise PeerError(f"a peer sent the invalid key {key!r}")

    def partitions(self, numbers: Iterable[int]) -> None:
        """Reject any partition number that the ring does not have."""
        for number in numbers:
            if number >= self._partition_count:
                raise PeerError(f"a peer named partition {number}, but there are only {self._partition_count}")

    def time(self, time_ms: int) -> None:
        """Reject a timestamp that is more than a century in the future."""
        if time_ms > self._clock.wall_ms() + CLOCKS_APART_MAX_MS:
            raise PeerError(
                "a peer's clock is more than a century ahead of this node's. Correct the clock that is wrong"
            )

    def member(self, number: int) -> None:
        """Reject an impossibly high member number. There is a margin, as the sender may know of newer members."""
        if number > self._last_member_number() + MEMBERS_MAX:
            raise PeerError(f"a peer sent the invalid member number {number}")
