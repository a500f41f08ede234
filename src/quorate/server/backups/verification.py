"""Verifies a backup by reading it as a restore does.

The checksums in `part.json` show only that the files are as the node copied them. A table may have been damaged before.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import lru_cache
from typing import Final

import msgspec

from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import split_storage_key
from quorate.base.limits import RESTORE_RECORD_BYTES_MAX
from quorate.dynamo.versions.record import decode_record
from quorate.node.consensus.registers import trace_in
from quorate.node.transactions.traces import ANY
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BackupReader

BUCKETS_LISTED_MAX: Final = 1_000
_KEYS_LISTED_MAX: Final = 20


def _noted_trace(backup: Backup) -> Callable[[bytes], int]:
    """Return a function that gives `ANY` for a bucket whose records may lack transaction traces, and 0 for others."""
    notes = [part.noted_traces() for part in backup.readable.values()]
    epochs = backup.newest.cluster().bucket_epochs
    all_before = max(one.all_before for one in notes)
    noted = {bucket for one in notes for bucket, trace in one.buckets.items() if trace == ANY}
    return lambda name: ANY if epochs.entry(name).live < all_before or epochs.live(name) in noted else 0


def read_records(backup: Backup, on_partition: Callable[[int], None] = lambda partition: None) -> None:
    """Read all records, and store their statistics and unreadable ranges in `backup`. Raises `StorageError`."""
    for node in list(backup.readable):
        try:
            Snapshot(backup.store_of(node), damaged=True).close()
        except DamagedRecord as error:
            backup.exclude(node, backup.problems.get(node) or f"its store cannot be opened: {error.__cause__}")
    if not backup.readable:
        return
    reached, table = -1, backup.newest.cluster().read_table()
    trace_of = lru_cache(BUCKETS_LISTED_MAX)(_noted_trace(backup))
    with closing(BackupReader(backup)) as reader:
        for key, body in reader.records():
            partition, bucket, name = split_storage_key(key)
            try:
                decode_record(body)
            except msgspec.DecodeError as error:
                raise DamagedRecord(f"backup {backup.id} has an unreadable record under {key!r}: {error}") from error
            backup.records += 1
            if len(body) > RESTORE_RECORD_BYTES_MAX and len(backup.too_large) < _KEYS_LISTED_MAX:
                backup.too_large.append(bucket + b":" + name)
            if len(backup.buckets) < BUCKETS_LISTED_MAX:
                backup.buckets.add(bucket)
            trace = trace_in(body) | trace_of(bucket)
            if trace & ~backup.traces.get(bucket, 0) and table.properties(bucket).serialised:
                backup.traces[bucket] = backup.traces.get(bucket, 0) | trace
            if partition != reached:
                reached = partition
                on_partition(partition)
    backup.untraced = set(filter(trace_of, backup.traces))
    backup.gaps = reader.gaps
    for node, gaps in reader.gaps.items():
        if gaps:
            backup.problems.setdefault(node, f"its store is damaged: {len(gaps)} ranges of keys are unreadable")
