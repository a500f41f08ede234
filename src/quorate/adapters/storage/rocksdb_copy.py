"""Copying the files of a database while it is in use, without holding up the process that uses it.

The files are taken in an order that leaves what a crash would leave: first the logs (opened, so that they stay readable
if RocksDB deletes them), then the manifest, then the tables, which are never changed, as hard links. A write that was
acknowledged before is in one of the logs, or in a table that the manifest names. If RocksDB has merged tables in the
meantime, some that the manifest names may be gone. So another process opens each copy, and names the tables that it
needs; if one is missing, the copy is made again.

A copy is for backups, and what a node knows of itself and of its cluster is not in it: the secrets of members are part
of that. The other process removes it, and merges nothing else, so that copies go on sharing the tables with data.

Rejected: RocksDB's checkpoints. The binding holds the interpreter's lock while it makes one, and a checkpoint waits for
threads of a low priority (`background_threads`): all requests of a busy node waited for up to 240 ms. Opening the copy
in this process would hold the lock as well.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from rocksdict import Cache, Rdict

from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.adapters.storage.rocksdb_options import (
    FAMILY_NAMES,
    STRICT_RECOVERY,
    database_options,
    family_options,
    purging,
)
from quorate.adapters.storage.snapshot import SETTINGS_NAME, Snapshot
from quorate.base.errors import StorageError
from quorate.base.limits import MIB
from quorate.base.ports import Space

ATTEMPTS_MAX: Final = 10
CHECK_TIMEOUT_S: Final = 600.0
"""It reads the log, which is short, and the lists of tables."""
_CACHE_BYTES: Final = 8 * MIB


def copy_running_database(database: Path, copy: Path, on_copied: Callable[[], None] = lambda: None) -> None:
    """Copy the files of `database` into the new directory `copy`. Raises `StorageError`, `OSError`.

    `on_copied` is called when later writes can no longer get into the copy: before the slow check, if the list of
    tables has not changed. If that check fails all the same, it is called again for the next attempt.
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
            problem = _complete(copy)
            if not problem:
                if not unchanged:
                    on_copied()
                return
    raise StorageError(f"cannot copy the store in {database} while it is changing: {problem or 'files disappeared'}")


def _copy_files(database: Path, copy: Path) -> None:
    """Raises `FileNotFoundError` if RocksDB has deleted one in the meantime."""
    with ExitStack() as stack:
        logs = {log.name: stack.enter_context(log.open("rb")) for log in sorted(database.glob("*.log"))}
        manifest = manifest_of(database)
        if manifest is None:
            raise FileNotFoundError(database / "CURRENT")
        shutil.copyfile(manifest, copy / manifest.name)
        (copy / "CURRENT").write_text(f"{manifest.name}\n")
        for table in database.glob("*.sst"):
            with suppress(FileNotFoundError):  # It may not be needed any more.
                os.link(table, copy / table.name)
        for name, log in logs.items():
            with (copy / name).open("xb") as out:
                shutil.copyfileobj(log, out)
        shutil.copyfile(database / SETTINGS_NAME, copy / SETTINGS_NAME)


def _complete(copy: Path) -> str:
    """Remove the tables that the copy does not need; why it cannot be used, if it lacks one."""
    command = [sys.executable, "-m", __name__, str(copy)]
    # Containers and services may have no other place for temporary files than the node's own.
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


def _forget_cluster(copy: Path) -> list[str]:
    """Empty `Space.META`, also of what was replaced; returns the names of the tables that there are then.

    The rows from the byte 255 on stay, because a restore needs them (`node.retries.deduplication_store`).
    """
    cache = Cache(_CACHE_BYTES)
    options = database_options(cache, _CACHE_BYTES, STRICT_RECOVERY)
    families = {name: family_options(cache, _CACHE_BYTES) for name in FAMILY_NAMES.values()}
    for one in (options, *families.values()):
        one.set_disable_auto_compactions(True)
    before = {file.name for file in copy.iterdir()}
    database = Rdict(str(copy), options, families)
    meta = database.get_column_family(FAMILY_NAMES[Space.META])
    meta.delete_range(b"", b"\xff")  # Indexes have rows for every record.
    meta.flush()
    meta.compact_range(None, None, purging())
    tables = sorted(Path(file["name"]).name for file in database.live_files())
    meta.close()
    database.close()
    for file in copy.iterdir():  # What RocksDB notes for people, and its lock.
        if file.name not in before and not file.name.startswith("MANIFEST-") and file.suffix not in (".sst", ".log"):
            file.unlink()
    return tables


def main() -> None:
    """Open the copy that the first argument names, and print the names of its tables."""
    copy = Path(sys.argv[1])
    snapshot = Snapshot(copy)
    tables = snapshot.tables()
    snapshot.close()
    if all((copy / name).exists() for name in tables):
        tables = _forget_cluster(copy)
    sys.stdout.write(json.dumps(tables))


if __name__ == "__main__":
    main()
