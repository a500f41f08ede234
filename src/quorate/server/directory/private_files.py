"""Only the user that a node runs as can read what it stores.

The process makes all files and directories for its own user alone (`keep_private`), also those that RocksDB makes, and
backups. A data directory that others can read, such as one that was copied or made by hand, is closed to them when the
node starts (`close_to_others`).

Rejected: refusing to start with such a directory, as PostgreSQL does. In containers, the directory itself often belongs
to another user, and its group needs access. What the node makes in it is private even then.
"""

from __future__ import annotations

import contextlib
import logging
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO
log = logging.getLogger("quorate.server")


def keep_private() -> None:
    """Make files and directories for this user only, from now on and in the whole process."""
    os.umask(OTHERS)


def close_to_others(directory: Path) -> None:
    """Take all rights of other users on the data directory `directory`, and log it if it held anything."""
    closed = [path for path in _contents(directory) if _close(path)]
    if _close(directory) and closed:
        log.warning("other users of this machine could read %s. Only its owner can now", directory)


def _contents(directory: Path) -> Iterator[Path]:
    """What a node keeps there, and nothing else that may be in the same place."""
    yield from (directory / "lock", *directory.glob("*.json"))
    for parent, _, files in os.walk(directory / "store"):
        yield Path(parent)
        yield from (Path(parent) / name for name in files)


def _close(path: Path) -> bool:
    """Take the rights of others on `path`; False if they had none, or it belongs to another user."""
    with contextlib.suppress(OSError):
        status = path.lstat()
        mode = stat.S_IMODE(status.st_mode)
        # /tmp and its like are for everyone.
        if mode & OTHERS and not mode & stat.S_ISVTX and not stat.S_ISLNK(status.st_mode):
            path.chmod(mode & ~OTHERS)
            return True
    return False
