"""Rescues *late writes*: writes that this node accepted while cut off, unaware that their bucket had been deleted.

They are copied into the live bucket epoch (`replica.late_write_rules` has the rules). This node's hints usually hold
all late writes. Its records are read too, in case it crashed before it stored a hint. Neither the hints nor the records
are removed until the copying ends (`LoneSpans.holds`). Copying a write twice changes nothing.
"""

import logging
from functools import partial
from typing import Final

import msgspec

from quorate.base.errors import DamagedRecord, Overloaded
from quorate.base.keyspace import (
    ALL_BUCKETS,
    bucket_epoch_of,
    bucket_name,
    bucket_of_storage_key,
    is_storage_key,
    split_storage_key,
    storage_key,
)
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.versions.record import decode_record, encode_record
from quorate.metadata.bucket_epochs import ENTRIES_MAX, BucketEpochs, inherited_value, prefix_lengths
from quorate.net.waits import pause
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.buckets.messages import ContactAsk, ContactReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.late_write_rules import LoneSpan, join_spans, written_in
from quorate.replica.streamer import Copy, RangeStreamer, range_of
from quorate.storage.commit_queue import no_waiter
from quorate.values.collections.partial_records import paged_if_large
from quorate.values.pages.missing import PagesMissing

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 100
ASK_TIMEOUT_MS: Final = 1_000
LATE_SPANS_CACHED_MAX: Final = 4_096
"""The most buckets for which a pass caches the period of late writes."""


class LateWrites(Component):
    """Rescues the writes that this node made to a deleted bucket while cut off, and reports to peers how long ago a
    bucket was replaced.
    """

    def __init__(self, node: NodeContext, lone_writes: LoneWrites) -> None:
        super().__init__(node)
        self._lone_writes = lone_writes
        self._streamer = RangeStreamer(node.parts)
        self._lone_spans = node.storage.lone_spans
        self._previous_epochs: BucketEpochs | None = None
        """The bucket epochs of the previous ring, kept to detect which buckets a new ring replaces. None until the node
        serves, because a node that is catching up sees changes long after they happened."""
        self._live_since_ms: dict[bytes, float | None] = {}
        """Maps a bucket to the monotonic time at which this process saw it deleted or replaced, or to None if that time
        is unknown. The entry of a wildcard, or else `ALL_BUCKETS`, applies to buckets that are not listed."""
        self._prefix_lengths: list[int] = []
        self._has_served = False
        self._task = node.ports.tasks.add("late-writes", self._copy_if_due, 0)
        self._lone_spans.on_new_span.append(lambda: self._task.wake(CHECK_INTERVAL_MS))
        node.peers.dispatch.register({ContactAsk: self._on_contact_ask, ContactReply: node.peers.dispatch.on_reply})

    def on_ring(self) -> None:
        self._lone_spans.end_span()
        before, table = self._previous_epochs, self._view.bucket_epochs
        self._previous_epochs = table if self._view.serves else None
        freed: set[bytes] = set()
        if before is not None and before.freed != table.freed:
            # No member has a record of a bucket whose entry was freed, so none will ask about it. This node may have
            # skipped the ring that closed the bucket.
            removed = before.buckets.keys() - table.buckets.keys()
            freed = {name for name in removed if before.buckets[name].changed <= table.complete_after}
            freed |= set(before.closed or ()) - table.buckets.keys()
            for name in sorted(freed):
                self._live_since_ms.pop(name, None)
        if before is None or before.changed == table.changed:
            return
        now_ms = self._ports.clock.monotonic_ms()
        found = {
            name: self._replaced_at_ms(name) if before.entry(name).live == table.entry(name).live else now_ms
            for name in (ALL_BUCKETS, *before.buckets, *table.buckets, *self._live_since_ms)
            if name not in freed
        }
        self._prefix_lengths = lengths = prefix_lengths(found)
        own = {
            name: ms for name, ms in found.items() if ms != inherited_value(found, lengths, name, found[ALL_BUCKETS])
        }
        self._live_since_ms = {ALL_BUCKETS: found[ALL_BUCKETS], **own} if len(own) <= 2 * ENTRIES_MAX else {}

    def _replaced_at_ms(self, name: bytes) -> float | None:
        since_ms = self._live_since_ms
        return since_ms.get(name, inherited_value(since_ms, self._prefix_lengths, name, since_ms.get(ALL_BUCKETS)))

    def _on_contact_ask(self, member: int, message: ContactAsk, age_ms: float) -> None:
        if self._view.serves:
            since_ms = self._replaced_at_ms(message.bucket)
            live_ms = None if since_ms is None else 1 + int(self._ports.clock.monotonic_ms() - since_ms)
            self._node.peers.send(member, ContactReply(message.id, self._view.bucket_epochs.changed, live_ms))

    async def _copy_if_due(self) -> float | None:
        if not self._view.serves:
            return CHECK_INTERVAL_MS
        if not self._has_served:
            self._has_served, self._previous_epochs = True, self._view.bucket_epochs
        elif self._lone_spans.exist and not self._read_only_mode.broken:
            if not self._lone_writes.has_contact():
                self._lone_writes.renew()
            elif not self._bootstrap.held_back:
                await self._rescue_late_writes()
        return CHECK_INTERVAL_MS if self._lone_spans.exist else None

    async def _rescue_late_writes(self) -> None:
        try:
            await _RescuePass(self._node, self._lone_writes, self._streamer, self._lone_spans.take()).run()
        except (Overloaded, _RescueInterrupted) as error:
            log.warning("the writes that this node accepted while cut off are not copied yet: %s", error)
            await pause(self._ports, ASK_TIMEOUT_MS)
        else:
            self._lone_spans.forget_taken()


