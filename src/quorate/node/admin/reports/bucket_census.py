"""Estimates the keys and bytes of buckets, page by page (`interface.reports.bucket_sizes`).

Each reachable member counts the partitions of which it is the first reachable replica, and the node that was asked adds
the figures. A member merges the scans of its partitions in bucket order, so a page of results costs one seek for each
partition, and one more for each bucket in it.

In a large bucket, a member decodes only the first records to find the share of live keys, and counts only the first
partitions. It assumes that each of its other partitions holds as many keys. Exact counters would slow every write, and
would still count expired keys.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial
from itertools import chain, repeat
from typing import Final

import msgspec

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, prefix_end
from quorate.base.limits import MIB, SCAN_CHUNK_BYTES, SCAN_WAIT_MS_MAX
from quorate.base.ports import Space
from quorate.base.ranges import STORED_BUCKET_BYTES_MAX
from quorate.dynamo.gossip.answers import answers_with_own, serve_questions
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.record import decode_record
from quorate.interface.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX, BucketSize, SizesPage, SizesRequest
from quorate.net.messages import Status
from quorate.net.waits import pause, run
from quorate.node.admin.reports.messages import CensusAsk, CensusReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.bucket_ranges import bucket_prefix, first_bucket
from quorate.storage.envelope import unpack
from quorate.storage.scans import ScanSlice
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.pages.layout import member_bytes
from quorate.values.versions.algebra import live_siblings

DECODED_MAX: Final = 4_000
"""The most records of one bucket that a member decodes."""
COUNTED_MAX: Final = 20_000
COUNTED_BYTES_MAX: Final = 64 * MIB
"""Once a member has counted this many bytes of one bucket, or `COUNTED_MAX` records, it skips the bucket's remaining
partitions and estimates their size.
"""
CHUNK_RECORDS: Final = 256
"""The number of records that are read in one iteration of the event loop."""
SEEK_RECORDS: Final = 32
"""When deciding whether to yield to the event loop, one seek counts as much work as reading this many records."""
PAGE_MS: Final = 500
"""How long a member may spend counting before it returns a page."""
CENSUS_TIMEOUT_MS: Final = 15_000
"""How long to wait for a member's reply. The limit is long, because a member needs two seeks in each of its partitions,
and the disk may be slow."""
RUNNING_COUNTS_MAX: Final = 16
"""The most requests for bucket sizes that a node serves at the same time."""


class _BucketTally:
    """A member's running counts for one bucket."""

    def __init__(self) -> None:
        self.partitions = self.skipped_partitions = self.records = self.size_bytes = 0
        self.decoded_records = self.decoded_bytes = self.live = self.live_bytes = 0
        self.expiring = self.ttl_ms = 0

    def add(self, key: bytes, stored: bytes, now_ms: int) -> None:
        size_bytes = len(key) + len(stored)
        self.records += 1
        self.size_bytes += size_bytes
        if self.decoded_records < DECODED_MAX or not self.live:
            self.decoded_records += 1
            self.decoded_bytes += size_bytes
            expiry_ms, in_pages = _measure_record(key, stored, now_ms)
            if expiry_ms is not None:
                self.expiring += expiry_ms > 0
                self.ttl_ms += max(0, expiry_ms - now_ms)
                self.live += 1
                self.live_bytes += size_bytes + in_pages

    def may_skip_partition(self) -> bool:
        """True if enough records have been counted to skip the bucket's next partition. Also records the skip, so that
        `estimate_size` can extrapolate.
        """
        suffices = self.records >= COUNTED_MAX or self.size_bytes >= COUNTED_BYTES_MAX
        self.skipped_partitions += suffices
        return suffices

    def estimate_size(self) -> tuple[int, int]:
        """The estimated number of live keys and of their bytes."""
        if not self.live:
            return 0, 0
        scale = 1 + self.skipped_partitions / self.partitions
        keys = self.records * self.live / self.decoded_records
        return round(scale * keys), round(scale * self.size_bytes * self.live_bytes / self.decoded_bytes)

    def estimate_ttls(self) -> tuple[int, int]:
        """The estimated number of keys with a TTL, and their mean remaining milliseconds."""
        return round(self.estimate_size()[0] * self.expiring / self.live), self.ttl_ms // max(1, self.expiring)


