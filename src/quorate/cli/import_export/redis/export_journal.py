"""Records what an export has written to Redis, so that a later run replaces or deletes only its own copies.

A key is recorded before it is written, and gets the fingerprint of its copy afterwards. If a client then changes the
copy, the fingerprint no longer matches. The journal is an SQLite file, because the names may not fit into memory.
"""

import json
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from quorate.base.errors import CallerError
from quorate.cli.import_export.copies import Expiring
from quorate.server.directory.json_files import raise_os_errors_as

_ADVICE = "Choose another file with --journal"
_SCHEMA = """
PRAGMA locking_mode = EXCLUSIVE;
BEGIN EXCLUSIVE;
CREATE TABLE IF NOT EXISTS export (subject TEXT);
CREATE TABLE IF NOT EXISTS copies (space TEXT, name BLOB, fingerprint BLOB, PRIMARY KEY (space, name)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS expiring (space TEXT, name BLOB, shares TEXT, PRIMARY KEY (space, name));
CREATE TEMP TABLE listed (space TEXT, name BLOB, matches INTEGER, PRIMARY KEY (space, name)) WITHOUT ROWID;
COMMIT;
"""


@contextmanager
def open_journal(path: Path, subject: str, restart: bool) -> Iterator[sqlite3.Connection]:
    """Open and lock the journal. `subject` names the cluster and the Redis. Raises `CallerError`."""
    with raise_os_errors_as(CallerError, f"cannot write the export journal {path}", _ADVICE):
        path.touch(mode=0o600)
    try:
        with closing(sqlite3.connect(path, timeout=0)) as journal:
            journal.executescript(_SCHEMA)
            if restart:
                journal.executescript("DELETE FROM copies; DELETE FROM expiring; DELETE FROM export")
            found = journal.execute("SELECT subject FROM export").fetchone()
            if found is None:
                with journal:
                    journal.execute("INSERT INTO export VALUES (?)", (subject,))
            elif found[0] != subject:
                raise CallerError(f"{path} records an export from another cluster, or to another Redis: add --restart")
            yield journal
    except sqlite3.Error as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
            raise CallerError(f"another export is using {path}. Wait until it ends") from None
        raise CallerError(f"cannot use {path} as the export journal: {error}. {_ADVICE}") from None


class Copies:
    """The journal's entries for one namespace of Redis: a database, or the function libraries."""

    def __init__(self, journal: sqlite3.Connection, space: str) -> None:
        self._journal = journal
        self._space = space

    def record(self, fingerprints: Mapping[bytes, bytes | None], expiring: Mapping[bytes, Expiring] = {}) -> None:
        """Store fingerprints durably. None marks a copy that is about to be written."""
        with self._journal:
            self._journal.executemany(
                "INSERT INTO copies VALUES (?, ?, ?) ON CONFLICT (space, name) DO UPDATE "
                "SET fingerprint = excluded.fingerprint WHERE fingerprint IS NOT excluded.fingerprint",
                [(self._space, *entry) for entry in fingerprints.items()],
            )
            rows = [(self._space, name, json.dumps(shares)) for name, shares in expiring.items()]
            self._journal.executemany("REPLACE INTO expiring VALUES (?, ?, ?)", rows)

    def remove(self, names: list[bytes]) -> None:
        self._for_each("DELETE FROM expiring WHERE space = ? AND name = ?", names)
        self._for_each("DELETE FROM copies WHERE space = ? AND name = ?", names)

    def expiring(self, name: bytes) -> Expiring:
        query = "SELECT shares FROM expiring WHERE space = ? AND name = ?"
        found = self._journal.execute(query, (self._space, name)).fetchone()
        return tuple(json.loads(found[0])) if found else ()

    def add_listed(self, names: list[bytes]) -> None:
        """Note keys of Quorate that this run has found."""
        self._for_each("INSERT OR IGNORE INTO listed VALUES (?, ?, FALSE)", names)

    def mark_matching(self, names: list[bytes]) -> None:
        self._for_each("UPDATE listed SET matches = TRUE WHERE space = ? AND name = ?", names)

    def _for_each(self, statement: str, names: list[bytes]) -> None:
        with self._journal:
            self._journal.executemany(statement, [(self._space, name) for name in names])

    def is_own(self, name: bytes, fingerprint: bytes) -> bool:
        """True if the export has written this content, or was interrupted while it wrote `name`."""
        query = "SELECT fingerprint FROM copies WHERE space = ? AND name = ?"
        return self._journal.execute(query, (self._space, name)).fetchone() in ((None,), (fingerprint,))

    def names(self, count: int) -> Iterator[list[bytes]]:
        """Yield all names, in batches of at most `count`. The entries may be changed between batches."""
        return self._select_names("copies WHERE", count)

    def unchecked(self, count: int) -> Iterator[list[bytes]]:
        return self._select_names("listed WHERE NOT matches AND", count)

    def unlisted(self, count: int) -> Iterator[list[bytes]]:
        """Yield the names of copies whose keys this run has not found."""
        return self._select_names("copies LEFT JOIN listed USING (space, name) WHERE listed.name IS NULL AND", count)

    def _select_names(self, source: str, count: int) -> Iterator[list[bytes]]:
        query = f"SELECT name FROM {source} space = ? AND name >= ? ORDER BY name LIMIT ?"
        first = b""
        while names := [row[0] for row in self._journal.execute(query, (self._space, first, count))]:
            yield names
            first = names[-1] + b"\0"
