"""What a node knows about damage to its store's files (`server.directory.healing`)."""

from collections.abc import Callable
from typing import NamedTuple

from quorate.base.errors import DamagedRecord


class LostRanges(NamedTuple):
    """The ranges of storage keys (start ≤ key < end) whose records may have been lost."""

    ranges: list[tuple[bytes, bytes]]
    has_other_replicas: Callable[[bytes], bool]

    def check_absent(self, key: bytes) -> None:
        """Raise `DamagedRecord` if the missing `key` may have been lost to damage and has no other replica."""
        if any(start <= key < end for start, end in self.ranges) and not self.has_other_replicas(key):
            raise DamagedRecord("the key may have been in a damaged file, and it has no other replica")


class StoreDamage:
    """The known damage to the store's files. It is empty on a healthy node."""

    def __init__(self) -> None:
        self.notice = ""
        """A message for operators that says what is damaged, and what happens next."""
        self.lost_ranges: LostRanges | None = None
