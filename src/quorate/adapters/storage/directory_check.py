"""Detects that the directory or files of an open store were deleted, unmounted, truncated or made read-only.

RocksDB would not notice: it would keep writing to its open files, and the node would acknowledge writes that no later
start can find. So the check compares the directory's device and inode with those at the time of opening. It does not
use inotify, which would miss a lazy unmount.
"""

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate._platform import deleted_open_file, sync_file
from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.adapters.storage.rocksdb_space import size_or_zero
from quorate.base.errors import StorageError

_LOST_DIRECTORY_ADVICE: Final = (
    "bring it back and restart the node. If it is lost, start the node with an empty directory, and its peers fill it"
)


class DirectoryCheck:
    """Remembers the identity of a store's directories, to detect later that they were replaced. Raises `OSError`."""

    def __init__(self, directory: Path, database: Path) -> None:
        self._directory = directory
        self._current_file = database / "CURRENT"
        self._inodes = {path: _inode_of(path) for path in (directory, database)}

    def check(self, files: bool = True) -> None:
        """Raise `StorageError` if a directory is gone, replaced or read-only. With `files`, also check the store's
        files."""
        try:
            replaced = any(_inode_of(path) != place for path, place in self._inodes.items())
            if files:
                self._current_file.stat()
            writable = not os.statvfs(self._directory).f_flag & os.ST_RDONLY
        except OSError as error:
            raise StorageError(
                f"the data directory {self._directory} is gone ({(error.strerror or str(error)).lower()}): it was"
                f" deleted, or its volume was unmounted; {_LOST_DIRECTORY_ADVICE}"
            ) from error
        if replaced:
            raise StorageError(f"another directory has taken the place of {self._directory}; {_LOST_DIRECTORY_ADVICE}")
        if not (writable and os.access(self._directory, os.W_OK | os.X_OK)):
            raise StorageError(
                f"the data directory {self._directory} has become read-only: check the kernel's log and the "
                "directory's permissions, make it writable, then restart the node"
            )


def _inode_of(path: Path) -> tuple[int, int]:
    found = path.stat()
    return found.st_dev, found.st_ino


def broken_files(database: Path, tables: Mapping[str, int]) -> list[str]:
    """Return the files that are missing or differ from their size in `tables`. Blocks, and raises `OSError`."""
    broken = [name for name, size in tables.items() if size_or_zero(database / name) != size]
    manifest = manifest_of(database)
    if manifest is None or not size_or_zero(manifest):
        broken.append("CURRENT" if manifest is None else manifest.name)
    return broken if any(database.glob("*.log")) else [*broken, "the log"]


def restore_deleted_table(table: Path) -> bool:
    """Restore a deleted table file from this process's open descriptor of it, if there is one. Blocks."""
    source = deleted_open_file(table)
    if source is None or table.exists():
        return False
    temporary = table.with_suffix(".rescued")
    with suppress(OSError):
        with source.open("rb") as deleted, temporary.open("wb") as copy:
            shutil.copyfileobj(deleted, copy)
            copy.flush()
            sync_file(copy.fileno())
        temporary.rename(table)
        return True
    temporary.unlink(missing_ok=True)
    return False
