"""Group commit: every write of one turn of the loop is one engine batch, and one fsync serves all that wait for one.

Invariants:
- What a put builds on includes what was queued before it in the same turn (`get` looks into the queue first). What
  leaves the node does not: whoever shows a record to somebody else has it written first (`write_if_queued`).
- A waiter of a plain write is told after its batch is with the operating system; a waiter of a synced write after its
  batch is on the disk. The engine runs one fsync at a time; whoever comes meanwhile shares the next one.
- What a put sends to other replicas leaves only after its own batch is with the operating system. Otherwise a killed
  process would forget a dot that its peers already hold, and issue it again.
- When the engine fails, all waiters are told so, nothing is acknowledged, and the node is fenced.
- Every waiter is told, whatever another one's callback raises. That comes out when all are done.

Rejected: one engine write per request (four times the cost at this rate); a thread for every commit (a hand-over costs
more than an unsynced write); to ask for the next fsync when the last one was reported (the disk then waits for the loop
each time: an eighth of the puts at 64 in flight).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorate.base.errors import StorageError
from quorate.base.ports import Engine, Scheduler, Space, WriteOperation

Waiter = tuple[Callable[[Any, bool], None], Any]
"""(callback, argument): called as callback(argument, durable) exactly once."""

_DATA: Final = Space.DATA
_SYNCS_ASKED_MAX: Final = 64
"""Of the engine at once. A disk that hangs makes the groups larger, not the engine's queue longer."""
_NOT_QUEUED: Final = b""
"""Stands for "look into the engine": no stored bytes are empty, and None is a queued removal."""


def no_waiter(argument: object, durable: bool) -> None:
    """The callback of a write that nobody waits for."""


