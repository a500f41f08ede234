"""Reads collections that are stored as trees of pages.

A get returns only the roots. Pages are immutable, so everything below these roots is a consistent snapshot. A replica
has the pages locally, and other nodes fetch those that they need.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Code, CodedError, Failure
from quorate.base.limits import COLLECTION_READ_BYTES_MAX, ELEMENTS_BYTES_MAX, ELEMENTS_MAX
from quorate.data.keys import Key
from quorate.data.session import Failed, Session, raise_if_failure
from quorate.dynamo.requests import Collection, GetResult
from quorate.interface.store import KeyStore
from quorate.storage.element_types import Element, Elements
from quorate.values.collections.members import (
    ONE_VALUE_BYTES_MAX,
    READ_TOO_LARGE_ERROR,
    TOO_LARGE_FOR_ONE_VALUE,
    Members,
    PagedMembers,
)
from quorate.values.pages.layout import paged_in, roots_of
from quorate.values.pages.missing import PagesMissing

_REWRITE_REMOVALS_MIN: Final = 256


class TooLargeForOneValue(CodedError):
    """Raised if a collection is too large to return as one value, and must be read in parts."""


def members(store: KeyStore, key: Key, collection: Collection) -> PagedMembers:
    """Return a reader for the members of a paged collection."""
    pages = store.pages(*key)
    pages.roots = pages.roots or roots_of(collection.elements)
    pages.selections = pages.selections or {}
    return PagedMembers(pages, collection)


async def read_fetching_pages[T](store: KeyStore, reader: Callable[[], T]) -> T:
    """Run `reader`, and run it again after fetching any pages that it lacks."""
    while True:
        try:
            return reader()
        except StorageError as error:
            missing = error
        await fetch_missing(store, missing)


async def fetch_missing(store: KeyStore, error: StorageError) -> None:
    """Fetch the pages that `error` reports as missing, before the read is retried. Other errors raise `Failed`."""
    if not isinstance(error, PagesMissing):
        raise Failed(Failure("unavailable", f"this node's disk failed: {error}"))
    raise_if_failure(await steps.Wait[Failure | None](partial(store.fetch_pages, error)))


def members_in(session: Session, key: Key, found: GetResult) -> Members:
    if found.collection is None or not found.collection.is_paged:
        return Members(() if found.collection is None else found.collection.elements)
    return members(session.store, key, found.collection)


async def read_collection[T](session: Session, key: Key, found: GetResult, reader: Callable[[Members], T]) -> T:
    """Apply `reader` to the collection in `found`, fetching pages as needed."""
    if found.collection is None or not found.collection.is_paged:
        return reader(members_in(session, key, found))
    return await read_fetching_pages(session.store, partial(reader, members_in(session, key, found)))


async def read_in_parts[T](
    session: Session,
    span: range,
    step: int,
    read: Callable[[int, int], Sequence[T]],
    size_of: Callable[[Sequence[T]], int],
) -> list[T]:
    """Call `read(begin, end)` on each `step` members of `span`, and join the results. Other requests run in between."""
    found: list[T] = []
    size_bytes = 0
    for begin in span[::step]:
        if begin > span.start:
            await session.pause()
        part = await read_fetching_pages(session.store, partial(read, begin, min(begin + step, span.stop)))
        if len(span) > step:  # Check the total only if there are several parts. `read` limits a single part.
            size_bytes += size_of(part)
        if size_bytes > COLLECTION_READ_BYTES_MAX:
            raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
        found += part
    return found


async def read_if_fits_one_write[T](
    session: Session,
    spans: Sequence[range],
    step: int,
    read: Callable[[int, int], Sequence[T]],
    size_of: Callable[[Sequence[T]], int],
) -> list[T] | None:
    """Read the members at the positions in `spans`, `step` at a time. Returns None if they are too many or too large
    for one write."""
    if sum(map(len, spans)) > ELEMENTS_MAX:
        return None
    found: list[T] = []
    size_bytes = 0
    for span in spans:
        for begin in span[::step]:
            if begin > span.start:
                await session.pause()
            try:
                part = await read_fetching_pages(session.store, partial(read, begin, min(begin + step, span.stop)))
            except CallerError:  # The members are too large even for one read.
                return None
            found += part
            size_bytes += size_of(part)
            if size_bytes > ELEMENTS_BYTES_MAX:
                return None
    return found


def is_cheaper_to_rewrite(removed: int, size: int) -> bool:
    """True if deleting a collection and writing the members that stay costs less than removing the others."""
    return removed > ELEMENTS_MAX or removed > max(_REWRITE_REMOVALS_MIN, size - removed)


def size_in_pages(found: GetResult) -> int:
    """Return the size in bytes of the collection in `found` if it is stored in pages, and otherwise 0."""
    collection = found.collection
    return paged_in(collection.elements[0]).size_bytes if collection is not None and collection.is_paged else 0


async def for_each_chunk(session: Session, found: Members, take: Callable[[Elements], None]) -> None:
    """Pass all members to `take`, a chunk at a time. Other requests run between the chunks."""
    if not isinstance(found, PagedMembers):
        take(found.elements)
        return
    size_bytes = await read_fetching_pages(session.store, lambda: found.shown.size_bytes)
    if size_bytes > COLLECTION_READ_BYTES_MAX:
        raise CodedError(READ_TOO_LARGE_ERROR, Code.READ_TOO_LARGE)
    session.hold(size_bytes)
    step = found.chunk_members()
    for begin in range(0, len(found), step):
        if begin:
            await session.pause()
        take(await read_fetching_pages(session.store, partial(found.slice, begin, begin + step)))
    session.hold(-size_bytes)


async def load_all_members(session: Session, key: Key, found: GetResult) -> GetResult:
    """Return `found` with all members of its collection loaded. Other requests run during the read."""
    collection = found.collection
    if collection is None or not collection.is_paged:
        return found
    paged, elements = members(session.store, key, collection), list[Element]()
    await for_each_chunk(session, paged, elements.extend)
    session.hold(paged.shown.size_bytes)
    return replace(found, collection=replace(collection, elements=tuple(elements), marks=()) if elements else None)


async def as_one_value(session: Session, key: Key, found: GetResult) -> GetResult:
    """Load a collection like `load_all_members`, but raise `CallerError` if it would not fit into one write."""
    if found.collection is not None and found.collection.is_paged:
        paged = paged_in(found.collection.elements[0])
        if paged.count > ELEMENTS_MAX or paged.size_bytes > ONE_VALUE_BYTES_MAX:
            raise TooLargeForOneValue(TOO_LARGE_FOR_ONE_VALUE, Code.COLLECTION_TOO_LARGE)
    return await load_all_members(session, key, found)
