"""Counts keys exactly, without transferring them. The replica nearest to the asking node counts each partition.

One replica's count is right only if that replica has missed no writes. So counting is refused while a member bootstraps
or receives hints, or while partitions move. The caller then lists the keys with a quorum.

A replica does not know which `conflicts=none` writes it has missed. So a majority of the replicas count those keys, and
their counts must agree.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
from xxhash import xxh32_intdigest

from quorate.base.errors import StorageError
from quorate.base.keyspace import (
    ALL_BUCKETS,
    bucket_name,
    bucket_of_storage_key,
    prefix_end,
    storage_key,
)
from quorate.base.ports import Space
from quorate.dynamo.gossip.answers import answer, serve_questions, with_request_id
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import decode_record
from quorate.interface.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX, CountRequest
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause, run, together
from quorate.node.admin.reports.messages import CountAsk, CountReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.bucket_ranges import first_bucket
from quorate.replica.tombstones.permanent import is_permanent
from quorate.storage.envelope import unpack
from quorate.storage.scans import Cursor, ScanSlice
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.versions.algebra import resolve_last_write_wins

CHUNK_RECORDS: Final = 256
PAGE_MS: Final = 250
"""How long a member may spend counting before it returns a page."""
COUNT_TIMEOUT_MS: Final = 4_000
RUNNING_COUNTS_MAX: Final = 16
"""The most requests for key counts that a node serves at the same time."""


class _KeyTally:
    """A member's running key counts for one reply."""

    def __init__(self) -> None:
        self.counts: Counter[bytes] = Counter()
        self.fingerprint = 0
        self.cursor: Cursor | None = None
        """The unfinished scan of one bucket in one partition."""