class CommitQueue:
    """Writes of this turn, in front of one engine."""

    __slots__ = (
        "_engine",
        "_engine_get",
        "_held_back",
        "_hints",
        "_meta",
        "_on_failure",
        "_queued",
        "_scheduled",
        "_scheduler",
        "_synced_waiters",
        "_syncs_asked",
        "_unsynced",
        "_waiters",
        "derive",
        "failed",
        "number",
    )

    def __init__(self, engine: Engine, scheduler: Scheduler, on_failure: Callable[[StorageError], None]) -> None:
        self._engine = engine
        self._engine_get = engine.get
        self._scheduler = scheduler
        self._on_failure = on_failure
        self._queued: dict[bytes, bytes | None] = {}
        self._hints: dict[bytes, bytes | None] = {}
        self._meta: dict[bytes, bytes | None] = {}
        self._waiters: list[Waiter] = []
        self._synced_waiters: list[Waiter] = []
        self._held_back: list[Waiter] = []
        """Synced ones for whom the engine is asked when it has answered another."""
        self._syncs_asked = 0
        self._unsynced = 0
        self._scheduled = False
        self.failed = False
        self.number = 0
        """Of the batch that takes writes now."""
        self.derive: Callable[[list[tuple[bytes, bytes | None]]], list[WriteOperation]] | None = None
        """Gives the index rows that change with a batch's data keys. None if no bucket has an index."""

    def get(self, key: bytes) -> bytes | None:
        """The stored bytes of a data key, this turn's writes included. Raises `StorageError`."""
        queued = self._queued.get(key, _NOT_QUEUED)
        return queued if queued is not _NOT_QUEUED else self._engine_get(_DATA, key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """As `get` for each key, but cheaper."""
        found = self._engine.get_many(_DATA, keys)
        if not self._queued:
            return found
        return [self._queued.get(key, found[place]) for place, key in enumerate(keys)]

    def put(
        self, key: bytes, stored: bytes | None, synced: bool, callback: Callable[[Any, bool], None], argument: Any
    ) -> None:
        """Queue a write of one data key, or with None its removal; `callback(argument, durable)` follows."""
        self._queued[key] = stored
        self.wait(synced, callback, argument)

    def queue(self, key: bytes, stored: bytes | None) -> None:
        """As `put`, where one `wait` follows for many writes."""
        self._queued[key] = stored
        self._schedule()

    def holds(self, key: bytes) -> bool:
        """True if a write of this data key is queued."""
        return key in self._queued

    def write_if_queued(self, key: bytes) -> None:
        """Write the batch now if it holds this data key, because somebody else is about to see what is under it.

        A reader that had seen a queued value could put with its dot in the context; if the process was killed before
        the batch was written, the dot would be issued again, and the context would erase that other event.
        Rejected: to let the read wait for the turn's batch, which is one batch fewer, and two ways for every
        read to go on. Raises `StorageError`.
        """
        if self._queued and key in self._queued:
            self._write_now()

    def write_hint_if_queued(self, key: bytes) -> None:
        """As `write_if_queued`, of a hint. Raises `StorageError`."""
        if key in self._hints:
            self._write_now()

    def _write_now(self) -> None:
        self.flush()
        if self.failed:
            raise StorageError("the node is fenced after a failure of its disk")

    def queued_between(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes | None]]:
        """What is queued under data keys with start ≤ key < end: the engine does not know it yet. In no order."""
        return [(key, stored) for key, stored in self._queued.items() if start <= key < end]

    def get_hint(self, key: bytes) -> bytes | None:
        """The stored bytes of a hint, this turn's changes included. Raises `StorageError`."""
        return self._hints[key] if key in self._hints else self._engine_get(Space.HINTS, key)

    def put_hint(
        self, key: bytes, stored: bytes | None, synced: bool, callback: Callable[[Any, bool], None], argument: Any
    ) -> None:
        """Queue a hint, or with None its removal, in the same batch as everything else of this turn."""
        self._hints[key] = stored
        self.wait(synced, callback, argument)

    def get_meta(self, key: bytes) -> bytes | None:
        """A document of the META space, this turn's changes included. Raises `StorageError`."""
        return self._meta[key] if key in self._meta else self._engine_get(Space.META, key)

    def put_meta(self, key: bytes, document: bytes | None) -> None:
        """Queue a document of the META space, or with None its removal, in the same batch as the other changes of this
        turn. To be followed by `wait`, or by one of those."""
        self._meta[key] = document

    def wait(self, synced: bool, callback: Callable[[Any, bool], None], argument: Any) -> None:
        """Be told when everything queued so far is durable: for a write that turned out to be there already."""
        (self._synced_waiters if synced else self._waiters).append((callback, argument))
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._scheduler.call_soon(self.flush)

    def unsynced_waiters(self) -> int:
        """How many writes wait for an fsync: the bound on what a slow disk may pile up."""
        return self._unsynced + len(self._held_back) + len(self._synced_waiters)

    def flush(self) -> None:
        """Write the batch now. Called once a turn, and before anything scans the engine."""
        self._scheduled = False
        self.number += 1
        waiters, self._waiters = self._waiters, []
        synced_waiters, self._synced_waiters = self._synced_waiters, []
        if self._queued or self._hints or self._meta or (self.failed and (waiters or synced_waiters)):
            derived = None if self.derive is None else self.derive(list(self._queued.items()))
            batch: list[WriteOperation] = [(_DATA, key, stored) for key, stored in self._queued.items()]
            if derived:
                batch += derived
            if self._hints:
                batch += [(Space.HINTS, key, stored) for key, stored in self._hints.items()]
                self._hints = {}
            if self._meta:
                batch += [(Space.META, key, document) for key, document in self._meta.items()]
                self._meta = {}
            try:
                if self.failed:
                    raise StorageError("the node is fenced after a failure of its disk")
                self._engine.write(batch)
            except StorageError as error:
                self._queued = {}
                self._fail(waiters + synced_waiters, error)
                return
            self._queued = {}
        try:
            _tell(waiters, True)
        finally:
            if synced_waiters:
                self._sync(synced_waiters)

    def _sync(self, waiters: list[Waiter]) -> None:
        """Tell `waiters` when what was just written is on the disk."""
        if self._syncs_asked >= _SYNCS_ASKED_MAX:
            self._held_back += waiters
            return
        self._syncs_asked += 1
        self._unsynced += len(waiters)

        def synced(error: StorageError | None) -> None:
            self._syncs_asked -= 1
            self._unsynced -= len(waiters)
            held_back, self._held_back = self._held_back, []
            if error is not None:
                self._fail(waiters + held_back, error)
                return
            if held_back:
                self._sync(held_back)
            _tell(waiters, not self.failed)

        try:
            self._engine.sync(synced)
        except StorageError as error:
            synced(error)

    def _fail(self, waiters: list[Waiter], error: StorageError) -> None:
        self.failed = True
        self._on_failure(error)
        _tell(waiters, False)


def _tell(waiters: list[Waiter], durable: bool) -> None:
    """Call each of them; what one raises comes out at the end."""
    failure: Exception | None = None
    for callback, argument in waiters:
        try:
            callback(argument, durable)
        except Exception as error:
            failure = error
    if failure is not None:
        raise failure
