"""Tracks the keys whose writes still wait for an fsync, so that a reader can wait for that same fsync.

A power cut would undo such a write, and with it any reply that rests on it. The table has all keys of each write batch
that asks for an fsync, whatever their buckets. The keys of a batch whose fsync has failed stay for good.
"""

import operator
from collections.abc import Callable, Iterable
from typing import Any, Final

from quorate.base.limits import IN_FLIGHT_REQUESTS_MAX

Waiter = tuple[Callable[[Any, bool], None], Any]
"""A callback and its first argument."""
Reader = Callable[[bool], None]
"""A callback that gets True once an fsync has ended, or False if it has failed."""


class PendingSync:
    """The fsync that one batch waits for."""

    def __init__(self, number: int, keys: list[bytes]) -> None:
        self.number: Final = number
        """The batch's sequence number. The fsync also covers all earlier batches."""
        self.keys: Final = keys
        self.removed_entries: Final[list[tuple[bytes, bytes]]] = []
        """The rows of indexes and change feeds that the batch has removed, and that a power cut would bring back."""
        self.readers: list[Reader] = []
        self.has_failed = False


class UnsyncedKeys:
    """Maps the keys of records and hints to the fsync that their last write waits for."""

    def __init__(self) -> None:
        self.sync_by_key: Final[dict[bytes, PendingSync]] = {}
        self.sync_by_batch: Final[dict[int, PendingSync]] = {}
        self._reader_count = 0

    def add(self, number: int, keys: list[bytes]) -> PendingSync:
        """Track the keys of a batch, until `on_synced` is called with the result."""
        pending = PendingSync(number, keys)
        self.sync_by_batch[number] = pending
        for key in keys:
            self.sync_by_key[key] = pending
        return pending

    def latest_of(self, keys: Iterable[bytes]) -> PendingSync | None:
        """Return the fsync after which all of `keys` are on the disk, or None if they already are."""
        latest: PendingSync | None = None
        for key in keys:
            pending = self.sync_by_key.get(key)
            if pending is not None and (latest is None or latest.number < pending.number):
                latest = pending
        return latest

    def removed_entries(self, begin: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the `PendingSync.removed_entries` with begin ≤ key < end, in no order."""
        return [row for one in self.sync_by_batch.values() for row in one.removed_entries if begin <= row[0] < end]

    def wait(self, pending: PendingSync, reader: Reader) -> bool:
        """Call `reader` when `pending` ends. Returns False instead if it has failed, or if too many readers wait."""
        if pending.has_failed or self._reader_count >= IN_FLIGHT_REQUESTS_MAX:
            return False
        self._reader_count += 1
        pending.readers.append(reader)
        return True

    def on_synced(self, pending: PendingSync, durable: bool) -> None:
        """End `pending`, and call its readers. If any of them raises, the last exception is raised afterwards."""
        pending.has_failed = not durable
        del self.sync_by_batch[pending.number]
        if durable:
            for key in pending.keys:
                if self.sync_by_key.get(key) is pending:
                    del self.sync_by_key[key]
        readers, pending.readers = pending.readers, []
        self._reader_count -= len(readers)
        if readers:
            call_waiters([(operator.call, reader) for reader in readers], durable)


def call_waiters(waiters: list[Waiter], durable: bool) -> None:
    """Call every waiter. If any of them raises, the last exception is raised afterwards."""
    failure: Exception | None = None
    for callback, argument in waiters:
        try:
            callback(argument, durable)
        except Exception as error:
            failure = error
    if failure is not None:
        raise failure
