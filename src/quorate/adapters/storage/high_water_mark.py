"""The high-water mark: the last write of a store, kept in the machine's memory and not on its disk.

A store cannot tell from its own files that it is an older copy of itself. The files of a snapshot are whole, and so is
a log that was cut off at the end of a write. A store that has forgotten acknowledged writes would vouch for its memory,
and use event numbers again. So each write is followed by its sequence number, and by the length of RocksDB's
manifest, in a `MemoryFile`. That file survives the process, but not a restart of the machine:

- the process was killed: the numbers agree, and the store has lost nothing;
- the machine went down, or the store was moved or copied: there is no such file, and nothing is known;
- the store was set back to a snapshot, or lost the end of its log: the file knows of a later write, or a later
  incarnation.

Invariants:
- the number follows the write, so a process that is killed between the two has claimed nothing that is not there;
- a file is believed only if it is whole and belongs to this user; it names the incarnation of the store that it speaks
  of;
- what cannot be written is no witness: a store never fails for want of it.

It costs a good microsecond a batch. What it does not see is a manifest that lost what was noted down in it after the
very last write.

Rejected: the file beside the store, with the machine's boot id (a snapshot of a running machine's disk contains both,
and they agree); the marker in its place (it is renamed and synced, hundreds of times that); a memory map on Linux (a
write to one on a full file system ends the process); the number of the last sync only (with durability `os`, writes
are acknowledged before); suspecting the store when there is a table that the manifest does not know (a process that is
killed while it merges tables leaves some of them, and has lost nothing).
"""

from __future__ import annotations

import contextlib
import os
import struct
import time
from pathlib import Path
from typing import Final, NamedTuple

from xxhash import xxh3_64_hexdigest, xxh3_64_intdigest

from quorate._platform import MEMORY_FOLDER, MemoryFile, read_memory_file, remove_memory_file

MEMORY: Final = MEMORY_FOLDER
STALE_FILES_MAX: Final = 1_024
"""Files of stores that are gone that one start looks for."""
RECENT_FILES_KEPT: Final = 256
"""The latest files stay even if their stores are gone: a directory is absent for a moment while a copy replaces it."""
_BODY: Final = struct.Struct("<QQQQ")
_CHECK: Final = struct.Struct("<Q")
_NUMBERS_BYTES: Final = _BODY.size + _CHECK.size
"""The path of the store follows the numbers."""


class HighWaterMark(NamedTuple):
    """How far a store has come."""

    incarnation: int
    """Which incarnation of the store it was (`Marker.incarnation`)."""
    sequence: int
    """RocksDB's sequence number after the last write."""
    manifest: int
    """The number in the name of its manifest."""
    manifest_bytes: int


class HighWaterMarkFile:
    """The file of the store in `directory`, from `begin` until `close`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: MemoryFile | None = None
        self._manifest_descriptor = -1
        self._incarnation = self._manifest = 0

    def begin(self, incarnation: int, sequence: int, manifest: Path) -> None:
        """Make it say where the store is now, whatever it said before. Raises `OSError` if `manifest` is unreadable."""
        self._incarnation, self._manifest = incarnation, manifest_number(manifest.name)
        self._manifest_descriptor = os.open(manifest, os.O_RDONLY | os.O_CLOEXEC)
        file = high_water_mark_file(self._directory)
        if not file.exists():
            _forget_the_gone()
        try:
            self._file = MemoryFile(file)
            self._file.write(os.fsencode(self._directory.resolve()), _NUMBERS_BYTES)
        except OSError:
            self._give_up()
        self.advance(sequence)

    def advance(self, sequence: int) -> None:
        """Everything up to `sequence` is with the operating system."""
        if self._file is None:
            return
        try:
            manifest_bytes = os.lseek(self._manifest_descriptor, 0, os.SEEK_END)
            body = _BODY.pack(self._incarnation, sequence, self._manifest, manifest_bytes)
            self._file.write(body + _CHECK.pack(xxh3_64_intdigest(body)), 0)
        except OSError:
            self._give_up()

    def close(self) -> None:
        """Idempotent. The file stays, for the next start."""
        if self._file is not None:
            self._file.close()
        if self._manifest_descriptor >= 0:
            os.close(self._manifest_descriptor)
        self._file, self._manifest_descriptor = None, -1

    def _give_up(self) -> None:
        """Remove a mark that cannot be written: an outdated one would vouch for a store that has lost writes."""
        self.close()
        with contextlib.suppress(OSError):
            remove_memory_file(high_water_mark_file(self._directory))


def high_water_mark_file(directory: Path) -> Path:
    """Where the high-water mark of the store in `directory` is kept: by its path, so that what replaces it there is
    compared."""
    return MEMORY / f"{_prefix()}{xxh3_64_hexdigest(os.fsencode(directory.resolve()))}"


def read_high_water_mark(directory: Path) -> HighWaterMark | None:
    """How far the store in `directory` had come; None if the machine does not remember."""
    content = read_memory_file(high_water_mark_file(directory))
    body = content[: _BODY.size]
    if len(content) < _NUMBERS_BYTES or content[_BODY.size : _NUMBERS_BYTES] != _CHECK.pack(xxh3_64_intdigest(body)):
        return None
    return HighWaterMark(*_BODY.unpack(body))


def manifest_number(name: str) -> int:
    """The number in the name of a manifest; 0 if it has none."""
    digits = name.rpartition("-")[2]
    return int(digits) if digits.isdigit() and len(digits) < 20 else 0


def _prefix() -> str:
    return f"quorate-{os.getuid()}-"


def _forget_the_gone() -> None:
    """Remove what is kept of stores whose directories are gone; it would take memory until the machine restarts."""
    with contextlib.suppress(OSError):
        files = list(MEMORY.glob(f"{_prefix()}*"))
        for file in sorted(files, key=_written_ns)[:-RECENT_FILES_KEPT][:STALE_FILES_MAX]:
            path = os.fsdecode(read_memory_file(file)[_NUMBERS_BYTES:])
            if not path or not Path(path).exists():
                file.unlink(missing_ok=True)


def _written_ns(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns
    except OSError:
        return time.time_ns()  # Its store is replacing it.
