"""Extends how records are decoded and merged (`dynamo.versions.values`) to collections and retried writes."""

import msgspec

from quorate.base.steps import Wait
from quorate.dynamo.versions.record import Record
from quorate.dynamo.versions.values import Values
from quorate.replica.arrivals import EMPTY_CLOCK, Arrivals
from quorate.replica.decoded_records import DecodedRecords
from quorate.replica.pages.merges import PageMerges
from quorate.replica.pages.store import PageStore
from quorate.replica.retries.deduplication import has_replaced_list, siblings_in
from quorate.replica.retries.deduplication_store import DeduplicationStore
from quorate.replica.retries.recent_operations import RecentOperations
from quorate.replica.sizes.counters import SizeCounters
from quorate.replica.sizes.meter import NEVER
from quorate.replica.tombstones.due_keys import DueKeys
from quorate.values.collections.conflicts import conflict_if_paged
from quorate.values.consensus.records import may_have_pending
from quorate.values.pages.layout import is_paged, may_be_paged
from quorate.values.plain.second_round import conflict_report
from quorate.values.versions.algebra import resolve_last_write_wins, sync


class NodeValues(Values):
    """Extends the merging of records in two ways. It handles large collections, which are stored outside the record in
    *pages*, and it records the ids of merged writes, so that their retries are recognised."""

    def __init__(
        self,
        pages: PageStore,
        merges: PageMerges,
        deduplication: DeduplicationStore,
        recent: RecentOperations,
        arrivals: Arrivals,
        decoded: DecodedRecords,
        due_keys: DueKeys,
        sizes: SizeCounters,
    ) -> None:
        self._pages = pages
        self._merges = merges
        self._deduplication = deduplication
        self._recent_operations = recent
        self._arrivals = arrivals
        self._decoded_records = decoded
        self._due_keys = due_keys
        self._sizes = sizes

    def decode(self, key: bytes, body: bytes) -> Record:
        return self._decoded_records.decode(key, body)

    def merged(self, key: bytes, left: Record, right: Record) -> Record:
        """Merge two records of `key`, including their pages."""
        return self._merges.synced(key, left, right)

    def resolved(self, record: Record) -> Record:
        """Return `record` with last-write-wins applied to its siblings."""
        return resolve_last_write_wins(record, True)

    def merge_into(self, key: bytes, mine: Record, theirs: Record, last_write_wins: bool) -> Record:
        merged = self._merges.synced(key, mine, theirs) if mine.elements or theirs.elements else sync(mine, theirs)
        if last_write_wins:
            merged = resolve_last_write_wins(merged, True)
        merged = self._deduplication.hide_stale_retries(key, merged, last_write_wins)
        self._deduplication.record_replaced(key, mine, merged)
        return merged

    def conflict(
        self, key: bytes, mine: Record, body: bytes, theirs: Record, merged: Record, flags: int, last_write_wins: bool
    ) -> object | None:
        """Return the local versions that the writer of `theirs` has not seen, and must still overwrite. None if there
        are none. If finding them needs a scan of a large collection, returns a `PagedConflict` so that the caller can
        scan later."""
        known_before = self._arrivals.known_before(key, theirs) if mine.elements else None
        found = conflict_report(flags, theirs, merged, body, last_write_wins, mine, known_before)
        return None if found is None else conflict_if_paged(key, merged, flags, found)

    def note_write(self, key: bytes, old_body: bytes, body: bytes) -> None:
        new = self._sizes.note_write(key, old_body, body)
        if new.expiry_ms != NEVER or not new.is_string or may_have_pending(body):
            self._due_keys.note_write(key, body, new)

    def note_removal(self, key: bytes, body: bytes) -> None:
        self._sizes.note_removal(key, body)

    def may_have_pages(self, body: bytes) -> bool:
        return may_be_paged(body)

    def require(self, key: bytes, record: Record) -> None:
        """Raise `PagesMissing` unless this node stores all pages of `record`."""
        if record.elements and is_paged(record):
            self._pages.require(key, record)

    def require_short_merge(self, key: bytes, record: Record) -> None:
        if record.elements:
            self._merges.require_short_merge(key, record)

    def fetch_pages(self, member: int, key: bytes, body: bytes) -> Wait[bool]:
        return self._merges.fetched(member, key, body)

    def must_decode(self, body: bytes) -> bool:
        return has_replaced_list(siblings_in(body))

    def note_next(self, key: bytes, stored_body: bytes, theirs: Record) -> None:
        """Remember the operation ids in `theirs`, which is the stored record plus one write."""
        self._recent_operations.note_siblings(key, theirs)
        if has_replaced_list(theirs.siblings):
            try:
                old = self._decoded_records.decode(key, stored_body) if stored_body else None
            except msgspec.DecodeError:
                old = None
            self._deduplication.record_replaced(key, old, theirs)

    def note_merging(self, key: bytes, mine: Record | None, theirs: Record) -> None:
        if mine is None:
            self._deduplication.record_replaced(key, None, theirs)
        known = EMPTY_CLOCK if mine is None else mine.clock
        self._recent_operations.note_merged(key, known, theirs)
        self._arrivals.record_arrival(key, known, theirs)

    def note_new(self, key: bytes, record: Record) -> None:
        """Remember the operation ids in a record that repair has copied for a key that was absent here."""
        self._recent_operations.note_merged(key, EMPTY_CLOCK, record)
