"""A flag file that records that a damaged write-ahead log has lost acknowledged writes.

The keys of those writes are unknown, so any key may show an older value. The file stays until other replicas have
repaired the loss, or an operator accepts the loss by deleting it. A log that ends early after a power cut does not
count as damaged, because `durability=os` allows that.
"""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from quorate.adapters.storage.atomic_files import replace_file
from quorate.adapters.storage.high_water_mark import high_water_mark_file, read_high_water_mark
from quorate.adapters.storage.rocksdb_open import DATABASE_NAME
from quorate.adapters.storage.shutdown_marker import MARKER_NAME, read_marker
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import StorageError

LOST_WRITES_NAME: Final = "LOST_WRITES"
_TEXT: Final = b"This store's log was damaged, and acknowledged writes are lost. Delete this file to accept that.\n"


def note_lost_writes(store: Path) -> None:
    """Create the flag file. Call this before the damaged log is replaced. Raises `OSError`."""
    replace_file(store / LOST_WRITES_NAME, _TEXT)


def note_if_log_is_short(store: Path) -> None:
    """Create the flag file if the damaged log ends before the store's high-water mark. Raises `OSError`."""
    marker, mark = read_marker(store), read_high_water_mark(store)
    if marker is None or mark is None or marker.incarnation != mark.incarnation:
        return
    with suppress(StorageError), closing(Snapshot(store / DATABASE_NAME, of_node=True)) as snapshot:
        if snapshot.sequence() < mark.sequence:
            note_lost_writes(store)


def log_was_changed(store: Path) -> bool:
    """True if a log was changed or deleted after the last write, and the shutdown marker was not.

    This distinguishes a truncated log from a restored snapshot, which changes the marker too, or nothing.
    """
    database = store / DATABASE_NAME
    with suppress(OSError):
        written_ns = high_water_mark_file(store).stat().st_mtime_ns
        changed_ns = max(path.stat().st_mtime_ns for path in (database, *database.glob("*.log")))
        return (store / MARKER_NAME).stat().st_ctime_ns <= written_ns < changed_ns
    return False
