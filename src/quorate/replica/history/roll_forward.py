"""Turns the nodes' bases and segments into their stores at one second, which can then be read like a backup.

A backup waits until the replica groups have applied their tails. A mark cannot wait, so acknowledged writes may be only
in tails, and the replicas may have applied different parts of a transaction. `unapplied_records` therefore does what a
takeover would do: of each group's tails, the one with the highest last ballot has every decided entry.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Protocol

import msgspec

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import prefix_end
from quorate.base.ports import Space
from quorate.dynamo.ring.buckets import majority
from quorate.interface.backups.history import Route, Segment
from quorate.replica.consensus.messages import Entry
from quorate.replica.consensus.tail_store import PREFIX
from quorate.replica.history.net_changes import Rows, Step
from quorate.storage.documents import strip_checksum
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.consensus.records import merge_encoded
from quorate.values.pages.page_set import PAGE_KEY_PREFIX


class ReplayedStore(Protocol):
    """A private copy of a node's store."""

    def get(self, space: Space, key: bytes) -> bytes | None: ...

    def scan(self, space: Space, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]: ...

    def apply(self, ranges: Iterable[tuple[int, bytes, bytes]], rows: Iterable[Rows]) -> None:
        """Delete the `ranges`, and then write the `rows` of each space."""


def replay(store: ReplayedStore, route: Route, second: int, steps_of: Callable[[Segment], Iterable[Step]]) -> None:
    """Bring `store` from the route's base to its first mark at or after `second`. Raises `DamagedRecord`."""
    reached_s = 0 if route.base is None else route.base.first_s
    # A run ends where the next one continues. If the store was set back, that is before the last mark that it shipped.
    origins = [one.description.origin for one in route.segments]
    ends = {origin.run: origin.second for origin in origins if origin is not None}
    for segment in route.segments:
        end_s = min(segment.last_s, ends.get(segment.description.run, second))
        if reached_s >= end_s and not segment.is_opening:
            continue
        for step in steps_of(segment):
            if segment.is_opening or step.second > reached_s:
                store.apply(step.ranges, step.rows)
                reached_s = step.second
            if reached_s >= end_s:
                break
        else:
            raise DamagedRecord(f"the segment {segment.name} ends early")


def records_in(step: Step) -> Iterator[tuple[bytes, bytes]]:
    """Yield the storage key and record of each write in `step`, also from hints and tails. A removed record, or that of
    a hint, is empty. Raises `DamagedRecord`."""
    for key, stored in step.rows[Space.DATA].items():
        if not key.startswith(PAGE_KEY_PREFIX):
            yield key, b"" if stored is None else unpack(key, stored)[2]
    yield from ((key[2:], b"") for key in step.rows[Space.HINTS] if not key[2:].startswith(PAGE_KEY_PREFIX))
    for key, stored in step.rows[Space.META].items():
        if stored is not None and key.startswith(PREFIX) and key[len(PREFIX) :].partition(b" ")[2]:
            yield from msgspec.msgpack.decode(_checked_row(stored), type=Entry).records.items()


def _checked_row(stored: bytes) -> bytes:
    raw = strip_checksum(stored)
    if raw is None:
        raise DamagedRecord("the log of a replica group is damaged")
    return raw


class StoredTail:
    def __init__(self) -> None:
        self.last = NO_BALLOT
        self.applied = 0
        self.unapplied: list[Entry] = []


def read_tails(store: ReplayedStore) -> dict[tuple[int, ...], StoredTail]:
    """Return the tails in `store`, by their voters. Raises `DamagedRecord`."""
    tails: dict[tuple[int, ...], StoredTail] = {}
    for key, stored in store.scan(Space.META, PREFIX, prefix_end(PREFIX)):
        name, _, number = key[len(PREFIX) :].partition(b" ")
        tail, raw = tails.setdefault(tuple(map(int, name.split(b","))), StoredTail()), _checked_row(stored)
        if not number:  # The state's row comes before those of the entries.
            _, tail.last, tail.applied = msgspec.msgpack.decode(raw, type=tuple[Ballot, Ballot, int])
            continue
        entry = msgspec.msgpack.decode(raw, type=Entry)
        tail.last = entry.ballot
        if entry.ballot.step > tail.applied:
            tail.unapplied.append(entry)
    return tails


def unapplied_records(
    tails: Mapping[int, Mapping[tuple[int, ...], StoredTail]],
) -> dict[int, list[tuple[bytes, bytes]]]:
    """Return the records to add to each member's store, given the `tails` of the members that are present."""
    records: dict[int, list[tuple[bytes, bytes]]] = {number: [] for number in tails}
    for voters in dict.fromkeys(voters for found in tails.values() for voters in found):
        holders = [number for number in voters if voters in tails.get(number, ())]
        # If a majority is missing from a covered second, the group has ended, and these entries were never decided.
        if holders and sum(number not in tails for number in voters) < majority(len(voters)):
            _, latest = max((tails[number][voters].last, number) for number in holders)
            records[latest] += [record for entry in tails[latest][voters].unapplied for record in entry.records.items()]
    return records


def add_records(store: ReplayedStore, records: Iterable[tuple[bytes, bytes]]) -> None:
    """Merge the records of `conflicts=none` keys into `store`."""
    for key, body in records:
        try:
            held = store.get(Space.DATA, key)
            merged = body if held is None else merge_encoded([body, unpack(key, held)[2]])
        except DamagedRecord:
            merged = body
        store.apply((), [{key: pack(digest_of(key, merged), 0, merged)}])
