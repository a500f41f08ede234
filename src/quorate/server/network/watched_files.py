"""Polls certificate files for changes.

A change is reported only once the files have been stable for an interval, because a certificate and its key are
replaced separately. inotify would miss changes on network file systems, and of Kubernetes secrets.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

CHECK_INTERVAL_S: Final = 5.0


class WatchedFiles:
    """Watches files for changes. Create it just before the files are first read. Empty names are ignored."""

    def __init__(self, *names: str) -> None:
        self._paths = [Path(name) for name in names if name]
        self._read = self._seen = self._versions()

    def mark_read(self) -> None:
        self._read = self._versions()

    async def changed(self) -> bool:
        """Wait for one interval. Return True if the files have changed since they were read, but not during this
        interval."""
        await asyncio.sleep(CHECK_INTERVAL_S)
        # Use a thread, because a network file system may hang.
        before, self._seen = self._seen, await asyncio.to_thread(self._versions)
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
