"""Lets background jobs scan a node's store in chunks, and send records to other replicas.

A background *job*, such as tombstone removal, uses up to four steps. A *copy* is a local record or hint.

1. Scan: `records`, `snapshot`, `blocks`, `read_keys`, `hints` and `buckets` read bounded chunks, for `async for`.
2. Compare: `ask_holders` sends the digests of copies to replicas, and `fetch` reads the replicas' records.
3. Send: `send` and `store_here` merge a copy into replicas.
4. Act: `remove` deletes a copy, unless it has changed since the scan.

Invariants: a chunk includes all writes that were queued before it, and the job gets it in the same iteration of the
event loop in which it was read. Other work runs between any two chunks. A scan that ends has covered its whole range:
after `stop`, a scan is suspended for good, so no job mistakes a part of a range for all of it.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import prefix_end
from quorate.base.limits import (
    BLOCK_BYTES_MAX,
    BULK_RECORDS_MAX,
    COLLECT_READS_MAX,
    HOLDS_ENTRIES_MAX,
    SCAN_CHUNK_BYTES,
    SCAN_RECORDS_PER_OPERATION,
)
from quorate.base.ports import Space
from quorate.dynamo.bulk import Lane
from quorate.dynamo.gossip.answers import answer, answers
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.messages import Read, ReadReply, Write
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.store.hint import split_hint_key, unpack_hint
from quorate.net.messages import Status
from quorate.net.waits import Wait, admission, pause, together
from quorate.replica.bucket_ranges import bucket_prefix, first_bucket
from quorate.replica.tombstones.messages import HoldsAsk, HoldsReply
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import digest_of, unpack
from quorate.storage.scans import Cursor, ScanSlice

CHUNK_RECORDS: Final = HOLDS_ENTRIES_MAX
"""The most records or hints in a chunk, chosen so that one `ask_holders` request can list a whole chunk."""
CHUNK_PARTITIONS: Final = 8
"""The most partitions that one scan of the engine covers. A limit on records is not enough, because the engine also
spends time skipping removed keys."""
CHUNK_BUCKETS: Final = 16
"""The `buckets` scan yields to the event loop after this many seeks."""
SNAPSHOT_CHUNKS: Final = 64
"""`snapshot` opens a new snapshot after this many chunks, because an open one holds memory and files."""


Range = tuple[bytes, bytes]
"""(start, end): the storage keys with start ≤ key < end."""
Rows = list[tuple[bytes, bytes]]
"""Storage keys with their stored bytes, whose checksums are not verified."""


def range_of(prefix: bytes) -> Range:
    return prefix, prefix_end(prefix)


def partition_range(first: int, end: int) -> Range:
    """The range of the partitions from `first` up to, but not including, `end`."""
    return first.to_bytes(2, "big"), end.to_bytes(2, "big")


def _end_of_scan(start: bytes, end: bytes) -> bytes:
    return min(end, ((start[0] << 8 | start[1]) + CHUNK_PARTITIONS).to_bytes(2, "big"))


class Copy(msgspec.Struct, frozen=True, gc=False):
    """An encoded record from this node's store or from one of its hints. Its checksum was verified."""

    key: bytes
    digest: int
    body: bytes
    hint: tuple[bytes, bytes] | None = None
    """The stored key and value of the hint that holds the record; None for the node's own record."""


class Chunk:
    """The result of one step of a scan. It may be empty."""

    def __init__(self) -> None:
        self.copies: list[Copy] = []
        self.damaged: list[bytes] = []
        """The storage keys whose record or hint does not match its checksum."""
        self.absent: list[bytes] = []
        """The keys that were passed to `read_keys`, but have no intact record."""
        self.size_bytes = 0

    def add(self, key: bytes, stored: bytes) -> bool:
        """Add a stored record. Returns False if it is damaged."""
        self.size_bytes += len(key) + len(stored)
        try:
            digest, _, body = unpack(key, stored)
        except DamagedRecord:
            self.damaged.append(key)
            return False
        self.copies.append(Copy(key, digest, body))
        return True

    @property
    def count(self) -> int:
        return len(self.copies) + len(self.damaged)

    @property
    def is_full(self) -> bool:
        return self.count >= CHUNK_RECORDS or self.size_bytes >= SCAN_CHUNK_BYTES


