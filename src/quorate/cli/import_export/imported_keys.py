"""The file that records what imports of files have written to a bucket. Several imports can use it at a time."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec
from xxhash import xxh32_intdigest

from quorate.base.errors import CallerError
from quorate.cli.import_export.copies import COPIES_TABLE, Copies
from quorate.cli.import_export.export_periods import Position

_LOCK_TIMEOUT_S: Final = 60
_SCHEMA: Final = f"""
    {COPIES_TABLE};
    CREATE TABLE IF NOT EXISTS positions (db INTEGER PRIMARY KEY, position BLOB);
"""


class ImportedKeys(Copies):
    """The copies in one epoch of a bucket. So a bucket that was deleted or replaced starts without any."""

    def __init__(self, path: Path, cluster_id: str, epoch_id: int) -> None:
        super().__init__(path, _SCHEMA, _LOCK_TIMEOUT_S)
        self.number = xxh32_intdigest(f"{cluster_id} {epoch_id}".encode())
        """The number of its database in the file."""

    def position(self) -> Position | None:
        """How far DynamoDB's exports have been imported into a bucket that is no table."""
        row = self._database.execute("SELECT position FROM positions WHERE db = ?", (self.number,)).fetchone()
        return msgspec.json.decode(row[0], type=Position) if row else None

    def record_position(self, position: Position) -> None:
        with self._database:
            self._database.execute("REPLACE INTO positions VALUES (?, ?)", (self.number, msgspec.json.encode(position)))


def imported_keys_name(bucket: bytes) -> str:
    return f"{quote(bucket, safe='')}.quorate-copies"


@contextmanager
def open_imported_keys(path: Path, cluster_id: str, epoch_id: int) -> Iterator[ImportedKeys]:
    """Open or create the file. Raises `CallerError` if it cannot be read or written, also within the block."""
    advice = "Choose a file in another folder with --journal"
    try:
        path.touch(mode=0o600)
    except OSError as error:
        raise CallerError(f"cannot record the imported keys in {path}: {error.strerror}. {advice}") from None
    try:
        with closing(ImportedKeys(path, cluster_id, epoch_id)) as keys:
            yield keys
    except sqlite3.Error as error:
        raise CallerError(f"cannot record the imported keys in {path}: {error}. {advice}") from None
