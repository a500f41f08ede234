"""Batches of puts: all puts that share a *commit* (one write to the local disk) go to each peer in one message.

Like a single put, a batch is sent once its commit is written. A second put of a key in the same commit is not batched,
so that the replicas get the two in order.
"""

from __future__ import annotations

from typing import Any, cast

from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.batch import Batch, BatchedRequest
from quorate.dynamo.quorum.batch_messages import BATCHED_RECORD_BYTES_MAX, WriteBatch
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.messages import ReadReply, WriteReply
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.put_operation import NewRecord, PutOperation
from quorate.dynamo.quorum.put_plan import PutPlan
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.requests import PutResult


class BatchedPut(BatchedRequest):
    """A put in a batch. It holds the new record, and all else that it needs to continue as a `PutOperation`."""

    def __init__(
        self, put: Put, plan: PutPlan, body: bytes, flags: int, previous_digest: int, result: PutResult
    ) -> None:
        super().__init__(put, put.w)
        self.reply = put.reply
        self.plan = plan
        self.body = body
        self.flags = flags
        self.previous_digest = previous_digest
        self.result = result
        self.confirmed: list[int] = []
        """The peers that have stored the record."""

    def on_confirmed(self, parts: Parts, member: int) -> None:
        self.lacking -= 1
        self.confirmed.append(member)
        if len(self.confirmed) == len(self.plan.direct):
            parts.load.in_flight_bytes -= len(self.body)

    def separate(self, batch: Batch, outcomes: RequestOutcomes) -> int:
        job = cast(Put, self.job)
        parts = batch.parts
        parts.load.in_flight_bytes -= len(self.body)
        record = NewRecord(job.bucket, job.placement, job.key, self.body, self.previous_digest)
        record.flags = self.flags
        job.reply = self.reply
        put = batch.operations.new_put(job, record, self.plan, self.result, outcomes)
        put.take_over(batch.version, [parts.ports.number, *self.confirmed] if cast(PutBatch, batch).is_written else [])
        return put.id

    def as_reply(self, status: int) -> ReadReply | WriteReply:
        return WriteReply(self.number, status)

    def answer(self, operations: Operations, now_ms: int) -> None:
        self.reply(self.result)


class PutBatch(Batch):
    """The puts that go to one peer in one `WriteBatch`."""

    def __init__(self, operations: Operations, member: int, patience_ms: float) -> None:
        super().__init__(operations, False, member)
        self.writes: list[object] = []
        """The items of `WriteBatch.writes`. They are typed `object`, because mypyc would copy a typed tuple."""
        self.is_written = False
        self.patience_ms = patience_ms
        """How long the batch waits for its reply. It never exceeds a put's timeout."""


def _send_after_commit(batch: PutBatch, written: bool) -> None:
    """Send `batch` after its local commit. If the commit has failed, each put continues as its own operation."""
    batch.is_written = written
    batch.open(batch.patience_ms)
    if written:
        batch.send(WriteBatch(batch.id, batch.version, cast(Any, batch.writes)))
        return
    table = batch.parts.peers.requests
    table.close(batch.id)
    for operation in table.operations(batch.separate_all()):
        put = cast(PutOperation, operation)
        put.on_written(False)
        put.on_committed(False)


class PutBatches:
    """Collects the puts of one commit into one batch for each peer."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._parts = parts = operations.parts
        self._commits = parts.storage.commits
        self._batches_by_member: dict[int, PutBatch] = {}
        self._commit_number = -1
        """The number of the commit that the batches in `_batches_by_member` wait for."""
        self._puts_this_commit = self._puts_last_commit = 0
        """The number of puts in this commit, and in the last one that had any. Batching is used only if one of the two
        reaches `batch_requests_min`."""
        self._batch_requests_min = parts.ports.options.batch_requests_min
        self._timeout_min_ms = int(parts.ports.options.retry_ms)

    def takes(self, put: Put, plan: PutPlan, body: bytes) -> bool:
        """True if `put` should join a batch. Do not call this for a put that has further steps after its w
        acknowledgements."""
        placement = put.placement
        if put.bucket.synced or len(body) > BATCHED_RECORD_BYTES_MAX:
            return False
        if not placement.coordinates or placement.sides or placement.far or put.timeout_ms <= self._timeout_min_ms:
            return False
        if not plan.direct or plan.hinted or plan.replicas_without_fallback:
            return False
        self._reset_if_new_commit()
        self._puts_this_commit += 1
        if self._puts_this_commit < self._batch_requests_min and self._puts_last_commit < self._batch_requests_min:
            return False
        return not self._commits.holds(put.key)

    def add(self, put: BatchedPut, marker: int, replaced: int) -> None:
        """Queue the put's record for the local disk, and add it to the batch for each other replica. `marker` and
        `replaced` are passed to `RecordStore.queue`."""
        parts = self._parts
        key = put.job.key
        timeout_ms = put.job.timeout_ms
        parts.storage.records.queue(key, put.body, marker, replaced)
        self._reset_if_new_commit()
        parts.load.in_flight_bytes += len(put.body)
        write: object = (timeout_ms, key, put.body, put.flags, put.previous_digest)
        is_first = True
        for member in put.plan.direct:
            batch = self._batches_by_member.get(member)
            if batch is None or not batch.has_room():
                patience_ms = parts.ports.options.retry_ms + parts.peers.patience_ms(put.plan.direct)
                batch = self._batches_by_member[member] = PutBatch(self._operations, member, patience_ms)
                self._commits.wait(False, _send_after_commit, batch)
            batch.add(put, is_first)
            batch.writes.append(write)
            if timeout_ms < batch.patience_ms:
                batch.patience_ms = float(timeout_ms)
            is_first = False

    def _reset_if_new_commit(self) -> None:
        """Start new batches for the peers if the local store has begun a new group commit.

        A batch is sent when its commit is written, so a put in an older batch would be sent before it is stored here.
        """
        if self._commit_number != self._commits.number:
            self._commit_number = self._commits.number
            self._puts_last_commit = self._puts_this_commit
            self._puts_this_commit = 0
            self._batches_by_member.clear()
