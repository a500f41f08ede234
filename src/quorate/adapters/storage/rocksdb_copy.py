"""Copies the files of a database for a backup while it is in use, without blocking the event loop.

The steps run in an order that makes the copy look like a database after a crash: open the logs, copy the manifest, then
hard-link the immutable tables. Every earlier write is in one of the logs, or in a table that the manifest names.

A compaction may delete a table between these steps. So a child process opens the copy and lists the tables that it
needs, and the copy is repeated if one is missing. The child also removes the node's metadata, which includes secrets.

RocksDB's checkpoints are not used, because the binding holds the GIL while it makes one.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

from rocksdict import Rdict

from quorate._process import python_command
from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.adapters.storage.rocksdb_options import FAMILY_NAMES, STRICT_RECOVERY, options_for, purge_options
from quorate.adapters.storage.snapshot import SETTINGS_FILE_NAME, Snapshot
from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.ports import Space

ATTEMPTS_MAX: Final = 10
CHECK_TIMEOUT_S: Final = 600.0
_CACHE_BYTES: Final = 8 * MIB
_ERASED_RANGES: Final = ((b"", b"tail "), (b"tail!", b"\xff"))


def copy_running_database(database: Path, copy: Path, on_copied: Callable[[], None] = lambda: None) -> None:
    """Copy the files of `database` into the new directory `copy`. Raises `StorageError` or `OSError`.

    `on_copied` is called once later writes can no longer get into the copy. If the copy turns out to be incomplete and
    is repeated, `on_copied` is called again.
    """
    problem = ""
    for _ in range(ATTEMPTS_MAX):
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir()
        with suppress(FileNotFoundError):
            _copy_files(database, copy)
            unchanged = all(
                (database / one.name).stat().st_size == one.stat().st_size for one in copy.glob("MANIFEST-*")
            )
            if unchanged:
                on_copied()
            problem = _prune_and_check(copy)
            if not problem:
                if not unchanged:
                    on_copied()
                return
    raise StorageError(f"cannot copy the store in {database} while it is changing: {problem or 'files disappeared'}")


def _copy_files(database: Path, copy: Path) -> None:
    """Copy the logs and manifest, and link the tables. Raises `FileNotFoundError` if RocksDB has just deleted a
    file."""
    with ExitStack() as stack:
        logs = {log.name: stack.enter_context(log.open("rb")) for log in sorted(database.glob("*.log"))}
        manifest = manifest_of(database)
        if manifest is None:
            raise FileNotFoundError(database / "CURRENT")
        shutil.copyfile(manifest, copy / manifest.name)
        (copy / "CURRENT").write_text(f"{manifest.name}\n")
        for table in database.glob("*.sst"):
            # RocksDB has just deleted this table. The later check shows whether the copy needs it.
            with suppress(FileNotFoundError):
                os.link(table, copy / table.name)
        for name, log in logs.items():
            with (copy / name).open("xb") as out:
                shutil.copyfileobj(log, out)
        shutil.copyfile(database / SETTINGS_FILE_NAME, copy / SETTINGS_FILE_NAME)


def _prune_and_check(copy: Path) -> str:
    """Remove the tables that the copy does not need. Return why the copy is unusable, or an empty string."""
    command = python_command(__name__, str(copy))
    # In a container or a systemd service, the node's own directory may be the only writable place.
    environment = {**os.environ, "TMPDIR": str(copy.parent)}
    done = subprocess.run(command, capture_output=True, timeout=CHECK_TIMEOUT_S, check=False, env=environment)
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        return said or f"the process that opens the copy ended with {done.returncode}"
    needed = dict.fromkeys(json.loads(done.stdout))
    for table in copy.glob("*.sst"):
        if table.name not in needed:
            table.unlink()
    missing = [name for name in needed if not (copy / name).exists()]
    return f"{missing[0]} is missing" if missing else ""


def _erase_metadata(copy: Path) -> list[str]:
    """Erase the node's metadata (`Space.META`) from the copy, and return the names of the remaining tables.

    Keys that begin with the byte 255 are kept: they identify retried writes, and a restore needs them. So are the
    tails of the replica groups, from which a history continues.
    """
    options, families = options_for(_CACHE_BYTES, _CACHE_BYTES, STRICT_RECOVERY)
    for one in (options, *families.values()):
        one.set_disable_auto_compactions(True)
    before = {file.name for file in copy.iterdir()}
    database = Rdict(str(copy), options, families)
    meta = database.get_column_family(FAMILY_NAMES[Space.META])
    for start, end in _ERASED_RANGES:  # Use range deletions, because indexes have a row for every record.
        meta.delete_range(start, end)
    meta.flush()
    meta.compact_range(None, None, purge_options())
    tables = sorted(Path(file["name"]).name for file in database.live_files())
    meta.close()
    database.close()
    for file in copy.iterdir():  # Remove RocksDB's diagnostic logs and its lock file, which a backup does not need.
        if file.name not in before and not file.name.startswith("MANIFEST-") and file.suffix not in (".sst", ".log"):
            file.unlink()
    return tables


def main() -> None:
    """Open the copy that the first argument names, and print the names of its tables."""
    copy = Path(sys.argv[1])
    with closing(Snapshot(copy)) as snapshot:
        tables = snapshot.tables()
    if all((copy / name).exists() for name in tables):
        tables = _erase_metadata(copy)
    sys.stdout.write(json.dumps(tables))


if __name__ == "__main__":
    main()