def _measure_record(key: bytes, stored: bytes, now_ms: int) -> tuple[int | None, int]:
    """Return (expiry, extra bytes) for one record. The expiry is 0 without a TTL, and None if the key is deleted or
    expired. The extra bytes are those that a large collection stores outside its record."""
    try:
        record = decode_record(unpack(key, stored)[2])
    except (DamagedRecord, msgspec.DecodeError):
        return 0, 0  # Count a damaged record as a live key, because another replica probably has an intact copy.
    if record.elements:
        found = key_epoch_of(record, now_ms)
        return found.expiry_ms if found.lives else None, member_bytes(record)
    siblings = live_siblings(record, now_ms)
    return siblings[-1].expiry_ms if siblings else None, 0


def _add_sizes(one: BucketSize, other: BucketSize | None) -> BucketSize:
    if other is None:
        return one
    expiring = one.expiring + other.expiring
    mean_ms = (one.expiring * one.mean_ttl_ms + other.expiring * other.mean_ttl_ms) // max(1, expiring)
    return BucketSize(one.name, one.keys + other.keys, one.size_bytes + other.size_bytes, expiring, mean_ms)


def _bucket_sort_key(stored: bytes) -> bytes:
    """The bucket's sort position within a partition: the bytes that follow the partition number in all its storage
    keys."""
    return bytes([len(stored)]) + stored


