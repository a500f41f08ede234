"""Collects what a history has about one key: its records, the pages of its large collections, and the rings.

The nodes are read one after the other, into a temporary database that then sorts their rows by time. So the memory
depends on neither the history's length nor the number of nodes. Tails are skipped: they may hold writes that were never
decided, and the replicas apply the others a moment later.
"""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.base.ports import Space
from quorate.dynamo.store.hint import split_hint_key, unpack_hint
from quorate.interface.backups.history import Segment
from quorate.interface.backups.merged_records import StoredRecord
from quorate.metadata.contents import ClusterMetadata
from quorate.replica.history.net_changes import Step
from quorate.replica.history.rows import RING_KEY, RingRow
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.moments import Catalog
from quorate.server.backups.history.segment_reader import SegmentReader
from quorate.server.backups.parts import decode_metadata
from quorate.server.backups.reader import page_set_of
from quorate.storage.envelope import unpack
from quorate.values.intent_types import KeyName
from quorate.values.pages.page_log import LOG_KEY_PREFIX, pages_in, split_entry_key
from quorate.values.pages.page_set import ID_BYTES, PAGE_KEY_PREFIX, PageSet

TABLES: Final = (
    "records (second, storage_key, body, PRIMARY KEY (second, storage_key, body))",
    "rings (second PRIMARY KEY, version, body)",
    "pages (id PRIMARY KEY, body)",
)
"""The tables that `KeyRows` needs."""
_PAGE_HEAD_BYTES: Final = len(PAGE_KEY_PREFIX) + 2


class Second(NamedTuple):
    second: int
    records: list[StoredRecord]
    metadata: ClusterMetadata | None
    """The newest ring that a node has archived in this second, if any."""


class KeyRows:
    """The rows of the key `name`, in `database`. `find_base_page` takes a storage key and a page's id."""

    def __init__(
        self, name: KeyName, database: sqlite3.Connection, find_base_page: Callable[[bytes, bytes], bytes | None]
    ) -> None:
        self._name = name
        self._database = database
        self._find_base_page = find_base_page
        self._pages = PageSet()
        self.problems: list[str] = []

    def read(
        self,
        catalog: Catalog,
        segments: dict[str, list[Segment]],
        keys: Sequence[BackupKey],
        scratch: Path,
        on_segment: Callable[[], None],
    ) -> None:
        """Read these segments of each node. A damaged one is removed from `catalog`, and added to `problems`."""
        for folder, found in segments.items():
            with closing(SegmentReader(catalog.files, folder, keys, scratch, found)) as reader:
                for segment in found:
                    on_segment()
                    try:
                        for step in reader.steps(segment):
                            self._add_step(step)
                    except DamagedRecord as error:
                        self.problems.append(f"{folder}: {error}")
                        catalog.segments[folder].remove(segment)

    def seconds(self) -> Iterator[Second]:
        """Yield the seconds in which a node has stored the key or a ring, the earliest first."""
        select = self._database.execute
        for (second,) in select("SELECT second FROM records UNION SELECT second FROM rings ORDER BY 1"):
            records = select("SELECT storage_key, body FROM records WHERE second = ?", (second,)).fetchall()
            ring = select("SELECT body FROM rings WHERE second = ?", (second,)).fetchone()
            yield Second(second, records, ring and decode_metadata(ring[0].hex()))

    def pages_of(self, storage_key: bytes) -> PageSet:
        """Return the pages of the key's collections. It keeps those that were made in the previous set."""
        self.keep_pages(self._pages)
        self._pages = page_set_of(storage_key, self._find_page)
        return self._pages

    def keep_pages(self, pages: PageSet) -> None:
        """Store the pages that a merge has made in `pages`."""
        for page, made in pages.made.items():
            self._add_page(page, made.encoded)

    def _add_step(self, step: Step) -> None:
        key = self._name[1]
        for row, stored in step.rows[Space.DATA].items():
            if stored is not None and key in row:
                self._add_data_row(step.second, row, stored)
        for row, stored in step.rows[Space.HINTS].items():
            if stored is not None and row.endswith(key) and self._is_own(storage_key := split_hint_key(row)[1]):
                self._add_record(step.second, storage_key, unpack_hint(row, stored).body)
        if ring := step.rows[Space.META].get(RING_KEY):
            self._add_ring(step.second, msgspec.msgpack.decode(ring, type=RingRow).metadata)

    def _add_data_row(self, second: int, row: bytes, stored: bytes) -> None:
        if row.startswith(LOG_KEY_PREFIX):
            if self._is_own(storage_key := split_entry_key(row)[0]):
                for page, encoded in pages_in(stored, partial(self._find_page, storage_key)).items():
                    self._add_page(page, encoded)
        elif row.startswith(PAGE_KEY_PREFIX):
            if self._is_own(row[_PAGE_HEAD_BYTES:-ID_BYTES]):
                self._add_page(row[-ID_BYTES:], stored)
        elif self._is_own(row):
            self._add_record(second, row, unpack(row, stored)[2])

    def _is_own(self, storage_key: bytes) -> bool:
        """True for the key, in any epoch of its bucket."""
        _, bucket, key = split_storage_key(storage_key)
        return (bucket_name(bucket), key) == self._name

    def _add_record(self, second: int, storage_key: bytes, body: bytes) -> None:
        self._database.execute("INSERT OR IGNORE INTO records VALUES (?, ?, ?)", (second, storage_key, body))

    def _add_page(self, page: bytes, encoded: bytes) -> None:
        self._database.execute("INSERT OR IGNORE INTO pages VALUES (?, ?)", (page, encoded))

    def _add_ring(self, second: int, body: bytes) -> None:
        self._database.execute(
            "INSERT INTO rings VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET version = excluded.version, "
            "body = excluded.body WHERE excluded.version > version",
            (second, decode_metadata(body.hex()).ring.version, body),
        )

    def _find_page(self, storage_key: bytes, page: bytes) -> bytes | None:
        found = self._database.execute("SELECT body FROM pages WHERE id = ?", (page,)).fetchone()
        return self._find_base_page(storage_key, page) if found is None else bytes(found[0])
