"""Sends several puts in one message, if they have the same replicas, w and *commit* (write to the local disk).

Like a single put, a batch is sent once its commit is written. A second put of a key in the same commit is not batched,
so that the replicas get the two in order.
"""

from __future__ import annotations

from typing import cast

from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.messages import ReadReply, WriteReply
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.quorum.requests import PutResult
from quorate.node.batches.batch import Batch, Batched
from quorate.node.batches.messages import BATCH_REQUESTS_MAX, BATCHED_RECORD_BYTES_MAX, WriteBatch
from quorate.node.context import NodeContext
from quorate.node.plain.replacing import ReplacingPut


class BatchedPut(Batched):
    """A put in a batch, with its new record. It has all that is needed to create its `PutOperation`."""

    def __init__(
        self, put: Put, plan: PutPlan, body: bytes, flags: int, previous_digest: int, result: PutResult
    ) -> None:
        super().__init__(put)
        self.w = put.w
        self.reply = put.reply
        self.plan = plan
        self.body = body
        self.flags = flags
        self.previous_digest = previous_digest
        self.result = result

    def separate(self, batch: Batch, number: int, outcomes: RequestOutcomes) -> None:
        job = self.job
        record = NewRecord(job.bucket, job.placement, job.key, self.body, self.previous_digest)
        record.flags = self.flags
        put = ReplacingPut(batch.node, record, self.plan, self.w, job.timeout_ms, self.result, self.reply, outcomes)
        put.take_over(number, batch.version, batch.confirmed)

    def as_reply(self, number: int, status: int) -> ReadReply | WriteReply:
        return WriteReply(number, status)

    def answer(self, node: NodeContext, now_ms: int) -> None:
        node.load.measures.puts["ok"] += 1
        self.reply(self.result)


class PutBatch(Batch):
    """Puts that go to the same other replicas."""

    def __init__(self, node: NodeContext, members: tuple[int, ...], w: int) -> None:
        super().__init__(node, False, members, w)
        self.writes: list[tuple[int, bytes, bytes, int, int]] = []
        self.patience_ms = node.ports.options.retry_ms + node.peers.patience_ms(members)
        """How long the batch waits for replies before its puts continue on their own. It never exceeds a put's
        timeout."""

    def start(self, written: bool) -> None:
        """Send the batch, now that its local commit has ended. If that failed, each put continues on its own."""
        table = self.node.peers.requests
        self.id = table.open_batch(self, len(self.requests), self.patience_ms)
        if written:
            self.send(WriteBatch(self.id, self.version, self.writes))
            return
        self.separate_all()
        table.close(self.id)
        for operation in table.operations(self.numbers()):
            put = cast(PutOperation, operation)
            put.on_written(False)
            put.on_committed(False)

    def release(self, request: Batched) -> None:
        self.node.load.in_flight_bytes -= len(cast(BatchedPut, request).body)


def _start(batch: PutBatch, written: bool) -> None:
    batch.start(written)


class PutBatches:
    """Collects the puts of a commit."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._commits = node.storage.commits
        self._by_replicas: dict[tuple[int, ...], PutBatch] = {}
        self._commit = -1
        """The number of the commit that the batches in `_by_replicas` wait for."""
        self._count = self._count_before = 0
        """The number of puts in this commit, and in the last earlier commit with puts. If both are low, no put is
        batched."""
        self._requests_min = node.ports.options.batch_requests_min
        self._timeout_min_ms = int(node.ports.options.retry_ms)

    def takes(self, put: Put, plan: PutPlan, body: bytes) -> bool:
        """True if `put` should join a batch. Only call this for a put that needs nothing but w acknowledgements."""
        placement = put.placement
        if put.bucket.synced or len(body) > BATCHED_RECORD_BYTES_MAX:
            return False
        if not placement.coordinates or placement.sides or placement.far or put.timeout_ms <= self._timeout_min_ms:
            return False
        if not plan.direct or plan.hinted or plan.replicas_without_fallback:
            return False
        self._follow_commits()
        self._count += 1
        if self._count < self._requests_min and self._count_before < self._requests_min:
            return False
        return not self._commits.holds(put.key)

    def add(self, put: BatchedPut, marker: int, replaced: int) -> None:
        """Queue the record for the local commit, and add it to a batch. See `RecordStore.write` for the arguments."""
        node = self._node
        node.storage.records.queue(put.key, put.body, marker, replaced)
        self._follow_commits()
        members, w, timeout_ms = put.plan.direct, put.w, put.job.timeout_ms
        batch = self._by_replicas.get(members)
        if batch is None or not self._fits(batch, w):
            batch = self._by_replicas[members] = self._batch_for(tuple(sorted(members)), w)
        batch.add(put)
        batch.writes.append((timeout_ms, put.key, put.body, put.flags, put.previous_digest))
        if timeout_ms < batch.patience_ms:
            batch.patience_ms = float(timeout_ms)
        node.load.in_flight_bytes += len(put.body)

    def _follow_commits(self) -> None:
        """Start new batches for each commit. A put in an earlier commit's batch would be sent before it is stored
        here."""
        if self._commit != self._commits.number:
            self._commit = self._commits.number
            self._count_before, self._count = self._count, 0
            self._by_replicas.clear()

    def _fits(self, batch: PutBatch, w: int) -> bool:
        has_room = len(batch.requests) < BATCH_REQUESTS_MAX
        return has_room and batch.needed == w and batch.version == self._node.view.version

    def _batch_for(self, members: tuple[int, ...], w: int) -> PutBatch:
        batch = self._by_replicas.get(members)
        if batch is None or not self._fits(batch, w):
            batch = self._by_replicas[members] = PutBatch(self._node, members, w)
            self._commits.wait(False, _start, batch)
        return batch
