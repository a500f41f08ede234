"""Remembers across restarts how many deleted bytes await a compaction.

RocksDB's files do not reveal that: one range deletion, or a few small tombstones, can hide most of the store. The
numbers are only a hint, so the file is not synced, and errors are ignored. It is overwritten in place, which works on a
full disk too.
"""

import os
import struct
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.base.limits import MIB
from quorate.base.ports import Space
from quorate.storage.documents import add_checksum, strip_checksum

_BYTES_BY_SPACE: Final = struct.Struct(f"<{len(Space)}Q")
_GROWTH_SHARE: Final = 1 / 16
"""The event loop writes the file, so it does that only when a number has grown by this share, and by a MiB."""


class GarbageFile:
    """The file of one store. Any thread may call the methods, because each write replaces all numbers."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "garbage"
        self.saved_bytes = [0] * len(Space)
        with suppress(OSError, struct.error):
            self.saved_bytes = list(_BYTES_BY_SPACE.unpack(strip_checksum(self._path.read_bytes()) or b""))

    def is_outdated(self, space: Space, deleted_bytes: int) -> bool:
        return deleted_bytes >= (1 + _GROWTH_SHARE) * self.saved_bytes[space] + MIB

    def save(self, deleted_bytes: Sequence[int]) -> None:
        self.saved_bytes = list(deleted_bytes)
        with suppress(OSError), os.fdopen(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(add_checksum(_BYTES_BY_SPACE.pack(*deleted_bytes)))
