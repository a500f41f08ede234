"""Translates errors of RocksDB and the operating system into typed errors that name the cause and the next step.

`rocksdict` raises a bare `Exception`, so only its text distinguishes a full disk from a broken one. An unknown text
passes through unchanged.
"""

import errno
import os
import re
from pathlib import Path
from typing import Final

from quorate.base.errors import DamagedBlock, DamagedStore, StartupError, StorageError

_ADVICE_BY_ERRNO: Final = {
    errno.ENOSPC: "free some space, then restart the node",
    errno.EDQUOT: "raise the quota or free some space, then restart the node",
    errno.EIO: "the disk is failing: replace it, then start the node with an empty data directory",
    errno.EROFS: "the file system is read-only: check the kernel's log, repair and remount it, then restart",
    errno.EACCES: "give the user that runs the node read and write access",
    errno.EPERM: "give the user that runs the node read and write access",
    errno.EMFILE: "raise the limit on open files (ulimit -n), then restart the node",
    errno.ENFILE: "the machine ran out of file handles: raise fs.file-max, then restart the node",
    errno.ENOENT: "restore the directory, or move it away and start the node with an empty one: its peers will fill it",
    errno.ENOTDIR: "the path is a file, not a directory: choose another data directory",
}
_ADVICE_BY_TEXT: Final = {os.strerror(number): (number, advice) for number, advice in _ADVICE_BY_ERRNO.items()}
_DATABASE_FILE_PATTERN: Final = re.compile(r"\d\.sst\b|MANIFEST-\d")
_TABLE_PATH_PATTERN: Final = re.compile(r"[^/\s]+/\d+\.(?:sst|blob)\b")
_RANGE_PATTERN: Final = re.compile(r"offset (\d+) len (\d+)")


def is_corruption(error: Exception) -> bool:
    """True if RocksDB reports that stored bytes do not match their checksum or structure."""
    return str(error).startswith("Corruption")


def is_damage(error: Exception) -> bool:
    """True if a file of the database is corrupt, cut off or missing."""
    text = str(error)
    return is_corruption(error) or (
        os.strerror(errno.ENOENT) in text and _DATABASE_FILE_PATTERN.search(text) is not None
    )


def is_lock_error(error: Exception) -> bool:
    """True if RocksDB reports that another process has the database open."""
    text = str(error)
    return "lock hold by current process" in text or "While lock file" in text


def explain_error(error: Exception) -> str:
    """Return the error's text, with the name of its system error and the next step if those are known."""
    text = str(error)
    for phrase, (number, advice) in _ADVICE_BY_TEXT.items():
        if phrase in text:
            return f"{errno.errorcode[number]}: {text}; {advice}"
    return text


def read_error(path: Path, error: Exception) -> StorageError:
    """Translate the error of a get or scan. Corruption becomes `DamagedRecord`, since the disk may still work."""
    if is_damage(error):
        return DamagedBlock(f"a stored block in {path} is damaged: {error}", path)
    return StorageError(f"cannot read from {path}: {explain_error(error)}")


class FailedRead:
    """The bytes that RocksDB could not read, according to its error. A key would not do: a scan's error has none."""

    def __init__(self, path: Path, error: Exception) -> None:
        self._path = path
        self._text = str(error)

    def retry(self) -> StorageError | None:
        """Read the bytes again, and return the error, if any. Blocks."""
        table, span = _TABLE_PATH_PATTERN.search(self._text), _RANGE_PATTERN.search(self._text)
        if table is None:
            return None
        offset, length = map(int, span.groups()) if span else (0, 1)
        try:
            with (self._path / table[0]).open("rb", buffering=0) as file:
                os.pread(file.fileno(), length, offset)
        except FileNotFoundError:
            return None  # A compaction has replaced the file.
        except OSError as error:
            return read_error(self._path, OSError(f"{table[0]}: {error.strerror}"))
        return None


def write_error(path: Path, error: Exception) -> StorageError:
    return StorageError(f"cannot write to {path}: {explain_error(error)}")


def sync_error(path: Path, error: Exception) -> StorageError:
    """Translate the error of a failed log sync, after which it is unknown which writes are on the disk."""
    return StorageError(f"cannot sync the log of {path} to disk: {explain_error(error)}")


def damaged_store_error(path: Path, reason: str) -> DamagedStore:
    reason = " ".join(reason.split())  # RocksDB's message may have several lines.
    return DamagedStore(
        f"the store in {path} is damaged: {reason}. Move the directory away and start the node with an empty one:"
        " its peers hold the other replicas and will fill it again",
        reason,
    )


def open_error(path: Path, error: Exception) -> StartupError:
    if is_lock_error(error):
        return StartupError(
            f"the data directory {path} is in use by another process; stop that process, or use another --data "
            "directory"
        )
    if is_damage(error):
        return damaged_store_error(path, str(error))
    return StartupError(f"cannot open the store in {path}: {explain_error(error)}")
