"""Stores a replica's *take records*, which list the data that recent pops have returned (`values.crdt.takes`)."""

from collections import deque
from collections.abc import Sequence, Set
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.base.limits import TAKEN_RANGES_MAX
from quorate.base.node_ports import Ports
from quorate.base.ports import Space, Witness
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import add_checksum, load_if_intact, strip_checksum
from quorate.values.crdt.takes import TAKE_RECORDS_KEPT_MS, TakeRecord

_ROW_KEY_PREFIX: Final = b"receipts "
"""The key prefix of the stored rows. A sequence number follows it."""
_ROW_KEYS_END: Final = b"receipts!"
_COMPLETE_SINCE_KEY: Final = b"receipts_complete"
"""The key of the row that holds the Unix time since which this replica has lost no take record."""
_SWEEP_INTERVAL_MS: Final = 1_000
_SWEPT_ROWS_MAX: Final = 10_000

_decode_row: Final = msgspec.msgpack.Decoder(tuple[bytes, list[TakeRecord]]).decode


class _Row(NamedTuple):
    """One stored group of a key's take records."""

    number: int
    key: bytes
    take_records: Sequence[TakeRecord]
    since_ms: float
    size: int


class TakeRecordStore:
    """Holds the take records, which list what recent pops have returned. Pops write them only in the minutes
    after a failure or membership change."""

    def __init__(self, ports: Ports, commits: CommitQueue) -> None:
        self._ports = ports
        self._commits = commits
        self._rows: deque[_Row] = deque()
        self._rows_by_key: dict[bytes, deque[_Row]] = {}
        self._stored_range_count = self._last_row_number = 0
        self._is_completeness_saved = False
        self._task = ports.tasks.add(
            "completion-cleanup", self._drop_expired_rows, progress=lambda: f"records left: {len(self._rows):,}"
        )
        self.complete_since_ms = ports.clock.monotonic_ms()
        """Records from before this monotonic time may be missing."""

    def load(self, is_new_member: bool) -> None:
        """Load the records when the node starts. A new member cannot have lost any take records. Raises
        `StorageError`."""
        engine, clock = self._ports.engine, self._ports.clock
        complete = found = load_if_intact(engine, _COMPLETE_SINCE_KEY)
        if is_new_member and engine.report.fresh:
            complete = b"0"
        elif engine.report.may_have_lost_writes or engine.report.witness != Witness.AGREES:
            complete = None  # The store may have lost writes, or be an old copy.
        for row, stored in list(engine.scan(Space.META, _ROW_KEY_PREFIX, _ROW_KEYS_END)):
            self._last_row_number = int.from_bytes(row[len(_ROW_KEY_PREFIX) :], "big")
            document = strip_checksum(stored)
            complete = None if document is None else complete
            self._add_in_memory(*((b"", []) if document is None else _decode_row(document)))
        if complete is not None:
            self.complete_since_ms = clock.monotonic_ms() - max(0, clock.wall_ms() - int(complete))
        if found is not None:
            self._is_completeness_saved = complete == found
            self.save_completeness()

    def save_completeness(self) -> None:
        """Store the time since which no take record has been lost. Raises `StorageError`."""
        if not self._is_completeness_saved:
            self._ports.engine.write([(Space.META, _COMPLETE_SINCE_KEY, self._encode_complete_since())])
            self._is_completeness_saved = True

    def assume_records_lost(self) -> None:
        """Assume that earlier records are lost, because the store is an old copy. Raises `StorageError`."""
        self.complete_since_ms = self._ports.clock.monotonic_ms()
        if self._is_completeness_saved:
            self._is_completeness_saved = False
            self.save_completeness()

    def add(self, key: bytes, take_records: Sequence[TakeRecord]) -> None:
        """Add the records to the current write batch. The caller must then call `CommitQueue.wait`."""
        self._last_row_number += 1
        self._commits.put_meta(
            _row_key(self._last_row_number), add_checksum(msgspec.msgpack.encode((key, take_records)))
        )
        self._add_in_memory(key, take_records)
        if self._stored_range_count > TAKEN_RANGES_MAX:
            while self._stored_range_count > TAKEN_RANGES_MAX:
                self.complete_since_ms = max(self.complete_since_ms, self._drop_oldest().since_ms)
            self._commits.put_meta(_COMPLETE_SINCE_KEY, self._encode_complete_since())

    def records_about(self, key: bytes, names: Set[bytes], since_ms: float) -> list[TakeRecord]:
        """Return the take records of `key` since `since_ms` that may concern the elements `names`. Also return
        the records of repeated attempts, because each replaces an earlier record."""
        found = []
        for row in reversed(self._rows_by_key.get(key, ())):
            if row.since_ms < since_ms:
                break
            for take_record in row.take_records:
                ranges = tuple([one for one in take_record.ranges if one.name in names])
                if ranges or take_record.attempt or take_record.is_vague:
                    found.append(replace(take_record, ranges=ranges))
        return found

    def _add_in_memory(self, key: bytes, take_records: Sequence[TakeRecord]) -> None:
        size = 1 + sum([len(one.ranges) for one in take_records])
        row = _Row(self._last_row_number, key, take_records, self._ports.clock.monotonic_ms(), size)
        self._rows.append(row)
        self._rows_by_key.setdefault(key, deque()).append(row)
        self._stored_range_count += size
        self._task.wake(TAKE_RECORDS_KEPT_MS)

    def _drop_expired_rows(self) -> float | None:
        before_ms = self._ports.clock.monotonic_ms() - TAKE_RECORDS_KEPT_MS
        for _ in range(_SWEPT_ROWS_MAX):
            if not self._rows or self._rows[0].since_ms > before_ms:
                break
            self._drop_oldest()
        self._commits.wait(False, no_waiter, None)
        return _SWEEP_INTERVAL_MS if self._rows else None

    def _drop_oldest(self) -> _Row:
        row = self._rows.popleft()
        self._rows_by_key[row.key].popleft()
        if not self._rows_by_key[row.key]:
            del self._rows_by_key[row.key]
        self._stored_range_count -= row.size
        self._commits.put_meta(_row_key(row.number), None)
        return row

    def _encode_complete_since(self) -> bytes:
        clock = self._ports.clock
        return add_checksum(b"%d" % (clock.wall_ms() - (clock.monotonic_ms() - self.complete_since_ms)))


def _row_key(number: int) -> bytes:
    return _ROW_KEY_PREFIX + number.to_bytes(8, "big")
