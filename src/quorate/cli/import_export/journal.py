"""The journal of an import: how much of the file is done, so that an interrupted import can resume.

It records one position. Every row before it is stored, or reported as rejected. It also records which rows after it may
be stored, and when they were sent. Those rows are sent again as retries, which never replace what clients have written
since. The journal's file is replaced atomically. It is removed when the import is complete, or when the import is
refused before its first row.
"""

import hashlib
import os
import secrets
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from quorate._platform import sync_file
from quorate.base.errors import CallerError, StartupError
from quorate.cli.common.options import is_same_file
from quorate.cli.connections.link import Cluster
from quorate.cli.import_export.rows import Rejected
from quorate.server.directory.json_files import raise_os_errors_as, read_as, write_document

_FINGERPRINT_BYTES = 64 * 1024
RESTART_ADVICE = "start over with --restart"
REJECTS_SHOWN_MAX = 10


class FirstPart(msgspec.Struct, frozen=True, gc=False):
    """Records how the first row of a collection was stored, for the later rows that add to that collection."""

    key: bytes
    expires_ms: int | None
    """The expiry with which the row was put (see `Value.expires_ms`). It applies to all later parts too."""
    is_rejected: bool = False
    """True if this row or one of its later parts was rejected."""
    sent_ms: int = 0
    """When the row's batch was first sent, in Unix milliseconds."""
    context: str = ""
    """The context that the row's put returned, which later parts send along. Empty if it is unknown."""


class Progress(msgspec.Struct):
    """The content of the journal: how far an import has come."""

    bucket: str
    key_field: str | None
    fingerprint: str
    """A hash of the imported file, which detects another file of the same name."""
    offset: int
    """All rows before this byte offset are stored or rejected."""
    line: int
    cluster_id: str = ""
    run: str = ""
    """The id of this import, from which the operation ids of its rows are derived."""
    imported: int = 0
    rejected: int = 0
    rejects_bytes: int = 0
    """The size of the rejected-rows report at the time when the import reached `offset`."""
    sent_line: int = 0
    """Rows up to this line may have been sent."""
    sent_ms: int = 0
    """When the first row after `offset` was sent, in Unix milliseconds."""
    first_part: FirstPart | None = None
    """The `FirstPart` of the last key before `offset`, because later rows may add to that key's collection."""
    deleted: int = 0
    """How many of the `imported` rows are deletes."""


@dataclass
class Journal:
    """The files in which an import records its progress and its rejected rows."""

    path: Path
    rejects_path: Path
    progress: Progress
    is_discarded: bool = False

    @classmethod
    def open(
        cls, path: Path, rejects_path: Path, wanted: Progress, restart: bool = False, former_fingerprint: str = ""
    ) -> Journal:
        """Open the journal of the import that `wanted` describes, or create it if there is none.

        `former_fingerprint` is the file's fingerprint as the first release computed it. Raises `CallerError` if `path`
        belongs to another import.
        """
        found = None if restart else read_journal(path, Progress)
        if found is None:
            wanted.run = secrets.token_hex(8)
            found = wanted
        elif found.fingerprint == former_fingerprint:
            found.fingerprint, found.cluster_id = wanted.fingerprint, found.cluster_id or wanted.cluster_id
            # Journals of the first release began at offset 0, even if a CSV header came first.
            if found.offset < wanted.offset:
                found.offset, found.line = wanted.offset, wanted.line
        for name, what in _MISMATCH_TEXTS_BY_FIELD.items():
            if getattr(found, name) != getattr(wanted, name):
                raise CallerError(
                    f"{path} records an interrupted import {what}. Finish that import, or {RESTART_ADVICE}"
                )
        if rejects_path.exists():
            # Truncate the report, because rows after the journal's position will be read and reported again.
            os.truncate(rejects_path, min(found.rejects_bytes, rejects_path.stat().st_size))
        return cls(path, rejects_path, found)

    def reject(self, rows: list[Rejected]) -> None:
        """Append `rows` to the report of rejected rows. Raises `CallerError` if it cannot be written."""
        lines = [{"line": row.line, "reason": row.reason, "row": row.excerpt} for row in rows]
        data = b"".join(msgspec.json.encode(line) + b"\n" for line in lines)
        with raise_os_errors_as(CallerError, f"cannot report rejected rows in {self.rejects_path}"):
            self.progress.rejects_bytes = append_durably(self.rejects_path, data)
        self.progress.rejected += len(rows)

    def rejected_lines(self) -> Iterator[int]:
        """Yield the line numbers in the report, unless the user has removed or edited it."""
        if self.progress.rejected and self.rejects_path.is_file():
            with suppress(OSError, ValueError), self.rejects_path.open("rb") as file:
                yield from (msgspec.json.decode(line)["line"] for line in file)

    def save(self) -> None:
        """Make the progress durable. Raises `CallerError` if the journal cannot be written."""
        with writing_journal(self.path):
            write_document(self.path, self.progress)

    def discard(self) -> None:
        self.is_discarded = True
        with suppress(OSError):  # A failure to remove the journal must not hide the error that ended the import.
            self.path.unlink()


