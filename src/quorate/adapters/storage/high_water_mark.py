"""The high-water mark: the position of a store's last write, kept in the machine's shared memory.

A store cannot detect from its own files that it was restored from a snapshot, or has lost the end of its log. It would
then miss acknowledged writes, and reuse event numbers. So after each write, the engine records RocksDB's sequence
number and the manifest's length in a file that survives the process, but not a reboot. At the next start:

- If the numbers match the store, only the process died, and nothing is lost.
- If the file is missing, the machine rebooted or the store was copied, and nothing is known.
- If the file has a later write or incarnation, the store was rolled back.

Invariants:
- The mark is updated after the write, so it is never ahead of the store.
- The file is trusted only if it is intact and belongs to this user.
- A failure to write the mark never fails the store.

The file is not kept beside the store, because a disk snapshot would roll back both. It is not memory-mapped, because a
write to the map would kill the process if the file system is full.
"""

import contextlib
import os
import struct
import time
from pathlib import Path
from typing import Final, NamedTuple

from xxhash import xxh3_64_hexdigest, xxh3_64_intdigest

from quorate._platform import MEMORY_FOLDER, MemoryFile, read_memory_file, remove_memory_file

MEMORY: Final = MEMORY_FOLDER
"""The shared-memory folder that holds the high-water mark files."""
FILES_EXAMINED_MAX: Final = 1_024
"""One start examines at most this many high-water mark files, to remove those of deleted stores."""
RECENT_FILES_KEPT: Final = 256
"""This many of the newest high-water mark files are kept even if their stores are missing, because a missing store may
be in the middle of being replaced."""
_MARK_STRUCT: Final = struct.Struct("<QQQQ")
_CHECKSUM_STRUCT: Final = struct.Struct("<Q")
_NUMBERS_BYTES: Final = _MARK_STRUCT.size + _CHECKSUM_STRUCT.size
"""The size of the numbers at the start of the file. The store's path follows them."""


class HighWaterMark(NamedTuple):
    incarnation: int
    """The incarnation of the store that made the write (`Marker.incarnation`)."""
    sequence: int
    """RocksDB's sequence number after the last write."""
    manifest: int
    """The number in the file name of the store's manifest."""
    manifest_bytes: int


class HighWaterMarkFile:
    """Writes the high-water mark of the store in `directory`, from `begin` until `close`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file: MemoryFile | None = None
        self._manifest_descriptor = -1
        self._incarnation = self._manifest_number = 0

    def begin(self, incarnation: int, sequence: int, manifest: Path) -> None:
        """Start recording, and write the store's current position. Raises `OSError` if `manifest` is unreadable."""
        self._incarnation, self._manifest_number = incarnation, manifest_number(manifest.name)
        self._manifest_descriptor = os.open(manifest, os.O_RDONLY | os.O_CLOEXEC)
        file = high_water_mark_file(self._directory)
        if not file.exists():
            _remove_marks_of_deleted_stores()
        try:
            self._file = MemoryFile(file)
            self._file.write(os.fsencode(self._directory.resolve()), _NUMBERS_BYTES)
        except OSError:
            self._remove_after_failure()
        self.advance(sequence)

    def advance(self, sequence: int) -> None:
        """Record that all writes up to `sequence` have been handed to the operating system."""
        if self._file is None:
            return
        try:
            manifest_bytes = os.lseek(self._manifest_descriptor, 0, os.SEEK_END)
            body = _MARK_STRUCT.pack(self._incarnation, sequence, self._manifest_number, manifest_bytes)
            self._file.write(body + _CHECKSUM_STRUCT.pack(xxh3_64_intdigest(body)), 0)
        except OSError:
            self._remove_after_failure()

    def close(self) -> None:
        """Close the file, and keep it for the next start. Safe to call twice."""
        if self._file is not None:
            self._file.close()
        if self._manifest_descriptor >= 0:
            os.close(self._manifest_descriptor)
        self._file, self._manifest_descriptor = None, -1

    def _remove_after_failure(self) -> None:
        """Remove the file after a failed update, because an outdated mark would hide the loss of later writes."""
        self.close()
        with contextlib.suppress(OSError):
            remove_memory_file(high_water_mark_file(self._directory))


def high_water_mark_file(directory: Path) -> Path:
    """Return the path of the store's high-water mark file. The path depends only on `directory`, so a store that
    replaces another there is compared with the old store's mark."""
    return MEMORY / f"{_mark_file_prefix()}{xxh3_64_hexdigest(os.fsencode(directory.resolve()))}"


def read_high_water_mark(directory: Path) -> HighWaterMark | None:
    content = read_memory_file(high_water_mark_file(directory))
    body = content[: _MARK_STRUCT.size]
    if len(content) < _NUMBERS_BYTES or content[_MARK_STRUCT.size : _NUMBERS_BYTES] != _CHECKSUM_STRUCT.pack(
        xxh3_64_intdigest(body)
    ):
        return None
    return HighWaterMark(*_MARK_STRUCT.unpack(body))


def manifest_number(name: str) -> int:
    digits = name.rpartition("-")[2]
    return int(digits) if digits.isdigit() and len(digits) < 20 else 0


def _mark_file_prefix() -> str:
    return f"quorate-{os.getuid()}-"


def _remove_marks_of_deleted_stores() -> None:
    """Remove the high-water marks of deleted stores, which would otherwise use memory until the next reboot."""
    with contextlib.suppress(OSError):
        files = list(MEMORY.glob(f"{_mark_file_prefix()}*"))
        for file in sorted(files, key=_modified_time_ns)[:-RECENT_FILES_KEPT][:FILES_EXAMINED_MAX]:
            path = os.fsdecode(read_memory_file(file)[_NUMBERS_BYTES:])
            if not path or not Path(path).exists():
                file.unlink(missing_ok=True)


def _modified_time_ns(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns
    except OSError:
        return time.time_ns()  # The file has just vanished because its store is replacing it, so treat it as new.
