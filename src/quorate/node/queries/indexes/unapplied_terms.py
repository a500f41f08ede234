"""Decides which writes in a replica group's log an index query must wait for.

Index entries are derived from storage, so they lack the writes that are only in the log (`replica.consensus.tail`). A
query waits for such a write only if it adds an entry to a range that was asked for. A write that removes an entry needs
no wait, because the query reads each key that it finds.
"""

from bisect import bisect_right
from functools import cached_property
from itertools import accumulate
from typing import Final

import msgspec
from xxhash import xxh3_128_intdigest

from quorate.base.keyspace import bucket_of_storage_key, split_storage_key
from quorate.base.limits import KIB, MIB
from quorate.dynamo.versions.record import decode_record
from quorate.interface.index_queries import OVERSIZED_RANGE
from quorate.metadata.view import NodeView
from quorate.node.queries.indexes.messages import IndexAsk
from quorate.replica.consensus.tail_store import RecordFilter
from quorate.values.consensus.records import pending_in
from quorate.values.indexes.declarations import Index
from quorate.values.indexes.terms import possible_terms
from quorate.values.pages.layout import may_be_paged
from quorate.values.pages.page_set import PageSet

_DECODED_BYTES_MAX: Final = MIB
"""How much one query decodes. It waits for the records beyond that, whatever their terms are."""
_RECORD_OVERHEAD_BYTES: Final = 2 * KIB
"""Decoding any record takes about as long as decoding this many bytes."""
_CACHED_BYTES_MAX: Final = 2 * MIB
_CACHE_ENTRY_BYTES: Final = 300
_TERM_OVERHEAD_BYTES: Final = 100


def _later_end(one: bytes, other: bytes) -> bytes:
    """An empty end is open."""
    return max(one, other) if one and other else b""


class _AskedRanges:
    """The positions in an index that a question reads."""

    def __init__(self, question: IndexAsk) -> None:
        self._question = question

    @cached_property
    def _bounds(self) -> tuple[list[bytes], list[bytes]]:
        """The ranges' sorted beginnings, and the highest end up to each. Usually no write is waiting, and so they are
        not needed."""
        spans = [OVERSIZED_RANGE, self._question.span, *[span for span, _ in self._question.further]]
        spans.sort(key=lambda span: span.begin)
        return [span.begin for span in spans], list(accumulate([span.end for span in spans], _later_end))

    def contain(self, place: bytes) -> bool:
        begins, ends = self._bounds
        last = bisect_right(begins, place) - 1
        return last >= 0 and (not ends[last] or place < ends[last])


class UnappliedTerms:
    """Computes the terms of the records in the logs, and caches them for the next queries."""

    def __init__(self, view: NodeView) -> None:
        self._view = view
        self._terms: dict[tuple[int, int], set[bytes]] = {}
        """(id of the index, digest of a record) → the record's terms."""
        self._cached_bytes = 0

    def filter_for(self, question: IndexAsk, index: Index | None) -> RecordFilter:
        """Select the writes that may add an entry to the answer to `question`."""
        left_bytes, ranges = _DECODED_BYTES_MAX, _AskedRanges(question)

        def is_wanted(key: bytes, body: bytes) -> bool:
            nonlocal left_bytes
            if bucket_of_storage_key(key) != question.bucket:
                return False
            # After a change of `conflicts`, the record is merged with the stored one, which can give other terms.
            if index is None or not self._view.bucket_of(key).uses_consensus:
                return True
            cache_key = index.id, xxh3_128_intdigest(body)
            terms = self._terms.get(cache_key)
            if terms is None:
                left_bytes -= _RECORD_OVERHEAD_BYTES + len(body)
                if left_bytes < 0 or (terms := _terms_of_record(index, key, body)) is None:
                    return True
                self._remember(cache_key, terms)
                left_bytes -= _TERM_OVERHEAD_BYTES * len(terms)
            name = split_storage_key(key)[2]
            return any(ranges.contain(term + name) for term in terms)

        return is_wanted

    def _remember(self, cache_key: tuple[int, int], terms: set[bytes]) -> None:
        if self._cached_bytes > _CACHED_BYTES_MAX:
            self._terms.clear()
            self._cached_bytes = 0
        self._terms[cache_key] = terms
        self._cached_bytes += _CACHE_ENTRY_BYTES + _TERM_OVERHEAD_BYTES * len(terms) + sum(map(len, terms))


def _terms_of_record(index: Index, key: bytes, body: bytes) -> set[bytes] | None:
    """The terms that the record will get, or None if it is invalid, or they depend on pages or on a transaction."""
    try:
        pending = pending_in(body)
        if may_be_paged(body) or (pending is not None and pending.intent is not None and pending.intent.write):
            return None
        return possible_terms([index], key, decode_record(body), None, PageSet())[0]
    except msgspec.DecodeError:
        return None
