"""Keeps lists of keys in temporary SQLite databases, because they may not fit in memory."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import islice
from typing import Final

from quorate.base.errors import CallerError

KEYS_PER_REQUEST: Final = 128


def in_batches[T](items: Iterable[T]) -> Iterator[list[T]]:
    remaining = iter(items)
    while batch := list(islice(remaining, KEYS_PER_REQUEST)):
        yield batch


@contextmanager
def temporary_table(*definitions: str) -> Iterator[sqlite3.Connection]:
    """Yield a database with these tables. Raises `CallerError` if its file cannot be written."""
    try:
        with closing(sqlite3.connect("")) as database:
            for definition in definitions:
                database.execute(f"CREATE TABLE {definition} WITHOUT ROWID")
            yield database
    except sqlite3.Error as error:
        raise CallerError(
            f"cannot store the keys in a temporary file: {error}. Set TMPDIR to a larger folder"
        ) from None


class KeySet:
    """A sorted set of keys in any buckets."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def add(self, names: Iterable[tuple[bytes, bytes]]) -> None:
        """Add pairs of a bucket and a key."""
        self._database.executemany("INSERT OR IGNORE INTO keys VALUES (?, ?)", names)

    def has(self, bucket: bytes, key: bytes) -> bool:
        query = "SELECT 1 FROM keys WHERE bucket = ? AND key = ?"
        return self._database.execute(query, [bucket, key]).fetchone() is not None

    def buckets(self) -> list[bytes]:
        return [row[0] for row in self._database.execute("SELECT DISTINCT bucket FROM keys ORDER BY bucket")]

    def keys(self, bucket: bytes) -> Iterator[bytes]:
        return (
            row[0] for row in self._database.execute("SELECT key FROM keys WHERE bucket = ? ORDER BY key", [bucket])
        )


@contextmanager
def temporary_key_set() -> Iterator[KeySet]:
    with temporary_table("keys (bucket, key, PRIMARY KEY (bucket, key))") as database:
        yield KeySet(database)
