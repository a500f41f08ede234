"""The sweep: a recurring pass over the keys that may need garbage collection (`replica.tombstones.due_keys`).

A key's first replica proposes records with *dead* (deleted or expired) siblings to the `TombstoneCollector`, and
removes expired hash fields. On every replica, the key stays due until that has succeeded. A key whose data becomes
removable later gets a timer. So a pass reads what was written or has died since the last one, however large the store
is.
"""

import logging
from bisect import bisect_left
from collections.abc import Callable
from functools import cache, partial
from typing import Any

import msgspec

from quorate.base.errors import StorageError
from quorate.base.limits import (
    COLLECT_BATCH_ENTRIES,
    SCAN_CHUNK_BYTES,
    SWEEP_INTERVAL_MIN_MS,
    SWEEP_PAUSE_MS,
)
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.versions.record import Record, decode_record, encode_record
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.expired_fields import drop_expired_fields, hides_expired_fields
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate.node.upkeep.tombstones.rules import after_collection, is_collectable
from quorate.node.upkeep.tombstones.strays import Strays
from quorate.node.upkeep.tombstones.waiting_proofs import RemovalGroup
from quorate.replica.streamer import (
    CHUNK_PARTITIONS,
    Chunk,
    Copy,
    RangeStreamer,
    partition_range,
)
from quorate.storage.commit_queue import no_waiter
from quorate.values.consensus.records import pending_in
from quorate.values.plain.results import get_result
from quorate.values.versions.algebra import resolve_last_write_wins

log = logging.getLogger(__name__)


