"""The sync mark: a sequence number up to which the store's log is known to be on disk.

After a power cut, it tells damage to synced writes from a torn end (`torn_end`). The high-water mark cannot, because it
does not survive a reboot.

The file is overwritten after each sync, but is not synced itself, which would double the cost of a write. So it is
never ahead of the log, and after a power cut it may lag by the kernel's delay for dirty pages. Errors are ignored,
because all damage to a store without a mark counts as a loss.
"""

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate._platform import sync_file
from quorate.adapters.storage.atomic_files import sync_directory
from quorate.storage.documents import add_checksum, strip_checksum

SYNC_MARK_NAME: Final = "synced"
_MARK_STRUCT: Final = struct.Struct("<QQ")


class SyncMarkFile:
    """Writes the sync mark of the store in `directory`, from `begin` until `close`."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / SYNC_MARK_NAME
        self._descriptor = -1
        self._incarnation = 0

    def begin(self, incarnation: int, sequence: int) -> None:
        """Durably replace the mark of the previous incarnation."""
        self._incarnation = incarnation
        with suppress(OSError):
            self._descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            self.advance(sequence)
            sync_file(self._descriptor)
            sync_directory(self._path.parent)

    def advance(self, sequence: int) -> None:
        if self._descriptor < 0:
            return
        try:
            os.pwrite(self._descriptor, add_checksum(_MARK_STRUCT.pack(self._incarnation, sequence)), 0)
        except OSError:
            # An outdated mark would pass damage to synced writes off as a torn end.
            self.close()
            with suppress(OSError):
                self._path.unlink()

    def close(self) -> None:
        """Safe to call twice."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
        self._descriptor = -1


def read_sync_mark(directory: Path, incarnation: int) -> int | None:
    """Return the sequence number that this incarnation of the store has synced, or None if it is unknown."""
    with suppress(OSError, struct.error):
        writer, sequence = _MARK_STRUCT.unpack(strip_checksum((directory / SYNC_MARK_NAME).read_bytes()) or b"")
        if writer == incarnation:
            return int(sequence)
    return None