Pace = Callable[[Chunk], Awaitable[None]]
"""A function that a scan awaits after each chunk, to limit its rate. It must yield to the event loop at least once."""


class RangeStreamer:
    """Scans this node's store and contacts other replicas for one job. Scans raise `StorageError`."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._ports = parts.ports
        self._view = parts.view
        self._peers = parts.peers
        self._storage = parts.storage
        self._background_limiter = parts.load.background
        self._transfers = parts.load.transfers

    @property
    def stopped(self) -> bool:
        """True once the node stops. Scans are then suspended before their next read, as the engine may be closed."""
        return self._ports.tasks.stopped

    # --- scan ---

    def records(
        self, ranges: Iterable[Range], pace: Pace | None = None, wants: Callable[[Range], bool] = bool
    ) -> _PacedScan[Chunk]:
        """Scan the records in `ranges`, bypassing the cache. Damaged ones are reported, so anti-entropy restores them.

        Without `pace`, each chunk waits for the rate limiter of background work. `wants` is asked as the scan reaches
        each range. It can save the seek, which reads a whole neighbouring value even if the range is empty.
        """
        return _PacedScan(self, self._record_chunks(ranges, wants), pace or self.admit)

    def snapshot(self, keys: Range, pace: Pace | None = None) -> _PacedScan[Chunk]:
        """Like `records`, but reads ahead from a snapshot. This scan waits far less for the disk, but a record may be
        outdated."""
        return _PacedScan(self, self._snapshot_chunks(*keys), pace or self.admit)

    def blocks(
        self, keys: Range, wants: Callable[[bytes], bool] = bool, without: Range | None = None
    ) -> _PacedScan[Rows]:
        """Scan a snapshot from the moment of this call, at the pace of a transfer. It is the cheapest scan.

        `wants` selects buckets by their prefix, and the part `without` is not even read.
        """
        self._storage.commits.write_range(*keys)
        ranges = [keys] if without is None else [(keys[0], without[0]), (without[1], keys[1])]
        cursors = [Cursor(self._ports.engine, Space.DATA, start, end) for start, end in ranges]
        for cursor in cursors:
            cursor.open()
        return _PacedScan(self, _read_blocks(cursors, wants), lambda rows: self.step())

    async def step(self) -> None:
        """Wait for a turn of bulk work (`base.admission.transfers`)."""
        await self._transfers.step()
        if self.stopped:
            await Wait(lambda resume: None)

    def read_keys(self, keys: list[bytes], writes: bool = False) -> _PacedScan[Chunk]:
        """Read the records of `keys`, bypassing the cache. Set `writes` if the caller will change them. This scan is
        not throttled, so the caller must limit its rate."""
        warm = self._storage.cold_reads.records(keys, writes)
        return _PacedScan(self, self._chunks_of_keys(keys), lambda chunk: pause(self._ports, 0), warm)

    def hints(self, replica: int, prefix: bytes = b"", pace: Pace | None = None) -> _PacedScan[Chunk]:
        """Scan the hints for `replica` whose storage keys begin with `prefix`. Damaged hints are only listed; hinted
        handoff reports them."""
        return _PacedScan(self, self._hint_chunks(replica, prefix), pace or self.admit)

    def buckets(self, keys: Range | None = None) -> _PacedScan[bytes]:
        """Yield the key prefix of each stored bucket in each partition, or in `keys`, with one seek for each."""
        seeks = 0

        async def pace(prefix: bytes) -> None:
            nonlocal seeks
            seeks += 1
            if seeks % CHUNK_BUCKETS == 0:
                await self.throttle(1)

        return _PacedScan(self, self._bucket_prefixes(keys), pace)

    async def admit(self, chunk: Chunk) -> None:
        """The default `Pace`: charge `chunk` to the rate limiter of background work, and wait until the limiter admits
        it."""
        await self.throttle(-(-chunk.count // SCAN_RECORDS_PER_OPERATION))

    async def throttle(self, operations: int, delay_ms: float = 0) -> None:
        """Wait until the rate limiter admits `operations`, then for `delay_ms` or one turn of the event loop."""
        await admission(self._ports, self._background_limiter, operations)
        await pause(self._ports, delay_ms)

    def begin_slice(self) -> ScanSlice:
        return ScanSlice(self._ports.engine)

    def _snapshot_chunks(self, start: bytes, end: bytes) -> Iterator[Chunk]:
        while start < end:
            self._storage.commits.flush()
            cursor = Cursor(self._ports.engine, Space.DATA, start, _end_of_scan(start, end))
            for _ in range(SNAPSHOT_CHUNKS):
                chunk = Chunk()
                for key, stored in cursor.read(CHUNK_RECORDS):
                    chunk.add(key, stored)
                self._report_damaged(chunk.damaged)
                yield chunk
                if cursor.is_done:
                    break
            start = cursor.position

    def _report_damaged(self, damaged: list[bytes]) -> None:
        """Read these records again from the live store, which reports any that are still damaged."""
        for key in damaged:
            self._storage.cache.forget(key)
            with suppress(DamagedRecord):
                self._storage.records.read(key, remember=False)

    def _record_chunks(self, ranges: Iterable[Range], wants: Callable[[Range], bool]) -> Iterator[Chunk]:
        """Read `ranges` in chunks. Small ranges share a chunk, and each seek counts as a record towards its limit."""
        chunk, seeks, time = Chunk(), 0, self.begin_slice()
        for start, end in ranges:
            position, is_wanted = start, wants((start, end))
            while position < end:
                if not seeks:
                    self._storage.commits.flush()
                position = self._read_into(chunk, position, end) if is_wanted else end
                seeks += 1
                if position < end or chunk.count + seeks >= CHUNK_RECORDS or time.is_over():
                    yield chunk
                    chunk, seeks, time = Chunk(), 0, self.begin_slice()
        if seeks:
            yield chunk

    def _read_into(self, chunk: Chunk, start: bytes, end: bytes) -> bytes:
        """Add records from `start` on to `chunk`, until it is full. Returns where to continue."""
        end, room, time = _end_of_scan(start, end), CHUNK_RECORDS - chunk.count, self.begin_slice()
        for key, stored in self._ports.engine.scan(Space.DATA, start, end):
            if not chunk.add(key, stored):
                self._storage.records.on_damaged(key)
            room -= 1
            if not room or chunk.size_bytes >= SCAN_CHUNK_BYTES or time.ends_before_row():
                return key + b"\0"
        return end

    def _chunks_of_keys(self, keys: list[bytes]) -> Iterator[Chunk]:
        for first in range(0, len(keys), COLLECT_READS_MAX):
            chunk, some = Chunk(), keys[first : first + COLLECT_READS_MAX]
            for key, stored in zip(some, self._storage.records.read_many(some), strict=True):
                if stored is None:
                    chunk.absent.append(key)
                else:
                    chunk.copies.append(Copy(key, stored[0], stored[2]))
            yield chunk

    def _hint_chunks(self, replica: int, prefix: bytes) -> Iterator[Chunk]:
        after = b""
        while page := self._storage.hints.page(replica, after, CHUNK_RECORDS, prefix):
            chunk, after = Chunk(), page[-1][0]
            for stored_key, stored in page:
                key = split_hint_key(stored_key)[1]
                try:
                    body = unpack_hint(stored_key, stored).body
                    chunk.copies.append(Copy(key, digest_of(key, body), body, (stored_key, stored)))
                except DamagedRecord:
                    chunk.damaged.append(key)
                chunk.size_bytes += len(stored_key) + len(stored)
            yield chunk

    def _bucket_prefixes(self, keys: Range | None) -> Iterator[bytes]:
        self._storage.commits.flush()
        start, end = keys or partition_range(0, self._view.ring.partitions)
        while prefix := first_bucket(self._ports.engine, start, end):
            yield prefix
            start = prefix_end(prefix)

    # --- compare ---

    def ask_holders(
        self, members: Sequence[int], entries: list[tuple[bytes, int]], version: int, timeout_ms: int, stamp: int = 0
    ) -> Wait[dict[int, HoldsReply]]:
        """Ask `members` which of the (storage key, digest) `entries` they hold on disk. `version` is the ring version
        for the request."""
        return answers(self._peers, members, lambda id: HoldsAsk(id, timeout_ms, version, entries, stamp), timeout_ms)

    def fetch(
        self, members: Sequence[int], key: bytes, version: int, timeout_ms: int, with_body: bool = True
    ) -> Wait[dict[int, ReadReply]]:
        """Read the record that each of `members` holds. Unlike a get, this triggers no read repair and no Paxos
        round."""
        return answers(self._peers, members, lambda id: Read(id, timeout_ms, version, key, with_body), timeout_ms)

    # --- send ---

    async def send(
        self,
        members: Sequence[int],
        key: bytes,
        body: bytes,
        bucket: BucketView,
        version: int,
        timeout_ms: int,
        lane: Lane = Lane.REPAIR,
    ) -> list[int]:
        """Merge a record into the stores of other `members`. Returns those that have acknowledged it."""
        write = partial(Write, remaining_ms=timeout_ms, ring_version=version, key=key, body=body, flags=bucket.flags)
        replies = await together(
            answer(self._peers, member, write, timeout_ms)
            if self._view.is_near(member)
            else self._parts.bulk.ask(member, write, lane, timeout_ms)
            for member in members
        )
        return [member for member, reply in zip(members, replies, strict=True) if reply and reply.status == Status.OK]

    def store_here(self, key: bytes, body: bytes, bucket: BucketView) -> Wait[bool]:
        """Merge a record into this node's store. True once it is as durable as its bucket demands."""

        def start(resume: Callable[[bool], None]) -> None:
            try:
                self._storage.merge(key, body, bucket, lambda _, durable: resume(durable), None)
            except StorageError:
                resume(False)

        return Wait(start)

    # --- act ---

    def remove(self, copy: Copy) -> bool:
        """Remove the record or hint that `copy` was read from. False if it has changed since. Raises `StorageError`."""
        if copy.hint is not None:
            return self._storage.hints.remove_if_unchanged(*copy.hint)
        return self._storage.records.remove(copy.key, copy.digest, no_waiter, None)


