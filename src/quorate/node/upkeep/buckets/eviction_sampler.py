"""Finds keys that a limit may evict, with a cursor that rotates over this node's partitions.

That needs no stored index. A sample consists of whole partitions, because neighbouring names such as `page:1041` and
`page:1042` often have the same age. Where most records cannot be evicted, such as tombstones, the first scan leaves a
list of the others (`replica.sizes.live_keys`).
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

from quorate.base.keyspace import bucket_name, bucket_of_storage_key, is_storage_key
from quorate.base.limits import SCAN_CHUNK_BYTES
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.preference import Replicas
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import decode_record
from quorate.metadata.size_limits import ALL_DATABASES, SizeLimit
from quorate.net.waits import pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.bucket_ranges import bucket_prefix
from quorate.replica.sizes.counters import is_shared
from quorate.replica.sizes.live_keys import KeyList
from quorate.replica.sizes.meter import DELETED, NEVER, Meter, first_sibling_ms
from quorate.replica.sizes.tally import Tally
from quorate.replica.streamer import CHUNK_RECORDS, Chunk, Copy, Range, RangeStreamer, partition_range, range_of
from quorate.values.versions.contexts import context_of

SAMPLE_KEYS_MIN: Final = 4_096
_SKEWED_SAMPLE_KEYS_MAX: Final = 131_072
"""A sample goes on up to this size while its partitions are untypically large or small, which hash tags can cause."""
_RECORDS_PER_STEP: Final = 1_024
_TOMBSTONE_BYTES: Final = 100
"""A typical size, from which the number of dead records is estimated."""


class Candidate(NamedTuple):
    """A key that may be evicted."""

    used_ms: int
    written_ms: int
    expiry_ms: int
    key: bytes
    digest: int
    size_bytes: int


@dataclass
class Coverage:
    """What one sample has read, among the `total_bytes` in the partitions that have these `replicas`."""

    replicas: set[Replicas]
    total_bytes: int
    began_ms: int
    partitions: int = 0
    keys: int = 0
    size_bytes: int = 0
    blocked_bytes: int = 0
    """The size of the keys that were skipped, because they cannot be deleted at present."""
    scale: float = 1.0
    """How many bytes each sampled one stands for."""
    is_complete: bool = False


class _Scan(NamedTuple):
    tally: Tally
    keys: Range
    filled: KeyList | None


class _Lookup(NamedTuple):
    tally: Tally
    keys: list[bytes]


class Sampler(Component):
    """Takes the samples of one limit, in bounded steps."""

    def __init__(self, node: NodeContext, limit: SizeLimit) -> None:
        super().__init__(node)
        self._limit = limit
        self._streamer = RangeStreamer(node.parts)
        self._meter = Meter()
        self._live_keys = node.storage.sizes.live_keys
        self._partition = self._ports.rng.below(self._view.ring.partitions)
        self._reads: list[_Scan | _Lookup] = []
        """What is left to read in the partition."""
        self._found: list[Candidate] = []
        self._unpaused_records = 0

    async def step(self, coverage: Coverage) -> list[Candidate]:
        """Return the next candidates of a sample, and add them to its `coverage`."""
        self._found = []
        listed: dict[bytes, Tally] = {}
        scanned = 0
        while scanned + len(listed) < _RECORDS_PER_STEP and (self._reads or not self._suffices(coverage)):
            if not self._reads:
                self._enter_next_partition(coverage)
                scanned += 1
            elif isinstance(read := self._reads.pop(), _Scan):
                scanned += await self._scan(read)
            else:
                listed |= dict.fromkeys(read.keys, read.tally)
            if not self._reads and coverage.keys >= SAMPLE_KEYS_MIN and (self._found or listed):
                break  # This partition may complete the sample.
        await self._look_up(listed)
        coverage.keys += len(self._found)
        coverage.size_bytes += sum([one.size_bytes for one in self._found])
        coverage.is_complete = not self._reads and self._suffices(coverage)
        if coverage.is_complete and coverage.partitions < self._view.ring.partitions:
            coverage.scale = max(1, coverage.total_bytes / (coverage.size_bytes + coverage.blocked_bytes))
        return self._found

    def _suffices(self, coverage: Coverage) -> bool:
        share = coverage.partitions / self._view.ring.partitions
        typical_bytes = share * coverage.total_bytes
        is_typical = typical_bytes / 2 <= coverage.size_bytes + coverage.blocked_bytes <= 2 * typical_bytes
        return share >= 1 or coverage.keys >= (SAMPLE_KEYS_MIN if is_typical else _SKEWED_SAMPLE_KEYS_MAX)

    def _enter_next_partition(self, coverage: Coverage) -> None:
        self._partition = (self._partition + 1) % self._view.ring.partitions
        coverage.partitions += 1
        for tally in self._storage.sizes.partitions[self._partition].tallies.values():
            if not tally.keys or not self._is_own(tally, coverage.replicas):
                continue
            if self._can_delete_from(tally):
                self._reads += self._plan_reads(tally)
            else:
                coverage.blocked_bytes += tally.expiring_bytes if self._limit.evicts_only_expiring else tally.live_bytes

    def _can_delete_from(self, tally: Tally) -> bool:
        bucket = self._view.bucket(tally.bucket)
        replicas = bucket.placement_of(tally.prefix).read_replicas
        needed = majority(len(replicas)) if bucket.uses_consensus else 0
        return not bucket.converting and sum(map(self._peers.usable, replicas)) >= needed

    def _is_own(self, tally: Tally, own: set[Replicas]) -> bool:
        replicas = self._view.bucket(tally.bucket).placement_of(tally.prefix).all_replicas
        return replicas in own and (
            self._limit.name == ALL_DATABASES if is_shared(tally.bucket) else self.may_evict(tally.bucket)
        )

    def may_evict(self, stored: bytes) -> bool:
        properties = self._view.bucket(stored).properties
        return self._limit.may_evict_from(bucket_name(stored), properties) and self._view.bucket_epochs.is_live(stored)

    def _plan_reads(self, tally: Tally) -> list[_Scan | _Lookup]:
        only_expiring = self._limit.evicts_only_expiring
        count = tally.expiring if only_expiring else tally.keys
        if not count:
            return []
        listed = self._live_keys.lists.get(tally.prefix)
        if listed is not None and listed.is_complete and listed.only_expiring <= only_expiring:
            keys = list(listed.keys)
            steps = -(-len(keys) // _RECORDS_PER_STEP)
            return [_Lookup(tally, keys[first::steps]) for first in range(steps)]
        is_sparse = tally.keys + tally.dead_bytes // _TOMBSTONE_BYTES > 2 * count
        filled = self._live_keys.begin(tally.prefix, only_expiring, count) if is_sparse else None
        whole = partition_range(self._partition, self._partition + 1)
        return [_Scan(tally, whole if is_shared(tally.bucket) else range_of(tally.prefix), filled)]

    async def _scan(self, scan: _Scan) -> int:
        """Return the number of records read."""
        count = 0
        async for chunk in self._streamer.records([scan.keys], self._pace):
            self._examine(scan.tally, [one for one in chunk.copies if self._is_in(scan.tally, one.key)])
            count += len(chunk.copies)
            if count >= _RECORDS_PER_STEP:
                self._reads.append(scan._replace(keys=(chunk.copies[-1].key + b"\0", scan.keys[1])))
                return count
        if scan.filled is not None:
            scan.filled.is_complete = True
        return count

    async def _pace(self, chunk: Chunk) -> None:
        """Let several small reads share an iteration of the event loop. On a busy node, each takes milliseconds."""
        self._unpaused_records += 1 + max(chunk.count, CHUNK_RECORDS * chunk.size_bytes // SCAN_CHUNK_BYTES)
        if self._unpaused_records >= CHUNK_RECORDS:
            self._unpaused_records = 0
            await pause(self._ports, 0)

    def _is_in(self, tally: Tally, key: bytes) -> bool:
        """True if the key is of the tally's bucket, or of one that shares the tally."""
        return key.startswith(tally.prefix) or (
            is_storage_key(key, self._view.ring.partitions)
            and bucket_prefix(key) not in self._storage.sizes.partitions[self._partition].tallies
            and self._storage.sizes.partitions[self._partition].shared_prefix(bucket_prefix(key)) == tally.prefix
        )

    async def _look_up(self, listed: dict[bytes, Tally]) -> None:
        async for chunk in self._streamer.read_keys(list(listed)):
            for copy in chunk.copies:
                self._examine(listed[copy.key], [copy])
            for key in chunk.absent:
                self._live_keys.note(listed[key].prefix, key, DELETED)

    def _examine(self, tally: Tally, copies: list[Copy]) -> None:
        """Add the records that count as evictable to the sample, and bring the tally's list up to date."""
        meter = self._meter
        for copy in copies:
            meter.read(copy.key, copy.body)
            is_dead = NEVER < meter.slot_ms() <= tally.expired_ms
            self._live_keys.note(tally.prefix, copy.key, DELETED if is_dead else meter.expiry_ms)
            if is_dead or (meter.expiry_ms == NEVER and self._limit.evicts_only_expiring):
                continue
            if not copy.key.startswith(tally.prefix) and not self.may_evict(bucket_of_storage_key(copy.key)):
                continue
            if meter.is_string:
                written_ms = first_sibling_ms(copy.body)
            else:
                written_ms = context_of(decode_record(copy.body)).time >> LOGICAL_BITS
            self._found.append(
                Candidate(written_ms, written_ms, meter.expiry_ms, copy.key, copy.digest, meter.size_bytes)
            )
