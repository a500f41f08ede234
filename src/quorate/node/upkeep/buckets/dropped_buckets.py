"""Removes the records of deleted or replaced buckets in the background.

They belong to dropped bucket epochs (`metadata.bucket_epochs`), and need no tombstones, because no request
reaches them again. A large bucket without indexes is removed by ranges (`replica.range_removal`), and any other record
by record. A pass runs after each deletion or replacement, and periodically for records that arrived late. If this node
was cut off, it may have acknowledged writes after a deletion. Those writes are first copied to the live epoch
(`late_writes`).

A dropped `conflicts=none` record may be the only evidence that a transaction has committed, while its provisional
writes (*intents*) still wait in other buckets. So each node first finishes those transactions, and such records are
removed when every member has done so.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from quorate.base.errors import DamagedRecord
from quorate.base.keyspace import ALL_BUCKETS, bucket_name
from quorate.dynamo.gossip.answers import answers, serve_questions
from quorate.metadata.bucket_epochs import BucketEpochs
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.buckets.messages import DroppedAsk, DroppedReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.recovery import TransactionRecovery
from quorate.node.upkeep.buckets.late_writes import LateWrites
from quorate.replica.range_removal import RangeRemoval
from quorate.replica.range_sizes import has_more_records
from quorate.replica.streamer import CHUNK_BUCKETS, Chunk, Copy, RangeStreamer, partition_range, range_of
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import HEADER_BYTES
from quorate.values.consensus.records import may_have_pending, pending_in

TASK_NAME: Final = "deleted-buckets"
RANGE_DELETION_FACTOR: Final = 8
"""Every read pays for the range deletions that the engine still holds, so each must replace many single ones."""
RETRY_MS: Final = 1_000
PASS_INTERVAL_MS: Final = 600_000
FINISHED_EPOCHS_MAX: Final = 4
FIRST_PASS_SHARE: Final = 0.7
"""The assumed share of the first of two passes in a job's time. It reads every record, and the second often none."""
LATE_RECORDS_MS: Final = 15_000
"""The delay before a second pass after a bucket's deletion. That pass removes records that were still in flight."""