class KeyCount(Component):
    """Collects exact counts from all members, and counts this node's share."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._running_counts = 0
        serve_questions(self._peers, CountAsk, self._count_own_page)

    def count(self, request: CountRequest, reply: Callable[[int | None], None]) -> None:
        """Reply with the number of keys, or None, as described for `interface.store.ClusterAdmin.count_keys`."""
        run(self._count_total(request), reply)

    async def _count_total(self, request: CountRequest) -> int | None:
        view = self._view
        if view.ring.transition is not None:
            return None
        members = [self._ports.number, *filter(self._peers.usable, view.other_numbers)]
        ask = CountAsk(0, view.version, members, request.bucket, b"", 0)
        buckets = [view.bucket(request.bucket)] if request.bucket else [view.bucket(DEFAULTS), *view.named().values()]
        buckets = list({(bucket.scheme, bucket.r, bucket.serialised): bucket for bucket in buckets}.values())
        majority = max([bucket.r for bucket in buckets if bucket.serialised], default=1)
        asks = [msgspec.structs.replace(ask, rank=rank) for rank in range(majority)]
        if not all(
            self._counting_replica(bucket, place, asks[-1]) for bucket in buckets for place in bucket.placements
        ):
            return None
        first, *others = [await self._count_on_all(one, request) for one in asks]
        if first is None or any(other is None or other[1] != first[1] for other in others):
            return None
        return first[0]

    async def _count_on_all(self, ask: CountAsk, request: CountRequest) -> tuple[int, int] | None:
        """Return (number of keys, fingerprint), summed over all members. The fingerprint is a sum of key hashes, used
        to check that replicas agree. None if any member cannot count."""
        found = await together(
            Wait(partial(run, self._count_on_member(member, ask, request))) for member in ask.members
        )
        sums = [one for one in found if one is not None]
        return None if None in found else (sum(one[0] for one in sums), sum(one[1] for one in sums))

    async def _count_on_member(self, member: int, ask: CountAsk, request: CountRequest) -> tuple[int, int] | None:
        total = fingerprint = 0
        while request.is_wanted():
            if member == self._ports.number:
                page = await self._count_own_page(ask)
            else:
                page = await answer(self._peers, member, partial(with_request_id, ask), COUNT_TIMEOUT_MS)
            if page is None or page.status != Status.OK:
                break
            total += sum([keys for stored, keys in page.counts if request.counts(bucket_name(stored))])
            fingerprint += page.fingerprint
            if not page.next_key:
                return total, fingerprint
            ask = msgspec.structs.replace(ask, start=page.next_key)
        return None

    def _counting_replica(self, bucket: BucketView, placement: Placement, ask: CountAsk) -> int:
        """The member number of the replica that counts this partition for `ask`; 0 if too few replicas are
        reachable."""
        region_of = self._view.region_of
        asked = [member for member in placement.all_replicas if member in ask.members]
        if bucket.serialised:
            asked = [member for member in asked if member in placement.read_replicas]
        asked.sort(key=lambda member: region_of.get(member) != region_of.get(ask.members[0]))
        rank = min(ask.rank, bucket.r - 1) if bucket.serialised else 0
        return asked[rank] if rank < len(asked) else 0

    async def _count_own_page(self, ask: CountAsk) -> CountReply:
        if self._running_counts >= RUNNING_COUNTS_MAX:
            return CountReply(ask.id, Status.OVERLOADED, [], b"", 0)
        self._running_counts += 1
        try:
            if not await self._storage.tails.applied(ask.bucket or ALL_BUCKETS):
                return CountReply(ask.id, Status.NOT_READY, [], b"", 0)
            tally = _KeyTally()
            start, ends_ms = ask.start, self._ports.clock.monotonic_ms() + PAGE_MS
            self._storage.commits.flush()
            while self._view.serves and self._view.version == ask.ring_version and not self._bootstrap.lacks_writes():
                time = ScanSlice(self._ports.engine)
                start = self._count_some_keys(ask, start, tally)
                is_full = len(tally.counts) >= BUCKETS_PER_PAGE_MAX
                if not start or is_full or self._ports.clock.monotonic_ms() >= ends_ms:
                    return CountReply(ask.id, Status.OK, list(tally.counts.items()), start, tally.fingerprint)
                await pause(self._ports, time.rest_ms())
        except (StorageError, msgspec.DecodeError):
            pass  # Fail the count rather than skip an unreadable record: the key may be live on another replica.
        finally:
            self._running_counts -= 1
        return CountReply(ask.id, Status.FENCED, [], b"", 0)

    def _count_some_keys(self, ask: CountAsk, start: bytes, tally: _KeyTally) -> bytes:
        """Count some keys of one bucket in one partition. Returns where to continue; empty at the end."""
        view = self._view
        if tally.cursor is not None:
            return self._count_chunk(tally.cursor, tally)
        prefix = first_bucket(self._ports.engine, start, view.ring.partitions.to_bytes(2, "big"))
        if not prefix:
            return b""
        partition, stored = int.from_bytes(prefix[:2], "big"), prefix[3:]
        if ask.bucket:
            live = view.bucket_epochs.live(ask.bucket)
            if prefix != (wanted := storage_key(partition, live, b"")):
                return wanted if prefix < wanted else storage_key(partition + 1, live, b"")
        bucket = view.bucket(stored)
        is_counted = view.bucket_epochs.is_live(stored) and (bucket.serialised or not ask.rank)
        if not is_counted or self._counting_replica(bucket, bucket.placements[partition], ask) != self._ports.number:
            return prefix_end(prefix)
        return self._count_chunk(Cursor(self._ports.engine, Space.DATA, max(start, prefix), prefix_end(prefix)), tally)

    def _count_chunk(self, cursor: Cursor, tally: _KeyTally) -> bytes:
        name, now_ms = bucket_of_storage_key(cursor.position), self._ports.clock.wall_ms()
        bucket = self._view.bucket(name)
        live = [key for key, stored in cursor.read(CHUNK_RECORDS) if _is_live(unpack(key, stored)[2], bucket, now_ms)]
        tally.counts[name] += len(live)
        tally.fingerprint += sum(map(xxh32_intdigest, live)) if bucket.serialised else 0
        tally.cursor = None if cursor.is_done else cursor
        return cursor.position


def _is_live(body: bytes, bucket: BucketView, now_ms: int) -> bool:
    if is_permanent(body):
        return True
    record = decode_record(body)
    return has_live_value(resolve_last_write_wins(record) if bucket.last_write_wins else record, now_ms)
