"""Counts the rows of an import that a later row with the same key replaces.

The keys' hashes go to a temporary SQLite file, and are sorted once at the end, so memory does not grow with the rows.
"""

import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from xxhash import xxh3_128_digest

from quorate.cli.import_export.lost_rows import LostRows, Note
from quorate.cli.import_export.rows import Rejected, Row

# With a single min(), SQLite takes `last` from the row that has the minimum.
_COUNT_QUERY = """
    SELECT sum(size - 1), min(first), last FROM (
        SELECT count(*) AS size, min(line) AS first, max(line) AS last FROM keys
        WHERE line NOT IN (SELECT line FROM rejected) GROUP BY hash HAVING size > 1
    )
"""


class Repeats(NamedTuple):
    replaced: int | None
    """None if the rows could not be counted."""
    note: Note = ""


def _may_replace_by_mistake(row: Row) -> bool:
    value = row.values[0]
    return not (value.members_before or value.deletes or value.is_change)


class RepeatedKeys:
    """Collects the keys of rows. If its file cannot be written, `count` reports that."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript(
            "CREATE TABLE keys (line INTEGER, hash BLOB); CREATE TABLE rejected (line INTEGER PRIMARY KEY)"
        )
        self._error = ""

    def add(self, rows: Iterable[Row | Rejected]) -> None:
        counted = (row for row in rows if isinstance(row, Row) and _may_replace_by_mistake(row))
        self._insert("INSERT INTO keys VALUES (?, ?)", ((row.line, xxh3_128_digest(row.key)) for row in counted))

    def leave_out(self, lines: Iterable[int]) -> None:
        self._insert("INSERT OR IGNORE INTO rejected VALUES (?)", zip(lines))

    def _insert(self, statement: str, rows: Iterable[tuple[object, ...]]) -> None:
        try:
            if not self._error:
                self._database.executemany(statement, rows)
        except sqlite3.OperationalError as error:
            self._error = str(error)

    def count(self, key_field: str | None, names_lines: bool = True) -> Repeats:
        try:
            replaced, first, last = self._database.execute(_COUNT_QUERY).fetchone()
            (rows,) = self._database.execute("SELECT count(*) FROM keys WHERE line NOT IN rejected").fetchone()
        except sqlite3.OperationalError as error:
            self._error = self._error or str(error)
        if self._error:
            return Repeats(None, LostRows(f"rows with the same key cannot be counted ({self._error}). Check TMPDIR"))
        if not replaced:
            return Repeats(0)
        example = f", such as line {first} by line {last}" if names_lines else ""
        advice = f". To keep all, name a key of several fields: --key {key_field},FIELD" if key_field else ""
        return Repeats(
            replaced,
            LostRows(
                f"{replaced} rows are replaced by later rows with the same key{example}. The {rows} rows have "
                f"{rows - replaced} distinct keys{advice}"
            ),
        )

    def close(self) -> None:
        self._database.close()
