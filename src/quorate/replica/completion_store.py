"""Stores a replica's *completion records*, which list the data that recent pops have returned (`values.crdt.takes`)."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence, Set
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.base.limits import COMPLETION_RANGES_MAX
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, Witness
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import load_whole, opened, sealed
from quorate.values.crdt.takes import COMPLETIONS_KEPT_MS, CompletionRecord

_PREFIX: Final = b"receipts "
"""The key prefix of the stored rows. A sequence number follows it."""
_END: Final = b"receipts!"
_COMPLETE_KEY: Final = b"receipts_complete"
"""The key of the row that holds the Unix time since which this replica has lost no completion record."""
_SWEEP_MS: Final = 1_000
_SWEPT_MAX: Final = 10_000

_decode: Final = msgspec.msgpack.Decoder(tuple[bytes, list[CompletionRecord]]).decode


class _Row(NamedTuple):
    """One stored group of a key's completion records."""

    number: int
    key: bytes
    completions: Sequence[CompletionRecord]
    since_ms: float
    size: int


class CompletionStore:
    """Holds the completion records, which list what recent pops have returned. They exist only in the minutes after a
    failure or membership change."""

    def __init__(self, ports: Ports, commits: CommitQueue) -> None:
        self._ports = ports
        self._commits = commits
        self._rows: deque[_Row] = deque()
        self._by_key: dict[bytes, deque[_Row]] = {}
        self._size = self._last_row = 0
        self._is_saved = False
        self._task = ports.tasks.add(
            "completion-cleanup", self._sweep, progress=lambda: f"records left: {len(self._rows):,}"
        )
        self.complete_since_ms = ports.clock.monotonic_ms()
        """Completion records from before this monotonic time may be missing."""

    def load(self, is_new_member: bool) -> None:
        """Load the records when the node starts. A new member cannot have lost any. Raises `StorageError`."""
        engine, clock = self._ports.engine, self._ports.clock
        complete = found = load_whole(engine, _COMPLETE_KEY)
        if is_new_member and engine.report.fresh:
            complete = b"0"
        elif engine.report.may_have_lost_writes or engine.report.witness != Witness.AGREES:
            complete = None  # The store may have lost writes, or be an old copy.
        for row, stored in list(engine.scan(Space.META, _PREFIX, _END)):
            self._last_row = int.from_bytes(row[len(_PREFIX) :], "big")
            document = opened(stored)
            complete = None if document is None else complete
            self._remember(*((b"", []) if document is None else _decode(document)))
        if complete is not None:
            self.complete_since_ms = clock.monotonic_ms() - max(0, clock.wall_ms() - int(complete))
        if found is not None:
            self._is_saved = complete == found
            self.save_completeness()

    def save_completeness(self) -> None:
        """Store the time since which no completion record has been lost. Raises `StorageError`."""
        if not self._is_saved:
            self._ports.engine.write([(Space.META, _COMPLETE_KEY, self._complete_document())])
            self._is_saved = True

    def assume_records_lost(self) -> None:
        """Assume that earlier records are lost, because the store is an old copy. Raises `StorageError`."""
        self.complete_since_ms = self._ports.clock.monotonic_ms()
        if self._is_saved:
            self._is_saved = False
            self.save_completeness()

    def add(self, key: bytes, completions: Sequence[CompletionRecord]) -> None:
        """Add the records to the current batch of writes. The caller must then call `CommitQueue.wait`."""
        self._last_row += 1
        self._commits.put_meta(_row_key(self._last_row), sealed(msgspec.msgpack.encode((key, completions))))
        self._remember(key, completions)
        if self._size > COMPLETION_RANGES_MAX:
            while self._size > COMPLETION_RANGES_MAX:
                self.complete_since_ms = max(self.complete_since_ms, self._drop_oldest().since_ms)
            self._commits.put_meta(_COMPLETE_KEY, self._complete_document())

    def records_about(self, key: bytes, names: Set[bytes], since_ms: float) -> list[CompletionRecord]:
        """Return the completion records of `key` since `since_ms` that may concern the elements `names`. Also return
        the records of repeated attempts, because each replaces an earlier record."""
        found = []
        for row in reversed(self._by_key.get(key, ())):
            if row.since_ms < since_ms:
                break
            for completion in row.completions:
                ranges = tuple([one for one in completion.ranges if one.name in names])
                if ranges or completion.attempt or completion.is_vague:
                    found.append(replace(completion, ranges=ranges))
        return found

    def _remember(self, key: bytes, completions: Sequence[CompletionRecord]) -> None:
        size = 1 + sum([len(one.ranges) for one in completions])
        row = _Row(self._last_row, key, completions, self._ports.clock.monotonic_ms(), size)
        self._rows.append(row)
        self._by_key.setdefault(key, deque()).append(row)
        self._size += size
        self._task.wake(COMPLETIONS_KEPT_MS)

    def _sweep(self) -> float | None:
        before_ms = self._ports.clock.monotonic_ms() - COMPLETIONS_KEPT_MS
        for _ in range(_SWEPT_MAX):
            if not self._rows or self._rows[0].since_ms > before_ms:
                break
            self._drop_oldest()
        self._commits.wait(False, no_waiter, None)
        return _SWEEP_MS if self._rows else None

    def _drop_oldest(self) -> _Row:
        row = self._rows.popleft()
        self._by_key[row.key].popleft()
        if not self._by_key[row.key]:
            del self._by_key[row.key]
        self._size -= row.size
        self._commits.put_meta(_row_key(row.number), None)
        return row

    def _complete_document(self) -> bytes:
        clock = self._ports.clock
        return sealed(b"%d" % (clock.wall_ms() - (clock.monotonic_ms() - self.complete_since_ms)))


def _row_key(number: int) -> bytes:
    return _PREFIX + number.to_bytes(8, "big")
