"""Finds the keys that `restore --key` or `--written-between` must change, by comparing the cluster with the backup.

A key or its tombstone stores only the time of its last write. With a window from 10:00 to 11:00:

    in the backup   in the cluster      action
    yes             written at 10:30    overwrite
    yes             deleted at 10:30    recreate
    no              written at 10:30    delete
    any             written at 11:30    none, even if it was also written at 10:30
    yes             no tombstone        none: `undated`, unless the delete must be older than the window
    yes             only another TTL    none: `other_ttl`, unless `with_ttls` is set

The last case is a string in an always-writable bucket, whose TTL changes without a write, and so without a time.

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
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import decode_record
from quorate.interface.backups.merged_records import StoredRecord
from quorate.interface.calls.restores import ListTimes, ReadTimes
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.plain.results import got

T = TypeVar("T")
Action = Literal["overwrite", "recreate", "delete", "undated", "gone_later", "in_backup", "other_ttl", "keep"]
"""`in_backup`: the backup already has a write from the window. `gone_later`: the tombstone is newer than the window.
With `conflicts=none`, an expired value gets such a tombstone, which loses the time of the value's write."""
_KEYS_PER_REQUEST: Final = 128


def in_batches(items: Iterable[T]) -> Iterator[list[T]]:
    remaining = iter(items)
    while batch := list(islice(remaining, _KEYS_PER_REQUEST)):
        yield batch


class KeyPlan:
    """What to do with each key, by its bucket in the cluster. Raises `sqlite3.Error`. Close it after use."""

    def __init__(self, with_ttls: bool) -> None:
        self._with_ttls = with_ttls
        self._database = sqlite3.connect("")
        self._database.execute(
            "CREATE TABLE plan (bucket, key, action, time, expiry, PRIMARY KEY (bucket, key)) WITHOUT ROWID"
        )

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
        for key, exists, written in fetch_times(link, bucket, (key for key, _ in live_keys(records, b""))):
            self._add(bucket, key, "overwrite" if exists else "recreate", written)

    def add_window(
        self, link: Link, bucket: bytes, prefix: bytes, records: Iterable[StoredRecord], window: TimeWindow
    ) -> None:
        """Plan to restore the keys with this prefix that were last written in `window`."""
        with local_job("compared", "records") as show:
            for count, (key, written, expiry_ms) in enumerate(_list_times(link, bucket)):
                if _is_wanted(key, prefix):
                    self._add(bucket, key, "delete" if window.includes(written) else "keep", written, expiry_ms)
                if count % _KEYS_PER_REQUEST == 0:
                    show(count, None)

        def unlisted_keys() -> Iterator[tuple[bytes, int]]:
            query = "SELECT time, expiry FROM plan WHERE bucket = ? AND key = ?"
            for key, old in live_keys(records, prefix):
                listed = self._database.execute(query, [bucket, key]).fetchone()
                if listed is None:
                    yield key, old.context.time
                    continue
                written, expiry_ms = listed
                is_same_write = written == old.context.time
                if is_same_write and expiry_ms != old.own_expiry_ms:
                    self._add(bucket, key, "overwrite" if self._with_ttls else "other_ttl", written)
                elif window.includes(written):
                    self._add(bucket, key, "in_backup" if is_same_write else "overwrite", written)

        for backed_up in map(dict, in_batches(unlisted_keys())):
            for key, exists, written in fetch_times(link, bucket, backed_up):
                if not written:
                    self._add(bucket, key, "undated", 0)
                elif window.includes(written):
                    self._add(bucket, key, "overwrite" if exists else "recreate", written)
                elif not exists and written <= backed_up[key] + 1:
                    # It has expired early, or was evicted. Such a tombstone is dated one tick after its value.
                    self._add(bucket, key, "recreate" if self._with_ttls else "other_ttl", written)
                elif not exists and window.ends_before(written):
                    self._add(bucket, key, "gone_later", written)

    def _add(self, bucket: bytes, key: bytes, action: Action, written: int, expiry_ms: int = 0) -> None:
        self._database.execute("REPLACE INTO plan VALUES (?, ?, ?, ?, ?)", [bucket, key, action, written, expiry_ms])


def _is_wanted(key: bytes, prefix: bytes) -> bool:
    return key.startswith(prefix) and not key.startswith(BATCH_KEY_PREFIX)


def live_keys(records: Iterable[StoredRecord], prefix: bytes) -> Iterator[tuple[bytes, GetResult]]:
    for stored_key, body in records:
        key = split_storage_key(stored_key)[2]
        record = decode_record(body)
        now_ms = int(1000 * time.time())
        if _is_wanted(key, prefix) and has_live_value(record, now_ms):
            yield key, got(record, 0, now_ms)


def _list_times(link: Link, bucket: bytes) -> Iterator[tuple[bytes, int, int]]:
    cursor = b""
    while True:
        cursor, rows = link.call(ListTimes(bucket, cursor))
        yield from rows
        if not cursor:
            return


def fetch_times(link: Link, bucket: bytes, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bool, int]]:
    for batch in in_batches(keys):
        times = link.call(ReadTimes(bucket, list(batch)))
        for key, (exists, written) in zip(batch, times, strict=True):
            yield key, bool(exists), written
