"""Fills the size counters from the records, in the background: after an upgrade, a restore or damage."""

from itertools import islice
from typing import Final

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.databases import NUMBER_BY_BUCKET
from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.jobs import Walk
from quorate.base.keyspace import bucket_prefixes, prefix_end
from quorate.base.limits import SCAN_RECORDS_PER_OPERATION
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.dynamo.store.storage import Storage
from quorate.dynamo.store.trees import DISK_RETRY_MS, STEP_PARTITIONS_MAX, TOKENS_PER_STEP_MAX
from quorate.metadata.bucket_epochs import BucketEpochs, is_wildcard
from quorate.metadata.view import NodeView
from quorate.replica.sizes.counters import SizeCounters
from quorate.storage.envelope import unpack
from quorate.storage.scans import Cursor, ScanSlice, first_rows

SOUGHT_BUCKETS_MAX: Final = 64
"""With more new buckets than this to look for in a partition, it is recounted, which can take many short steps."""


def _mixed_with_kept_keys(epochs: BucketEpochs, named: frozenset[bytes]) -> list[bytes]:
    """The buckets and wildcards that need their own tallies, because one epoch id has both live and kept keys."""
    if not epochs.undos:
        return []
    entries = {name: one for name, one in epochs.buckets.items() if name not in named and name not in NUMBER_BY_BUCKET}
    live = {one.live for one in (epochs.shared, *entries.values())}
    kept = {epochs.shared.previous, *(one.previous for name, one in entries.items() if is_wildcard(name))}
    return [
        name
        for name, one in entries.items()
        if (one.undo and one.previous in live) or (one.live in kept and not is_wildcard(name))
    ]


class Recount:
    """Recounts invalid partitions, and those in which a bucket with new properties shares a tally with others."""

    def __init__(
        self, ports: Ports, view: NodeView, background: BackgroundAdmission, storage: Storage, counters: SizeCounters
    ) -> None:
        self._ports = ports
        self._view = view
        self._background = background
        self._storage = storage
        self._counters = counters
        self._pending: dict[int, None] = {}
        self._walk = Walk()
        self._has_read_records = False
        """False if the last step found only empty partitions. The next then bypasses the budget for background work."""
        self._task = ports.tasks.add("recount", self._step, progress=lambda: f"partitions left: {len(self._pending):,}")
        counters.on_invalid.append(self._add)
        storage.trees.on_unknown_change.append(counters.invalidate)

    def on_ring_changed(self) -> None:
        counters = self._counters
        named = frozenset(self._view.named())
        epochs = self._view.bucket_epochs
        mixed = _mixed_with_kept_keys(epochs, named)
        counters.wildcards = [epochs.previous(name) or name for name in mixed if is_wildcard(name)]
        named |= {name for name in mixed if not is_wildcard(name)}
        if named != counters.named:
            counters.named = named
        for number, partition in enumerate(counters.partitions):
            if not partition.shared:
                partition.kept_apart = counters.named  # Or each partition would retain its own outdated set.
                partition.wildcards = counters.wildcards
            elif not set(counters.wildcards) <= set(partition.wildcards):
                counters.invalidate(number)
            elif partition.kept_apart is not counters.named:
                self._add(number)

    def _add(self, partition: int) -> None:
        self._pending[partition] = None
        self._task.wake()

    def _step(self) -> float | None:
        granted = TOKENS_PER_STEP_MAX
        if self._has_read_records:
            granted = self._background.take(granted, self._ports.clock.monotonic_ms())
        if not granted:
            return self._background.delay_ms()
        time = ScanSlice(self._ports.engine)
        limit = granted * SCAN_RECORDS_PER_OPERATION
        work = 0
        for number in list(islice(self._pending, STEP_PARTITIONS_MAX)):
            try:
                work += self._continue(number, limit - work)
            except StorageError:
                self._pending[number] = self._pending.pop(number)  # An unreadable block must not delay the others.
                return DISK_RETRY_MS
            if work >= limit or time.is_over():
                break
        self._has_read_records = work > 0
        if self._pending:
            self._ports.tasks.jobs.update_walk(self._task.name, self._walk, len(self._pending))
            return time.rest_ms()
        self._ports.tasks.jobs.end(self._task.name)
        self._walk = Walk()
        self._storage.trees.journal.request_checkpoint()
        return None

    def _continue(self, number: int, limit: int) -> int:
        """Read up to `limit` records of a partition. Returns their number, or `limit` if more work is left."""
        partition = self._counters.partitions[number]
        begin = partition.recount_from
        if begin is None:
            self._separate_named(number)
            return limit
        cursor = Cursor(self._ports.engine, Space.DATA, begin, (number + 1).to_bytes(2, "big"))
        rows: dict[bytes, bytes | None] = dict(cursor.read(limit))
        rows.update(self._storage.commits.queued_between(begin, cursor.position))
        partition.recount_from = cursor.position
        self._walk.records += len(rows)
        for key, stored in rows.items():
            if stored is not None and not self._storage.trees.counts_as_absent(key):
                try:
                    self._counters.note_write(key, b"", unpack(key, stored)[2])
                except DamagedRecord:
                    self._storage.cache.forget(key)  # So the next write notices the damage, and subtracts nothing.
        if not cursor.is_done:
            return limit
        partition.recount_from = None
        self._counters.changes += 1
        self._storage.trees.journal.is_unsaved[number] = True
        if not partition.shared:
            del self._pending[number]
        return len(rows)

    def _separate_named(self, number: int) -> None:
        partition = self._counters.partitions[number]
        new = sorted(self._counters.named - partition.kept_apart) if partition.shared else []
        prefixes = (prefix for name in new for prefix in bucket_prefixes(number, name))
        if len(new) > SOUGHT_BUCKETS_MAX or any(self._has_shared_records(number, one) for one in prefixes):
            self._counters.invalidate(number)
        else:
            partition.kept_apart = self._counters.named
            del self._pending[number]

    def _has_shared_records(self, number: int, begin: bytes) -> bool:
        end = prefix_end(begin)
        keys = [key for key, _ in self._storage.commits.queued_between(begin, end)]
        while rows := first_rows(self._ports.engine, Space.DATA, begin, end, 1):
            key = rows[0][0]
            keys.append(key)
            begin = prefix_end(key[: 3 + key[2]])
        return any(key[: 3 + key[2]] not in self._counters.partitions[number].tallies for key in keys)