def _read_blocks(cursors: list[Cursor], wants: Callable[[bytes], bool]) -> Iterator[Rows]:
    for cursor in cursors:
        while rows := cursor.read(BULK_RECORDS_MAX, BLOCK_BYTES_MAX):
            prefix = bucket_prefix(rows[0][0])
            if prefix and rows[-1][0].startswith(prefix):
                yield rows if wants(prefix) else []
            else:
                groups = groupby(rows, lambda row: bucket_prefix(row[0]))
                yield [row for prefix, group in groups if prefix and wants(prefix) for row in group]


class _PacedScan[T]:
    """Yields the items of `reads`, and awaits `pace` after each. It adds a pause if a read had to wait for the disk.

    It is not an async generator, because asyncio would start a task to close one that is abandoned.
    """

    def __init__(
        self,
        streamer: RangeStreamer,
        reads: Iterator[T],
        pace: Callable[[T], Awaitable[None]],
        warm: Wait[bool] | None = None,
    ) -> None:
        self._prefetch = warm
        self._pending_pause_ms = 0.0
        self._streamer = streamer
        self._reads = reads
        self._pace = pace
        self._last_item: T | None = None

    def __aiter__(self) -> _PacedScan[T]:
        return self

    async def __anext__(self) -> T:
        if self._last_item is not None:
            await self._pace(self._last_item)
        elif self._prefetch is not None:
            await self._prefetch
        if self._pending_pause_ms:
            await self._streamer.throttle(0, self._pending_pause_ms)
        if self._streamer.stopped:
            await Wait(lambda resume: None)
        time = self._streamer.begin_slice()
        self._last_item = next(self._reads, None)
        self._pending_pause_ms = time.rest_ms()
        if self._last_item is None:
            raise StopAsyncIteration
        return self._last_item
