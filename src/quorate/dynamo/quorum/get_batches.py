"""Peer batches of gets with R=2: this node reads its own records, and one other replica confirms their digests.

Where possible, all gets in one iteration of the event loop go to the same replica, which saves messages. The
next iteration prefers another replica, to spread the load.
"""

from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.dynamo.quorum.batch import BatchedRequest, PeerBatch
from quorate.dynamo.quorum.batch_messages import BATCHED_RECORD_BYTES_MAX, PeerReadBatch
from quorate.dynamo.quorum.jobs import Get
from quorate.dynamo.quorum.messages import ReadReply, WriteReply
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes, outcome_of
from quorate.dynamo.quorum.synced_reads import awaits_sync
from quorate.dynamo.versions.record import Record
from quorate.net.messages import ABSENT_DIGEST, Status

_BATCH_READ_QUORUM: Final = 2
_OK: Final = int(Status.OK)
_ABSENT: Final = int(Status.ABSENT)


class BatchedGet(BatchedRequest):
    """A get that is part of a batch. It holds the local record, whose digest another replica must confirm."""

    def __init__(self, get: Get) -> None:
        super().__init__(get, _BATCH_READ_QUORUM)
        self.reply = get.reply
        self.digest = ABSENT_DIGEST
        self.body = b""
        self.record: Record | None = None
        self.is_one_value = False
        """True if the record has exactly one sibling, and holds no collection or counter."""

    def separate(self, batch: PeerBatch, outcomes: RequestOutcomes) -> int:
        job = self.job
        get = batch.operations.new_get(job.bucket, job.placement, job.key, _BATCH_READ_QUORUM, job.timeout_ms, outcomes)
        get.may_wait = not job.is_routed
        get.may_extend = isinstance(job, Get) and not job.request.timeout_ms
        get.take_over(batch.version, batch.member, self.digest, self.body, self.reply)
        return get.id

    def as_reply(self, status: int) -> ReadReply | WriteReply:
        return ReadReply(self.number, _ABSENT if status == _OK and not self.body else status, self.digest)

    def answer(self, operations: Operations, now_ms: int) -> None:
        result = operations.batched_result(self.job.key, self.record, self.is_one_value, now_ms)
        operations.parts.load.measures.gets[outcome_of(result)] += 1
        self.reply(result)


class GetBatch(PeerBatch):
    """The gets whose digests one peer is asked to confirm, in one `PeerReadBatch`."""

    def __init__(self, operations: Operations, member: int) -> None:
        super().__init__(operations, True, member)
        self.reads: list[tuple[bytes, int]] = []
        self.timeout_ms = 0
        """The longest time limit among the batch's gets."""
        detector = self.parts.peers.detector
        self.is_preferred = not (
            member in detector.farther or member in detector.silent or member in detector.bootstrapping
        )
        """True if `member` is near and healthy. Any get for which it is a replica may then join this batch."""

    def start(self) -> None:
        parts = self.parts
        hedge_ms = min(parts.load.read_latency.estimate_ms, parts.ports.options.retry_ms)
        self.open(hedge_ms)
        self.send(PeerReadBatch(self.id, self.timeout_ms, self.version, self.reads))


class GetBatches:
    """Collects the gets of one iteration of the event loop."""

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._parts = parts = operations.parts
        self._batches: list[GetBatch] = []
        self._batches_by_member: dict[int, GetBatch] = {}
        """Each peer's latest batch in `_batches`."""
        self._replica_rotation = 0
        self._gets_this_iteration = self._gets_last_iteration = 0
        """The number of gets in this iteration of the event loop, and in the last one that had any. Batching is used
        only if one of the two reaches `batch_requests_min`."""
        self._batch_requests_min = parts.ports.options.batch_requests_min
        self._timeout_min_ms = int(parts.ports.options.retry_ms)

    def take(self, job: Get) -> bool:
        """Add a get to a batch. Returns False if it needs its own operation."""
        parts = self._parts
        placement = job.placement
        key = job.key
        timeout_ms = job.timeout_ms
        if job.r != _BATCH_READ_QUORUM:
            return False
        if not self._gets_this_iteration:
            parts.ports.scheduler.call_soon(self._end_iteration)
        self._gets_this_iteration += 1
        if (
            self._gets_this_iteration < self._batch_requests_min
            and self._gets_last_iteration < self._batch_requests_min
        ):
            return False
        if timeout_ms <= self._timeout_min_ms or parts.bootstrap.may_lack_writes(key):
            return False
        get = BatchedGet(job)
        if not self._read_local_record(get):
            return False
        batch = self._batch_for(placement.other_read_replicas)
        if batch is None:
            return False
        batch.add(get, True)
        batch.reads.append((key, get.digest))
        batch.timeout_ms = max(batch.timeout_ms, timeout_ms)
        return True

    def _read_local_record(self, get: BatchedGet) -> bool:
        """Load the local record into `get`. Returns False if it is large, unreadable or unsynced, or if the get must
        choose among its siblings."""
        records = self._parts.storage.records
        try:
            stored = records.read_written(get.job.key)
            if stored is None:
                return True
            if len(stored[2]) > BATCHED_RECORD_BYTES_MAX or awaits_sync(self._parts, get.job.key):
                return False
            record = self._parts.storage.values.decode(get.job.key, stored[2])
        except StorageError, msgspec.DecodeError:
            return False
        get.digest = stored[0]
        get.body = stored[2]
        get.record = record
        count = len(record.siblings)
        get.is_one_value = count == 1 and not record.elements
        return count < 2 or not self._operations.must_resolve(get.job.bucket, record)

    def _batch_for(self, others: tuple[int, ...]) -> GetBatch | None:
        """Choose a replica among `others`, and return this iteration's batch for it; None if no replica is usable."""
        peers = self._parts.peers
        for member in others:
            batch = self._batches_by_member.get(member)
            if batch is not None and batch.is_preferred and batch.has_room():
                return batch
        self._replica_rotation = self._replica_rotation or peers.requests.next_rotation()
        members = peers.nearest_first(others, self._replica_rotation)
        if not members or not peers.usable(members[0]):
            return None
        batch = self._batches_by_member.get(members[0])
        if batch is None or not batch.has_room():
            batch = self._batches_by_member[members[0]] = GetBatch(self._operations, members[0])
            self._batches.append(batch)
        return batch

    def _end_iteration(self) -> None:
        self._gets_last_iteration = self._gets_this_iteration
        self._gets_this_iteration = 0
        self._replica_rotation = 0
        if self._batches:
            batches = self._batches
            self._batches = []
            self._batches_by_member = {}
            for batch in batches:
                batch.start()
