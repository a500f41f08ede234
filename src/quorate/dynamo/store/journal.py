"""The journal of changes to the Merkle trees. With it, neither a restart nor a repair has to read all records.

Each write batch includes one journal row, which lists the batch's keys and how their digests changed. At startup, the
node replays these rows onto the last checkpoint of the trees (`replica.saved_trees`). A checkpoint deletes the rows,
but keeps each partition's changed keys in lists called *segments*. Anti-entropy looks there first for differences
(`dynamo.repair.recent_changes`), but does not rely on the lists being complete.

Quorate 0.11 writes no journal, but deletes all rows under `PREFIX` when it starts. So a downgrade leaves no stale
journal.

The alternative, an index of all keys' digests by leaf, would also find old differences, but would double the writes.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import prefix_end
from quorate.base.limits import JOURNAL_SEGMENTS_MAX
from quorate.base.ports import Engine, Space, Witness, WriteOperation
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.documents import add_checksum, strip_checksum

PREFIX: Final = b"tree:"
"""The prefix of the keys of all journal rows, segments and checkpoints."""
JOURNAL_ROW_PREFIX: Final = b"tree:j"
_SMALL_STORE_JOURNALS: Final = 8
"""A partition is small if a store of such partitions is smaller than this many full journals: 64 MiB by default."""
_ROW_OVERHEAD_BYTES: Final = 128
"""Each journal row counts as this much larger than it is, so that the limit on the journal's size also covers the fixed
cost of replaying a row."""
_META: Final = Space.META
_encode: Final[Callable[[Any], bytes]] = msgspec.msgpack.Encoder().encode


def row_key(number: int) -> bytes:
    return JOURNAL_ROW_PREFIX + number.to_bytes(8, "big")


def checkpoint_key(partition: int) -> bytes:
    return PREFIX + b"p" + partition.to_bytes(2, "big")


def _segment_key(partition: int, number: int) -> bytes:
    return PREFIX + b"k" + partition.to_bytes(2, "big") + bytes([number % JOURNAL_SEGMENTS_MAX])


def has_whole_batches(engine: Engine) -> bool:
    """False if the store may have been salvaged after damage. Salvaging can lose part of a write batch, which a crash
    cannot."""
    return engine.report.clean or engine.report.witness != Witness.DISAGREES


class Journal:
    """Collects the changes of each batch, and remembers which keys of each partition have changed recently."""

    def __init__(self, engine: Engine, commits: CommitQueue, partitions: int, bytes_max: int) -> None:
        self._engine = engine
        self._commits = commits
        self.bytes_max = bytes_max
        self.size_bytes = 0
        """The total size of the journal rows written since the last checkpoint began."""
        self.number = 0
        """The number of the next row."""
        self._changes: list[object] = []
        """The content of the next row: a flat list in which each key is followed by its old digest XOR its new one."""
        self._sizes: list[object] = []
        """The changes of `replica.sizes`, with which each row ends. Rows from below feature level 12 lack them."""
        self.keys: list[list[bytes]] = [[] for _ in range(partitions)]
        """For each partition, the changed keys that `store_keys` has not stored yet, oldest first."""
        self.segments = [0] * partitions
        """For each partition, how many segments (stored lists of changed keys) were written, including replaced
        ones."""
        self.is_unsaved = [False] * partitions
        """True for each partition whose trees differ from their checkpoint."""
        self._request_checkpoint: Callable[[], None] | None = None
        self.on_unlogged_change: list[Callable[[int], None]] = []
        """Called with a partition after a change that no row describes. Its checkpoint must be queued now."""

    def start(self, request_checkpoint: Callable[[], None]) -> None:
        """Add a journal row to each write batch from now on. A node that never saves its trees does not call this."""
        self._request_checkpoint = request_checkpoint
        self._commits.journal_row = self.take_row

    def add(self, key: bytes, delta: object) -> None:
        """Record a change of `key`. `delta` is its old digest XOR its new one."""
        partition = key[0] << 8 | key[1]
        self.is_unsaved[partition] = True
        if self._request_checkpoint is not None:
            self.keys[partition].append(key)
            self._changes.append(key)
            self._changes.append(delta)

    def add_size(self, prefix: bytes, slot_ms: int, keys: int, size_bytes: int) -> None:
        sizes = self._sizes
        sizes.append(prefix)
        sizes.append(slot_ms)
        sizes.append(keys)
        sizes.append(size_bytes)

    def end_row(self) -> int:
        """End the current row, and return the number of the next. The trees already include the queued writes, so a
        replay from that next row must not repeat them."""
        row = self.take_row()
        if row is not None:
            self._commits.put_meta(row[1], row[2])
        return self.number

    def take_row(self) -> WriteOperation | None:
        """Return a journal row with the changes since the previous row. Write it in the same batch as the records."""
        if not self._changes and not self._sizes:
            return None
        self._changes.append(self._sizes)
        self._sizes = []
        changes = _encode(self._changes)
        self._changes = []
        self.number += 1
        self.size_bytes += len(changes) + _ROW_OVERHEAD_BYTES
        if self.size_bytes >= self.bytes_max:
            self.request_checkpoint()
        return _META, row_key(self.number - 1), add_checksum(changes)

    def request_checkpoint(self) -> None:
        if self._request_checkpoint is not None:
            self._request_checkpoint()

    def invalidate(self, partition: int) -> None:
        """Discard a partition's checkpoint with the next batch, because its records have changed in an unknown way."""
        self._commits.put_meta(checkpoint_key(partition), b"")

    def replay(self, first: int) -> Iterator[list[Any]]:
        """Yield the changes in each row from number `first` on. Raises `DamagedRecord`, `StorageError`."""
        self.number = first
        for key, stored in self._engine.bulk_scan(_META, row_key(first), prefix_end(JOURNAL_ROW_PREFIX)):
            changes = strip_checksum(stored)
            if changes is None or key != row_key(self.number):
                raise DamagedRecord(f"row {self.number} of the journal is damaged or missing")
            self.number += 1
            self.size_bytes += len(changes) + _ROW_OVERHEAD_BYTES
            yield msgspec.msgpack.decode(changes)

    # --- Recently changed keys ---

    def store_keys(self, partition: int, record_bytes: int | None) -> None:
        """If a partition has many changed keys, store them as a new list (a *segment*) in place of its oldest list.

        `record_bytes` is the partition's size, if known. A small partition drops the keys instead: it is quickly
        scanned, and in a cache its segments would outgrow its records.
        """
        segment = _encode(self.keys[partition])
        if self.keys[partition] and 8 * len(segment) * len(self.keys) >= self.bytes_max:
            if record_bytes is None or record_bytes * len(self.keys) >= _SMALL_STORE_JOURNALS * self.bytes_max:
                self._commits.put_meta(_segment_key(partition, self.segments[partition]), add_checksum(segment))
                self.segments[partition] += 1
            self.keys[partition] = []

    def segment_rows(self, partition: int, count: int) -> list[bytes]:
        """The keys under which a partition's latest `count` segments are stored, newest first."""
        total = self.segments[partition]
        return [_segment_key(partition, total - 1 - age) for age in range(min(count, total, JOURNAL_SEGMENTS_MAX))]

    def read_segment(self, row: bytes) -> list[bytes]:
        """The keys in a segment, oldest first, or none if it is damaged. Raises `StorageError`."""
        segment = strip_checksum(self._commits.get_meta(row) or b"")
        return [] if segment is None else msgspec.msgpack.decode(segment)