class DroppedBuckets(Component):
    """Removes the records of deleted or replaced buckets. Also answers `DroppedAsk`, by which members learn that all of
    them have finished the transactions in those buckets."""

    def __init__(self, node: NodeContext, recovery: TransactionRecovery, lone_writes: LoneWrites) -> None:
        super().__init__(node)
        self._streamer = RangeStreamer(node.parts)
        self._recovery = recovery
        self._late_writes = LateWrites(node, lone_writes)
        self._finished_version = 0
        """A ring version. This node has finished the transactions in all buckets that were deleted or replaced up to
        that version."""
        self._finished_epochs: list[BucketEpochs] = []
        """The epochs at the start of recent complete passes that some other member has yet to match, oldest first."""
        self._last_pass_versions = (0, 0)
        """Two ring versions, saved by the last complete pass. The first is that of the latest bucket deletion. Up to
        the second, all members had finished the transactions in deleted buckets. A new pass begins when either
        changes."""
        self._due_ms = 0.0
        self._partitions_done = 0.0
        self._has_deferred = False
        """True if the running or last pass has left records for a second one, because of their transactions."""
        self._is_second_pass = False
        self._task = node.ports.tasks.add(TASK_NAME, self._remove_if_due, 0, self._describe_progress)
        serve_questions(self._peers, DroppedAsk, self._answer_dropped_ask)

    def on_ring(self) -> None:
        """Start removing records once any bucket has been deleted or replaced. Call this with each new ring."""
        self._late_writes.on_ring()
        # List the job immediately, or a command that waits for it could take it for finished.
        is_new = self._view.has_bucket_epochs and self._view.bucket_epochs.changed > self._finished_version
        if is_new and self._ports.tasks.jobs.find(TASK_NAME) is None:
            self._ports.tasks.jobs.update(TASK_NAME, 0, None, "partitions")
        self._task.wake()

    async def _answer_dropped_ask(self, question: DroppedAsk) -> DroppedReply:
        return DroppedReply(question.id, self._finished_version)

    def _describe_progress(self) -> str:
        return f"records removed: {self._ports.counters.get('dropped_records_removed', 0):,}"

    def _report_progress(self) -> None:
        total = self._view.ring.partitions
        done = self._partitions_done
        if self._has_deferred:
            done *= FIRST_PASS_SHARE
        elif self._is_second_pass:
            done = total * FIRST_PASS_SHARE + done * (1 - FIRST_PASS_SHARE)
        self._ports.tasks.jobs.update(TASK_NAME, done, total, "partitions")

    async def _remove_if_due(self) -> float | None:
        if not self._view.has_bucket_epochs:
            self._ports.tasks.jobs.end(TASK_NAME)
            return None
        if self._view.serves and not self._read_only_mode.broken:
            await self._run_due_pass()
        return RETRY_MS

    async def _run_due_pass(self) -> None:
        view, now_ms = self._view, self._ports.clock.monotonic_ms()
        if view.has_consensus_buckets and view.drained_version < self._finished_version:
            await self._update_drained_version()
        epochs = view.bucket_epochs
        state = (epochs.changed, view.drained_version)
        if state == self._last_pass_versions and now_ms < self._due_ms:
            return
        if await self._remove_dropped_records():
            interval_ms = PASS_INTERVAL_MS if state == self._last_pass_versions else LATE_RECORDS_MS
            self._due_ms = self._ports.clock.monotonic_ms() + interval_ms
            self._last_pass_versions = state
            if view.has_consensus_buckets and epochs.changed > self._finished_version:
                # If the list is full, replace the newest: a slow member reaches the oldest first.
                self._finished_epochs[FINISHED_EPOCHS_MAX - 1 :] = [epochs]
            self._finished_version = epochs.changed
            if not self._has_deferred and epochs.changed == view.bucket_epochs.changed:
                self._ports.tasks.jobs.end(TASK_NAME)

    async def _update_drained_version(self) -> None:
        """Ask all members how far they have finished the transactions in deleted buckets, and advance
        `drained_version`."""
        members = self._view.other_numbers
        if all(map(self._peers.usable, members)):
            found = await answers(self._peers, members, DroppedAsk, RETRY_MS)
            if len(found) == len(members):
                finished = min([self._finished_version, *(reply.finished for reply in found.values())])
                self._view.drained_version = max(self._view.drained_version, finished)
                while self._finished_epochs and self._finished_epochs[0].changed <= finished:
                    self._view.drained_epochs = self._finished_epochs.pop(0)

    async def _remove_dropped_records(self) -> bool:
        """Remove the records of all deleted or replaced buckets. False if the pass must be repeated."""
        complete = await self._storage.tails.applied(ALL_BUCKETS)
        self._partitions_done = 0.0
        self._is_second_pass = self._has_deferred
        self._has_deferred = False
        try:
            for partition in range(self._view.ring.partitions):
                if partition % CHUNK_BUCKETS == 0:
                    await self._streamer.step()
                    inexact = set(self._storage.trees.inexact_partitions())
                complete &= await self._clear_partition(partition, partition in inexact)
        finally:
            self._storage.cache.excluded.clear()
        return complete

    async def _clear_partition(self, partition: int, may_have_damage: bool) -> bool:
        complete = True
        sizes = self._storage.sizes.partitions[partition]
        # Buckets that share a counter, and damaged records, can only be found in the store.
        if may_have_damage or sizes.may_hide_records():
            await self._streamer.throttle(0)
            async for prefix in self._streamer.buckets(partition_range(partition, partition + 1)):
                if self._view.bucket_epochs.is_dropped(prefix[3:]):
                    complete &= await self._clear_prefix(prefix)
            return complete
        for prefix in sorted(sizes.tallies):
            if self._view.bucket_epochs.is_dropped(prefix[3:]):
                complete &= await self._clear_prefix(prefix)
        return complete

    async def _clear_prefix(self, prefix: bytes) -> bool:
        """Remove the records under `prefix`. If transactions may still need them, finish those transactions instead,
        and leave the records for a later pass. False if the caller must try again."""
        partition = prefix[0] << 8 | prefix[1]
        tally = self._storage.sizes.partitions[partition].tallies.get(prefix)
        expected = max(1, 0 if tally is None else tally.keys)

        def on_read(count: int) -> None:
            self._partitions_done = min(max(self._partitions_done, partition) + count / expected, partition + 1)
            self._report_progress()

        def is_allowed() -> bool:
            return self._view.discards(prefix) and not self._storage.lone_spans.holds(prefix)

        def may_delete_range() -> bool:
            return is_allowed() and not self._view.metadata.indexes.get(bucket_name(prefix[3:]))

        if self._storage.lone_spans.holds(prefix):
            return False
        self._has_deferred |= not self._view.discards(prefix)
        on_read(0)
        if not self._view.discards(prefix):
            await self._streamer.step()
            return await self._finish_transactions_under(prefix, on_read)
        small_max = RANGE_DELETION_FACTOR * self._ports.options.small_range_records_max
        if may_delete_range() and await has_more_records(
            self._storage.sizes, self._streamer, range_of(prefix), small_max
        ):
            await self._streamer.step()
            removal = RangeRemoval(self._storage, self._streamer, prefix)
            if await removal.run(may_delete_range, on_read):
                self._ports.count("dropped_records_removed", removal.removed.keys)
                return True
        async for chunk in self._streamer.records([range_of(prefix)]):
            if chunk.count and not is_allowed():
                return False
            on_read(chunk.count)
            for key in [*(copy.key for copy in chunk.copies), *chunk.damaged]:
                self._remove(key)
        return True

    async def _finish_transactions_under(self, prefix: bytes, on_read: Callable[[int], None]) -> bool:
        complete = True
        if self._view.bucket_epochs.changed <= self._finished_version:
            # A whole pass has finished. Any record that has arrived since with a transaction is listed as open.
            late = [key for key in self._storage.consensus_records.open if key.startswith(prefix)]
            async for chunk in self._streamer.read_keys(late):
                complete &= await self._finish_transactions_in(chunk)
            return complete
        async for rows in self._streamer.blocks(range_of(prefix)):
            on_read(len(rows))
            chunk = Chunk()
            for key, stored in rows:
                if may_have_pending(stored[HEADER_BYTES:]):
                    chunk.add(key, stored)
            complete &= await self._finish_transactions_in(chunk)
        return complete

    async def _finish_transactions_in(self, chunk: Chunk) -> bool:
        return all([await self._finish_transactions(copy) for copy in chunk.copies])

    def _remove(self, key: bytes) -> None:
        """Remove the record of `key`, even if it is damaged."""
        storage = self._storage
        storage.consensus_records.open.pop(key, None)
        try:
            stored = storage.records.read(key)
        except DamagedRecord:
            storage.records.remove_damaged(key)
            return
        if stored is not None and storage.records.remove(key, stored[0], no_waiter, None):
            self._ports.count("dropped_records_removed")

    async def _finish_transactions(self, copy: Copy) -> bool:
        try:
            pending = pending_in(copy.body)
        except msgspec.DecodeError:
            # Skip the undecodable record. If it decides a transaction, another replica has a copy and finishes that
            # transaction.
            return True
        return pending is None or await self._recovery.resolve_intents_of(copy.key, pending.commit_records)
