"""Finds the keys that `restore --key` or `--written-between` must change, by comparing the cluster with the backup.

A key or its tombstone stores only the time of its last write. With a window from 10:00 to 11:00:

    in the backup   in the cluster      action
    yes             written at 10:30    overwrite
    yes             deleted at 10:30    recreate
    no              written at 10:30    delete
    any             written at 11:30    none, even if it was also written at 10:30
    yes             no tombstone        none: `undated`, unless the delete must be older than the window

The plan is a temporary SQLite database, because a bucket's keys may not fit in memory.
"""

from __future__ import annotations

import sqlite3
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, Literal, TypeVar

from quorate.base.keyspace import BATCH_KEY_PREFIX, split_storage_key
from quorate.cli.connections.link import Link
from quorate.cli.output.jobs import local_job
from quorate.cli.recovery.time_window import TimeWindow
from quorate.dynamo.versions.record import decode_record
from quorate.interface.backups.merged_records import StoredRecord
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.versions.contexts import context_of

T = TypeVar("T")
Action = Literal["overwrite", "recreate", "delete", "undated", "gone_later", "in_backup", "keep"]
"""`in_backup`: the backup already has a write from the window. `gone_later`: the tombstone is newer than the window.
With `conflicts=none`, an expired value gets such a tombstone, which loses the time of the value's write."""
_KEYS_PER_REQUEST: Final = 128


def in_batches(items: Iterable[T]) -> Iterator[list[T]]:
    remaining = iter(items)
    while batch := list(islice(remaining, _KEYS_PER_REQUEST)):
        yield batch


class KeyPlan:
    """What to do with each key, by its bucket in the cluster. Raises `sqlite3.Error`. Close it after use."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.execute("CREATE TABLE plan (bucket, key, action, time, PRIMARY KEY (bucket, key)) WITHOUT ROWID")

    def close(self) -> None:
        self._database.close()

    def counts(self, bucket: bytes) -> Counter[Action]:
        query = "SELECT action, count(*) FROM plan WHERE bucket = ? GROUP BY action"
        return Counter(dict(self._database.execute(query, [bucket])))

    def keys(self, bucket: bytes, action: Action) -> Iterator[tuple[bytes, int]]:
        """Yield the keys that have this action, each with the HLC time of its last write."""
        return self._database.execute("SELECT key, time FROM plan WHERE bucket = ? AND action = ?", [bucket, action])

    def action_of(self, bucket: bytes, key: bytes) -> Action | None:
        row = self._database.execute("SELECT action FROM plan WHERE bucket = ? AND key = ?", [bucket, key]).fetchone()
        return row[0] if row else None

    def add_records(self, link: Link, bucket: bytes, records: Iterable[StoredRecord]) -> None:
        """Plan to restore each of `records` that has a value."""
        for key, exists, written in _fetch_times(link, bucket, (key for key, _ in _live_keys(records, b""))):
            self._add(bucket, key, "overwrite" if exists else "recreate", written)

    def add_window(
        self, link: Link, bucket: bytes, prefix: bytes, records: Iterable[StoredRecord], window: TimeWindow
    ) -> None:
        """Plan to restore the keys with this prefix that were last written in `window`."""
        with local_job("compared", "records") as show:
            for count, (key, written) in enumerate(_list_times(link, bucket)):
                if _is_wanted(key, prefix):
                    self._add(bucket, key, "delete" if window.includes(written) else "keep", written)
                if count % _KEYS_PER_REQUEST == 0:
                    show(count, None)

        def unlisted_keys() -> Iterator[bytes]:
            for key, backed_up in _live_keys(records, prefix):
                action = self.action_of(bucket, key)
                if action is None:
                    yield key
                elif action == "delete":
                    self._database.execute(
                        "UPDATE plan SET action = CASE time WHEN ? THEN 'in_backup' ELSE 'overwrite' END "
                        "WHERE bucket = ? AND key = ?",
                        [backed_up, bucket, key],
                    )

        for key, exists, written in _fetch_times(link, bucket, unlisted_keys()):
            if not written:
                self._add(bucket, key, "undated", 0)
            elif window.includes(written):
                self._add(bucket, key, "overwrite" if exists else "recreate", written)
            elif not exists and window.ends_before(written):
                self._add(bucket, key, "gone_later", written)

    def _add(self, bucket: bytes, key: bytes, action: Action, written: int) -> None:
        self._database.execute("REPLACE INTO plan VALUES (?, ?, ?, ?)", [bucket, key, action, written])


def _is_wanted(key: bytes, prefix: bytes) -> bool:
    return key.startswith(prefix) and not key.startswith(BATCH_KEY_PREFIX)


def _live_keys(records: Iterable[StoredRecord], prefix: bytes) -> Iterator[tuple[bytes, int]]:
    for stored_key, body in records:
        key = split_storage_key(stored_key)[2]
        record = decode_record(body)
        if _is_wanted(key, prefix) and has_live_value(record, int(1000 * time.time())):
            yield key, context_of(record).time


def _list_times(link: Link, bucket: bytes) -> Iterator[tuple[bytes, int]]:
    cursor = b""
    while True:
        cursor, rows = link.command("KV.RESTORE", "LIST", bucket, cursor)
        yield from rows
        if not cursor:
            return


def _fetch_times(link: Link, bucket: bytes, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bool, int]]:
    for batch in in_batches(keys):
        for key, (exists, written) in zip(batch, link.command("KV.RESTORE", "TIMES", bucket, *batch), strict=True):
            yield key, bool(exists), written
