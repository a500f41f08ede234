"""Reads the values in a bucket's snapshot, in the forms that KV.GET and KV.GETPART return."""

from collections.abc import Callable
from typing import cast

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.limits import RANGE_BYTES_MAX
from quorate.data import paged_reads
from quorate.data.keys import Key
from quorate.data.session import Session, raise_if_failure
from quorate.data.typed import typed_parts, typed_reads
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.versions.record import Elements, Sibling
from quorate.interface.snapshots import Entry, Place, Snapshot
from quorate.interface.store import KeyStore
from quorate.metadata.table_names import is_reply_key
from quorate.values.collections.members import Members
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet

Row = tuple[bytes, list[Sibling]]
"""A key and its values. The list is empty for a collection that must be read in parts."""


async def read_rows(
    session: Session, snapshot: Snapshot, bucket: bytes, start: Place
) -> tuple[list[Row], Place | None]:
    """Return the next rows, possibly none, and the position at which to continue, or None at the end."""
    entries, reached = raise_if_failure(await snapshot.entries(start))
    found: list[Row] = []
    size_bytes = 0
    for entry in entries:
        if size_bytes >= RANGE_BYTES_MAX:
            return found, (entry.partition, entry.key)
        if is_reply_key(bucket, entry.key):
            continue
        values = await _read_values(session, snapshot, bucket, entry)
        found.append((entry.key, values))
        size_bytes += sum([len(one.value) for one in values])
        entry.pages.fetched.clear()
    return found, reached


async def part(session: Session, snapshot: Snapshot, key: Key, cursor: bytes) -> typed_parts.Part | None:
    """Read the part of a large collection that begins at `cursor`. Returns None if nothing is left."""
    if is_reply_key(*key):
        return None
    entry = raise_if_failure(await snapshot.entry(key[1]))
    session = _snapshot_session(session, snapshot, entry)

    def ahead(members: Members) -> Elements:
        begin = members.index(cursor)
        return members.slice(begin, min(len(members), begin + members.chunk_members()))

    await paged_reads.read_collection(session, key, entry.found, ahead)  # Prefetch many pages with one request.
    return await typed_parts.get(session, key, cursor)


async def _read_values(session: Session, snapshot: Snapshot, bucket: bytes, entry: Entry) -> list[Sibling]:
    found = entry.found
    if paged_reads.size_in_pages(found):
        try:
            found = await typed_reads.as_typed_value(
                _snapshot_session(session, snapshot, entry), (bucket, entry.key), found
            )
        except paged_reads.TooLargeForOneValue:
            return []
    return siblings_of(found)


class _SingleKeyStore:
    """A minimal `KeyStore` that serves one collection from a snapshot."""

    def __init__(self, snapshot: Snapshot, entry: Entry) -> None:
        self._snapshot = snapshot
        self._entry = entry

    def get(self, request: GetRequest, reply: Callable[[GetResult], None]) -> None:
        reply(self._entry.found)

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        return self._entry.pages

    def fetch_pages(self, missing: PagesMissing, reply: Callable[[Failure | None], None]) -> None:
        steps.run(self._snapshot.fetch_pages(missing), reply)


def _snapshot_session(session: Session, snapshot: Snapshot, entry: Entry) -> Session:
    session = session.fork()
    session.store = cast(KeyStore, _SingleKeyStore(snapshot, entry))
    return session
