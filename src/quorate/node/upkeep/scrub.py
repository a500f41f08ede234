"""The scrub: a slow pass over all records of this node, about once a week.

It verifies each record's checksum on the disk. Anti-entropy then restores any damaged record. It also passes each
record to the tombstone sweep, which thereby finds the tombstones and TTLs that an older release has stored.

A bucket that becomes last-write-wins is scrubbed and swept immediately, which drops its extra siblings.
"""

import logging
from collections.abc import Callable
from typing import Any

from quorate.base.errors import StorageError
from quorate.base.keyspace import bucket_prefixes
from quorate.base.limits import (
    SCAN_CHUNK_BYTES,
    SWEEP_CHUNK_RECORDS,
    SWEEP_INTERVAL_MIN_MS,
    SWEEP_PAUSE_MS,
)
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.scrub_schedule import ScrubSchedule
from quorate.node.upkeep.tombstones.strays import Strays
from quorate.node.upkeep.tombstones.sweep import Sweep
from quorate.replica.sizes.meter import earliest_expiry_ms
from quorate.replica.streamer import Chunk, Pace, Range, RangeStreamer, partition_range, range_of

log = logging.getLogger(__name__)

_REVISION = 1
"""Release 0.12.0 stored no timers for TTLs (`expired_values`), so its stores need a pass."""
_CHANGED_BUCKETS_MAX = 1_024
"""If more buckets wait for a scrub of their own, all are scrubbed."""


class Scrub(Component):
    """Runs the periodic pass that reads and verifies all records of this node."""

    def __init__(self, node: NodeContext, sweep: Sweep, strays: Strays) -> None:
        super().__init__(node)
        self._streamer = RangeStreamer(node.parts)
        self._sweep, self._strays = sweep, strays
        self.schedule = ScrubSchedule(node, b"scrub", _REVISION)
        self._failed_at_key: bytes | None = None
        self._rules = self._garbage_rules()
        self._changed_buckets: list[bytes] = []
        self._changes_task = self._ports.tasks.add("bucket-scrub", self._scrub_changed_buckets)
        self.passes = 0
        """The number of passes completed since this node started."""
        self.on_pass: list[Callable[[int], None]] = []
        """Called after each pass with the size of all keys and records."""
        self._check_interval_ms = min(SWEEP_INTERVAL_MIN_MS, self._ports.options.scrub_interval_ms / 8)
        self._task = self._ports.tasks.add(
            "scrub", self._scrub_if_due, self._check_interval_ms, self._describe_progress
        )

    def _describe_progress(self) -> str:
        return f"passes: {self.passes:,}, records read: {self.schedule.progress.records:,}"

    def report(self) -> dict[str, Any]:
        """The part of `status` that describes the scrub and the sweep."""
        progress = self.schedule.progress
        return {
            "passes": self.passes,
            "last_pass_unix_ms": progress.ended_ms,
            "records_of_last_pass": progress.records_of_last_pass,
            "records_of_this_pass": progress.records,
            **self._sweep.report(),
        }

    async def _scrub_if_due(self) -> float:
        if self.schedule.is_due() and not self._read_only_mode.broken:
            await self.scrub_once()
        return self._check_interval_ms

    async def scrub_once(self) -> None:
        """Run or resume a pass. A disk error interrupts it; if the error recurs, the rest of the partition is
        skipped."""
        progress, (start, end) = self.schedule.progress, partition_range(0, self._view.ring.partitions)
        try:
            await self._scrub_range((progress.position or start, end), self._save_and_rest)
        except StorageError as error:
            self._task.record_error(error, "cannot read all stored records")
            if progress.position == self._failed_at_key:
                self.schedule.advance((int.from_bytes(progress.position[:2], "big") + 1).to_bytes(2, "big"))
            self._failed_at_key = progress.position
            return
        self.schedule.end_pass()
        self.passes, self._failed_at_key = self.passes + 1, None
        self._sweep.task.hurry()
        for on_scrubbed in self._storage.due_keys.on_scrubbed:
            on_scrubbed()
        for listener in self.on_pass:
            listener(progress.size_bytes)

    async def _save_and_rest(self, chunk: Chunk) -> None:
        progress = self.schedule.progress
        progress.records += chunk.count
        progress.size_bytes += chunk.size_bytes
        if chunk.copies:
            self.schedule.advance(chunk.copies[-1].key + b"\0")
        share = max(chunk.count / SWEEP_CHUNK_RECORDS, chunk.size_bytes / SCAN_CHUNK_BYTES)
        await self._streamer.throttle(min(chunk.count, 1), share * SWEEP_PAUSE_MS)

    async def _scrub_range(self, keys: Range, pace: Pace | None = None) -> None:
        """Scrub the records in a range. Raises `StorageError`."""
        async for chunk in self._streamer.snapshot(keys, pace):
            for key in self._sweep.due_records(chunk):
                self._storage.due_keys.add(key)
            for copy in chunk.copies:
                self._storage.due_keys.expiries.note_write(
                    copy.key, copy.body, earliest_expiry_ms(copy.body), is_string=False
                )
            self._storage.due_keys.commit()
            await self._strays.clear(chunk)

    def _garbage_rules(self) -> dict[bytes, tuple[bool, int]]:
        """Whether each bucket is last-write-wins, and its `grace`. `DEFAULTS` stands for all unlisted buckets."""
        views = {DEFAULTS: self._view.bucket(DEFAULTS), **self._view.named()}
        return {name: (one.last_write_wins, self._node.grace.kept_ms(one)) for name, one in views.items()}

    async def _scrub_changed_buckets(self) -> None:
        """Scrub the queued buckets now, without waiting for the next pass."""
        while self._changed_buckets and not self._read_only_mode.broken:
            bucket = self._changed_buckets.pop(0)
            for partition in range(self._view.ring.partitions):
                prefixes = [partition.to_bytes(2, "big")] if bucket == DEFAULTS else bucket_prefixes(partition, bucket)
                try:
                    for prefix in prefixes:
                        await self._scrub_range(range_of(prefix))
                except StorageError as error:
                    log.error("could not check partition %d for garbage: %s", partition, error)
            self._sweep.task.hurry()

    def on_ring(self) -> None:
        """Scrub the buckets that became last-write-wins, which leaves siblings, or whose `grace` fell, which makes
        their timers late."""
        if self._view.ring.transition is not None:
            return
        before = self._rules
        self._rules = self._garbage_rules()
        for name in {**before, **self._rules}:
            was_lww, old_grace_ms = before.get(name, before[DEFAULTS])
            is_lww, grace_ms = self._rules.get(name, self._rules[DEFAULTS])
            is_queued = name in self._changed_buckets or DEFAULTS in self._changed_buckets
            if (is_lww > was_lww or grace_ms < old_grace_ms) and not is_queued:
                self._changed_buckets.append(name if len(self._changed_buckets) < _CHANGED_BUCKETS_MAX else DEFAULTS)
                self._changes_task.wake()
