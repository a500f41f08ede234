"""Saves checkpoints of the hash trees and size counters, and restores them at a start without reading any record.

Each partition has its own checkpoint, which records the first row of the journal (`dynamo.store.journal`) that the
checkpoint does not include. So partitions are saved a few at a time, while writes continue. Afterwards, a row called
the *head* records the journal's new first row.

Nothing here needs an fsync: a power failure loses only the latest write batches, and a batch's records and journal row
are lost together. A partition whose checkpoint is damaged, missing or made for other schemes is rebuilt from its
records.
"""

import logging
from collections.abc import Iterator
from struct import unpack
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import prefix_end
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.dynamo.ring.schemes import Scheme
from quorate.dynamo.store.journal import PREFIX, checkpoint_key, has_whole_batches, row_key
from quorate.replica.sizes.tally import SavedTally
from quorate.replica.storage import NodeStorage
from quorate.storage.documents import add_checksum, strip_checksum

log = logging.getLogger(__name__)

HEAD_KEY: Final = PREFIX + b"head"
_PARTITIONS_PER_STEP: Final = 16

TreeShape = tuple[int, int, Scheme, dict[bytes, Scheme]]
"""The parameters that the trees were built with: partitions, leaves in each, the default scheme, and the buckets
with other schemes.
"""


class _JournalHead(msgspec.Struct, frozen=True):
    """The stored header of the checkpoints, which names the journal's first row."""

    first_row: int
    unused: list[int]
    """The partitions that need no checkpoint, because they were empty before the journal's row `first_row`."""


class _Checkpoint(msgspec.Struct, frozen=True, array_like=True):
    """The saved hash trees of one partition, which include the journal's rows before `next_row`."""

    next_row: int
    shape_hash: int
    leaves: dict[Scheme, list[int]] | None
    """The leaves of the partition's non-empty trees, by replication scheme. None if the partition must be rebuilt."""
    keys: list[bytes]
    segments: int
    sizes: list[SavedTally] | None = None
    """None if the partition must be recounted."""


