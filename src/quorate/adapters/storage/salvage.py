"""Replaces a damaged database with a new one that has all its readable pairs.

RocksDB cannot drop one bad block: every compaction of that table fails, and then all writes do. A crash at any of these
steps is safe:

1. The readable pairs are copied to `rebuilding/`. The damaged database is only read.
2. The damaged files are linked into `damaged/N/`, beside the list of unreadable key ranges.
3. The shutdown marker records a rollback. So the node will take new actor ids, stop voting and refill all
   partitions, as it does after a restore from a snapshot.
4. The new database replaces the old one.

The file `LOST_WRITES` records that a damaged log has lost acknowledged writes, so that any key may show an older value.
It stays until other replicas have repaired the loss, or an operator accepts the loss by deleting it. The unsynced end
of a log does not count as damaged after a power cut (`torn_end`).
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec
from rocksdict import Rdict, WriteBatch

from quorate.adapters.storage.atomic_files import replace_file, sync_directory
from quorate.adapters.storage.failures import damaged_store_error, explain_error
from quorate.adapters.storage.high_water_mark import high_water_mark_file, read_high_water_mark
from quorate.adapters.storage.readable import END, Gap, readable_pairs
from quorate.adapters.storage.rocksdb_open import DATABASE_NAME, has_log_gap, manifest_is_truncated, manifest_of
from quorate.adapters.storage.rocksdb_options import (
    FAMILY_NAMES,
    STRICT_RECOVERY,
    options_for,
)
from quorate.adapters.storage.rocksdb_space import flush_idle
from quorate.adapters.storage.shutdown_marker import MARKER_NAME, Marker, read_marker, write_marker
from quorate.adapters.storage.snapshot import Snapshot
from quorate.adapters.storage.torn_end import cut_torn_end
from quorate.base.errors import DamagedBlock, StorageError
from quorate.base.limits import MIB
from quorate.base.ports import Space, Witness

DAMAGED_FOLDER_NAME: Final = "damaged"
GAPS_FILE_NAME: Final = "gaps.json"
_REBUILDING_FOLDER_NAME: Final = "rebuilding"
_REBUILT_FOLDER_NAME: Final = "rebuilt"
_REPLACED_FOLDER_NAME: Final = "replaced"
_BATCH_BYTES: Final = MIB
_WRITE_BUFFER_BYTES: Final = 64 * MIB
_FREE_FRACTION_MIN: Final = 0.03
"""The share of the disk that must remain free after the copy, because a node with less refuses writes."""
LOST_WRITES_FILE_NAME: Final = "LOST_WRITES"
_LOST_WRITES_TEXT: Final = (
    b"This store's log was damaged, and acknowledged writes are lost. Delete this file to accept that.\n"
)


def prepare_to_open(store: Path) -> None:
    """Finish an interrupted salvage, and deal with a log that ends early. Raises `OSError`.

    Raises `DamagedStore` if the manifest is truncated, because RocksDB would delete the tables that it no longer lists.
    """
    _swap_in_rebuilt(store)
    if _manifest_lacks_tables(store):
        raise damaged_store_error(store, "the end of its manifest is missing")
    cut_torn_end(store)
    if log_was_changed(store):
        note_if_log_is_short(store)


def refuse_lossy_log_truncation(store: Path) -> None:
    """Raise `DamagedStore` if intact writes follow the damage in the log. RocksDB would discard them."""
    if _log_has_hole(store):
        raise damaged_store_error(store, "there is a damaged or missing record in the middle of its log")
    note_if_log_is_short(store)


def _log_has_hole(store: Path) -> bool:
    """True if intact writes follow a damaged or missing record in the write-ahead log."""
    database = store / DATABASE_NAME
    # A truncated manifest still names flushed logs, but the salvage finds their writes in the tables.
    if has_log_gap(store) and not _manifest_lacks_tables(store):
        return True
    with (
        suppress(StorageError),
        closing(Snapshot(database, of_node=True)) as cut,
        closing(Snapshot(database, of_node=True, damaged=True)) as whole,
    ):
        return whole.sequence() > cut.sequence()
    return False


def salvage(store: Path, check: Callable[[Snapshot], None] = lambda snapshot: None) -> tuple[int, list[Gap]]:
    """Rebuild the closed store. Returns (the number of pairs that were kept, the gaps).

    `check` may refuse by raising `StorageError`. After any `StorageError` or `OSError`, no file has been lost.
    """
    _check_free_space(store)
    new = store / _REBUILDING_FOLDER_NAME
    shutil.rmtree(new, ignore_errors=True)
    if _log_has_hole(store):
        note_lost_writes(store)
    gaps: list[Gap] = []
    try:
        with closing(_open_snapshot(store)) as snapshot:
            check(snapshot)
            count = _copy_readable_pairs(snapshot, new, gaps.append)
        _keep_damaged_files(store, gaps)
        last = read_marker(store)
        incarnation, before = (0, 0) if last is None else (last.incarnation, last.before)
        write_marker(store, Marker("failed", incarnation, before, 0, True, Witness.DISAGREES))
        new.rename(store / _REBUILT_FOLDER_NAME)
    finally:
        shutil.rmtree(new, ignore_errors=True)
    _swap_in_rebuilt(store)
    return count, gaps


def read_recorded_gaps(store: Path) -> list[Gap]:
    """Return the unreadable key ranges of all damaged databases that are still kept.

    If such a list is itself unreadable, it counts as one range over all keys.
    """
    found: list[Gap] = []
    for folder in sorted((store / DAMAGED_FOLDER_NAME).glob("[0-9]*")):
        try:
            found += msgspec.json.decode((folder / GAPS_FILE_NAME).read_bytes(), type=list[Gap])
        except OSError, msgspec.DecodeError:
            found.append(Gap(Space.DATA, b"", END))
    return found


def _open_snapshot(store: Path) -> Snapshot:
    database = store / DATABASE_NAME
    if not _manifest_lacks_tables(store):
        with suppress(StorageError):
            return Snapshot(database, of_node=True, damaged=True)
    snapshot = Snapshot(database, of_node=True, without_manifest=True)
    if snapshot.dropped_tables:
        snapshot.close()
        # Without the manifest, the key ranges of the damaged tables are unknown. A salvage could then bring back old
        # values that those tables had replaced.
        raise StorageError(f"both its manifest and its table {snapshot.dropped_tables[0]} are damaged")
    return snapshot


def _manifest_lacks_tables(store: Path) -> bool:
    """True if tables are missing from the manifest, and a crash cannot explain that.

    A crash can also leave tables that the manifest does not list. So this also requires that the last shutdown was
    clean, or that the manifest has become shorter.
    """
    database, marker, mark = store / DATABASE_NAME, read_marker(store), read_high_water_mark(store)
    cut = mark is not None and manifest_is_truncated(database, mark)
    if not (cut or (marker is not None and marker.state == "closed" and manifest_of(database))):
        return False
    try:
        with closing(Snapshot(database, of_node=True, damaged=True)) as snapshot:
            listed, sequence = set(snapshot.tables()), snapshot.sequence()
    except DamagedBlock:
        return True
    except StorageError:
        return False
    present = {table.name for table in database.glob("*.sst")}
    behind = cut or bool(listed - present) or (marker is not None and sequence < marker.sequence)
    return behind and bool(present - listed)


def _check_free_space(store: Path) -> None:
    size = sum(file.stat().st_size for file in (store / DATABASE_NAME).iterdir() if file.is_file())
    usage = shutil.disk_usage(store)
    if usage.free - size < usage.total * _FREE_FRACTION_MIN:
        raise StorageError(f"the disk has no room for a second copy of its {size // MIB} MiB")


def _copy_readable_pairs(snapshot: Snapshot, new: Path, on_gap: Callable[[Gap], None]) -> int:
    try:
        with closing(Rdict(str(new), *options_for(_BATCH_BYTES, _WRITE_BUFFER_BYTES, STRICT_RECOVERY))) as database:
            count = sum(
                _write_pairs(database, space, readable_pairs(snapshot, space, b"", END, on_gap)) for space in Space
            )
    except StorageError:
        raise
    except Exception as error:
        raise StorageError(f"cannot write to {new}: {explain_error(error)}") from error
    sync_directory(new)
    return count


def _write_pairs(database: Rdict, space: Space, pairs: Iterator[tuple[bytes, bytes]]) -> int:
    name = FAMILY_NAMES[space]
    handle, batch, size, count = database.get_column_family_handle(name), WriteBatch(raw_mode=True), 0, 0
    for key, value in pairs:
        batch.put(key, value, handle)
        count, size = count + 1, size + len(key) + len(value)
        if size >= _BATCH_BYTES:
            database.write(batch)
            batch, size = WriteBatch(raw_mode=True), 0
    database.write(batch)
    with closing(database.get_column_family(name)) as family:
        flush_idle(family)
    return count


def _keep_damaged_files(store: Path, gaps: list[Gap]) -> None:
    """Hard-link the damaged database into a new folder under `damaged/`, and store the list of `gaps` there."""
    kept = store / DAMAGED_FOLDER_NAME
    folder = kept / str(1 + max((int(one.name) for one in kept.glob("*") if one.name.isdecimal()), default=0))
    folder.mkdir(parents=True)
    for file in (store / DATABASE_NAME).iterdir():
        if file.is_file():
            os.link(file, folder / file.name)
    replace_file(folder / GAPS_FILE_NAME, msgspec.json.encode(gaps))
    sync_directory(kept)


def _swap_in_rebuilt(store: Path) -> None:
    """Replace the damaged database with the rebuilt one, if a rebuild has finished."""
    if (store / _REBUILT_FOLDER_NAME).is_dir():
        with suppress(FileNotFoundError):  # An interrupted earlier attempt has already moved the damaged database.
            (store / DATABASE_NAME).rename(store / _REPLACED_FOLDER_NAME)
        (store / _REBUILT_FOLDER_NAME).rename(store / DATABASE_NAME)
        sync_directory(store)
    shutil.rmtree(store / _REPLACED_FOLDER_NAME, ignore_errors=True)


def note_lost_writes(store: Path) -> None:
    """Create the flag file that records a loss of acknowledged writes. Call this before the damaged log is replaced.
    Raises `OSError`."""
    replace_file(store / LOST_WRITES_FILE_NAME, _LOST_WRITES_TEXT)


def note_if_log_is_short(store: Path) -> None:
    """Record a loss of acknowledged writes if the damaged log ends before the store's high-water mark. Raises
    `OSError`."""
    marker, mark = read_marker(store), read_high_water_mark(store)
    if marker is None or mark is None or marker.incarnation != mark.incarnation:
        return
    with suppress(StorageError), closing(Snapshot(store / DATABASE_NAME, of_node=True)) as snapshot:
        if snapshot.sequence() < mark.sequence:
            note_lost_writes(store)


def log_was_changed(store: Path) -> bool:
    """True if a write-ahead log was modified or deleted after the store's last write, but the shutdown marker was not.

    This distinguishes a truncated log from a restored disk snapshot, which changes either both files or neither.
    """
    database = store / DATABASE_NAME
    with suppress(OSError):
        written_ns = high_water_mark_file(store).stat().st_mtime_ns
        changed_ns = max(path.stat().st_mtime_ns for path in (database, *database.glob("*.log")))
        return (store / MARKER_NAME).stat().st_ctime_ns <= written_ns < changed_ns
    return False
