"""Finds keys that a limit may evict, with a cursor that rotates over this node's partitions.

That needs no stored index. A sample consists of whole partitions where they are small enough, because neighbouring
names such as `page:1041` and `page:1042` often have the same age. Where most records cannot be evicted, such as
tombstones, the first scan leaves a list of the others (`replica.sizes.live_keys`).
"""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.base.keyspace import bucket_name, bucket_of_storage_key, is_storage_key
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
from quorate.replica.streamer import Copy, Range, RangeStreamer, partition_range, range_of
from quorate.values.versions.contexts import context_of

SAMPLE_KEYS_MIN: Final = 256
SAMPLE_KEYS_MAX: Final = 8_192
_RECORDS_PER_STEP: Final = 4_096
_TOMBSTONE_BYTES: Final = 100
"""A typical size, from which the number of dead records is estimated."""


class Candidate(NamedTuple):
    """A key that may be evicted. The least recently used sorts first."""

    used_ms: int
    written_ms: int
    expiry_ms: int
    key: bytes
    digest: int
    size_bytes: int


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
        self._sample: dict[bytes, Candidate] = {}
        self._sampled_partitions = 0

    async def step(self, own: set[Replicas]) -> list[Candidate] | None:
        """Read on in the partitions whose replicas are in `own`. Returns the sample once it is complete."""
        partitions = self._view.ring.partitions
        if not self._reads:
            self._partition = (self._partition + 1) % partitions
            self._sampled_partitions += 1
            tallies = self._storage.sizes.partitions[self._partition].tallies.values()
            self._reads = [read for one in tallies if self._is_own(one, own) for read in self._plan_reads(one)]
        if self._reads:
            read = self._reads.pop()
            await (self._scan(read) if isinstance(read, _Scan) else self._look_up(read))
        has_lapped = self._sampled_partitions >= partitions and not self._reads
        if len(self._sample) < (SAMPLE_KEYS_MAX if self._reads else SAMPLE_KEYS_MIN) and not has_lapped:
            return None
        sample = list(self._sample.values())
        self._sample = {}
        self._sampled_partitions = 0
        return sample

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
            return [_Lookup(tally, keys[first::steps]) for first in range(steps)]  # Each step gets keys of all ages.
        is_sparse = tally.keys + tally.dead_bytes // _TOMBSTONE_BYTES > 2 * count
        filled = self._live_keys.begin(tally.prefix, only_expiring, count) if is_sparse else None
        whole = partition_range(self._partition, self._partition + 1)
        return [_Scan(tally, whole if is_shared(tally.bucket) else range_of(tally.prefix), filled)]

    async def _scan(self, scan: _Scan) -> None:
        count = 0
        async for chunk in self._streamer.records([scan.keys], lambda chunk: pause(self._ports, 0)):
            self._examine(scan.tally, [one for one in chunk.copies if self._is_in(scan.tally, one.key)])
            count += len(chunk.copies)
            if count >= _RECORDS_PER_STEP:
                self._reads.append(scan._replace(keys=(chunk.copies[-1].key + b"\0", scan.keys[1])))
                return
        if scan.filled is not None:
            scan.filled.is_complete = True

    def _is_in(self, tally: Tally, key: bytes) -> bool:
        """True if the key is of the tally's bucket, or of one that shares the tally."""
        return key.startswith(tally.prefix) or (
            is_storage_key(key, self._view.ring.partitions)
            and bucket_prefix(key) not in self._storage.sizes.partitions[self._partition].tallies
            and self._storage.sizes.partitions[self._partition].shared_prefix(bucket_prefix(key)) == tally.prefix
        )

    async def _look_up(self, lookup: _Lookup) -> None:
        async for chunk in self._streamer.read_keys(lookup.keys):
            self._examine(lookup.tally, chunk.copies)
            for key in chunk.absent:
                self._live_keys.note(lookup.tally.prefix, key, DELETED)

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
            self._sample[copy.key] = Candidate(
                written_ms, written_ms, meter.expiry_ms, copy.key, copy.digest, meter.size_bytes
            )
