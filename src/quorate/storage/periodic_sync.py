"""Syncs the log every second while it has new writes, so a power cut loses at most about a second of unsynced writes.

The engine counts its writes, so this covers those that bypass the commit queue, and adds no work to any write. An idle
node syncs nothing. A write that was already synced causes one needless sync, which has no data to flush.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.node_ports import Ports
from quorate.storage.commit_queue import CommitQueue

SYNC_INTERVAL_MS: Final = 1000


class PeriodicSync:
    """Runs the background task `log-sync`."""

    def __init__(self, ports: Ports, commits: CommitQueue) -> None:
        self._engine = ports.engine
        self._clock = ports.clock
        self._commits = commits
        self._exempt_count = 0
        self._synced_count = self._count_writes()
        """The count of writes when the last successful sync began. An engine opens with its log synced."""
        self._synced_ms = self._clock.monotonic_ms()
        ports.tasks.add("log-sync", self._sync_periodically, SYNC_INTERVAL_MS)

    def exempt(self, write: Callable[[], None]) -> None:
        """Call `write`, whose writes to the engine cause no sync. It is for notes that an idle node keeps rewriting,
        and can afford to lose."""
        before = self._engine.write_count()
        write()
        self._exempt_count += self._engine.write_count() - before

    def _count_writes(self) -> int:
        return self._engine.write_count() - self._exempt_count

    async def sync(self) -> bool:
        """Sync the log now, unless it has no new writes. Returns False if the disk has failed."""
        count, now_ms = self._count_writes(), self._clock.monotonic_ms()
        if count != self._synced_count and not await self._commits.committed(synced=True):
            return False
        self._synced_count = max(self._synced_count, count)
        self._synced_ms = max(self._synced_ms, now_ms)
        return True

    def unsynced_writes(self) -> int:
        """An upper bound on the operations in the log that are not on the disk."""
        return max(0, self._count_writes() - self._synced_count)

    def unsynced_ms(self) -> float:
        """An upper bound on the age of those operations."""
        return self._clock.monotonic_ms() - self._synced_ms if self.unsynced_writes() else 0.0

    async def _sync_periodically(self) -> float | None:
        # After a failure, the node stays in read-only mode until it restarts.
        return SYNC_INTERVAL_MS if await self.sync() else None
