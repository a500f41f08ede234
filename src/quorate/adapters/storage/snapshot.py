"""Opens a copy of a store's files for reading, such as one node's part of a backup.

RocksDB and its binding write into every directory that they open. So they get a temporary directory with links to the
files, and the copy can be read-only or read by several processes.
"""

import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from rocksdict import AccessType, Options, Rdict

from quorate.adapters.storage.failures import read_error
from quorate.adapters.storage.high_water_mark import manifest_number
from quorate.adapters.storage.rocksdb_logs import find_blocking_records, fix_blocking_records
from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.adapters.storage.rocksdb_options import (
    FAMILY_NAMES,
    SALVAGING_RECOVERY,
    SKIPPING_RECOVERY,
    STRICT_RECOVERY,
    options_for,
)
from quorate.adapters.storage.rocksdb_scan import RocksDbScan
from quorate.base.errors import DamagedBlock
from quorate.base.limits import MIB
from quorate.base.ports import Space

_CACHE_BYTES: Final = 8 * MIB
"""The block cache can be small, because each block is read only once."""
_OPEN_FILES_MAX: Final = 32
"""The limit of open files for one copy. It is low because a restore opens the copies of all nodes together."""
_TABLE_NAME_PATTERN: Final = re.compile(r"\d+\.sst\b")
SETTINGS_FILE_NAME: Final = "rocksdict-config.json"
"""The settings file of `rocksdict`, which it rewrites whenever it opens a database."""


