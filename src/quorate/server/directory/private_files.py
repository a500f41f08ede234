"""Makes a node's files and backups readable only by the user that the node runs as.

If an existing data directory is open to others, the node restricts it at startup instead of refusing it. In containers,
the directory itself often belongs to another user, and its group needs access.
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
    """Set the process's umask, so that all new files and directories are accessible to this user only."""
    os.umask(OTHERS)


def close_to_others(directory: Path) -> None:
    """Remove other users' access to the data directory, and log that if it already held data."""
    closed = [path for path in _contents(directory) if _close(path)]
    if _close(directory) and closed:
        log.warning("other users of this machine could read %s. Only its owner can now", directory)


def _contents(directory: Path) -> Iterator[Path]:
    """Yield the node's own files and folders in `directory`, but not unrelated ones that may be there too."""
    yield from (directory / "lock", *directory.glob("*.json"))
    for parent, _, files in os.walk(directory / "store"):
        yield Path(parent)
        yield from (Path(parent) / name for name in files)


def _close(path: Path) -> bool:
    """Remove other users' access to `path`. Return False if they had none, or if `path` belongs to another user."""
    with contextlib.suppress(OSError):
        status = path.lstat()
        mode = stat.S_IMODE(status.st_mode)
        # Leave sticky directories such as /tmp alone, because they are meant to be shared.
        if mode & OTHERS and not mode & stat.S_ISVTX and not stat.S_ISLNK(status.st_mode):
            path.chmod(mode & ~OTHERS)
            return True
    return False
