"""The journal of an import: how much of the file is done, so that an interrupted import can resume.

It records one position. Every row before it is stored, or reported as rejected. It also records which rows after it
may be stored, and when they were sent. They are sent again as repeats, which never replace what clients have written
since. The file is replaced atomically, and removed when the import is complete, or refused before its first row.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

import msgspec

from quorate._platform import sync_file
from quorate.base.errors import CallerError, StartupError
from quorate.cli.import_export.rows import Rejected
from quorate.server.directory.json_files import read_as, reason, write_document

_FINGERPRINT_BYTES = 64 * 1024
_RESTART = "start over with --restart"


class FirstPart(msgspec.Struct, frozen=True, gc=False):
    """What became of a row that later rows may continue."""

    key: bytes
    expires_ms: int | None
    """As it was put (`Value.expires_ms`). It holds for all parts."""
    is_rejected: bool = False
    """True if this row or one of its later parts was rejected."""
    sent_ms: int = 0
    """When its batch was first sent."""
    context: str = ""
    """The reply to its put, with which later parts name what they continue. Empty: not known."""


class Progress(msgspec.Struct):
    """What the journal holds."""

    bucket: str
    key_field: str | None
    fingerprint: str
    """Of the file: another one of the same name has another fingerprint."""
    offset: int
    """Everything before this byte is done."""
    line: int
    cluster_id: str = ""
    run: str = ""
    """Part of the operation ids of all rows."""
    imported: int = 0
    rejected: int = 0
    rejects_bytes: int = 0
    """Length of the report of rejected rows, as of `offset`."""
    sent_line: int = 0
    """Rows up to this line may have been sent."""
    sent_ms: int = 0
    """When the first of them after `offset` was sent, in Unix milliseconds."""
    first_part: FirstPart | None = None
    """Of the last key before `offset`."""


class Journal:
    """The journal in `path`, and the report of rejected rows in `rejects_path`."""

    def __init__(self, path: Path, rejects_path: Path, progress: Progress) -> None:
        self.path = path
        self.rejects_path = rejects_path
        self.progress = progress
        self.is_discarded = False

    @classmethod
    def open(
        cls, path: Path, rejects_path: Path, wanted: Progress, restart: bool = False, former_fingerprint: str = ""
    ) -> Journal:
        """The journal of the import that `wanted` describes: a new one, or that of its interrupted first part.

        `former_fingerprint`: the file's, as the first release computed it.
        Raises `CallerError` if `path` belongs to another import.
        """
        try:
            found = None if restart else read_as(path, Progress, "the import journal", _RESTART)
        except StartupError as error:
            raise CallerError(str(error)) from None
        if found is None:
            wanted.run = secrets.token_hex(8)
            found = wanted
        elif found.fingerprint == former_fingerprint:
            found.fingerprint, found.cluster_id = wanted.fingerprint, found.cluster_id or wanted.cluster_id
            if found.offset < wanted.offset:  # That release began at 0, also before the header of a CSV file.
                found.offset, found.line = wanted.offset, wanted.line
        for name, what in _IDENTITY.items():
            if getattr(found, name) != getattr(wanted, name):
                raise CallerError(f"{path} records an interrupted import {what}. Finish that one, or {_RESTART}")
        if rejects_path.exists():
            # Rows after the journal's position are read again, and rejected again.
            os.truncate(rejects_path, min(found.rejects_bytes, rejects_path.stat().st_size))
        return cls(path, rejects_path, found)

    def reject(self, rows: list[Rejected]) -> None:
        """Report these rows. Raises `CallerError` if the report cannot be written."""
        lines = [{"line": row.line, "reason": row.reason, "row": row.excerpt} for row in rows]
        try:
            self.rejects_path.touch(mode=0o600)
            with self.rejects_path.open("ab") as file:
                file.write(b"".join(msgspec.json.encode(line) + b"\n" for line in lines))
                file.flush()
                sync_file(file.fileno())
                self.progress.rejects_bytes = file.tell()
        except OSError as error:
            raise CallerError(f"cannot report rejected rows in {self.rejects_path}: {reason(error)}") from None
        self.progress.rejected += len(rows)

    def save(self) -> None:
        """Make the progress durable. Raises `CallerError` if the journal cannot be written."""
        try:
            write_document(self.path, self.progress)
        except OSError as error:
            raise CallerError(
                f"cannot write the import journal {self.path}: {reason(error)}. Choose another file with --journal"
            ) from None

    def discard(self) -> None:
        """Remove the journal of an import that has nothing to resume."""
        self.is_discarded = True
        with suppress(OSError):  # It must not hide why the import has ended.
            self.path.unlink()


_IDENTITY = {
    "cluster_id": "into another cluster",
    "bucket": "into another bucket",
    "key_field": "with another --key",
    "fingerprint": "of another file",
}


def fingerprint_of_format_1(source: BinaryIO) -> str:
    """A hash of the beginning of a file alone. Its position stays."""
    position = source.tell()
    source.seek(0)
    found = hashlib.blake2b(source.read(_FINGERPRINT_BYTES), digest_size=16)
    source.seek(position)
    return found.hexdigest()


def fingerprint(source: BinaryIO) -> str:
    """A hash of the length and the beginning of a file. Its position stays."""
    position, length = source.tell(), source.seek(0, os.SEEK_END)
    source.seek(0)
    found = hashlib.blake2b(b"%d:%b" % (length, source.read(_FINGERPRINT_BYTES)), digest_size=16)
    source.seek(position)
    return found.hexdigest()
