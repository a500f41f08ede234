"""Stores *deduplication entries*. Each says that the write with some id was replaced, so that a late retry of it does
not bring its value back (`deduplication`).

It also lists the keys with *in-doubt attempts*: retries whose write may have been replaced. Both are rows of the META
space, written in the same write batch as their record.
"""

import struct
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.base.keyspace import prefix_end
from quorate.base.ports import Engine, Space
from quorate.dynamo.versions.record_types import Record
from quorate.replica.retries.deduplication import attempts_in_doubt, new_entries, with_stale_retries_hidden
from quorate.replica.retries.messages import DeduplicationEntry
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import add_checksum, strip_checksum
from quorate.values.versions.ended_entries import hash_of_operation

ENTRY_ROW_PREFIX: Final = b"\xffe"
"""The prefix of an entry's row. The key's hash and the operation id follow. The first byte, 0xff, makes backups include
the row."""
IN_DOUBT_ROW_PREFIX: Final = b"attempts_in_doubt "
"""The prefix of the rows that list the keys with a retry whose write may already have been replaced."""

_ROW_KEY_FORMAT: Final = struct.Struct(">QQ")
_ROW_VALUE_FORMAT: Final = struct.Struct(">QQQ")


def _entry_row_key(key: bytes, operation: int) -> bytes:
    return ENTRY_ROW_PREFIX + _ROW_KEY_FORMAT.pack(xxh3_64_intdigest(key), operation)


def row_keys_of(key: bytes, operation: int) -> tuple[bytes, bytes]:
    """Return the two keys under which an entry for `operation` may be stored: by its id, and by the id's hash."""
    return _entry_row_key(key, operation), _entry_row_key(key, hash_of_operation(operation))


def read_entries(read: Callable[[bytes], bytes | None], key: bytes, operation: int) -> list[DeduplicationEntry]:
    """The undamaged entries for `operation`, stored under the id or its hash. `read` looks up one META row."""
    found: list[DeduplicationEntry] = []
    for row in row_keys_of(key, operation):
        if document := strip_checksum(read(row) or b""):
            actor, counter, time = _ROW_VALUE_FORMAT.unpack(document)
            found.append((operation, actor, counter, time))
    return found


class DeduplicationStore:
    """One node's deduplication entries. Methods that read may raise `StorageError`."""

    def __init__(self, engine: Engine, commits: CommitQueue) -> None:
        self._engine = engine
        self._commits = commits
        self.on_key_in_doubt: list[Callable[[], None]] = []
        """Called when a key is added to `keys_in_doubt`."""

    def record_replaced(self, key: bytes, old: Record | None, new: Record, is_hint: bool = False) -> None:
        """Queue an entry for each write that `new` lists as replaced and `old` did not. Call this before writing `new`,
        so that both go into one batch."""
        if old is not None and old.siblings == new.siblings:
            return
        self._queue_entries(key, new_entries(old, new))
        if not is_hint and attempts_in_doubt(new):
            self._commits.put_meta(IN_DOUBT_ROW_PREFIX + key, b"1")
            for listener in self.on_key_in_doubt:
                listener()

    def add(self, key: bytes, entries: list[DeduplicationEntry]) -> None:
        self._queue_entries(key, entries)
        self._commits.wait(False, no_waiter, None)

    def _queue_entries(self, key: bytes, entries: list[DeduplicationEntry]) -> None:
        for operation, actor, counter, time in entries:
            self._commits.put_meta(
                _entry_row_key(key, operation), add_checksum(_ROW_VALUE_FORMAT.pack(actor, counter, time))
            )

    def of(self, key: bytes, operation: int) -> list[DeduplicationEntry]:
        """Return the stored entries for the write of `key` with the id `operation`."""
        return read_entries(self._commits.get_meta, key, operation)

    def hide_stale_retries(self, key: bytes, record: Record, last_write_wins: bool) -> Record:
        """Return `record` with its stale retries hidden: those whose write was replaced, according to this node's
        entries."""
        if len(record.siblings) < 2:
            return record
        return with_stale_retries_hidden(record, partial(self.of, key), last_write_wins)

    def keys_in_doubt(self, start: bytes, limit: int) -> list[bytes]:
        self._commits.flush()
        rows = self._engine.scan(Space.META, IN_DOUBT_ROW_PREFIX + start, prefix_end(IN_DOUBT_ROW_PREFIX))
        return [row[len(IN_DOUBT_ROW_PREFIX) :] for row, _ in islice(rows, limit)]

    def clear_in_doubt(self, key: bytes) -> None:
        self._commits.put_meta(IN_DOUBT_ROW_PREFIX + key, None)
        self._commits.wait(False, no_waiter, None)

    def is_empty(self) -> bool:
        return next(iter(self._engine.scan(Space.META, ENTRY_ROW_PREFIX, prefix_end(ENTRY_ROW_PREFIX))), None) is None

    def remove_older(self, time: int, start: bytes, limit: int) -> bytes:
        """Scan `limit` rows from `start`, and remove the entries older than the HLC `time`. Returns the next `start`,
        or b"" at the end."""
        self._commits.flush()
        rows = list(islice(self._engine.scan(Space.META, start, prefix_end(ENTRY_ROW_PREFIX)), limit))
        for row, stored in rows:
            document = strip_checksum(stored)
            if not document or _ROW_VALUE_FORMAT.unpack(document)[2] < time:
                self._commits.put_meta(row, None)
        self._commits.flush()
        return rows[-1][0] + b"\0" if len(rows) == limit else b""
