"""Cuts off the torn end that a power cut can leave in a store's log.

A file system promises nothing about the bytes after a file's last sync: it may keep a later page, or a later log, and
lose an earlier one. No write there was acknowledged as durable. So the log is cut at its first missing write, and then
looks as if the power had failed a moment earlier. Damage to a synced write is left to `salvage`.
"""

import logging
from contextlib import closing
from pathlib import Path

from quorate._platform import sync_file
from quorate.adapters.storage.high_water_mark import read_high_water_mark
from quorate.adapters.storage.log_gaps import find_intact_end, last_flushed_sequence, needed_logs
from quorate.adapters.storage.rocksdb_open import DATABASE_NAME, manifest_of
from quorate.adapters.storage.shutdown_marker import read_marker
from quorate.adapters.storage.snapshot import Snapshot
from quorate.adapters.storage.sync_mark import read_sync_mark
from quorate.base.errors import StorageError

log = logging.getLogger("quorate.storage")


def cut_torn_end(store: Path) -> None:
    """Call this before the store is opened. It is safe to interrupt and to repeat. Raises `OSError`."""
    synced, manifest = _synced_before_power_cut(store), manifest_of(store / DATABASE_NAME)
    if synced is None or manifest is None:
        return
    try:
        with closing(Snapshot(store / DATABASE_NAME, of_node=True)) as snapshot:
            replayed = snapshot.sequence()
    except StorageError:
        return
    logs = needed_logs(manifest)
    end = find_intact_end(logs, replayed)
    # RocksDB syncs the logs itself before it writes a table.
    if end.sequence < max(synced, last_flushed_sequence(manifest)):
        return
    for file in reversed(logs[end.log_index :]):
        _truncate(file, end.offset if file == logs[end.log_index] else 0)


def _synced_before_power_cut(store: Path) -> int | None:
    """Return the sync mark, or None if the store was closed, or its machine has kept running."""
    marker = read_marker(store)
    if marker is None or marker.state == "closed" or read_high_water_mark(store) is not None:
        return None
    return read_sync_mark(store, marker.incarnation)


def _truncate(file: Path, size: int) -> None:
    if (dropped_bytes := file.stat().st_size - size) <= 0:
        return
    log.info("dropping the last %d bytes of %s, which were written after the last sync", dropped_bytes, file)
    with file.open("r+b") as opened:
        opened.truncate(size)
        sync_file(opened.fileno())
