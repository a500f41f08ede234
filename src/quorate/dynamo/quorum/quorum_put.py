"""The steps of a put with a sloppy quorum, on its coordinator (SOSP 2007, §4.5 and §4.6).

The coordinator calls `plan` and `local_record`, adds a version (`dynamo.store.new_versions`), and calls `replicate`.
Nothing is written before that last step, so an earlier failure means "not done". *Sides* are a partition's old and new
replicas during a ring change.
"""

from typing import Final

from quorate.base.errors import CallerError, Overloaded, StorageError
from quorate.base.failure import Code, CodedError, Failure, error_code
from quorate.base.limits import RECORD_BYTES_MAX
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.put_batches import BatchedPut, PutBatches
from quorate.dynamo.quorum.put_operation import NewRecord
from quorate.dynamo.quorum.put_plan import PutPlan, plan_put, shortage_text
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.store.new_versions import PreparedPut
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.record import Record, encode_record
from quorate.net.messages import NO_PREVIOUS


class QuorumPut[P: AnyPut]:
    """Chooses the nodes for each put, and sends them its record."""

    def __init__(self, operations: Operations) -> None:
        self.parts: Final = operations.parts
        self.peers: Final = operations.parts.peers
        self.load: Final = operations.parts.load
        self._operations: Final = operations
        self._batches: Final = PutBatches(operations)

    def plan(self, bucket: BucketView, placement: Placement, w: int, strict: bool) -> PutPlan | Failure:
        """The nodes that will store a put, or a failure if fewer than `w` can be reached."""
        plan = plan_put(self.peers, placement, strict)
        lacking = plan.lacks(bucket.needed(w, placement)) if placement.sides else w - plan.copies[0]
        if lacking > 0 or (strict and not placement.coordinates):
            message = f"the write {shortage_text(self.peers, placement, w, lacking)}"
            return self.load.count_failed_put(self.peers.failure("unavailable", message, plan.unusable))
        return plan

    def local_record(self, key: bytes, placement: Placement, plan: PutPlan) -> PreviousRecord:
        """Read the record that a put will update. A fallback reads it from its hints. Raises `StorageError`."""
        storage = self.parts.storage
        if placement.coordinates:
            return storage.records.previous(key)
        record, marker = storage.hints.held(placement.write_replicas, key, plan.own_replica)
        return PreviousRecord(record, marker, NO_PREVIOUS)

    def replicate(self, put: P, plan: PutPlan, found: PreviousRecord, made: PreparedPut, flags: int) -> None:
        """Store the new record and send it to the replicas. Under load it joins a peer batch."""
        commits = self.parts.storage.commits
        if self._batches.takes(put, plan, made.body) and (not commits.holds(put.key) or self._keeps_order(put)):
            batched = BatchedPut(put, plan, made.body, flags, made.previous_digest, made.result)
            self._batches.add(batched, made.marker, found.digest)
            return
        record = NewRecord(put.bucket, put.placement, put.key, made.body, made.previous_digest)
        record.flags = flags
        self._operations.new_put(put, record, plan, made.result, None).start(made.marker, found.digest)
        if self._keeps_order(put):
            self._batches.close()

    def _keeps_order(self, put: P) -> bool:
        """True for one of several puts that must reach the replicas in the order in which they are stored."""
        return False


def limit_size(old: Record | None, body: bytes) -> None:
    """Raise `CallerError` if the new record `body` is above the size limit, and larger than the `old` one.

    A put that shrinks an oversized record is accepted. Otherwise clients could never merge its siblings.
    """
    if len(body) > RECORD_BYTES_MAX and (old is None or len(body) > len(encode_record(old))):
        raise CodedError(
            f"this key's siblings would total {len(body)} bytes, and the limit is {RECORD_BYTES_MAX}. Get the key, "
            "merge its values, and put the result with that get's context",
            Code.SIBLING_LIMIT,
        )


def failure_of(error: CallerError | Overloaded | StorageError) -> Failure:
    """The reply to a put whose record could not be read or built."""
    if isinstance(error, CallerError):
        return Failure("caller", str(error), code=error_code(error))
    if isinstance(error, Overloaded):
        return Failure("overloaded", str(error), [], error.retry_after_ms)
    return Failure("unavailable", f"this node's disk failed: {error}")
