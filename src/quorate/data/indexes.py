"""Queries of secondary indexes.

The replicas' entries are only candidates. Each key is read with a quorum, and counts only if its value still has the
entry's term. So outdated replicas, expired values and open transactions give no false hits.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from xxhash import xxh3_64_digest

from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name
from quorate.base.limits import LIST_PAGE_KEYS_MAX, LIST_PAGE_MS, LISTED_READS_MAX, RANGE_BYTES_MAX
from quorate.data import paged_reads
from quorate.data.fan_out import for_each
from quorate.data.rights import Need, require
from quorate.data.session import Failed, Session, size_of
from quorate.dynamo.quorum.requests import GetResult
from quorate.node.indexes.declarations import Index, named
from quorate.node.indexes.queries import TERM_BYTES_MAX, EntriesPage, EntriesRequest, Entry, IndexRange
from quorate.node.indexes.terms import TEXT_BYTES_MAX, shown_terms, term_of
from quorate.node.store import KeysPage, Store

OTHER_QUERY: Final = (
    "the cursor is not from this query, or the bucket or its index was replaced. Start again without a cursor"
)
_TAG_BYTES: Final = 8
_FIRST_READS: Final = 8
"""Keys that are read together before their sizes are known."""


class Query(NamedTuple):
    """The keys whose field equals `value`, or is in start ≤ field < stop. None: no such condition."""

    bucket: bytes
    name: str
    value: bytes | None = None
    start: bytes | None = None
    stop: bytes | None = None
    reverse: bool = False
    limit: int = 100
    cursor: str = ""
    values: bool = False


class Hits(NamedTuple):
    keys: list[bytes]
    results: list[GetResult]
    rest: IndexRange | None
    """None: there are no more."""


async def query(session: Session, node: Store, request: Query) -> KeysPage:
    """A page of keys, ordered by the field and then by key."""
    bucket = request.bucket
    check_bucket_name(bucket)
    require(session.account, Need.READ, bucket)
    if not node.serves:
        raise Failed(Failure("unavailable", "this node does not know the cluster's indexes yet"))
    index = named(node.indexes.declared(bucket), request.name)
    span = _span_of(index, request)
    tag = xxh3_64_digest(repr((index.id, node.bucket_epoch(bucket), span.begin, span.end, span.reverse)).encode())
    if request.cursor:
        span = _resumed(span, request.cursor, tag)
    found = await hits(session, node, bucket, index, span, request.limit)
    cursor = b"" if found.rest is None else tag + (found.rest.end if span.reverse else found.rest.begin)
    page = KeysPage(found.keys, urlsafe_b64encode(cursor).decode().rstrip("="), found.results if request.values else [])
    return await paged_reads.with_whole_values(session, bucket, page)


def _span_of(index: Index, request: Query) -> IndexRange:
    if index.attributes:
        raise CallerError(f"index '{index.name}' belongs to a DynamoDB table; query it through DynamoDB's API")
    if request.value is None:
        return IndexRange(_bound(index, request.start), _bound(index, request.stop), request.reverse)
    if request.start is not None or request.stop is not None:
        raise CallerError("a query takes a value or a range, not both")
    term = _bound(index, request.value)
    return IndexRange(term, term[:-1] + bytes([term[-1] + 1]), request.reverse)


def _bound(index: Index, text: bytes | None) -> bytes:
    if text is None:
        return b""
    if len(text) >= TEXT_BYTES_MAX:
        raise CallerError(f"a query's values have fewer than {TEXT_BYTES_MAX} bytes; this one has {len(text)}")
    term = term_of(index, text)
    if term is None:
        raise CallerError(f"index '{index.name}' is on numbers; got '{text[:32].decode(errors='replace')}'")
    return term


def _resumed(span: IndexRange, cursor: str, tag: bytes) -> IndexRange:
    try:
        raw = urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4))
    except ValueError:
        raw = b""
    place = raw[_TAG_BYTES:]
    if raw[:_TAG_BYTES] != tag or not 0 < len(place) <= TERM_BYTES_MAX:
        raise CallerError(OTHER_QUERY)
    if span.reverse:
        return IndexRange(span.begin, min(place, span.end or place), True)
    return IndexRange(max(place, span.begin), span.end)


async def hits(
    session: Session, node: Store, bucket: bytes, index: Index, span: IndexRange, limit: int, slot: int | None = None
) -> Hits:
    """Up to `limit` keys in a span, with their values. Any number of entries may be outdated, so the time is limited
    too. `slot`: see `EntriesRequest`."""
    require(session.account, Need.READ, bucket)
    clock, epoch = session.database.clock, node.bucket_epoch(bucket)
    ends_ms = clock.monotonic_ms() + LIST_PAGE_MS
    page = _Page(session, bucket, index, min(limit, LIST_PAGE_KEYS_MAX))
    rest: IndexRange | None = span
    try:
        while rest is not None:
            wanted = min(max(page.limit - len(page.keys), page.misses) + 1, LIST_PAGE_KEYS_MAX)
            request = EntriesRequest(bucket, index.id, rest, wanted, slot, session.left_ms())
            listed = await steps.Wait[EntriesPage | Failure](partial(node.indexes.entries, request))
            if isinstance(listed, Failure):
                raise Failed(listed)
            taken = await page.take(listed.entries)
            rest = listed.rest if taken == len(listed.entries) else rest.after(b"".join(listed.entries[taken - 1]))
            if page.is_full() or clock.monotonic_ms() >= ends_ms or not session.connected:
                break
            await session.pause()
    finally:
        session.hold(-page.size_bytes)
    if epoch != node.bucket_epoch(bucket):
        raise Failed(Failure("unavailable", "the bucket was deleted or replaced during the query"))
    return Hits(page.keys, page.results, rest)


class _Page:
    """The hits that have been confirmed."""

    def __init__(self, session: Session, bucket: bytes, index: Index, limit: int) -> None:
        self._session = session
        self._bucket = bucket
        self._index = index
        self._largest_bytes = 0
        self.limit = limit
        self.keys: list[bytes] = []
        self.results: list[GetResult] = []
        self.size_bytes = 0
        self.misses = 0

    def is_full(self) -> bool:
        return len(self.keys) >= self.limit or self.size_bytes >= RANGE_BYTES_MAX

    async def take(self, entries: Sequence[Entry]) -> int:
        """Check entries until the page is full. Returns how many."""
        taken = 0
        while taken < len(entries) and not self.is_full():
            together = max(1, RANGE_BYTES_MAX // self._largest_bytes) if self._largest_bytes else _FIRST_READS
            count = min(together, LISTED_READS_MAX, max(self.limit - len(self.keys), self.misses))
            batch = entries[taken : taken + count]
            found: dict[Entry, GetResult] = {}
            await for_each(self._session, batch, partial(self._check, found))
            for entry in batch:
                if self.is_full():
                    break
                taken += 1
                if entry in found:
                    self._add(entry[1], found[entry])
                else:
                    self.misses += 1
        return taken

    async def _check(self, found: dict[Entry, GetResult], entry: Entry) -> None:
        key = self._bucket, entry[1]
        result = await self._session.get(key)
        self._largest_bytes = max(self._largest_bytes, size_of(result), 1)
        terms = await paged_reads.look(self._session, key, result, partial(shown_terms, self._index, result.siblings))
        if entry[0] in terms:
            found[entry] = result

    def _add(self, key: bytes, result: GetResult) -> None:
        self.keys.append(key)
        self.results.append(result)
        size_bytes = size_of(result) + len(key) + paged_reads.size_in_pages(result)
        self.size_bytes += min(size_bytes, RANGE_BYTES_MAX)
        self._session.hold(min(size_bytes, RANGE_BYTES_MAX))
