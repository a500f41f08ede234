"""Is the directory of an open store still there? An open file outlives its name, so RocksDB does not notice.

A volume is unmounted, a directory is deleted or another one is mounted over it: the process goes on writing to files
that nobody will find again, and acknowledges what it writes. So the directory is compared, by device and
inode, with what it was when the store was opened. A file system that has become read-only is reported before the next
write fails.

Rejected: comparing every file (RocksDB replaces them all the time); inotify (it does not report a lazy unmount).
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from quorate.base.errors import StorageError

_REMEDY: Final = (
    "bring it back and restart the node. If it is lost, start the node with an empty directory, and its peers fill it"
)


class Presence:
    """The directories of a store, as they are when this is made. Raises `OSError`."""

    def __init__(self, directory: Path, database: Path) -> None:
        self._directory = directory
        self._current = database / "CURRENT"
        self._places = {path: _place(path) for path in (directory, database)}

    def check(self, files: bool = True) -> None:
        """Raises `StorageError` if what is written now would not be found again, or cannot be written.

        Without `files`, only the directories are checked.
        """
        try:
            replaced = any(_place(path) != place for path, place in self._places.items())
            if files:
                self._current.stat()
            writable = not os.statvfs(self._directory).f_flag & os.ST_RDONLY
        except OSError as error:
            raise StorageError(
                f"the data directory {self._directory} is gone ({(error.strerror or str(error)).lower()}): it was"
                f" deleted, or its volume was unmounted; {_REMEDY}"
            ) from error
        if replaced:
            raise StorageError(f"another directory has taken the place of {self._directory}; {_REMEDY}")
        if not (writable and os.access(self._directory, os.W_OK | os.X_OK)):
            raise StorageError(
                f"the data directory {self._directory} has become read-only: look into the kernel's log and the"
                " directory's permissions, make it writable, then restart the node"
            )


def _place(path: Path) -> tuple[int, int]:
    found = path.stat()
    return found.st_dev, found.st_ino
