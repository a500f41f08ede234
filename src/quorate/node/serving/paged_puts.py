"""A put of a whole value on a record that may be paged (`core.pages.puts`)."""

from __future__ import annotations

from quorate.core.causality.actor import ACTOR_MAX
from quorate.core.pages.excerpts import paged_if_large
from quorate.core.pages.layout import fanout_of, is_paged
from quorate.core.pages.page_set import PageSet
from quorate.core.pages.puts import may_be_done, needs_no_page, with_all_cells, with_decisive_cells
from quorate.core.record import Record, decode_record, encode_record
from quorate.core.store import PutRequest
from quorate.node.storage.new_versions import Coordinated, FirstRound
from quorate.node.storage.records import Previous
from quorate.node.storage.storage import Storage


class PagedPuts:
    """Of one node."""

    def __init__(self, storage: Storage) -> None:
        self._new_versions = storage.new_versions
        self._store = storage.pages

    def coordinate(
        self,
        key: bytes,
        found: Previous,
        request: PutRequest,
        ttl_ms: int,
        last_write_wins: bool,
        first: FirstRound | None = None,
    ) -> Coordinated:
        """As `NewVersions.coordinate`. Also raises `StorageError`, such as `LongSelection`."""
        record = found[0]
        if first is None and (record is None or not record.cells):
            return self._new_versions.coordinate(key, found, request, ttl_ms, last_write_wins, first)
        coordinate, store = self._new_versions.coordinate, self._store
        sent = None if first is None else decode_record(first[0])
        paged = [one for one in (record, sent) if one is not None and is_paged(one)]
        if not paged or (first is None and needs_no_page(paged[0], request)):
            return coordinate(key, found, request, ttl_ms, last_write_wins, first)
        pages = store.of(key)
        if first is None and not may_be_done(paged[0], request):
            made = self._on_decisive_cells(pages, paged[0], found, request, ttl_ms, last_write_wins)
        else:
            if record is not None:
                found = (with_all_cells(pages, record), found[1], found[2])
            if first is not None and sent is not None:
                first = (encode_record(with_all_cells(pages, sent)), first[1])
            made = coordinate(key, found, request, ttl_ms, last_write_wins, first)
        record = paged_if_large(pages, decode_record(made[1]), fanout_of(paged[0]))
        store.commit(pages, record)
        return made[0], encode_record(record), made[2], made[3], made[4]

    def _on_decisive_cells(
        self, pages: PageSet, record: Record, found: Previous, request: PutRequest, ttl_ms: int, last_write_wins: bool
    ) -> Coordinated:
        """The put's own sums need no marks. It usually continues the actor in the marker."""
        pages.selections = self._store.selections(pages.key)
        marker, coordinate = found[1], self._new_versions.coordinate
        if marker:
            excerpt = with_decisive_cells(pages, record, request, marker)
            made = coordinate(pages.key, (excerpt, marker, found[2]), request, ttl_ms, last_write_wins)
            if made[2] == marker and decode_record(made[1]).clock.get(marker) != record.clock.get(marker):
                return made
        excerpt = with_decisive_cells(pages, record, request, ACTOR_MAX)
        return coordinate(pages.key, (excerpt, marker, found[2]), request, ttl_ms, last_write_wins)