class SavedTrees:
    """Loads one node's hash trees, and saves them whenever the journal is full."""

    def __init__(self, ports: Ports, storage: NodeStorage) -> None:
        self._engine = ports.engine
        self._commits, self._trees, self._journal = storage.commits, storage.trees, storage.trees.journal
        self._sizes = storage.sizes
        self._unused_partitions: list[int] = []
        self._task = ports.tasks.add("tree-checkpoints", self._save_in_background)

    def start(self) -> None:
        """Restore the trees. If this raises `StorageError`, the caller must write no records."""
        journal, partitions = self._journal, range(self._trees.partitions)
        written_early = [partition for partition in partitions if journal.is_unsaved[partition]]
        head = self._read_document(HEAD_KEY, _JournalHead) if has_whole_batches(self._engine) else None
        try:
            missing = self._start_journal() if head is None else self._load(head)
        except DamagedRecord as error:
            log.warning("rebuilding the hash trees: %s", error)
            missing = self._start_journal()
        journal.on_unlogged_change.append(lambda partition: self._save_partitions([partition]))
        journal.start(self._task.wake)
        self._trees.start(missing + written_early)

    def stop(self) -> None:
        """Save a last checkpoint, so that the next start has nothing to replay."""
        if self._commits.journal_row is None:
            return
        try:
            for _ in self._save_changed_trees():
                self._commits.flush()
                if self._commits.failed:
                    return
        except StorageError as error:
            log.warning("cannot trim the journal: %s", error)

    # --- Loading ---

    def _load(self, head: _JournalHead) -> list[int]:
        """Load the checkpoints and replay the journal. Returns the partitions that must be rebuilt."""
        self._unused_partitions = head.unused
        trees, journal, shape_hash = self._trees, self._journal, self._shape_hash()
        next_rows = dict.fromkeys(head.unused, head.first_row)
        for row, stored in self._engine.bulk_scan(Space.META, checkpoint_key(0), checkpoint_key(trees.partitions)):
            partition, saved = int.from_bytes(row[-2:], "big"), _decode_document(row, stored, _Checkpoint)
            next_rows.pop(partition, None)
            if saved is None:
                continue
            journal.keys[partition], journal.segments[partition] = saved.keys, saved.segments
            if saved.leaves is not None and saved.shape_hash == shape_hash:
                next_rows[partition] = saved.next_row
                self._sizes.load(partition, saved.sizes)
                for scheme, leaves in saved.leaves.items():
                    trees.forests[scheme].set_leaves(partition, leaves)
        self._replay(head.first_row, next_rows)
        return [partition for partition in range(trees.partitions) if partition not in next_rows]

    def _replay(self, first_row: int, next_rows: dict[int, int]) -> None:
        """Apply to the trees each change in the journal that is newer than its partition's checkpoint."""
        trees, journal = self._trees, self._journal
        for number, changes in enumerate(journal.replay(first_row), first_row):
            has_sizes = len(changes) % 2 == 1
            if has_sizes:
                self._sizes.replay(changes.pop(), number, next_rows)
            for key, delta in zip(changes[::2], changes[1::2], strict=True):
                partition = key[0] << 8 | key[1]
                if number >= next_rows.get(partition, 0):
                    trees.forests[trees.scheme_of(key)].update(key, delta)
                    journal.keys[partition].append(key)
                    journal.is_unsaved[partition] = True
                    if not has_sizes and self._sizes.partitions[partition].recount_from is None:
                        self._sizes.invalidate(partition)

    def _start_journal(self) -> list[int]:
        """Replace all saved state with an empty journal. Returns the partitions that must be rebuilt."""
        engine, partitions = self._engine, list(range(self._trees.partitions))
        missing = [] if engine.report.fresh else self._load_0_11()
        if rows := [row for row, _ in engine.bulk_scan(Space.META, PREFIX, prefix_end(PREFIX))]:
            engine.write([(Space.META, row, None) for row in rows])
        self._journal.number = 0
        self._unused_partitions = partitions if engine.report.fresh else []
        self._write_document(HEAD_KEY, _JournalHead(0, self._unused_partitions))
        if not engine.report.fresh:
            self._journal.is_unsaved = [True] * len(partitions)
            for partition in partitions:
                self._sizes.invalidate(partition)
            self._task.wake()
        return partitions if missing is None else missing

    def _load_0_11(self) -> list[int] | None:
        """Load the trees from a clean stop of Quorate 0.11. Returns the missing partitions, or None for all."""
        head = (
            self._read_document(HEAD_KEY, tuple[int, TreeShape, int, list[int]]) if self._engine.report.clean else None
        )
        if head is None or head[:2] != (3, self._tree_shape()):
            return None
        _, _, count, missing = head
        for row, stored in self._engine.bulk_scan(Space.META, PREFIX, prefix_end(PREFIX)):
            if row != HEAD_KEY and (leaves := strip_checksum(stored, row)):
                scheme, partition = divmod(int.from_bytes(row[len(PREFIX) :], "big"), 1 << 16)
                self._trees.forests[scheme].set_leaves(partition, unpack(f"<{self._trees.leaf_count}Q", leaves))
                count -= 1
        return None if count else missing

    def _read_document[Document](self, row: bytes, kind: type[Document]) -> Document | None:
        return _decode_document(row, self._engine.get(Space.META, row) or b"", kind)

    # --- Saving ---

    async def _save_in_background(self) -> None:
        for _ in self._save_changed_trees():
            if not await self._commits.committed(False):
                return

    def _save_changed_trees(self) -> Iterator[None]:
        """Save the changed partitions, and then trim the journal. Yields whenever a batch should be written."""
        journal, first_row = self._journal, self._journal.end_row()
        journal.size_bytes = 0
        unsaved = [partition for partition, is_unsaved in enumerate(journal.is_unsaved) if is_unsaved]
        self._unused_partitions = sorted(set(self._unused_partitions).difference(unsaved))
        for first in range(0, len(unsaved), _PARTITIONS_PER_STEP):
            self._save_partitions(unsaved[first : first + _PARTITIONS_PER_STEP])
            yield
        self._write_document(HEAD_KEY, _JournalHead(first_row, self._unused_partitions))
        yield
        self._engine.delete_range(Space.META, row_key(0), row_key(first_row))

    def _save_partitions(self, partitions: list[int]) -> None:
        journal, next_row, shape_hash = self._journal, self._journal.end_row(), self._shape_hash()
        inexact = set(self._trees.inexact_partitions())
        for partition in partitions:
            journal.store_keys(partition, self._record_bytes(partition))
            leaves = None if partition in inexact else self._leaves_by_scheme(partition)
            saved = _Checkpoint(
                next_row,
                shape_hash,
                leaves,
                journal.keys[partition],
                journal.segments[partition],
                self._sizes.saved(partition),
            )
            self._write_document(checkpoint_key(partition), saved)
            journal.is_unsaved[partition] = False

    def _record_bytes(self, partition: int) -> int | None:
        sizes = self._sizes.partitions[partition]
        if sizes.recount_from is not None:
            return None
        return sum(tally.live_bytes + tally.dead_bytes for tally in sizes.tallies.values())

    def _leaves_by_scheme(self, partition: int) -> dict[Scheme, list[int]]:
        forests = self._trees.forests.items()
        return {n: forest.leaves(partition) for n, forest in forests if not forest.empty(partition)}

    def _write_document(self, row: bytes, document: _JournalHead | _Checkpoint) -> None:
        self._commits.put_meta(row, add_checksum(msgspec.msgpack.encode(document), row))

    def _tree_shape(self) -> TreeShape:
        trees = self._trees
        return trees.partitions, trees.leaf_count, trees.default_scheme, trees.special

    def _shape_hash(self) -> int:
        return xxh3_64_intdigest(msgspec.msgpack.encode(self._tree_shape()))


def _decode_document[Document](row: bytes, stored: bytes, kind: type[Document]) -> Document | None:
    try:
        return msgspec.msgpack.decode(strip_checksum(stored, row) or b"", type=kind)
    except msgspec.DecodeError:
        return None
