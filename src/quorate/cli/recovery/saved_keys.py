"""Reads the keys of a backup as clients saw them, and changes their TTLs for a restore."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from quorate.base.keyspace import BATCH_KEY_PREFIX, split_storage_key
from quorate.base.limits import MIB
from quorate.cli.output.plain_values import LARGE_COLLECTION, plain_values
from quorate.data.ttls import BUCKET
from quorate.data.typed.key_states import KeyState, StateBuilder
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.kinds import has_blind_flag, kind_of, with_blind_flag
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.interface.backups.merged_records import StoredRecord
from quorate.metadata.table_names import is_table_bookkeeping
from quorate.server.backups.parts import Backup, second_of_id
from quorate.server.backups.reader import BackupReader, note_gaps
from quorate.values.collections.members import Members, PagedMembers
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.consensus.records import encode_consensus_record, trace_in
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.pages.layout import paged_in
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result, record_of

_COLLECTION_BYTES_SHOWN_MAX: Final = 4 * MIB


def began_ms(backup: Backup) -> int:
    return 1000 * second_of_id(backup.id)


class SavedKey(NamedTuple):
    found: GetResult
    members: Members
    state: KeyState
    has_expired: bool
    """True if the key had a value, whose TTL has run out since."""
    is_traced: bool
    """True if a transaction may have written it together with other keys."""


ABSENT: Final = SavedKey(get_result(None, 0, 0), Members(), KeyState(0, BUCKET, b""), False, False)


def members_of(found: GetResult, pages: PageSet) -> Members:
    collection = found.collection
    if collection is not None and collection.is_paged:
        return PagedMembers(pages, collection)
    return Members(() if collection is None else collection.elements)


def shown_value(found: GetResult, members: Members, is_item: bool) -> Any:
    """Return a key's value as plain JSON, or None if it has none."""
    collection = found.collection
    if collection is not None and collection.is_paged:
        if paged_in(collection.elements[0]).size_bytes > _COLLECTION_BYTES_SHOWN_MAX or not len(members):
            return LARGE_COLLECTION
        found = replace(found, collection=replace(collection, elements=tuple(members.each())))
    return plain_values([(one.value, one.content_type) for one in siblings_of(found)], is_item)


class SavedBucket:
    """Looks up the keys of one bucket in `backup`. `close` adds the damage that it has met to `backup`."""

    def __init__(self, backup: Backup, bucket: bytes, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self.reader = BackupReader(backup, bucket)
        self._backup = backup
        self._bucket = bucket
        self._began_ms = began_ms(backup)

    def close(self) -> None:
        note_gaps(self._backup, self.reader)
        self.reader.close()

    def look_up(self, keys: list[bytes]) -> list[SavedKey]:
        records = self.reader.records_of(self._bucket, keys)
        found = {split_storage_key(stored_key)[2]: self._describe(body) for stored_key, body in records}
        return [found.get(key, ABSENT) for key in keys]

    def scan(self) -> Iterator[tuple[bytes, GetResult]]:
        """Yield the keys that had a value."""
        for stored_key, body in self.reader.records():
            if (found := get_result(decode_record(body), 0, self._began_ms)).found:
                yield split_storage_key(stored_key)[2], found

    def _describe(self, body: bytes) -> SavedKey:
        record = decode_record(body)
        current = get_result(record, 0, self._now_ms())  # Like the cluster, leave out expired fields and siblings.
        found = current if current.found else get_result(record, 0, self._began_ms)
        members, builder = members_of(found, self.reader.page_set), StateBuilder(found)
        for begin in range(0, len(members), members.chunk_members()):
            builder.add(members.slice(begin, begin + members.chunk_members()))
        is_traced = bool(trace_in(body)) or self._bucket in self._backup.untraced
        return SavedKey(found, members, builder.state(), found is not current and found.found, is_traced)


class ExpiredKeys:
    """Finds the keys of `backup` that have expired since, and revives them if `ttl_s` is set."""

    def __init__(self, backup: Backup, ttl_s: int | None, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._began_ms = began_ms(backup)
        self._ttl_s = ttl_s
        self.counts: Counter[bytes] = Counter()
        """The number of expired keys that `handle` has met, by bucket."""

    def handle(self, records: Iterable[StoredRecord]) -> Iterator[StoredRecord]:
        """Yield all `records`, the revived ones with their new TTL."""
        for stored_key, body in records:
            is_revived = self._count_if_expired(stored_key, decode_record(body)) and self._ttl_s is not None
            yield stored_key, self.with_expiry(body, self._now_ms() + 1000 * (self._ttl_s or 0)) if is_revived else body

    def _count_if_expired(self, stored_key: bytes, record: Record) -> bool:
        if has_live_value(record, self._now_ms()) or not has_live_value(record, self._began_ms):
            return False
        _, bucket, key = split_storage_key(stored_key)
        if key.startswith(BATCH_KEY_PREFIX) or is_table_bookkeeping(bucket, key):
            return False
        self.counts[bucket] += 1
        return True

    def with_expiry(self, body: bytes, own_expiry_ms: int) -> bytes:
        """Return a record with the value that `body` had in the backup, and this expiry (`data.ttls`)."""
        found = get_result(decode_record(body), 0, self._began_ms)
        expiry_ms = max(0, own_expiry_ms)
        kind = kind_of(expiry_ms, own_expiry_ms != BUCKET)
        siblings = {
            one.actor: replace(
                one, expiry_ms=expiry_ms, kind=with_blind_flag(kind) if has_blind_flag(one.kind) else kind
            )
            for one in found.siblings
        }
        record: Record | None = Record(found.context.clock, [siblings[actor] for actor in sorted(siblings)])
        if found.collection is not None:
            record = record_of(replace(found, collection=replace(found.collection, expiry_ms=expiry_ms, kind=kind)))
        assert record is not None, "the key had a value"
        return (
            encode_consensus_record(record, NO_BALLOT, trace=trace_in(body))
            if trace_in(body)
            else encode_record(record)
        )