class Sweep(Component):
    """Examines the keys that are due, and proposes their dead records to the collector."""

    def __init__(self, node: NodeContext, collector: TombstoneCollector, strays: Strays) -> None:
        super().__init__(node)
        self._strays = strays
        self._due_keys = node.storage.due_keys
        self._streamer = RangeStreamer(node.parts)
        self._collector = collector
        self._open_batches: dict[tuple[int, bool], RemovalGroup] = {}
        """The batches being filled for the collector, by their `grace` and whether the records are entirely dead."""
        self._full_batches: list[RemovalGroup] = []
        self._records_read = 0
        first_ms = self.interval_ms() * (0.1 + 0.9 * self._ports.rng.random())
        self.task = self._ports.tasks.add(
            "sweep", self._sweep_periodically, first_ms, lambda: f"records read: {self._records_read:,}"
        )

    def report(self) -> dict[str, Any]:
        """The part of `status` that describes the sweep."""
        return {
            "batches_waiting": len(self._collector.waiting),
            "records_waiting": self._collector.waiting.records,
            "backlog": self._collector.backlog(),
            "waits_for": self._peers.names(self._collector.waits_for()),
        }

    def interval_ms(self) -> float:
        """The time from the beginning of one pass to that of the next."""
        grace_ms = min(self._node.grace.in_use_ms())
        return self._ports.options.sweep_interval_ms or max(SWEEP_INTERVAL_MIN_MS, grace_ms // 8)

    async def _sweep_periodically(self) -> float:
        begun_ms = self._ports.clock.monotonic_ms()
        if not self._read_only_mode.broken:
            await self.sweep_once()
        elapsed_ms = self._ports.clock.monotonic_ms() - begun_ms
        return max(SWEEP_PAUSE_MS, self.interval_ms() - elapsed_ms)

    async def sweep_once(self) -> None:
        """Examine all keys that are due. Raises `StorageError`."""
        self._strays.wake()
        horizon_ms, self._records_read = self._collector.horizon_ms(), 0
        while self._due_keys.fire_timers(horizon_ms):
            await self._streamer.throttle(1)
        for first in range(0, self._view.ring.partitions, CHUNK_PARTITIONS):
            try:
                await self._sweep_range(*partition_range(first, first + CHUNK_PARTITIONS))
            except StorageError as error:
                self.task.record_error(error)
            await self._streamer.throttle(0)
        self._full_batches += self._open_batches.values()
        self._open_batches = {}
        await self._propose_full_batches()
        self._collector.on_pass_ended()

    async def _sweep_range(self, start: bytes, end: bytes) -> None:
        while keys := self._due_keys.between(start, end):
            start = keys[-1] + b"\0"
            async for chunk in self._streamer.read_keys(keys):
                self._records_read += chunk.count
                due = self.due_records(chunk)
                for key in [*chunk.absent, *[copy.key for copy in chunk.copies if copy.key not in due]]:
                    self._due_keys.remove(key)
                self._due_keys.commit()
                await self._process_due_records([(copy, due[copy.key]) for copy in chunk.copies if copy.key in due])
            # Charge the rate limiter only one operation, or the sweep could fall behind the clients' deletes.
            await self._streamer.throttle(1)

    def due_records(self, chunk: Chunk) -> dict[bytes, Record]:
        """Return the records that are due now, and set timers for the others. `chunk` may be outdated by now."""
        schedule_of = cache(self._schedule_of)
        due: dict[bytes, Record] = {}
        for copy in chunk.copies:
            try:
                bucket, record = self._view.bucket_of(copy.key), decode_record(copy.body)
                horizon_ms, times, delay_ms = schedule_of(bucket)
                is_pending = bucket.uses_consensus and pending_in(copy.body) is not None
                if (
                    is_pending
                    or _resolve_siblings(bucket, record) is not record
                    or _has_garbage(bucket, record, horizon_ms)
                ):
                    due[copy.key] = record
                elif _has_garbage(bucket, record, times.stop):
                    first = bisect_left(times, True, lo=1, key=partial(_has_garbage, bucket, record))
                    self._due_keys.set_timer(copy.key, times[first - 1] + delay_ms)
            except msgspec.DecodeError, IndexError:
                self._ports.count("records_unreadable")
                log.error("a stored record has a valid checksum, but cannot be decoded (key %r)", copy.key)
        return due

    def _schedule_of(self, bucket: BucketView) -> tuple[int, range, int]:
        """Return the bucket's horizon, the later horizons at which its keys may become due, and its timers' delay.

        All timers run on the horizon of the cluster's original `grace`. If that is a day, the timers of a bucket with
        a `grace` of one hour have a delay of -23 hours.
        """
        options = self._ports.options
        grace_ms = self._node.grace.kept_ms(bucket)
        horizon_ms = self._collector.horizon_ms(bucket)
        # Round the timers down, so that repeated visits to a key set the same timer. Timers in the far future are left
        # to a later scrub.
        step_ms = int(self.interval_ms())
        end_ms = self._ports.clock.wall_ms() + 2 * options.scrub_interval_ms
        delay_ms = max(grace_ms, options.collect_quiet_ms) - max(options.grace_ms, options.collect_quiet_ms)
        return horizon_ms, range(horizon_ms - horizon_ms % step_ms, end_ms, step_ms), delay_ms

    async def _process_due_records(self, due: list[tuple[Copy, Record]]) -> None:
        horizon_of = cache(self._collector.horizon_ms)
        dead: list[tuple[Copy, Record]] = []
        hashes: list[bytes] = []
        for copy, record in due:
            bucket = self._view.bucket_of(copy.key)
            placement = bucket.placement_of(copy.key)
            if placement.stores and bucket.uses_consensus and pending_in(copy.body) is not None:
                self._storage.consensus_records.note_pending(copy.key, copy.body)
            elif placement.all_replicas[0] != self._ports.number or self._view.is_in_plan(copy.key):
                continue
            elif (last := _resolve_siblings(bucket, record)) is not record:
                self._storage.records.merge(copy.key, encode_record(last), True, bucket.synced, no_waiter, None)
            elif _is_collectable(bucket, record, horizon_of(bucket)):
                dead.append((copy, record))
            elif self._peers.clocks.is_agreed and hides_expired_fields(
                get_result(record, 0, self._ports.clock.wall_ms())
            ):
                hashes.append(copy.key)
        if dead:
            self._add_to_batches(dead, horizon_of)
        for key in hashes:
            await drop_expired_fields(self._node, key)
        await self._propose_full_batches()

    async def _propose_full_batches(self) -> None:
        while self._full_batches and not self._streamer.stopped:
            await self._collector.propose(self._full_batches.pop(0))

    def _add_to_batches(self, dead: list[tuple[Copy, Record]], horizon_of: Callable[[BucketView], int]) -> None:
        """Add dead records to the batches for the collector. Skip those that an earlier pass has proposed and that
        still await removal."""
        waiting = self._collector.waiting_digests_between(dead[0][0].key, dead[-1][0].key)
        overdue_ms = int(2 * (self.interval_ms() + self._ports.options.collect_quiet_ms))
        for copy, record in dead:
            if copy.digest in waiting:
                continue
            bucket = self._view.bucket_of(copy.key)
            horizon_ms = horizon_of(bucket)
            whole = after_collection(record, horizon_ms) is None
            batch = self._open_batches.get((bucket.grace_ms, whole))
            if batch is None:
                batch = self._open_batches[bucket.grace_ms, whole] = RemovalGroup(whole)
            batch.entries.append((copy.key, copy.digest))
            batch.horizon_ms = max(batch.horizon_ms, horizon_ms)
            batch.size_bytes += len(copy.body)
            batch.overdue += is_collectable(record, horizon_ms - overdue_ms)
            if len(batch.entries) >= COLLECT_BATCH_ENTRIES or batch.size_bytes >= SCAN_CHUNK_BYTES:
                self._full_batches.append(self._open_batches.pop((bucket.grace_ms, whole)))


def _resolve_siblings(bucket: BucketView, record: Record) -> Record:
    """`record` without the siblings that remain from before its bucket became last-write-wins."""
    return resolve_last_write_wins(record, True) if bucket.last_write_wins else record


def _is_collectable(bucket: BucketView, record: Record, horizon_ms: int) -> bool:
    if bucket.uses_consensus:  # A conflicts=none record is removed only as a whole.
        return after_collection(record, horizon_ms) is None
    return is_collectable(record, horizon_ms)


def _has_garbage(bucket: BucketView, record: Record, horizon_ms: int) -> bool:
    """True if the sweep has something to remove from `record` once the horizon is at `horizon_ms`."""
    if _is_collectable(bucket, record, horizon_ms):
        return True
    return bucket.uses_consensus and bool(record.elements) and hides_expired_fields(get_result(record, 0, horizon_ms))
