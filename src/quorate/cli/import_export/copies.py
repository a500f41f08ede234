"""Records what imports have written, so that a later run replaces its own copies, and leaves clients' writes.

The record is an SQLite file, because the keys may not fit into memory.
"""

import json
import sqlite3
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from xxhash import xxh3_128_digest

NOT_OWN_REASON: Final = "a client has written or deleted this in Quorate. To replace it, add --overwrite"
NODE_CLOCKS_ERROR_MS: Final = 1_000
COPIES_TABLE: Final = "CREATE TABLE IF NOT EXISTS copies (db INTEGER, key BLOB, state TEXT, UNIQUE (db, key))"

Expiring = tuple[tuple[int, int], ...]
"""Each time at which fields or siblings expire, in order, with their share of the key's digest."""


class State(NamedTuple):
    """What one server holds under a key."""

    digest: int = 0
    """The sum of the hashes of the key's members."""
    expires_ms: int = 0
    expiring: Expiring = ()
    refusal: str = ""
    """Why the key cannot be read."""

    @property
    def fingerprint(self) -> bytes:
        return xxh3_128_digest(b"%d %d" % (self.digest, self.expires_ms))

    @property
    def has_ttls(self) -> bool:
        return bool(self.expires_ms or self.expiring)

    def at(self, now_ms: int) -> State:
        """Return what is left at `now_ms`, once the key or some of its fields have expired."""
        if not self.has_ttls:
            return self
        digest = self.digest - sum(share for expiry_ms, share in self.expiring if expiry_ms <= now_ms)
        if not digest or 0 < self.expires_ms <= now_ms:
            return NO_VALUE
        return State(digest, self.expires_ms, tuple(one for one in self.expiring if one[0] > now_ms))

    def expires_into(self, later: State, now_ms: int) -> bool:
        """True if `later` differs from this state only by expiries up to `now_ms`."""
        expired = len(self.expiring) - len(later.expiring)
        last_ms = self.expiring[expired - 1][0] if expired > 0 else 0
        return later in (self.at(min(last_ms, now_ms)), self.at(now_ms))


NO_VALUE: Final = State()

Recorded = dict[bytes, State | None]
"""The state of each key's copy. None if the copy has not been read since it was written."""


class Copies:
    """The state of each copy, by database and key. `schema` must create `COPIES_TABLE`. Raises `sqlite3.Error`."""

    def __init__(self, path: Path, schema: str, lock_timeout_s: float) -> None:
        self._database = sqlite3.connect(path, timeout=lock_timeout_s)
        try:
            self._database.executescript(schema)
        except sqlite3.Error:
            self.close()
            raise

    def among(self, database: int, keys: Iterable[bytes]) -> Recorded:
        return self._look_up("copies", database, keys)

    def record(self, database: int, states: Mapping[bytes, State | None]) -> int:
        """Store the states durably, and return by how many keys the record has grown.

        None marks a key that is about to be written, and `NO_VALUE` drops it.
        """
        rows = [(_encode_state(state), database, key) for key, state in states.items() if state != NO_VALUE]
        gone = [(database, key) for key, state in states.items() if state == NO_VALUE]
        with self._database:
            run = self._database.executemany
            run("UPDATE copies SET state = ? WHERE db = ? AND key = ?", rows)
            added = run("INSERT OR IGNORE INTO copies (state, db, key) VALUES (?, ?, ?)", rows).rowcount
            return added - run("DELETE FROM copies WHERE db = ? AND key = ?", gone).rowcount

    def close(self) -> None:
        self._database.close()

    def _look_up(self, table: str, database: int, keys: Iterable[bytes]) -> Recorded:
        query = f"SELECT state FROM {table} WHERE db = ? AND key = ?"
        rows = ((key, self._database.execute(query, (database, key)).fetchone()) for key in keys)
        return {key: row[0] and _decode_state(row[0]) for key, row in rows if row}


def _encode_state(state: State | None) -> str | None:
    return None if state is None or state.refusal else json.dumps([state.digest, state.expires_ms, state.expiring])


def _decode_state(text: str) -> State:
    digest, expires_ms, expiring = json.loads(text)
    return State(digest, expires_ms, tuple(map(tuple, expiring)))
