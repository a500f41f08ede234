"""Lists the keys and bytes of buckets, page by page (`interface.reports.bucket_sizes`).

Each reachable member counts the partitions that it leads, or of which it is the first reachable replica. The node that
was asked adds the figures. They come from counters (`replica.sizes`), except in two cases:

- A bucket has no counter of its own, or is being recounted. A member then reads its first partitions, and assumes that
  the others are as large.
- A bucket is small and has TTLs. Reading it is cheap, and shows an expiry at once.
"""

import heapq
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, repeat
from operator import attrgetter
from typing import Final

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, bucket_name, prefix_end, storage_key
from quorate.base.limits import MIB, SCAN_CHUNK_BYTES, SCAN_WAIT_MS_MAX
from quorate.base.ports import Space
from quorate.base.ranges import STORED_BUCKET_BYTES_MAX
from quorate.dynamo.gossip.answers import answers_with_own, serve_questions
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView
from quorate.interface.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX, BucketSize, SizesPage, SizesRequest
from quorate.metadata.bucket_epochs import is_wildcard
from quorate.metadata.undo import EpochCounts, KeyCounts
from quorate.net.messages import Status
from quorate.net.waits import pause, run
from quorate.node.admin.reports.messages import CensusAsk, CensusReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.needed_members import needed_members
from quorate.replica.bucket_ranges import bucket_prefix, first_bucket
from quorate.replica.sizes.meter import NEVER, Meter
from quorate.replica.sizes.sums import counting_member
from quorate.replica.sizes.tally import Tally
from quorate.storage.envelope import unpack
from quorate.storage.scans import ScanSlice

SMALL_BYTES_MAX: Final = MIB // 4
"""The most bytes of a bucket that a member reads although it has counters."""
COUNTED_MAX: Final = 20_000
COUNTED_BYTES_MAX: Final = 64 * MIB
"""Once a member has counted this many bytes of one bucket, or `COUNTED_MAX` records, it skips the bucket's remaining
partitions and estimates their size.
"""
CHUNK_RECORDS: Final = 256
"""The number of records that are read in one iteration of the event loop."""
SEEK_RECORDS: Final = 32
"""When deciding whether to yield to the event loop, one seek counts as much work as reading this many records."""
TALLIES_PER_RECORD: Final = 16
"""Likewise, visiting this many counters is as much work as reading one record."""
PAGE_MS: Final = 500
"""How long a member may spend counting before it returns a page."""
CENSUS_TIMEOUT_MS: Final = 15_000
"""How long to wait for a member's reply. The limit is long, because a member needs two seeks in each of its partitions,
and the disk may be slow."""
RUNNING_COUNTS_MAX: Final = 16
"""The most requests for bucket sizes that a node serves at the same time."""
KEPT_COUNT_VALID_MS: Final = 5_000
"""Kept keys change only by expiry, so the flushes of a test suite share a count."""
EPOCH_PAGES_MAX: Final = 3
EPOCH_TIMEOUT_MS: Final = 3_000
"""A flush waits for its count, so that has few pages and a short timeout."""
_COUNTED: Final = -1
"""In the heap of next buckets, this stands for all partitions in which the bucket has a counter of its own."""
_keys: Final = attrgetter("keys")
_live_bytes: Final = attrgetter("live_bytes")
_dead_bytes: Final = attrgetter("dead_bytes")
_expiring: Final = attrgetter("expiring")


