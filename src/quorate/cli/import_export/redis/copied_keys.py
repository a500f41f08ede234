"""The keys that an import with `--follow` has copied, in a temporary SQLite file, so that memory does not grow."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import Final

from quorate.cli.import_export.redis.import_journal import Journal

Batch = tuple[int, list[bytes]]
"""A database, and some of its keys."""

_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE keys (db INTEGER, key BLOB, is_stream INTEGER DEFAULT 0, problem TEXT, UNIQUE (db, key));
    CREATE INDEX unsettled ON keys (db, key) WHERE is_stream OR problem IS NOT NULL;
"""
_UNSETTLED: Final = "INDEXED BY unsettled WHERE (is_stream OR problem IS NOT NULL) AND"
_BATCH_KEYS: Final = 10_000
_DELETED_NAMES_MIN: Final = 100_000
"""The journal is not rewritten while it has fewer names of deleted keys."""


class CopiedKeys:
    """Adds look-ups to the journal's list of names, and keeps that list. Raises `sqlite3.Error` if `TMPDIR` is full."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._database = sqlite3.connect("")
        self._database.executescript(_SCHEMA)
        self.count = 0
        self.databases: set[int] = set()
        """The databases into which keys were ever copied."""
        self._journal_names = 0
        for database, keys in journal.names(_BATCH_KEYS):
            self._insert(database, keys)

    def among(self, database: int, keys: Iterable[bytes]) -> set[bytes]:
        query = "SELECT 1 FROM keys WHERE db = ? AND key = ?"
        return {key for key in keys if self._database.execute(query, (database, key)).fetchone()}

    def add(self, database: int, keys: list[bytes]) -> None:
        """Record new keys, before they are written."""
        if keys:
            self._journal.save(database, keys)
            self._insert(database, keys)

    def describe(self, database: int, kinds: Mapping[bytes, bytes], problems: Mapping[bytes, str]) -> None:
        """Store the type of each key in `kinds`, and why its copy differs, if it does."""
        rows = [(kind == b"stream", problems.get(key), database, key) for key, kind in kinds.items()]
        self._database.executemany("UPDATE keys SET is_stream = ?, problem = ? WHERE db = ? AND key = ?", rows)

    def forget(self, database: int, keys: list[bytes]) -> None:
        """Drop keys whose copies are deleted."""
        rows = [(database, key) for key in keys]
        self.count -= self._database.executemany("DELETE FROM keys WHERE db = ? AND key = ?", rows).rowcount
        if self._journal_names - self.count > max(self.count, _DELETED_NAMES_MIN):
            self._journal.rewrite_names(self.batches(_BATCH_KEYS))
            self._journal_names = self.count

    def batches(self, size: int, only_unsettled: bool = False) -> Iterator[Batch]:
        """Yield all keys, which may be changed in between. *Unsettled* are the streams, and the keys with a problem."""
        condition = _UNSETTLED if only_unsettled else "WHERE"
        query = f"SELECT db, key FROM keys {condition} (db, key) > (?, ?) ORDER BY db, key LIMIT ?"
        last = (-1, b"")
        while rows := self._database.execute(query, (*last, size)).fetchall():
            yield from _by_database(rows)
            last = rows[-1]

    def sample(self, size: int) -> Iterator[Batch]:
        """Yield at most `size` random keys that have no problem."""
        (highest,) = self._database.execute("SELECT coalesce(max(rowid), 0) FROM keys").fetchone()
        query = "SELECT db, key FROM keys WHERE rowid >= ? AND problem IS NULL ORDER BY rowid LIMIT 1"
        starts = random.sample(range(1, highest + 1), min(size, highest))
        return _by_database(sorted({row for start in starts for row in self._database.execute(query, (start,))}))

    def problems(self) -> Iterator[tuple[int, bytes, str]]:
        query = f"SELECT db, key, problem FROM keys {_UNSETTLED} problem IS NOT NULL"
        return iter(self._database.execute(query))

    def close(self) -> None:
        self._database.close()

    def _insert(self, database: int, keys: list[bytes]) -> None:
        rows = [(database, key) for key in keys]
        self.count += self._database.executemany("INSERT OR IGNORE INTO keys (db, key) VALUES (?, ?)", rows).rowcount
        self.databases.add(database)
        self._journal_names += len(keys)


def _by_database(rows: list[tuple[int, bytes]]) -> Iterator[Batch]:
    for database, group in groupby(rows, itemgetter(0)):
        yield database, [key for _, key in group]