def read_journal[Kind](path: Path, kind: type[Kind]) -> Kind | None:
    try:
        return read_as(path, kind, "the import journal", RESTART_ADVICE)
    except StartupError as error:
        raise CallerError(str(error)) from None


def writing_journal(path: Path) -> AbstractContextManager[None]:
    """Return a context in which a failure to write the journal raises `CallerError`."""
    return raise_os_errors_as(
        CallerError, f"cannot write the import journal {path}", "Choose another file with --journal"
    )


def append_durably(path: Path, data: bytes) -> int:
    """Append `data` to a private file, and return the file's new length. Raises `OSError`."""
    path.touch(mode=0o600)
    with path.open("ab") as file:
        file.write(data)
        file.flush()
        sync_file(file.fileno())
        return file.tell()


_MISMATCH_TEXTS_BY_FIELD = {
    "cluster_id": "into another cluster",
    "bucket": "into another bucket",
    "key_field": "with another --key",
    "fingerprint": "of another file",
}


def fingerprint(source: BinaryIO, format_1: bool = False) -> str:
    """Hash the length and the beginning of a file, without moving its position. With `format_1`, leave out the length,
    as the first release did."""
    position, length = source.tell(), source.seek(0, os.SEEK_END)
    source.seek(0)
    head = source.read(_FINGERPRINT_BYTES)
    source.seek(position)
    return hashlib.blake2b(head if format_1 else b"%d:%b" % (length, head), digest_size=16).hexdigest()


class ImportSettings(NamedTuple):
    cluster: Cluster
    concurrency: int
    patience_s: float
    restart: bool
    journal_path: Path | None
    rejects_path: Path | None

    def journal_and_report_paths(self, file: Path) -> tuple[Path, Path]:
        """Return the paths of the journal and the report. By default, they are named after `file`."""
        return (
            self.journal_path or file.with_name(file.name + ".quorate-import"),
            self.rejects_path or file.with_name(file.name + ".rejects.jsonl"),
        )


class RedisTls(NamedTuple):
    """The files for a TLS connection to Redis."""

    ca: Path | None = None
    certificate: Path | None = None
    key: Path | None = None


def check_output_paths(journal: Path, rejects: Path, sources: Iterable[Path]) -> None:
    """Raise `CallerError` if the import would write two outputs to the same file, or overwrite one of its inputs."""
    if is_same_file(journal, rejects):
        raise CallerError("--journal and --rejects name the same file. Give each its own")
    for source in sources:
        for option, path in (("--journal", journal), ("--rejects", rejects)):
            if is_same_file(path, source):
                raise CallerError(f"{option} would overwrite {path}, which the command reads. Name another file")
