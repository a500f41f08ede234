"""Sends the records of a backup to the cluster in batches, and counts the outcomes."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from operator import add
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import astuple

from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name, slot_of_name, split_name, split_storage_key
from quorate.base.limits import (
    REQUEST_TIMEOUT_MAX_MS,
    RESTORE_BATCH_BYTES_MAX,
    RESTORE_BATCH_RECORDS_MAX,
    RESTORE_RECORD_BYTES_MAX,
)
from quorate.base.plain_text import printable
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.link import Cluster
from quorate.cli.import_export.bulk_client import ClusterAccess
from quorate.cli.output.tables import show_message
from quorate.cli.recovery.restore_checks import NAMES_SHOWN_MAX, mark_as_transactional
from quorate.cli.recovery.restore_progress import restore_progress
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.data.tables.table import DESCRIPTION_KEY
from quorate.interface.backups.merged_records import StoredRecord
from quorate.interface.calls.restores import MergeRecords, RestoredKeys, StageRecords
from quorate.interface.merged_backups import Source
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BackupReader
from quorate.values.pages.layout import roots_in

_CONCURRENT_BATCHES: Final = 8
"""The number of batches that are in flight at the same time."""
_OPEN_BATCHES_MAX: Final = 64
"""Each staged bucket fills a batch of its own, so this bounds the memory."""


_Target = int | Source
"""The id of a staged epoch, or the source of a merge."""


class Route(NamedTuple):
    """Where and how a record is loaded."""

    bucket: bytes
    target: _Target
    must_be_whole: bool = False
    """True if the bucket has had transactions, so that each key must get the backup's value."""


def staged_route(bucket: bytes, staged: int) -> Route:
    return Route(bucket, staged)


class RecordLoader:
    """Loads records from `reader`. `route_of` is called with the bucket of each, and returns None to skip it."""

    def __init__(self, backup: Backup, reader: BackupReader, route_of: Callable[[bytes], Route | None]) -> None:
        self._backup = backup
        self._route_of = route_of
        self.skipped = 0
        self.reader = reader
        self.count = 0
        """The number of records that the cluster has stored."""
        self.totals = RestoredKeys(0)
        self.displaced = 0
        """The number of keys in transactional buckets that kept the cluster's value instead of the backup's."""
        self.too_large = 0
        self.tables: list[bytes] = []
        """The loaded buckets that may hold a DynamoDB table."""
        self._retry_window = RetryWindow()

    def check_sizes(self) -> None:
        """Raise `CallerError` if records were too large."""
        if self.too_large:
            raise CallerError(
                f"{self.too_large} records are too large to be restored, so nothing was replaced. Add --incomplete "
                "to skip them, or choose another backup with --id. `quorate backup list` shows the ids"
            )

    async def run(
        self, cluster: Cluster, records: Iterable[StoredRecord], total: int, region: str | None = None
    ) -> None:
        """Send the `total` records to the cluster. Raises `Unavailable` if the cluster stays unavailable."""
        batches = self._batches(records)
        with restore_progress(self._backup, total, cluster) as show:

            async def work() -> None:
                for commands, count, must_be_whole in batches:
                    for command, bucket in commands:
                        send = partial(access.calls.execute, command, bucket, REQUEST_TIMEOUT_MAX_MS)
                        keys = msgspec.json.decode(await self._retry_window.call(send), type=RestoredKeys)
                        self.totals = RestoredKeys(*map(add, astuple(self.totals), astuple(keys), strict=False))
                        self.displaced += keys.written_since if must_be_whole else 0
                    self.count += count
                    show(self.count + self.too_large + self.skipped)

            async with ClusterAccess(*cluster, self._retry_window.attempt_ms, region) as access:
                await asyncio.gather(*(work() for _ in range(_CONCURRENT_BATCHES)))

    def _batches(self, records: Iterable[StoredRecord]) -> Iterator[tuple[Iterable[tuple[Command, bytes]], int, bool]]:
        """Yield each batch: its commands with their buckets, its number of records, and whether its bucket is
        transactional."""
        batches: dict[tuple[_Target, bool], _Batch] = {}
        for stored_key, stored in records:
            _, bucket, key = split_storage_key(stored_key)
            if (route := self._route_of(bucket)) is None:
                self.skipped += 1
                continue
            _, target, whole = route
            name = canonical_name(route.bucket, key)
            body = mark_as_transactional(stored) if bucket in self._backup.untraced else stored
            if key == DESCRIPTION_KEY:
                self.tables.append(route.bucket)
            if len(body) > RESTORE_RECORD_BYTES_MAX:
                self.too_large += 1
                if self.too_large <= NAMES_SHOWN_MAX:
                    show_message(f"key {printable(name)} is too large to be restored: {len(body)} bytes", err=True)
            elif roots_in(body):
                yield _paged_record_commands(target, name, self.reader.pages(body), body), 1, whole
            else:
                if (target, whole) not in batches and len(batches) == _OPEN_BATCHES_MAX:
                    oldest = next(iter(batches))
                    batch = batches.pop(oldest)
                    yield [batch.command()], batch.count, oldest[1]
                batch = batches.get((target, whole)) or _Batch(target)
                if not batch.has_room(body):
                    yield [batch.command()], batch.count, whole
                    batch = _Batch(target)
                batch.add(name, body)
                batches[target, whole] = batch
        yield from (([batch.command()], batch.count, whole) for (_, whole), batch in batches.items())


class _Batch:
    """Collects the records or pages for one KV.RESTORE command."""

    def __init__(self, target: _Target) -> None:
        self._target = target
        self.count = 0
        self._records: list[tuple[bytes, bytes]] = []
        self._size_bytes = 0

    def has_room(self, body: bytes) -> bool:
        fits = self._size_bytes + len(body) <= RESTORE_BATCH_BYTES_MAX and self.count < RESTORE_BATCH_RECORDS_MAX
        return fits or not self.count

    def add(self, name: bytes, body: bytes) -> None:
        self._records.append((name, body))
        self._size_bytes += len(body)
        self.count += 1

    def command(self, safety: Safety = Safety.READ) -> tuple[Command, bytes]:
        """Return the command and its bucket. The command goes to a replica of its first key, since most keys in the
        batch have the same replicas."""
        target, records = self._target, self._records
        call = MergeRecords(target, records) if isinstance(target, Source) else StageRecords(target, records)
        first, payload = self._records[0][0], encode(*call.words())
        return Command("KV.RESTORE", payload, bytes, safety, slot_of_name(first)), split_name(first)[0]


def _paged_record_commands(
    target: _Target, name: bytes, pages: Iterator[bytes], body: bytes
) -> Iterator[tuple[Command, bytes]]:
    """Yield the commands that send a large collection's pages and then its record.

    One node must receive all of them, and `Safety.ONCE` routes each to the key's first replica.
    """
    batch = _Batch(target)
    for encoded in chain(pages, [body]):
        if not batch.has_room(encoded):
            yield batch.command(Safety.ONCE)
            batch = _Batch(target)
        batch.add(name, encoded)
    yield batch.command(Safety.ONCE)
