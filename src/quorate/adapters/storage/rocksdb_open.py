"""Opens the database after a clean stop, a crash or damage, and reports whether writes may be missing.

The log is first replayed in strict mode. If it is damaged before its last record, it is replayed again, only up to the
damage. A database that still cannot be opened is left unchanged for `salvage`.

A database with column families from a newer version is refused before RocksDB opens it. Opened for writing, RocksDB
would change the files before it refused them. Opened for reading, it would silently leave those families out.
"""

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

from rocksdict import DBRecoveryMode, Options, Rdict

from quorate.adapters.storage.failures import is_corruption, is_lock_error, open_error
from quorate.adapters.storage.high_water_mark import HighWaterMark, manifest_number
from quorate.adapters.storage.log_gaps import logs_have_gap
from quorate.adapters.storage.rocksdb_logs import complete_records_bytes, find_blocking_records, fix_blocking_records
from quorate.adapters.storage.rocksdb_options import FAMILY_NAMES, SALVAGING_RECOVERY, STRICT_RECOVERY, options_for
from quorate.adapters.storage.shutdown_marker import mark_restored, read_marker
from quorate.base.errors import DamagedStore, NewerFormat

DATABASE_NAME: Final = "rocksdb"
_CURRENT_BYTES_MAX: Final = 64
_LOGS_KEPT_S: Final = 365 * 86_400
log = logging.getLogger("quorate.storage")


def open_database(
    path: Path,
    block_cache_bytes: int,
    write_buffer_bytes: int,
    mark: HighWaterMark | None,
    on_torn_log: Callable[[Path], None],
    pauses_merges: bool,
    keeps_logs: bool = False,
) -> tuple[Rdict, bool]:
    """Open the database in `path`/rocksdb. Also return whether writes may have been lost to damage. Raises
    `StartupError`.

    `on_torn_log(path)` is called before the log is cut at its damage or replayed across a gap, and may raise
    `DamagedStore`. If it `keeps_logs`, the caller must remove the finished ones (`log_reader`). That option cannot be
    changed later, so a node always sets it, in case a history is turned on.
    """
    directory = path / DATABASE_NAME
    try:
        directory.mkdir(parents=True, exist_ok=True)
        _require_current_file(directory)
        _fix_blocking_log_records(directory)
        cut = mark is not None and manifest_is_truncated(directory, mark)
        has_gap = has_log_gap(path)
        if has_gap:
            on_torn_log(path)
            mark_restored(path)  # Record the loss first, because RocksDB deletes the logs that show it.
    except OSError as error:
        raise open_error(path, error) from error

    def attempt(mode: DBRecoveryMode) -> Rdict:
        options, families = options_for(block_cache_bytes, write_buffer_bytes, mode)
        for family in (options, *families.values()):
            family.set_disable_auto_compactions(pauses_merges)
        if keeps_logs:
            options.set_wal_ttl_seconds(_LOGS_KEPT_S)
        return Rdict(str(directory), options, families)

    torn = ""
    try:
        try:
            database = attempt(STRICT_RECOVERY)
        except Exception as error:
            if is_lock_error(error) or not is_corruption(error):
                raise
            torn = str(error)
            on_torn_log(path)
            database = attempt(SALVAGING_RECOVERY)
    except DamagedStore:
        raise
    except Exception as error:
        raise open_error(path, error) from error
    if torn:
        log.warning("the log in %s is damaged, and what was written after the damage is missing: %s", directory, torn)
    if cut:
        log.warning("the manifest in %s is truncated, so the files that its missing end listed are lost", directory)
    return database, cut or has_gap or torn != ""


def manifest_of(directory: Path) -> Path | None:
    """Return the current manifest of the database in `directory`, or None if it has none. Raises `OSError`."""
    try:
        name = (directory / "CURRENT").read_bytes()[:_CURRENT_BYTES_MAX].decode("ascii", "replace").strip()
    except FileNotFoundError:
        return None
    return directory / name if manifest_number(name) else None


def has_log_gap(store: Path) -> bool:
    """True if a log other than the newest has lost writes. Raises `OSError`."""
    manifest = manifest_of(store / DATABASE_NAME)
    if manifest is None or not manifest.exists():
        return False
    marker = read_marker(store)
    return logs_have_gap(manifest, None if marker is None else marker.sequence)


def manifest_is_truncated(directory: Path, mark: HighWaterMark) -> bool:
    manifest = manifest_of(directory)
    if manifest is None or manifest_number(manifest.name) != mark.manifest or not manifest.exists():
        return False
    return complete_records_bytes(manifest) < mark.manifest_bytes


def _require_current_file(directory: Path) -> None:
    """Refuse a database whose file CURRENT is missing. RocksDB would create a new one, and delete the old files."""
    if (directory / "CURRENT").exists():
        return
    if any(any(directory.glob(pattern)) for pattern in ("*.sst", "*.log")):
        raise DamagedStore(
            f"{directory} holds data but not its file CURRENT; opening it would erase the data. Restore the directory,"
            " or move it away and start the node with an empty one: its peers will fill it again",
            "its file CURRENT is missing",
        )


def _fix_blocking_log_records(directory: Path) -> None:
    """Fix log records at which RocksDB's reader would hang (see `rocksdb_logs`)."""
    for file in sorted([*directory.glob("*.log"), *directory.glob("MANIFEST-*")]):
        for offset in fix_blocking_records(file):
            log.warning(
                "the log record at offset %d in %s has a damaged type; it is kept only if its checksum is valid",
                offset,
                file,
            )


def refuse_unknown_families(database: Path) -> None:
    """Raise `NewerFormat` if `database` has an unknown column family. It only reads, and ignores a damaged database."""
    try:
        manifest = manifest_of(database)
        if manifest is None or find_blocking_records(manifest):
            return
        names = Rdict.list_cf(str(database), Options(raw_mode=True))
    except Exception:
        return
    unknown = sorted(set(names) - set(FAMILY_NAMES.values()))
    if unknown:
        raise NewerFormat(database, f"it has the unknown column family '{unknown[0]}'")