class _BucketTally:
    """A member's running counts for one bucket."""

    def __init__(self) -> None:
        self.partitions = self.skipped_partitions = 0
        self.records = self.size_bytes = 0
        """How much was read from the disk."""
        self.keys = self.live_bytes = self.dead_bytes = self.expiring = self.ttl_ms = 0
        self._meter = Meter()

    def add(self, key: bytes, stored: bytes, now_ms: int) -> None:
        self.records += 1
        self.size_bytes += len(key) + len(stored)
        expiry_ms, size_bytes = _measure_record(self._meter, key, stored)
        if NEVER < expiry_ms <= now_ms:
            self.dead_bytes += size_bytes
        else:
            self.keys += 1
            self.live_bytes += size_bytes
            self.expiring += expiry_ms != NEVER
            self.ttl_ms += max(0, expiry_ms - now_ms)

    def add_counted(self, counted: Tally, now_ms: int) -> bool:
        """Add a partition's counters. Returns False if the caller should read its records instead."""
        counted.expire(now_ms)
        if counted.expiring and self.size_bytes + counted.live_bytes + counted.dead_bytes <= SMALL_BYTES_MAX:
            return False
        self.partitions += 1
        self.keys += counted.keys
        self.live_bytes += counted.live_bytes
        self.dead_bytes += counted.dead_bytes
        self.expiring += counted.expiring
        self.ttl_ms += counted.total_ttl_ms(now_ms)
        return True

    def add_without_ttls(self, counted: list[Tally]) -> None:
        """Add the counters of several partitions, in which no key has a TTL."""
        self.partitions += len(counted)
        self.keys += sum(map(_keys, counted))
        self.live_bytes += sum(map(_live_bytes, counted))
        self.dead_bytes += sum(map(_dead_bytes, counted))

    def may_skip_partition(self) -> bool:
        """True if enough records have been counted to skip the bucket's next partition. Also records the skip, so that
        `scaled` can extrapolate.
        """
        suffices = self.records >= COUNTED_MAX or self.size_bytes >= COUNTED_BYTES_MAX
        self.skipped_partitions += suffices
        return suffices

    def scaled(self, figure: int) -> int:
        return figure + figure * self.skipped_partitions // self.partitions


def _measure_record(meter: Meter, key: bytes, stored: bytes) -> tuple[int, int]:
    """The expiry and size of a record. A damaged one counts as live, because another replica probably has it."""
    try:
        meter.read(key, unpack(key, stored)[2])
    except DamagedRecord:
        return NEVER, len(key) + len(stored)
    return meter.expiry_ms, meter.size_bytes


def _add_sizes(one: BucketSize, other: BucketSize | None) -> BucketSize:
    if other is None:
        return one
    expiring = one.expiring + other.expiring
    mean_ms = (one.expiring * one.mean_ttl_ms + other.expiring * other.mean_ttl_ms) // max(1, expiring)
    return BucketSize(
        one.name,
        one.keys + other.keys,
        one.size_bytes + other.size_bytes,
        expiring,
        mean_ms,
        one.dead_bytes + other.dead_bytes,
    )


def _bucket_sort_key(stored: bytes) -> bytes:
    """The bucket's sort position within a partition: the bytes that follow the partition number in all its storage
    keys."""
    return bytes([len(stored)]) + stored


def _kind_of(bucket: BucketView) -> tuple[object, bool]:
    """Buckets of one kind have each partition counted by the same member."""
    return bucket.scheme, bucket.uses_consensus


def _among(counters: list[Tally], partitions: list[int]) -> list[Tally]:
    wanted = set(partitions)
    return [one for one in counters if int.from_bytes(one.prefix[:2], "big") in wanted]