class BucketCensus(Component):
    """Collects pages of bucket sizes from all members, and counts this node's share."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._running_counts = 0
        self._records_since_yield = 0
        serve_questions(self._peers, CensusAsk, self._answer_census_ask)

    def page(self, request: SizesRequest, reply: Callable[[SizesPage | Failure], None]) -> None:
        """Reply with one page of sizes, as described for `interface.store.ClusterAdmin.bucket_sizes`."""
        try:
            after = bytes.fromhex(request.cursor)
        except ValueError:
            after = None
        if after is None or len(after) > STORED_BUCKET_BYTES_MAX:
            reply(Failure("caller", "the cursor is malformed; pass the one that the previous page returned, unchanged"))
        elif not self._view.serves:
            reply(Failure("unavailable", self._rings.why_not_serving))
        else:
            run(self._collect_page(request.bucket, after, min(max(1, request.limit), BUCKETS_PER_PAGE_MAX)), reply)

    async def _collect_page(self, only: bytes, after: bytes, limit: int) -> SizesPage | Failure:
        view, own = self._view, self._ports.number
        others = [member for member in view.other_numbers if self._peers.usable(member)]

        question = partial(CensusAsk, members=[own, *others], bucket=only, after=after, limit=limit)
        found = await answers_with_own(self._peers, others, question, CENSUS_TIMEOUT_MS, self._answer_census_ask)
        replies = {member: one for member, one in found.items() if one.status == Status.OK}
        if missing := [member for member in (own, *others) if member not in replies]:
            return self._peers.failure("unavailable", "counting the keys timed out; try again", missing)
        upto = min([_bucket_sort_key(one.upto) for one in replies.values() if one.upto], default=b"")
        sums: dict[bytes, BucketSize] = {}
        for one in replies.values():
            for (stored, keys, size_bytes), ttls in zip(one.sizes, chain(one.ttls, repeat((0, 0))), strict=False):
                if keys and (not upto or _bucket_sort_key(stored) <= upto):
                    sums[stored] = _add_sizes(
                        BucketSize(bucket_name(stored), keys, size_bytes, *ttls), sums.get(stored)
                    )
            await pause(self._ports, 0)
        live = [stored for stored in sorted(sums, key=_bucket_sort_key) if view.bucket_epochs.is_live(stored)]
        if len(live) > limit:
            live, upto = live[:limit], _bucket_sort_key(live[limit - 1])
        placements = [placement for bucket in view.listed(only) for placement in bucket.placements]
        complete = all(any(member in replies for member in placement.all_replicas) for placement in placements)
        await pause(self._ports, 0)  # Let other requests run before the caller encodes the page.
        return SizesPage([sums[one] for one in live], upto[1:].hex(), complete)

    async def _answer_census_ask(self, ask: CensusAsk) -> CensusReply:
        if self._running_counts >= RUNNING_COUNTS_MAX:
            return CensusReply(ask.id, Status.OVERLOADED, [], b"")
        self._running_counts += 1
        try:
            await self._storage.tails.applied(ask.bucket)  # Include the latest writes of `conflicts=none` keys.
            return await self._count_own_share(ask)
        except StorageError:
            return CensusReply(ask.id, Status.FENCED, [], b"")
        finally:
            self._running_counts -= 1

    async def _count_own_share(self, ask: CensusAsk) -> CensusReply:
        """Count this node's share of one page. Raises `StorageError`."""
        clock, table = self._ports.clock, self._view.bucket_epochs
        ends_ms = clock.monotonic_ms() + PAGE_MS
        start, end = prefix_end(_bucket_sort_key(ask.after)) if ask.after else b"", b"\xff"
        if ask.bucket:
            start = _bucket_sort_key(table.live(ask.bucket))
            end = prefix_end(start)
        self._storage.commits.flush()
        heads: list[tuple[bytes, int]] = []
        views = self._view.listed(ask.bucket)
        for partition in range(self._view.ring.partitions):
            if any(self._is_counted_here(view.placements[partition], ask) for view in views):
                await self._seek_next_bucket(heads, partition, start, end)
        sizes: list[tuple[bytes, int, int]] = []
        ttls: list[tuple[int, int]] = []
        listed = 0
        while heads:
            position, tally = heads[0][0], _BucketTally()
            stored = position[1:]
            placements = self._view.bucket(stored).placements if table.is_live(stored) else []
            while heads and heads[0][0] == position:
                partition = heapq.heappop(heads)[1]
                if placements and self._is_counted_here(placements[partition], ask) and not tally.may_skip_partition():
                    await self._count_range(heads, partition, position, end, tally)
                else:
                    await self._seek_next_bucket(heads, partition, prefix_end(position), end)
            if tally.live:
                sizes.append((stored, *tally.estimate_size()))
                ttls.append(tally.estimate_ttls())
                # A bucket that occupies few partitions uses up several places of the page limit. Other members
                # probably report different small buckets, and all their replies together must fit into one page.
                listed += max(1, len(ask.members) // tally.partitions)
            if heads and (listed >= ask.limit or clock.monotonic_ms() >= ends_ms):
                return CensusReply(ask.id, Status.OK, sizes, stored, ttls)
        return CensusReply(ask.id, Status.OK, sizes, b"", ttls)

    def _is_counted_here(self, placement: Placement, ask: CensusAsk) -> bool:
        return next((member for member in placement.all_replicas if member in ask.members), 0) == self._ports.number

    async def _seek_next_bucket(self, heads: list[tuple[bytes, int]], partition: int, start: bytes, end: bytes) -> None:
        """Find the partition's first bucket at or after `start`, and push it onto the heap `heads`."""
        begin = partition.to_bytes(2, "big")
        time = ScanSlice(self._ports.engine)
        if start < end and (prefix := first_bucket(self._ports.engine, begin + start, begin + end)):
            heapq.heappush(heads, (prefix[2:], partition))
        await self._yield_after_work(SEEK_RECORDS, time)

    async def _yield_after_work(self, records: int, time: ScanSlice) -> None:
        self._records_since_yield += records
        if self._records_since_yield >= CHUNK_RECORDS or time.rest_ms():
            self._records_since_yield = 0
            await pause(self._ports, min(time.rest_ms(), SCAN_WAIT_MS_MAX))

    async def _count_range(
        self, heads: list[tuple[bytes, int]], partition: int, position: bytes, end: bytes, tally: _BucketTally
    ) -> None:
        """Count one bucket's records in one partition. Then push the partition's next bucket onto the heap `heads`."""
        tally.partitions += 1
        begin = partition.to_bytes(2, "big")
        start = prefix = begin + position
        while start.startswith(prefix):
            records, size_bytes = tally.records, tally.size_bytes
            time = ScanSlice(self._ports.engine)
            start = self._count_chunk(prefix, start, begin + end, tally, time)
            in_bytes = (tally.size_bytes - size_bytes) * CHUNK_RECORDS // SCAN_CHUNK_BYTES
            await self._yield_after_work(SEEK_RECORDS + max(tally.records - records, in_bytes), time)
        if following := bucket_prefix(start):
            heapq.heappush(heads, (following[2:], partition))
        elif start:
            await self._seek_next_bucket(heads, partition, start[2:], end)

    def _count_chunk(self, prefix: bytes, start: bytes, end: bytes, tally: _BucketTally, time: ScanSlice) -> bytes:
        """Count one chunk of the records under `prefix`. Returns the key at which to continue, which may be in the next
        bucket. Empty if no key is left before `end`."""
        now_ms, bytes_max = self._ports.clock.wall_ms(), tally.size_bytes + SCAN_CHUNK_BYTES
        engine, is_large = self._ports.engine, tally.records >= CHUNK_RECORDS
        for key, stored in (engine.bulk_scan if is_large else engine.scan)(Space.DATA, start, end):
            if not key.startswith(prefix):
                return key
            tally.add(key, stored, now_ms)
            if tally.records % CHUNK_RECORDS == 0 or tally.size_bytes >= bytes_max or time.ends_before_row():
                return key + b"\0"
        return b""
