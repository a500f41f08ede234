"""Notices when certificate files have been replaced.

A change counts when it has stopped: a certificate and its key are two files, and belong together. Rejected: inotify. It
misses changes on network file systems, and a secret of Kubernetes changes by a symbolic link in another folder.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

CHECK_INTERVAL_S: Final = 5.0


class WatchedFiles:
    """Create it just before the files are first read. Empty names are ignored."""

    def __init__(self, *names: str) -> None:
        self._paths = [Path(name) for name in names if name]
        self._read = self._seen = self._versions()

    def mark_read(self) -> None:
        self._read = self._versions()

    async def changed(self) -> bool:
        """Wait for one interval. True if the files differ from those that were read, and have not changed in it."""
        await asyncio.sleep(CHECK_INTERVAL_S)
        before, self._seen = self._seen, await asyncio.to_thread(self._versions)  # A file system may hang.
        return self._seen == before != self._read

    def _versions(self) -> list[tuple[int, int, int] | None]:
        found: list[tuple[int, int, int] | None] = []
        for path in self._paths:
            try:
                status = path.stat()
                found.append((status.st_ino, status.st_size, status.st_mtime_ns))
            except OSError:
                found.append(None)
        return found
