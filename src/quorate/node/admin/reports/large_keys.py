"""Finds the largest keys of one node.

Writes report the keys that may have grown (`base.traffic`), so a new large key is listed within seconds in a store of
any size. A background search of the disk finds the others, but only after an operator has asked for the list. It covers
the partitions of which this node is the first reachable replica.
"""

from contextlib import suppress
from itertools import groupby
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.keyspace import bucket_name, bucket_of_storage_key, split_storage_key, storage_key
from quorate.base.limits import MIB
from quorate.base.ports import Space
from quorate.dynamo.versions.record import decode_record
from quorate.interface.reports.activity import TOP_ENTRIES_MAX, LargeKey, text_of
from quorate.net.waits import pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.streamer import Chunk, RangeStreamer, partition_range
from quorate.storage.envelope import unpack
from quorate.values.key_summary import KeySummary, summary_of
from quorate.values.plain.results import get_result

CHUNK_PAUSE_MS: Final = 5
SEARCH_PAUSE_MIN_MS: Final = 60_000
"""The shortest pause between two searches of the disk."""
SEARCH_PAUSE_FACTOR: Final = 20
"""The pause between two searches is at least this many times as long as the last search took."""
SIZE_CHECK_VALID_MS: Final = 2_000
"""The listed keys are measured again if their sizes are older than this."""
GROWN_BYTES_MAX: Final = 2 * MIB
"""Maximum bytes read in one call of `check_grown`."""


class LargeKeys(Component):
    """Keeps a list of this node's largest keys, which a background search refreshes."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._largest_keys: dict[bytes, KeySummary] = {}
        """The largest keys found so far, by storage key."""
        self._size_threshold_bytes = 0
        self._reachable_at_search: list[int] = []
        self._store_state_at_search: object = None
        """A summary of the store's state at the last search. Another search is due only if this has changed, through a
        write, an expiry or a new ring."""
        self._streamer = RangeStreamer(node.parts)
        self._task = node.ports.tasks.add(
            "large-keys", self._search_and_reschedule, progress=lambda: f"{self.searched:.0%} searched"
        )
        self._search_due_ms = self._check_due_ms = 0.0
        self.searched = 0.0
        """The share of the partitions that the current search, or the last one, has covered."""

    async def largest(self) -> list[LargeKey]:
        """The largest keys that are known, with their present sizes. Begins a search if one is due."""
        now_ms = self._ports.clock.monotonic_ms()
        # Search again early if the reachable members have changed, because they determine which partitions this node
        # covers.
        reach = [one for one in self._view.other_numbers if self._peers.usable(one)]
        contents = self._storage.commits.data_writes, self._view.version, len(self._largest_keys)
        is_due = now_ms >= self._search_due_ms and contents != self._store_state_at_search
        if self._task.state == "idle" and self._view.serves and (is_due or reach != self._reachable_at_search):
            self._reachable_at_search, self._store_state_at_search = reach, contents
            self.searched = 0.0
            self._task.wake()
        if now_ms >= self._check_due_ms:
            self._check_due_ms = now_ms + SIZE_CHECK_VALID_MS
            await self.check_grown()
            for key in list(self._largest_keys):
                await self._measure_key(key)
                await pause(self._ports, 0)
        found = []
        for stored_key, summary in self._largest_keys.items():
            _, bucket, key = split_storage_key(stored_key)
            found.append(LargeKey(text_of(bucket_name(bucket)), text_of(key), key, summary.type, summary.size_bytes))
        return found

    async def check_grown(self) -> None:
        """Measure the keys that recent writes may have enlarged, the largest writes first."""
        grown, self._load.traffic.grown = self._load.traffic.grown, {}
        size_bytes = 0
        for place, name in enumerate(sorted(grown, key=lambda one: -grown[one])):
            size_bytes += await self._measure_key(storage_key(*name))
            if size_bytes > GROWN_BYTES_MAX:
                return
            if place % 64 == 63:
                await pause(self._ports, 0)

    async def _measure_key(self, key: bytes) -> int:
        """Measure a key again, and return the number of bytes read."""
        await self._storage.cold_reads.rows(Space.DATA, [key])
        if self._largest_keys.pop(key, None) is not None:
            self._size_threshold_bytes = 0
        try:
            stored = None if self._streamer.stopped else self._ports.engine.get(Space.DATA, key)
            if stored is None:
                return 0
            self._keep_if_large(key, unpack(key, stored)[2])
        except StorageError:
            return 0
        return len(stored)

    def _keep_if_large(self, key: bytes, body: bytes) -> None:
        try:
            record = decode_record(body)
        except msgspec.DecodeError:
            return  # Skip the undecodable record. `node.upkeep.scrub` reports it.
        if (
            not record.elements
            and len(key) + sum([len(one.value) for one in record.siblings]) <= self._size_threshold_bytes
        ):
            return
        _, bucket, name = split_storage_key(key)
        summary = summary_of(name, get_result(record, 0, self._ports.clock.wall_ms()))
        if summary.size_bytes <= self._size_threshold_bytes or not self._view.bucket_epochs.is_live(bucket):
            return
        found = self._largest_keys
        found[key] = summary
        if len(found) > TOP_ENTRIES_MAX:
            self._size_threshold_bytes = found.pop(min(found, key=lambda one: found[one].size_bytes)).size_bytes

    async def _search_and_reschedule(self) -> None:
        begun_ms = self._ports.clock.monotonic_ms()
        await self._search_partitions()
        now_ms = self._ports.clock.monotonic_ms()
        self._search_due_ms = now_ms + max(SEARCH_PAUSE_MIN_MS, SEARCH_PAUSE_FACTOR * (now_ms - begun_ms))

    async def _search_partitions(self) -> None:
        """Search the partitions of which this node is the first reachable replica. A disk error ends the search;
        `node.upkeep.scrub` reports the error."""
        partitions = self._view.ring.partitions
        with suppress(StorageError):
            for partition in range(partitions):
                async for chunk in self._streamer.snapshot(
                    partition_range(partition, partition + 1), self._pause_after_chunk
                ):
                    for bucket, copies in groupby(chunk.copies, lambda copy: bucket_of_storage_key(copy.key)):
                        for copy in copies if self._is_first_replica(partition, bucket) else ():
                            self._keep_if_large(copy.key, copy.body)
                self.searched = (partition + 1) / partitions

    async def _pause_after_chunk(self, chunk: Chunk) -> None:
        await (self._streamer.throttle(1, CHUNK_PAUSE_MS) if chunk.is_full else self._streamer.throttle(0, 1))

    def _is_first_replica(self, partition: int, bucket: bytes) -> bool:
        own, all_replicas = self._ports.number, self._view.bucket(bucket).placements[partition].all_replicas
        return next((one for one in all_replicas if one == own or self._peers.usable(one)), 0) == own
