"""Reads the records of all parts of a backup as one sorted stream, in which each key appears once.

Versions of a key are merged as they are between replicas. So the parts need not be from the same instant, one part can
replace a damaged one, and the new cluster can have other members and partitions.

Hints are read too, because a write that was acknowledged while its replicas were unreachable may exist nowhere else.

An intent, the pending write of a transaction, is resolved from the record of that transaction's primary key. That is
correct because transactions pause while the nodes copy their stores.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import cache, lru_cache, partial
from itertools import chain
from typing import Final

import msgspec

from quorate.adapters.storage.readable import END, Gap, readable_pairs
from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.jobs import Walk
from quorate.base.keyspace import (
    BATCH_KEY_PREFIX,
    bucket_name,
    bucket_of_storage_key,
    canonical_name,
    prefix_end,
    slot_of_name,
    split_storage_key,
    storage_key,
)
from quorate.base.limits import RESTORE_RECORD_BYTES_MAX
from quorate.base.ports import Space
from quorate.dynamo.store.hint import split_hint_key, unpack_hint
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.interface.backups.merged_records import StoredRecord, merged_records
from quorate.replica.retries.deduplication import with_stale_retries_hidden
from quorate.replica.retries.deduplication_store import ENTRY_ROW_PREFIX, read_entries
from quorate.replica.retries.messages import DeduplicationEntry
from quorate.server.backups.parts import Backup
from quorate.server.backups.selection import EVERYTHING, Selection
from quorate.storage.envelope import unpack
from quorate.values.collections.merge import synced
from quorate.values.consensus.records import may_have_pending, merge_encoded, trace_in
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.intent_types import KeyName
from quorate.values.pages.layout import may_be_paged, roots_in
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_log import PageLog, log_prefix, page_ids_in, split_entry_key
from quorate.values.pages.page_set import PAGE_KEY_PREFIX, PageSet, Rows, children_in, id_of, page_key, rows_in
from quorate.values.transactions.intents import resolve_for_restore
from quorate.values.transactions.traces import ACROSS_BUCKETS, ANY
from quorate.values.versions.algebra import resolve_last_write_wins
from quorate.values.versions.contexts import context_of

log = logging.getLogger("quorate.backup")

_NEVER_WRITTEN: Final = b"\x80"
"""The encoding of an empty clock. A record with that clock has only ever held a transaction's intent."""
_COMMIT_RECORDS_CACHED: Final = 16
GAPS_MAX: Final = 1_000
"""The most unreadable ranges that are tracked for one part. With more, the whole part counts as unreadable."""
BUCKETS_LISTED_MAX: Final = 1_000
_RECORDS_PER_REPORT: Final = 1_000
_KEYS_LISTED_MAX: Final = 20


def _resolve_siblings(body: bytes) -> bytes:
    """Reduce an encoded record to its latest sibling, for a last-write-wins bucket."""
    try:
        record = decode_record(body)
    except msgspec.DecodeError:
        return body  # Pass an undecodable record on unchanged. The code that uses it reports the error.
    return encode_record(resolve_last_write_wins(record)) if len(record.siblings) > 1 else body


def _may_have_deduplication(snapshot: Snapshot) -> bool:
    """True if the part has entries for detecting retried writes, or cannot be read to find out."""
    try:
        return next(iter(snapshot.scan(Space.META, ENTRY_ROW_PREFIX, prefix_end(ENTRY_ROW_PREFIX))), None) is not None
    except StorageError:
        return True


def _hint_as_record(key: bytes, stored: bytes) -> StoredRecord:
    return split_hint_key(key)[1], unpack_hint(key, stored).body


def _open_part(backup: Backup, node: str) -> Snapshot:
    fetch_table = None if backup.fetch_table is None else partial(backup.fetch_table, node)
    return Snapshot(backup.store_of(node), damaged=True, fetch_table=fetch_table)