class _RescueInterrupted(Exception):
    """The pass cannot finish now, and must be repeated later."""


class _RescuePass(Component):
    """One pass that copies late writes into the bucket epochs that were current when the pass began."""

    def __init__(
        self, node: NodeContext, lone_writes: LoneWrites, streamer: RangeStreamer, spans: list[LoneSpan]
    ) -> None:
        super().__init__(node)
        self._bucket_epochs: BucketEpochs = node.view.bucket_epochs
        self._spans = spans
        self._lone_writes = lone_writes
        self._streamer = streamer
        self._late_span_cache: dict[bytes, LoneSpan | None] = {}
        """Caches the results of `_late_span`."""

    async def run(self) -> None:
        """Copy the late writes from all hints and records. Raises `StorageError`, `Overloaded`,
        `_RescueInterrupted`."""
        if all(span.ring_version >= self._bucket_epochs.changed for span in self._spans):
            return
        # Check only now that the epochs are current. A later flush follows all the late writes, and may remove them.
        if any(reply.changed > self._bucket_epochs.changed for reply in await self._ask_members(ALL_BUCKETS)):
            raise _RescueInterrupted("the buckets have changed again")
        for replica in list(self._storage.hints.backlog_by_replica):
            async for chunk in self._streamer.hints(replica):
                for copy in chunk.copies:
                    is_key = is_storage_key(copy.key, self._node.view.ring.partitions)
                    if is_key and (span := await self._late_span(bucket_of_storage_key(copy.key))) is not None:
                        self._copy_late_writes(copy, span)
        async for prefix in self._streamer.buckets():
            if (span := await self._late_span(prefix[3:])) is not None:
                async for chunk in self._streamer.records([range_of(prefix)]):
                    for copy in chunk.copies:
                        self._copy_late_writes(copy, span)

    async def _late_span(self, stored: bytes) -> LoneSpan | None:
        """The period in which this node may have made late writes to `stored`, a bucket name with its epoch. None if it
        made none."""
        if not self._bucket_epochs.is_retired(stored) or self._node.view.bucket(stored).uses_consensus:
            return None
        if stored not in self._late_span_cache:
            name, number = bucket_name(stored), bucket_epoch_of(stored)
            changed = self._bucket_epochs.entry(name).changed
            spans = [span for span in self._spans if span.ring_version < changed and number not in span.staged]
            if spans and (age_ms := await self._age_of_change(name)) is not None:
                clock = self._ports.clock
                spans = [span for span in spans if not span.is_before(age_ms, clock.monotonic_ms(), clock.wall_ms())]
            if len(self._late_span_cache) >= LATE_SPANS_CACHED_MAX:
                self._late_span_cache.clear()
            self._late_span_cache[stored] = join_spans(spans) if spans else None
        return self._late_span_cache[stored]

    async def _age_of_change(self, name: bytes) -> float | None:
        """The longest time, in milliseconds, that can have passed since the bucket was deleted or replaced. None if no
        member that answers knows."""
        clock = self._ports.clock
        asked_ms = clock.monotonic_ms()
        ages_ms = [
            reply.live_ms
            for reply in await self._ask_members(name)
            if reply.changed >= self._bucket_epochs.changed and reply.live_ms is not None
        ]
        return max(ages_ms) + clock.monotonic_ms() - asked_ms if ages_ms else None

    async def _ask_members(self, name: bytes) -> list[ContactReply]:
        members = self._lone_writes.members_to_ask()
        found = await answers(self._peers, members, partial(ContactAsk, bucket=name), ASK_TIMEOUT_MS)
        if self._streamer.stopped:
            raise _RescueInterrupted("the node is stopping")
        if not found and self._lone_writes.neighbours():
            raise _RescueInterrupted("no other member answers")
        return list(found.values())

    def _copy_late_writes(self, copy: Copy, span: LoneSpan) -> None:
        """Copy the late writes in one record to the bucket's current epoch: into the local store if this node is a
        replica, and as hints for the other replicas."""
        storage, (partition, stored, own_key) = self._storage, split_storage_key(copy.key)
        try:
            late = written_in(span, storage.pages.of(copy.key), decode_record(copy.body), bucket_epoch_of(stored))
        except (DamagedRecord, PagesMissing, msgspec.DecodeError) as error:
            log.error("cannot read key %r to recover writes made after its bucket was deleted: %s", copy.key, error)
            return
        if late is None:
            return
        live_key = storage_key(partition, self._bucket_epochs.live(bucket_name(stored)), own_key)
        bucket, pages = self._node.view.bucket(stored), storage.pages.of(live_key)
        late = paged_if_large(pages, late, self._ports.options.page_fanout)
        storage.pages.commit(pages, late)
        body, placement = encode_record(late), bucket.placements[partition]
        if placement.stores:
            storage.merge(live_key, body, bucket, no_waiter, None)
        try:
            for replica in placement.all_replicas:
                if replica != self._ports.number:
                    storage.hints.keep(replica, live_key, body, bucket.flags, 0)
        except Overloaded:
            # On a replica, losing the hint is harmless: the write is stored here, and anti-entropy will spread it.
            if not placement.stores:
                raise
        self._ports.count("late_writes_kept")
