"""Group commit: all writes of one iteration of the event loop form one write batch, and waiting batches share an fsync.

Invariants:
- Reads see queued writes. But a record leaves the node only after its batch is written (`write_if_queued`). Otherwise a
  killed process could forget a version number that others have seen, and issue it again.
- A callback runs when its batch has reached the operating system, or the disk if the write is `synced`.
- If the engine fails, every callback gets `durable=False`, and the node enters read-only mode.
- Every callback runs, even if another one raises.

Three alternatives are slower. One engine write per request costs four times as much. Handing each commit to a thread
costs more than an unsynced write. Requesting an fsync only after the previous one has ended lowers the rate of puts by
an eighth, with 64 puts in flight.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from quorate.base.errors import StorageError
from quorate.base.ports import Engine, Scheduler, Space, WriteOperation
from quorate.base.steps import Wait
from quorate.storage.unsynced_keys import UnsyncedKeys, Waiter, call_waiters

"""A callback and its argument. It is called exactly once, as `callback(argument, durable)`."""

_META: Final = Space.META
_DATA: Final = Space.DATA
_FSYNCS_IN_FLIGHT_MAX: Final = 64
"""The most fsync requests in flight. Later writes wait, and then share one request."""
_NOT_QUEUED: Final = b""
"""The result of looking up a key that is not in the queue. None cannot be used for that, because it stands for a queued
delete."""


def no_waiter(argument: object, durable: bool) -> None:
    """The callback for a write whose outcome is not needed."""


class CommitQueue:
    """Collects the writes of one iteration of the event loop, and passes them to the engine as one batch."""

    def __init__(
        self,
        engine: Engine,
        scheduler: Scheduler,
        request_sync: Callable[[Callable[[StorageError | None], None]], None],
        on_failure: Callable[[StorageError], None],
    ) -> None:
        """`request_sync` is `engine.sync`, or a function that also times it (`storage.sync_timer`)."""
        self._engine = engine
        self._engine_get = engine.get
        self._scheduler = scheduler
        self._sync_engine = request_sync
        self._on_failure = on_failure
        self._queued_records: dict[bytes, bytes | None] = {}
        self._queued_hints: dict[bytes, bytes | None] = {}
        self._queued_documents: dict[bytes, bytes | None] = {}
        self._waiters: list[Waiter] = []
        self._fsync_waiters: list[Waiter] = []
        self._deferred_fsync_waiters: list[Waiter] = []
        """The callbacks whose fsync is not requested yet, because `_FSYNCS_IN_FLIGHT_MAX` requests are already in
        flight."""
        self._fsyncs_in_flight = 0
        self._waiters_in_fsync_count = 0
        self._is_flush_scheduled = False
        self.unsynced: Final = UnsyncedKeys()
        self.journal_row: Callable[[], WriteOperation | None] | None = None
        """A hook that returns the row to add to each batch for the Merkle trees' journal (`dynamo.store.journal`)."""
        self.failed = False
        self.number = 0
        """The sequence number of the batch that is currently being filled."""
        self.derive: Callable[[list[tuple[bytes, bytes | None]]], list[WriteOperation]] | None = None
        """A hook that returns the secondary index rows to add to a batch of writes. None if no bucket has an index."""
        self.on_writing: Callable[[Iterable[bytes]], None] | None = None
        """A hook that is called with the data keys of each batch, just before the batch is written."""
        self.observe: Callable[[dict[bytes, bytes | None]], None] | None = None
        """A hook that gets the records of each batch before they are stored. It may add to the batch by `put_meta`."""
        self.data_writes = 0
        """The number of writes to data keys so far. While it stays the same, an earlier scan is still up to date."""

    def get(self, key: bytes) -> bytes | None:
        """The stored bytes of a data key, including queued writes. Raises `StorageError`."""
        queued = self._queued_records.get(key, _NOT_QUEUED)
        return queued if queued is not _NOT_QUEUED else self._engine_get(_DATA, key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Like `get` for each key, in one call to the engine."""
        found = self._engine.get_many(_DATA, keys)
        if not self._queued_records:
            return found
        return [self._queued_records.get(key, found[place]) for place, key in enumerate(keys)]

    def put(
        self, key: bytes, stored: bytes | None, synced: bool, callback: Callable[[Any, bool], None], argument: Any
    ) -> None:
        """Queue a write of `key`, or a delete if `stored` is None. Calls `callback(argument, durable)` afterwards."""
        self._queued_records[key] = stored
        self.wait(synced, callback, argument)

    def queue(self, key: bytes, stored: bytes | None) -> None:
        """Like `put`, but without a callback. To learn the outcome of many such writes, call `wait` once after them."""
        self._queued_records[key] = stored
        self._schedule_flush()

    def holds(self, key: bytes) -> bool:
        """True if a write of the data key `key` is queued."""
        return key in self._queued_records

    def is_unsynced(self, key: bytes) -> bool:
        """True if the data key `key` has a write, queued or written, whose batch waits for an fsync."""
        return key in self.unsynced.sync_by_key or (bool(self._fsync_waiters) and key in self._queued_records)

    def write_if_queued(self, key: bytes) -> None:
        """Write the batch now if it includes `key`. Call this before sending the key's record. Raises `StorageError`.

        Otherwise a crash could undo a version that a reader has seen, and a later write could reuse its number.
        """
        if self._queued_records and key in self._queued_records:
            self._write_now()

    def write_hint_if_queued(self, key: bytes) -> None:
        """Like `write_if_queued`, for a hint. Raises `StorageError`."""
        if key in self._queued_hints:
            self._write_now()

    def write_range(self, start: bytes, end: bytes) -> None:
        """Like `write_if_queued`, for start ≤ key < end. Afterwards a scan of that range matches the hash trees."""
        while self.queued_between(start, end):  # The callbacks of a batch may queue further writes.
            self._write_now()

    def delete_range(self, start: bytes, end: bytes, size_bytes: int, outdated: bytes) -> None:
        """Empty the metadata document `outdated`, and then delete a range of data keys, of which none may be queued.

        Both happen now, and no hook is called. Raises `StorageError`.
        """
        try:
            if self.failed:
                raise StorageError("the node is in read-only mode after a failure of its disk")
            self._queued_documents.pop(outdated, None)
            self._engine.write([(Space.META, outdated, b"")])
            self._engine.delete_range(_DATA, start, end, size_bytes)
        except StorageError as error:
            self._fail([], error)
            raise
        self.data_writes += 1

    def _write_now(self) -> None:
        self.flush()
        if self.failed:
            raise StorageError("the node is in read-only mode after a failure of its disk")

    def queued_between(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes | None]]:
        """The queued writes of data keys with start ≤ key < end, unsorted. A scan of the engine would miss them."""
        return [(key, stored) for key, stored in self._queued_records.items() if start <= key < end]

    def get_hint(self, key: bytes) -> bytes | None:
        """The stored bytes of a hint, including queued writes. Raises `StorageError`."""
        return self._queued_hints[key] if key in self._queued_hints else self._engine_get(Space.HINTS, key)

    def put_hint(
        self, key: bytes, stored: bytes | None, synced: bool, callback: Callable[[Any, bool], None], argument: Any
    ) -> None:
        """Queue a write of a hint, or a delete if `stored` is None. Hints share the batch with the data keys."""
        self._queued_hints[key] = stored
        self.wait(synced, callback, argument)

    def get_meta(self, key: bytes) -> bytes | None:
        """A document of the META space, including queued writes. Raises `StorageError`."""
        return self._queued_documents[key] if key in self._queued_documents else self._engine_get(Space.META, key)

    def put_meta(self, key: bytes, document: bytes | None) -> None:
        """Queue a write of a metadata document; None deletes it. Call `wait` afterwards to schedule the batch."""
        self._queued_documents[key] = document

    def wait(self, synced: bool, callback: Callable[[Any, bool], None], argument: Any) -> None:
        """Call `callback(argument, durable)` when all writes queued so far are written, and on disk if `synced`."""
        (self._fsync_waiters if synced else self._waiters).append((callback, argument))
        self._schedule_flush()

    def committed(self, synced: bool) -> Wait[bool]:
        """Like `wait`, for a coroutine. The result is False if the disk has failed."""
        return Wait(lambda resume: self.wait(synced, lambda _, durable: resume(durable), None))

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._scheduler.call_soon(self.flush)

    def unsynced_waiters(self) -> int:
        """The number of writes that wait for an fsync. Callers refuse new writes while this number is too high."""
        count = self._waiters_in_fsync_count + len(self._deferred_fsync_waiters) + len(self._fsync_waiters)
        return count - len(self.unsynced.sync_by_batch)  # `flush` adds a waiter of its own to each of these batches.

    def flush(self) -> None:
        """Write the batch now. This runs once per iteration of the event loop, and before each scan of the engine."""
        self._is_flush_scheduled = False
        self.number += 1
        waiters, self._waiters = self._waiters, []
        synced_waiters, self._fsync_waiters = self._fsync_waiters, []
        if (
            self._queued_records
            or self._queued_hints
            or self._queued_documents
            or (self.failed and (waiters or synced_waiters))
        ):
            if synced_waiters and (self._queued_records or self._queued_hints):
                # This waiter comes first, so that the keys count as synced when the writes are acknowledged.
                pending = self.unsynced.add(self.number, [*self._queued_records, *self._queued_hints])
                synced_waiters.insert(0, (self.unsynced.on_synced, pending))
            derived = None if self.derive is None else self.derive(list(self._queued_records.items()))
            if self.on_writing is not None:
                self.on_writing(self._queued_records)
            if self.observe is not None and self._queued_records:
                self.observe(self._queued_records)
            self.data_writes += len(self._queued_records)
            batch: list[WriteOperation] = [(_DATA, key, stored) for key, stored in self._queued_records.items()]
            if derived:
                batch += derived
            if self.journal_row is not None and (row := self.journal_row()) is not None:
                batch.append(row)
            if self._queued_hints:
                batch += [(Space.HINTS, key, stored) for key, stored in self._queued_hints.items()]
                self._queued_hints = {}
            if self._queued_documents:
                batch += [(_META, key, document) for key, document in self._queued_documents.items()]
                self._queued_documents = {}
            try:
                if self.failed:
                    raise StorageError("the node is in read-only mode after a failure of its disk")
                self._engine.write(batch)
            except StorageError as error:
                self._queued_records = {}
                self._fail(waiters + synced_waiters, error)
                return
            self._queued_records = {}
        try:
            call_waiters(waiters, True)
        finally:
            if synced_waiters:
                self._sync(synced_waiters)

    def _sync(self, waiters: list[Waiter]) -> None:
        """Request an fsync, and call `waiters` when it has ended."""
        if self._fsyncs_in_flight >= _FSYNCS_IN_FLIGHT_MAX:
            self._deferred_fsync_waiters += waiters
            return
        self._fsyncs_in_flight += 1
        self._waiters_in_fsync_count += len(waiters)

        def synced(error: StorageError | None) -> None:
            self._fsyncs_in_flight -= 1
            self._waiters_in_fsync_count -= len(waiters)
            held_back, self._deferred_fsync_waiters = self._deferred_fsync_waiters, []
            if error is not None:
                self._fail(waiters + held_back, error)
                return
            if held_back:
                self._sync(held_back)
            call_waiters(waiters, not self.failed)

        try:
            self._sync_engine(synced)
        except StorageError as error:
            synced(error)

    def _fail(self, waiters: list[Waiter], error: StorageError) -> None:
        """Handle a failed write or fsync, and report it to `waiters`."""
        self.failed = True
        self._on_failure(error)
        call_waiters(waiters, False)
