"""Records what an import from Redis has written, in an SQLite file, because the names may not fit into memory.

A key is recorded before it is written, and gets the state of its copy afterwards. So a later run can replace or delete
its own copies, without touching keys that clients have written.
"""

import random
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from quorate.base.databases import DATABASES
from quorate.cli.import_export.copies import COPIES_TABLE, Copies, Recorded, State

Batch = tuple[int, list[bytes]]
"""A database, and some of its keys."""

_SCHEMA: Final = f"""
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA main.journal_mode = WAL;
    PRAGMA main.synchronous = FULL;
    BEGIN EXCLUSIVE;
    {COPIES_TABLE};
    CREATE TABLE IF NOT EXISTS former (db INTEGER, key BLOB, state TEXT, PRIMARY KEY (db, key)) WITHOUT ROWID;
    CREATE TEMP TABLE unsettled (db INTEGER, key BLOB, problem TEXT, PRIMARY KEY (db, key)) WITHOUT ROWID;
    COMMIT;
"""


class CopiedKeys(Copies):
    """Locks its file until `close`. Raises `sqlite3.Error`.

    *Former* copies are from before `--restart`. They may be replaced, but are never deleted, because Redis may have
    lost its data. *Unsettled* keys are the streams that this run has seen, and the keys that differ.
    """

    def __init__(self, path: Path) -> None:
        super().__init__(path, _SCHEMA, lock_timeout_s=0)
        self.count: int = self._database.execute("SELECT count(*) FROM copies").fetchone()[0]

    @property
    def databases(self) -> list[int]:
        query = "SELECT 1 FROM copies WHERE db = ? LIMIT 1"
        return [number for number in range(DATABASES) if self._database.execute(query, (number,)).fetchone()]

    def start_over(self, keeps_former: bool) -> None:
        with self._database:
            self._database.execute("REPLACE INTO former SELECT * FROM copies" if keeps_former else "DELETE FROM former")
            self._database.execute("DELETE FROM copies")
        self.count = 0

    def former_among(self, database: int, keys: Iterable[bytes]) -> Recorded:
        return self._look_up("former", database, keys)

    def record(self, database: int, states: Mapping[bytes, State | None]) -> int:
        added = super().record(database, states)
        self.count += added
        return added

    def describe(self, database: int, kinds: Mapping[bytes, bytes], problems: Mapping[bytes, str]) -> None:
        """Note which of the keys in `kinds` are streams, and why a copy differs, if it does."""
        rows = [(database, key, problems.get(key)) for key in kinds if kinds[key] == b"stream" or key in problems]
        with self._database:
            run = self._database.executemany
            run("DELETE FROM unsettled WHERE db = ? AND key = ?", [(database, key) for key in kinds])
            run("INSERT INTO unsettled VALUES (?, ?, ?)", rows)

    def batches(self, size: int, only_unsettled: bool = False, first_database: int = 0) -> Iterator[Batch]:
        """Yield all keys, which may be changed in between."""
        table = "unsettled" if only_unsettled else "copies"
        query = f"SELECT db, key FROM {table} WHERE (db, key) > (?, ?) ORDER BY db, key LIMIT ?"
        last: tuple[int, bytes | int] = (first_database, 0)  # In SQLite, numbers sort before all bytes.
        while rows := self._database.execute(query, (*last, size)).fetchall():
            yield from _by_database(rows)
            last = rows[-1]

    def sample(self, size: int) -> Iterator[Batch]:
        """Yield at most `size` random keys that have no problem."""
        (highest,) = self._database.execute("SELECT coalesce(max(rowid), 0) FROM copies").fetchone()
        query = (
            "SELECT db, key FROM copies LEFT JOIN unsettled USING (db, key) "
            "WHERE copies.rowid >= ? AND problem IS NULL ORDER BY copies.rowid LIMIT 1"
        )
        starts = random.sample(range(1, highest + 1), min(size, highest))
        return _by_database(sorted({row for start in starts for row in self._database.execute(query, (start,))}))

    def problems(self) -> Iterator[tuple[int, bytes, str]]:
        return iter(self._database.execute("SELECT db, key, problem FROM unsettled WHERE problem IS NOT NULL"))

    def count_with_problems(self) -> int:
        """Return the number of keys that have a copy or a problem."""
        query = "SELECT count(*) FROM unsettled LEFT JOIN copies USING (db, key) WHERE copies.key IS NULL"
        return self.count + int(self._database.execute(query).fetchone()[0])


def _by_database(rows: list[tuple[int, bytes]]) -> Iterator[Batch]:
    for database, group in groupby(rows, itemgetter(0)):
        yield database, [key for _, key in group]
