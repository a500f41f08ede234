"""What a node can find out about where writes are stored: for WAIT, WAITAOF, SAVE, LASTSAVE and INFO."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from quorate.base.failure import Failure
from quorate.interface.own_writes import OwnWrites


class SaveStatus(NamedTuple):
    """How much of the cluster's data is on disk."""

    saved_ms: int
    """A power cut loses no write that was acknowledged before this Unix time. 0 if no such time is known."""
    unsynced_writes: int
    """The rows that nodes have written since their last syncs. It is 0 only if no acknowledged write is at risk."""
    has_save_failed: bool
    """True if the last `save` on this node has failed."""


class Durability(Protocol):
    """Asks other nodes about their copies and their disks."""

    def new_writes(self) -> OwnWrites:
        """Create the record of a new connection's writes."""

    def known_copies(self, writes: OwnWrites, synced: bool) -> int:
        """How many nodes have all of `writes`, without asking any. Without writes, all reachable replicas count."""

    def obstacle(self, writes: OwnWrites, copies: int) -> str:
        """Why `count_copies` cannot confirm this many copies, however long it is tried, or "" if it can."""

    def count_copies(self, writes: OwnWrites, reply: Callable[[int], None]) -> None:
        """Bring the reachable replicas up to date, and reply with the number that have synced all of `writes`.

        The writes must have ended. The reply may be too low, so ask again to wait for more.
        """

    def cancel_count(self, writes: OwnWrites) -> None:
        """Drop the call of `count_copies`, if its work has not begun. Otherwise it still gets its reply."""

    def save(self, reply: Callable[[Failure | None], None]) -> None:
        """Make all writes that the cluster has acknowledged so far survive a power cut."""

    def save_status(self, reply: Callable[[SaveStatus], None]) -> None:
        """Reply within a fraction of a second. It causes no sync."""

    def syncs_every_write(self) -> bool:
        """True if every bucket has `durability=fsync`."""

    def sync_ms(self) -> float:
        """How long a sync of this node's disk takes at present."""

    def can_write_log(self) -> bool:
        """False while this node's disk has failed or is full."""