class BucketCensus(Component):
    """Collects pages of bucket sizes from all members, and counts this node's share."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._running_counts = 0
        self._records_since_yield = 0
        self._kept_count: tuple[object, float, KeyCounts] | None = None
        """What the last complete count of previous epochs covered, until when it is valid, and its result."""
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
            needed = needed_members(self._view, self._peers, self._view.listed(request.bucket))
            away = [member for member in self._view.other_numbers if member not in needed]
            run(self._collect_page(request, after, min(max(1, request.limit), BUCKETS_PER_PAGE_MAX), away), reply)

    async def count_epochs(self, names: Sequence[bytes], away: Sequence[int] = (), reuses: bool = False) -> EpochCounts:
        """Count the keys in the live and previous epochs of these buckets and wildcards, and possibly of others. The
        members in `away` are not asked. With `reuses`, the count of the previous epochs may be some seconds old."""
        epochs = self._view.bucket_epochs
        asked = [ALL_BUCKETS] if len(names) > EPOCH_PAGES_MAX or any(map(is_wildcard, names)) else list(names)
        kept = list(filter(epochs.keeps_several, asked))
        previous = (
            await self._count_kept_keys(kept, away) if reuses else await self._count_keys(kept, away, is_kept=True)
        )
        if not previous.is_complete and not previous.by_bucket and (able := await self._node.sizes.survey(0)):
            # A member that has missed writes could make a full bucket look empty, so count without it.
            away = [member for member in self._view.names if member not in able]
            previous = await self._count_keys(kept, away, is_kept=True)
        live = await self._count_keys(asked, away, is_kept=False)
        return EpochCounts(epochs, live, previous)

    async def _count_kept_keys(self, buckets: list[bytes], away: Sequence[int]) -> KeyCounts:
        epochs = self._view.bucket_epochs
        entries = {ALL_BUCKETS: epochs.shared, **epochs.buckets}
        subject = buckets, epochs.swapped, {name: (one.previous, one.undo) for name, one in entries.items()}
        now_ms = self._ports.clock.monotonic_ms()
        if self._kept_count is not None and self._kept_count[0] == subject and now_ms < self._kept_count[1]:
            return self._kept_count[2]
        counts = await self._count_keys(buckets, away, is_kept=True)
        self._kept_count = (subject, now_ms + KEPT_COUNT_VALID_MS, counts) if counts.is_complete else None
        return counts

    async def _count_keys(self, buckets: list[bytes], away: Sequence[int], is_kept: bool) -> KeyCounts:
        """Count at two replicas of each partition, because one may lack the latest writes without knowing it."""
        counts = await self._count_once(buckets, away, is_kept)
        if not counts.is_complete or not self._view.other_numbers:
            return counts
        return counts.at_least(await self._count_once(buckets, away, is_kept, is_second=True))

    async def _count_once(
        self, buckets: list[bytes], away: Sequence[int], is_kept: bool, is_second: bool = False
    ) -> KeyCounts:
        found: dict[bytes, int] = {}
        sizes: dict[bytes, int] = {}
        is_complete = True
        requests = [SizesRequest(bucket) for bucket in buckets]
        for _ in range(EPOCH_PAGES_MAX):
            if not requests:
                break
            request = requests.pop()
            after = bytes.fromhex(request.cursor)
            page = await self._collect_page(request, after, request.limit, away, is_kept, EPOCH_TIMEOUT_MS, is_second)
            if isinstance(page, Failure):
                return KeyCounts(found, sizes, False)
            found |= {one.name: one.keys for one in page.buckets}
            sizes |= {one.name: one.size_bytes for one in page.buckets}
            is_complete &= page.complete
            if page.cursor:
                requests.append(SizesRequest(request.bucket, page.cursor))
        return KeyCounts(found, sizes, is_complete and not requests)

    async def _collect_page(
        self,
        request: SizesRequest,
        after: bytes,
        limit: int,
        away: Sequence[int] = (),
        is_kept: bool = False,
        timeout_ms: int = CENSUS_TIMEOUT_MS,
        is_second: bool = False,
    ) -> SizesPage | Failure:
        view, own = self._view, self._ports.number
        others = [member for member in view.other_numbers if self._peers.usable(member) and member not in away]

        members = others if own in away else [own, *others]
        as_of = view.bucket_epochs.changed if is_kept else None
        question = partial(
            CensusAsk,
            members=members,
            bucket=request.bucket,
            after=after,
            limit=limit,
            previous_as_of=as_of,
            is_second=is_second,
        )
        found = await answers_with_own(self._peers, others, question, timeout_ms, self._answer_census_ask)
        replies = {member: one for member, one in found.items() if one.status == Status.OK}
        if missing := [member for member in members if member not in replies]:
            return self._peers.failure("unavailable", "counting the keys timed out; try again", missing)
        upto = min([_bucket_sort_key(one.upto) for one in replies.values() if one.upto], default=b"")
        sums: dict[bytes, BucketSize] = {}
        for one in replies.values():
            rows = zip(one.sizes, chain(one.ttls, repeat((0, 0))), chain(one.dead_bytes, repeat(0)), strict=False)
            for (stored, keys, size_bytes), ttls, dead_bytes in rows:
                if not upto or _bucket_sort_key(stored) <= upto:
                    sums[stored] = _add_sizes(
                        BucketSize(bucket_name(stored), keys, size_bytes, ttls[0], ttls[1], dead_bytes),
                        sums.get(stored),
                    )
            await pause(self._ports, 0)
        is_wanted = view.bucket_epochs.is_previous if is_kept else view.bucket_epochs.is_live
        live = [stored for stored in sorted(sums, key=_bucket_sort_key) if is_wanted(stored)]
        live = [stored for stored in live if sums[stored].keys or request.with_dead]
        if len(live) > limit:
            live, upto = live[:limit], _bucket_sort_key(live[limit - 1])
        placements = view.distinct_placements(bucket.scheme for bucket in view.listed(request.bucket))
        complete = all(any(member in replies for member in placement.all_replicas) for placement in placements)
        await pause(self._ports, 0)  # Let other requests run before the caller encodes the page.
        return SizesPage([sums[one] for one in live], upto[1:].hex(), complete)

    async def _answer_census_ask(self, ask: CensusAsk) -> CensusReply:
        if self._running_counts >= RUNNING_COUNTS_MAX:
            return CensusReply(ask.id, Status.OVERLOADED, [], b"")
        if ask.previous_as_of is not None and (
            self._view.bucket_epochs.changed < ask.previous_as_of or self._bootstrap.lacks_writes()
        ):
            return CensusReply(ask.id, Status.NOT_READY, [], b"")
        self._running_counts += 1
        try:
            # Include the latest writes of `conflicts=none` keys. A flush, which counts twice, would take a bucket
            # without them for empty, and keep nothing for a rollback.
            if not await self._storage.tails.applied(ask.bucket) and ask.is_second:
                return CensusReply(ask.id, Status.NOT_READY, [], b"")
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
        counted_name = table.live if ask.previous_as_of is None else table.previous
        if ask.bucket:
            start = _bucket_sort_key(counted_name(ask.bucket) or ask.bucket)
            end = prefix_end(start)
        self._storage.commits.flush()
        heads: list[tuple[bytes, int]] = []
        shares = {_kind_of(view): self._counted_partitions(view, ask) for view in self._kinds_of_buckets(ask.bucket)}
        partitions = sorted(set[int]().union(*shares.values()))
        counters = await self._find_first_buckets(heads, partitions, start, end, is_single=bool(ask.bucket))
        sizes: list[tuple[bytes, int, int]] = []
        ttls: list[tuple[int, int]] = []
        dead_bytes: list[int] = []
        listed = 0
        while heads:
            position, tally = heads[0][0], _BucketTally()
            stored = position[1:]
            bucket = self._view.bucket(stored) if counted_name(bucket_name(stored)) == stored else None
            while heads and heads[0][0] == position:
                partition = heapq.heappop(heads)[1]
                if partition == _COUNTED:
                    if bucket is not None:
                        share = shares.get(_kind_of(bucket)) or self._counted_partitions(bucket, ask)
                        is_all = len(share) == len(partitions) and _kind_of(bucket) in shares
                        await self._add_counters(counters[stored] if is_all else _among(counters[stored], share), tally)
                elif (
                    bucket is not None
                    and self._is_counted_here(bucket, partition, ask)
                    and not self._add_without_reading(partition, position, tally)
                ):
                    following = await self._count_range(partition.to_bytes(2, "big") + position, end, tally)
                    await self._push_following_bucket(heads, partition, following, end)
                else:
                    await self._seek_next_bucket(heads, partition, prefix_end(position), end)
            if tally.keys or tally.dead_bytes:
                sizes.append((stored, tally.scaled(tally.keys), tally.scaled(tally.live_bytes)))
                ttls.append((tally.scaled(tally.expiring), tally.ttl_ms // max(1, tally.expiring)))
                dead_bytes.append(tally.scaled(tally.dead_bytes))
                # A bucket that occupies few partitions uses up several places of the page limit. Other members
                # probably report different small buckets, and all their replies together must fit into one page.
                listed += max(1, len(ask.members) // tally.partitions)
            if heads and (listed >= ask.limit or clock.monotonic_ms() >= ends_ms):
                return CensusReply(ask.id, Status.OK, sizes, stored, ttls, dead_bytes)
        return CensusReply(ask.id, Status.OK, sizes, b"", ttls, dead_bytes)

    async def _find_first_buckets(
        self, heads: list[tuple[bytes, int]], partitions: list[int], start: bytes, end: bytes, is_single: bool
    ) -> dict[bytes, list[Tally]]:
        """Fill the heap `heads`. Returns the counters, by stored bucket, of the partitions that have one for each of
        their buckets. With `is_single`, only the bucket at `start` is wanted."""
        counters: defaultdict[bytes, list[Tally]] = defaultdict(list)
        all_sizes, visited = self._storage.sizes.partitions, 0
        for partition in partitions:
            sizes = all_sizes[partition]
            if sizes.may_hide_records():
                await self._seek_next_bucket(heads, partition, start, end)
            elif is_single:
                if (only := sizes.tallies.get(storage_key(partition, start[1:], b""))) is not None:
                    counters[only.bucket].append(only)
            else:
                for one in sizes.tallies.values():
                    counters[one.bucket].append(one)
                visited += len(sizes.tallies)
                if visited >= CHUNK_RECORDS * TALLIES_PER_RECORD:
                    visited = 0
                    await pause(self._ports, 0)
        heads += [(position, _COUNTED) for position in map(_bucket_sort_key, counters) if start <= position < end]
        heapq.heapify(heads)
        return counters

    async def _add_counters(self, counters: list[Tally], tally: _BucketTally) -> None:
        """Add one bucket's counters. A small bucket with TTLs is read instead."""
        if any(map(_expiring, counters)):
            now_ms = self._ports.clock.wall_ms()
            for one in counters:
                if not tally.add_counted(one, now_ms):
                    await self._count_range(one.prefix, prefix_end(one.prefix[2:]), tally)
        else:
            tally.add_without_ttls(counters)
        await self._yield_after_work(1 + len(counters) // TALLIES_PER_RECORD, ScanSlice(self._ports.engine))

    def _add_without_reading(self, partition: int, position: bytes, tally: _BucketTally) -> bool:
        """Add a partition by its counters or by extrapolation. Returns False if it must be read."""
        sizes = self._storage.sizes.partitions[partition]
        counted = sizes.tallies.get(partition.to_bytes(2, "big") + position)
        if counted is None or sizes.recount_from is not None:
            return tally.may_skip_partition()
        return tally.add_counted(counted, self._ports.clock.wall_ms())

    def _kinds_of_buckets(self, name: bytes) -> list[BucketView]:
        """The bucket `name`, or one bucket for each way in which the members share the counting."""
        view = self._view
        buckets = [view.bucket(name)] if name else [view.bucket(DEFAULTS), *view.named().values()]
        return list({_kind_of(one): one for one in buckets}.values())

    def _counted_partitions(self, bucket: BucketView, ask: CensusAsk) -> list[int]:
        """Decide once for all partitions that have the same replicas."""
        groups = self._view.partitions_by_placement(bucket.scheme).values()
        return [partition for group in groups if self._is_counted_here(bucket, group[0], ask) for partition in group]

    def _is_counted_here(self, bucket: BucketView, partition: int, ask: CensusAsk) -> bool:
        placement = bucket.placements[partition]
        member = counting_member(placement, ask.members)
        if bucket.uses_consensus and not self._view.has_regions:
            # Prefer the leader, because one follower gets each write only after a delay.
            leader = self._view.leaders.in_order(tuple(sorted(placement.read_replicas)))[0]
            if leader in ask.members:
                member = leader
        if ask.is_second:
            member = counting_member(placement, [one for one in ask.members if one != member]) or member
        return member == self._ports.number

    async def _seek_next_bucket(self, heads: list[tuple[bytes, int]], partition: int, start: bytes, end: bytes) -> None:
        """Find the partition's first bucket at or after `start`, and push it onto the heap `heads`."""
        begin = partition.to_bytes(2, "big")
        time = ScanSlice(self._ports.engine)
        prefix = first_bucket(self._ports.engine, begin + start, begin + end) if start < end else b""
        if prefix:
            heapq.heappush(heads, (prefix[2:], partition))
        await self._yield_after_work(SEEK_RECORDS, time)

    async def _yield_after_work(self, records: int, time: ScanSlice) -> None:
        self._records_since_yield += records
        if self._records_since_yield >= CHUNK_RECORDS or time.rest_ms():
            self._records_since_yield = 0
            await pause(self._ports, min(time.rest_ms(), SCAN_WAIT_MS_MAX))

    async def _count_range(self, prefix: bytes, end: bytes, tally: _BucketTally) -> bytes:
        """Count one bucket's records in one partition. Returns the partition's next key before `end`, if any."""
        tally.partitions += 1
        begin, start = prefix[:2], prefix
        while start.startswith(prefix):
            records, size_bytes = tally.records, tally.size_bytes
            time = ScanSlice(self._ports.engine)
            start = self._count_chunk(prefix, start, begin + end, tally, time)
            in_bytes = (tally.size_bytes - size_bytes) * CHUNK_RECORDS // SCAN_CHUNK_BYTES
            await self._yield_after_work(SEEK_RECORDS + max(tally.records - records, in_bytes), time)
        return start

    async def _push_following_bucket(
        self, heads: list[tuple[bytes, int]], partition: int, start: bytes, end: bytes
    ) -> None:
        """Push the bucket of the storage key `start`, if there is one, onto the heap `heads`."""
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