class BackupReader:
    """The records of `backup`, or of some `buckets` in it. Raises `StorageError`. Close it after use."""

    def __init__(self, backup: Backup, *buckets: bytes) -> None:
        self._ring = backup.newest.cluster().ring
        self.partitions = self._ring.partitions
        self.damaged = 0
        """The number of records and blocks that could not be read."""
        self.gaps: dict[str, list[Gap]] = {node: [] for node in backup.readable}
        self._bucket_epochs = backup.newest.cluster().bucket_epochs
        self._buckets = [self._bucket_epochs.live(bucket) for bucket in buckets if bucket]
        self._newest_bucket_table = backup.newest.cluster().read_table()
        self._bucket_tables = [part.cluster().read_table() for part in backup.readable.values()]
        self._snapshots = {node: _open_part(backup, node) for node in backup.readable}
        self._stored_pages = BackupPages(self._snapshots.values())
        self._deduplicating_snapshots = [one for one in self._snapshots.values() if _may_have_deduplication(one)]
        self._pages = PageSet()
        """The pages of the key that is being read, including those that merges and intents have created."""

    def records(self) -> Iterator[StoredRecord]:
        """Yield the storage key and record of each key, skipping buckets that were deleted or replaced. The storage key
        has the bucket's name without its epoch."""
        return self._merge_parts(self._scan_part)

    def records_of(self, bucket: bytes, keys: Iterable[bytes]) -> Iterator[StoredRecord]:
        """Like `records`, for a few distinct keys. They come in the order of their storage keys."""
        stored = self._bucket_epochs.live(bucket)
        return self._merge_parts(partial(self._look_up, sorted(self._storage_key_of((stored, key)) for key in keys)))

    def _merge_parts(
        self, read: Callable[[str, Space, bytes], Iterable[tuple[bytes, bytes]]]
    ) -> Iterator[StoredRecord]:
        resolves = cache(self._is_last_write_wins)
        body_of = lru_cache(_COMMIT_RECORDS_CACHED)(self._body_of)
        streams = []
        for node in self._snapshots:
            for space, start in [(Space.DATA, b""), *[(Space.HINTS, one) for one in self._hinted_replicas(node)]]:
                streams.append(self._intact_records(node, space, read(node, space, start)))
        prefix = named = b""
        is_live = shows_one = False
        for key, body in merged_records(streams, self._is_consensus_key, self._merge_records):
            if not (prefix and key.startswith(prefix)):
                partition, stored, _ = split_storage_key(key)
                prefix, named = storage_key(partition, stored, b""), storage_key(partition, bucket_name(stored), b"")
                is_live, shows_one = self._bucket_epochs.is_live(stored), resolves(bucket_name(stored))
            if not is_live:
                continue
            if may_have_pending(body) or may_be_paged(body):
                try:
                    body = resolve_for_restore(key, body, body_of, self._pages_of(key))  # noqa: PLW2901
                    deque(self.pages(body), maxlen=0)
                except PagesMissing:
                    self._note_lost_page(key)
                    continue
            if self._deduplicating_snapshots:
                body = self._without_duplicate_retries(key, body, shows_one)  # noqa: PLW2901
            if not body.startswith(_NEVER_WRITTEN, 1):
                yield (
                    key if named == prefix else named + key[len(prefix) :],
                    _resolve_siblings(body) if shows_one else body,
                )

    def bucket_names(self) -> set[bytes]:
        """Return the buckets that have records. This reads only the first of each in each partition."""
        found: set[bytes] = set()
        for node, snapshot in self._snapshots.items():
            note = partial(self._record_gap, node)
            for space, prefix in [(Space.DATA, b""), *[(Space.HINTS, one) for one in self._hinted_replicas(node)]]:
                start = prefix
                while first := next(readable_pairs(snapshot, space, start, prefix + PAGE_KEY_PREFIX, note), None):
                    partition, stored, _ = split_storage_key(first[0][len(prefix) :])
                    found.add(stored)
                    start = prefix + prefix_end(storage_key(partition, stored, b""))
        return {bucket_name(stored) for stored in found if self._bucket_epochs.is_live(stored)}

    def pages(self, body: bytes) -> Iterator[bytes]:
        """Yield the encoded pages of the record that `records` has just yielded, children first."""
        return self._stored_pages.pages_under(self._pages, roots_in(body))

    def find_page(self, key: bytes, page: bytes) -> bytes | None:
        """Return an encoded page of the collection with this storage key, if any part has it."""
        return self._stored_pages.find_page(key, page)

    @property
    def page_set(self) -> PageSet:
        """The pages of the large collection that `records` has just yielded."""
        return self._pages

    def _without_duplicate_retries(self, key: bytes, body: bytes, shows_one: bool) -> bytes:
        """Hide siblings that are duplicates of a retried write.

        Merging parts from both sides of a network partition can bring two attempts of one write together.
        """
        try:
            record = decode_record(body)
        except msgspec.DecodeError:
            return body  # Pass an undecodable record on unchanged. The code that uses it reports the error.
        shown = with_stale_retries_hidden(record, partial(self._deduplication_entries, key), shows_one)
        return body if shown is record else encode_record(shown)

    def _deduplication_entries(self, key: bytes, operation: int) -> list[DeduplicationEntry]:
        found: list[DeduplicationEntry] = []
        for snapshot in self._deduplicating_snapshots:
            # Skip a damaged part, because the other parts have the same entries for detecting retries.
            with suppress(StorageError):
                found += read_entries(partial(snapshot.get, Space.META), key, operation)
        return found

    def _pages_of(self, key: bytes) -> PageSet:
        if self._pages.key != key:
            self._pages = self._stored_pages.of(key)
        return self._pages

    def _merge_records(self, key: bytes, left: Record, right: Record) -> Record:
        try:
            return synced(self._pages_of(key), left, right)
        except PagesMissing:
            self._note_lost_page(key)
            return max(left, right, key=lambda record: context_of(record).time)

    def _note_lost_page(self, key: bytes) -> None:
        log.warning("a page of the collection under %r is damaged in every part", key)
        for node in self._snapshots:
            self._record_gap(node, Gap(Space.DATA, key, key + b"\0"))

    def _storage_key_of(self, name: KeyName) -> bytes:
        return storage_key(self._ring.partition_of_slot(slot_of_name(canonical_name(*name))), *name)

    def _body_of(self, name: KeyName) -> bytes | None:
        """Return the merged record of one key in any `conflicts=none` bucket, to look up a transaction's commit
        record."""
        key = self._storage_key_of(name)
        bodies = []
        for snapshot in self._snapshots.values():
            with suppress(DamagedRecord):  # Skip a damaged copy. It is counted when the scan reaches its key.
                if (stored := snapshot.get(Space.DATA, key)) is not None:
                    bodies.append(unpack(key, stored)[2])
        return merge_encoded(bodies, lambda left, right: left) if bodies else None

    def _is_consensus_key(self, key: bytes) -> bool:
        """True if the storage key belongs to a `conflicts=none` bucket."""
        return self._newest_bucket_table.properties(bucket_name(bucket_of_storage_key(key))).uses_consensus

    def _is_last_write_wins(self, bucket: bytes) -> bool:
        """True if `bucket` showed only the latest write, so that older concurrent values must not return as
        siblings."""
        return all(table.properties(bucket).conflicts != "siblings" for table in self._bucket_tables)

    def close(self) -> None:
        for snapshot in self._snapshots.values():
            snapshot.close()

    def _hinted_replicas(self, node: str) -> Iterator[bytes]:
        """Yield the key prefix of each replica for which the part of `node` holds hints."""
        snapshot, start = self._snapshots[node], b"\0\0"
        while first := next(readable_pairs(snapshot, Space.HINTS, start, END, partial(self._record_gap, node)), None):
            yield first[0][:2]
            start = prefix_end(first[0][:2])

    def _scan_part(self, node: str, space: Space, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        snapshot, note = self._snapshots[node], partial(self._record_gap, node)
        ranges = self._key_ranges()
        return chain.from_iterable(
            readable_pairs(snapshot, space, prefix + one, prefix + end, note) for one, end in ranges
        )

    def _look_up(self, keys: list[bytes], node: str, space: Space, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        for key in [prefix + one for one in keys]:
            try:
                if (stored := self._snapshots[node].get(space, key)) is not None:
                    yield key, stored
            except DamagedRecord:
                self._record_gap(node, Gap(space, key, key + b"\0"))

    def _intact_records(self, node: str, space: Space, pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[StoredRecord]:
        """Yield the intact records among the `pairs` from the part of `node`, and record the others as gaps."""
        has_hints = space == Space.HINTS
        for key, stored in pairs:
            try:
                yield _hint_as_record(key, stored) if has_hints else (key, unpack(key, stored)[2])
            except DamagedRecord as error:
                self._record_gap(node, Gap(space, key, key + b"\0"))
                log.warning("%s", error)

    def _record_gap(self, node: str, gap: Gap) -> None:
        self.damaged += 1
        gaps = self.gaps[node]
        gaps.append(gap)
        if len(gaps) > GAPS_MAX:
            gaps[:] = [Gap(Space.DATA, b"", END)]

    def _key_ranges(self) -> Iterator[tuple[bytes, bytes]]:
        if not self._buckets:
            yield b"", PAGE_KEY_PREFIX
        else:
            for partition in range(self.partitions):
                for begin in sorted(storage_key(partition, bucket, b"") for bucket in self._buckets):
                    yield begin, prefix_end(begin)


def _read_page_log(snapshot: Snapshot, key: bytes) -> PageLog:
    """Return the log of changes to the pages of the collection `key` in one part, as far as that log is readable."""
    log, prefix = PageLog(), log_prefix(key)
    with suppress(StorageError):
        for stored_key, entry in snapshot.scan(Space.DATA, prefix, prefix_end(prefix)):
            log.add(split_entry_key(stored_key)[1], entry, page_ids_in(entry))
    return log


def page_set_of(key: bytes, find_page: Callable[[bytes, bytes], bytes | None]) -> PageSet:
    """Return the pages of the collection `key`. `find_page` takes that key and a page's id."""

    def rows(page: bytes) -> Rows | None:
        encoded = find_page(key, page)
        return None if encoded is None else rows_in(encoded)

    return PageSet(key, rows)


class BackupPages:
    """Looks up the pages of large collections. Pages are immutable, so any part's intact copy will do."""

    def __init__(self, snapshots: Iterable[Snapshot]) -> None:
        self._snapshots = list(snapshots)
        self._logs: tuple[bytes, list[PageLog]] = (b"", [])
        """The key of the last collection looked up, and its page log in each part. Some pages exist only there."""

    def of(self, key: bytes) -> PageSet:
        """Return a `PageSet` that loads the pages of the collection `key` from the backup."""
        return page_set_of(key, self.find_page)

    def find_page(self, key: bytes, page: bytes) -> bytes | None:
        return self._find_stored_page(key, page) or self._logged_page(key, page)

    def _logged_page(self, key: bytes, page: bytes) -> bytes | None:
        if self._logs[0] != key:
            self._logs = (key, [_read_page_log(snapshot, key) for snapshot in self._snapshots])
        for log in self._logs[1]:
            if page in log.pages and (encoded := log.built(page, partial(self._find_stored_page, key))):
                return encoded
        return None

    def _find_stored_page(self, key: bytes, page: bytes) -> bytes | None:
        for place, snapshot in enumerate(self._snapshots):
            with suppress(StorageError):
                encoded = snapshot.get(Space.DATA, page_key(key, page))
                if encoded is not None and id_of(encoded) == page:
                    # Try this part first next time, because it probably has the next page too.
                    self._snapshots.insert(0, self._snapshots.pop(place))
                    return encoded
        return None

    def pages_under(self, pages: PageSet, roots: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the encoded pages of the trees under `roots`, children first. Raises `PagesMissing`."""
        for root in roots:
            encoded = pages.made[root].encoded if root in pages.made else self.find_page(pages.key, root)
            if encoded is None:
                raise PagesMissing(pages, [root])
            yield from self.pages_under(pages, children_in(encoded))
            yield encoded


def _make_trace_lookup(backup: Backup) -> Callable[[bytes], int]:
    """Return a function that maps a bucket's name to `ANY` if transactions may have written its records without
    flagging them, and otherwise to 0."""
    notes = [part.noted_traces() for part in backup.readable.values()]
    epochs = backup.newest.cluster().bucket_epochs
    all_before = max(one.all_before for one in notes)
    noted = {bucket for one in notes for bucket, trace in one.buckets.items() if trace == ANY}
    return lambda name: ANY if epochs.entry(name).live < all_before or epochs.live(name) in noted else 0


def _buckets_sharing_transactions(backup: Backup, reader: BackupReader) -> set[bytes]:
    """Return the buckets that may have shared transactions, from the nodes' notes instead of their records."""
    metadata = backup.newest.cluster()
    notes = [part.noted_traces() for part in backup.readable.values()]
    noted = {stored for one in notes for stored, trace in one.buckets.items() if trace & ACROSS_BUCKETS}
    found = {bucket_name(stored) for stored in noted if metadata.bucket_epochs.is_live(stored)}
    if any(one.all_before for one in notes):
        found.update(filter(_make_trace_lookup(backup), reader.bucket_names()))
    table = metadata.read_table()
    return {name for name in found if table.properties(name).uses_consensus}


def read_records(
    backup: Backup,
    on_progress: Callable[[int, int | None], None] = lambda done, total: None,
    selection: Selection = EVERYTHING,
    now_ms: int = 0,
) -> None:
    """Read the selected records, and store their statistics and gaps in `backup`. Raises `StorageError`.

    The checksums in `part.json` show only that the files are as the node copied them, not that they were intact then.
    Keys that have expired by `now_ms` are not counted.
    """
    for node in list(backup.readable):
        try:
            _open_part(backup, node).close()
        except DamagedRecord as error:
            backup.exclude(node, backup.problems.get(node) or f"its store cannot be opened: {error.__cause__}")
    if not backup.readable:
        return
    buckets = list(selection.patterns)
    gaps: dict[str, list[Gap]] = {}
    if selection.has_wildcards:
        with closing(BackupReader(backup)) as reader:
            buckets = selection.among(reader.bucket_names())[:BUCKETS_LISTED_MAX] or buckets
        gaps = reader.gaps  # A matching bucket may be hidden in them.
    with closing(BackupReader(backup, *buckets)) as reader:
        if selection.reads_by_key:
            _note_buckets(backup, reader, selection)
        else:
            _count_records(backup, reader, on_progress, now_ms)
        if buckets and any(trace & ACROSS_BUCKETS for trace in backup.traces.values()):
            backup.unselected_sharing = _buckets_sharing_transactions(backup, reader) - set(buckets)
    backup.gaps = gaps
    note_gaps(backup, reader)


def note_gaps(backup: Backup, reader: BackupReader) -> None:
    """Add the ranges that `reader` could not read to those of `backup`."""
    known = backup.gaps or {}
    backup.gaps = {node: list(dict.fromkeys(known.get(node, []) + found)) for node, found in reader.gaps.items()}
    for node, found in backup.gaps.items():
        if found:
            backup.problems.setdefault(node, f"its store is damaged: {len(found)} ranges of keys are unreadable")


def _note_buckets(backup: Backup, reader: BackupReader, selection: Selection) -> None:
    """Store in `backup` what is known about the selected buckets without reading their records."""
    table, epochs = backup.newest.cluster().read_table(), backup.newest.cluster().bucket_epochs
    all_before = max(part.noted_traces().all_before for part in backup.readable.values())
    names = reader.bucket_names()
    buckets = selection.among(names) if selection.patterns else sorted(names)
    backup.buckets = set(buckets[:BUCKETS_LISTED_MAX])
    backup.traces = dict.fromkeys(sorted(_buckets_sharing_transactions(backup, reader) & backup.buckets), ANY)
    backup.untraced = {
        one for one in buckets if epochs.entry(one).live < all_before and table.properties(one).uses_consensus
    }


def _count_records(
    backup: Backup, reader: BackupReader, on_progress: Callable[[int, int | None], None], now_ms: int
) -> None:
    reached = -1
    walk = Walk()
    table = backup.newest.cluster().read_table()
    trace_of = lru_cache(BUCKETS_LISTED_MAX)(_make_trace_lookup(backup))
    for key, body in reader.records():
        partition, bucket, name = split_storage_key(key)
        try:
            record = decode_record(body)
        except msgspec.DecodeError as error:
            raise DamagedRecord(f"{backup.title} has an unreadable record under {key!r}: {error}") from error
        backup.records += 1
        if len(body) > RESTORE_RECORD_BYTES_MAX and len(backup.too_large) < _KEYS_LISTED_MAX:
            backup.too_large.append(bucket + b":" + name)
        if len(backup.buckets) < BUCKETS_LISTED_MAX:
            backup.buckets.add(bucket)
        if bucket in backup.buckets and has_live_value(record, now_ms) and not name.startswith(BATCH_KEY_PREFIX):
            backup.keys_by_bucket[bucket] = backup.keys_by_bucket.get(bucket, 0) + 1
        trace = trace_in(body) | trace_of(bucket)
        if trace & ~backup.traces.get(bucket, 0) and table.properties(bucket).uses_consensus:
            backup.traces[bucket] = backup.traces.get(bucket, 0) | trace
        if partition != reached or walk.records % _RECORDS_PER_REPORT == 0:
            reached = partition
            on_progress(walk.records, walk.estimate_total(reader.partitions - partition))
        walk.records += 1
    on_progress(walk.records, walk.records)
    backup.untraced = set(filter(trace_of, backup.traces))