class Snapshot:
    """A read-only view of the store in `directory`. Raises `StorageError` if it is unreadable. Close it after use.

    - `of_node`: the store belongs to a stopped node, so its log may be torn, and is read up to the damage.
    - `damaged`: open it even if tables are missing or truncated, and read a node's log beyond its damage. Reads that
      need a broken table raise `DamagedBlock`.
    - `without_manifest`: use all intact tables in the directory. The tables' levels are then unknown, so scans are
      correct but gets may not be.
    - `fetch_table`: with `damaged`, called with the name of a missing table when a read needs it. It puts that file
      into `directory`, so that a remote store need not be copied whole.
    """

    def __init__(
        self,
        directory: Path,
        of_node: bool = False,
        damaged: bool = False,
        without_manifest: bool = False,
        fetch_table: Callable[[str], None] | None = None,
    ) -> None:
        self._directory = directory
        self._fetch_table = fetch_table
        self.dropped_tables: list[str] = []
        """The names of the damaged tables that were left out, if the store was opened `without_manifest`."""
        self._intact_tables_snapshot: Snapshot | None = None
        try:
            self._links_directory = tempfile.TemporaryDirectory(prefix="quorate-")
        except FileNotFoundError:  # In a container, the data volume may be the only place for temporary files.
            self._links_directory = tempfile.TemporaryDirectory(prefix="quorate-", dir=directory.parent)
        of_torn_log = SKIPPING_RECOVERY if damaged or without_manifest else SALVAGING_RECOVERY
        options, families = options_for(_CACHE_BYTES, _CACHE_BYTES, of_torn_log if of_node else STRICT_RECOVERY)
        options.set_max_open_files(_OPEN_FILES_MAX)
        options.set_paranoid_checks(not damaged)
        try:
            _link_store_files(directory, Path(self._links_directory.name))
            if without_manifest:
                _declare_families(directory, Path(self._links_directory.name))
                self.dropped_tables = _make_manifest(Path(self._links_directory.name))
            elif damaged:
                _recreate_current_file(Path(self._links_directory.name))
            self._database = Rdict(self._links_directory.name, options, families, AccessType.read_only(False))
            self._families = [self._database.get_column_family(FAMILY_NAMES[space]) for space in Space]
        except Exception as error:
            self._links_directory.cleanup()
            raise read_error(directory, error) from error

    def scan(self, space: Space, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs with start ≤ key < end, in key order. Raises `StorageError`."""
        if self._fetch_table is not None:
            return self._scan_and_fetch(space, start, end)
        return RocksDbScan(self._families[space], self._directory, start, end)

    def _scan_and_fetch(self, space: Space, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        while True:
            try:
                for key, value in RocksDbScan(self._families[space], self._directory, start, end):
                    yield key, value
                    start = key + b"\0"
                return
            except DamagedBlock as error:
                if not self._add_missing_table(error):
                    raise

    def _add_missing_table(self, error: Exception) -> bool:
        """Fetch the table that `error` names, at most once. Returns True if the read should be repeated."""
        named = _TABLE_NAME_PATTERN.search(str(error))
        if self._fetch_table is None or named is None:
            return False
        link = Path(self._links_directory.name, named[0])
        if link.is_symlink():
            return False
        self._fetch_table(link.name)
        link.symlink_to((self._directory / link.name).absolute())
        return True

    def get(self, space: Space, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if there is none. Raises `StorageError`."""
        try:
            found: bytes | None = self._families[space].get(key)
        except Exception as error:
            if self._add_missing_table(error):
                return self.get(space, key)
            raise read_error(self._directory, error) from error
        return found

    def keys_in_intact_tables(self, space: Space, start: bytes, end: bytes) -> Iterator[bytes]:
        """Yield the keys in the log and the intact tables. A damaged table may have replaced or deleted any of them."""
        with suppress(DamagedBlock):
            if self._intact_tables_snapshot is None:
                self._intact_tables_snapshot = Snapshot(self._directory, of_node=True, without_manifest=True)
            for key, _ in self._intact_tables_snapshot.scan(space, start, end):
                yield key

    def sequence(self) -> int:
        """Return RocksDB's sequence number of the last write."""
        return self._database.latest_sequence_number()

    def tables(self) -> list[str]:
        return sorted(Path(file["name"]).name for file in self._database.live_files())

    def close(self) -> None:
        """Close the store. Drop all unfinished scans first. Safe to call twice."""
        if self._intact_tables_snapshot is not None:
            self._intact_tables_snapshot.close()
            self._intact_tables_snapshot = None
        for family in self._families:
            family.close()
        self._families.clear()
        self._database.close()
        self._links_directory.cleanup()


def _recreate_current_file(links: Path) -> None:
    """Recreate the file CURRENT if it is missing or broken. It only holds the name of the newest manifest."""
    named = manifest_of(links)
    newest = max(links.glob("MANIFEST-*"), key=lambda file: manifest_number(file.name), default=None)
    if newest is not None and (named is None or not named.exists()):
        (links / "CURRENT").unlink(missing_ok=True)
        (links / "CURRENT").write_text(f"{newest.name}\n")


def _declare_families(directory: Path, links: Path) -> None:
    """Give each column family an empty table, or RocksDB's repair would drop that family's logged writes.

    The log identifies families by number, and RocksDB's options file lists them in that order.
    """
    listed = max(directory.glob("OPTIONS-*"), default=None)
    names = re.findall(r'\[CFOptions "(\w+)"\]', listed.read_text(errors="replace")) if listed else []
    if sorted(names) != sorted(FAMILY_NAMES.values()):
        return
    scratch = links / "families"
    with closing(Rdict(str(scratch), Options(raw_mode=True))) as database:
        for name in names[1:]:
            with closing(database.create_column_family(name, Options(raw_mode=True))) as family:
                family.delete(b"")
                family.flush()
    last = max((int(file.stem) for file in links.iterdir() if file.stem.isdecimal()), default=0)
    for number, table in enumerate(sorted(scratch.glob("*.sst")), last + 1):
        table.rename(links / f"{number:06}.sst")


def _make_manifest(links: Path) -> list[str]:
    """Let RocksDB build a manifest from the intact tables, and return the names of the others. The originals stay
    intact."""
    for file in [*links.glob("MANIFEST-*"), *links.glob("CURRENT")]:
        file.unlink()
    options, _ = options_for(_CACHE_BYTES, _CACHE_BYTES, SALVAGING_RECOVERY)
    options.set_disable_auto_compactions(True)
    Rdict.repair(str(links), options)
    # The repair has dropped column families without tables, and a read-only database cannot create them again.
    families = dict.fromkeys(FAMILY_NAMES.values(), options)
    Rdict(str(links), options, families).close()
    return sorted(table.name for table in links.glob("lost/*.sst") if table.is_symlink())


def _link_store_files(directory: Path, links: Path) -> None:
    for file in directory.iterdir():
        if file.name in (SETTINGS_FILE_NAME, "LOCK", "IDENTITY") or file.name.startswith(("LOG", "OPTIONS-")):
            continue  # RocksDB or its binding would overwrite this file through the link.
        if (file.suffix == ".log" or file.name.startswith("MANIFEST-")) and find_blocking_records(file):
            fix_blocking_records(shutil.copyfile(file, links / file.name))
        else:
            (links / file.name).symlink_to(file.absolute())
