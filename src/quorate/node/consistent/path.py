"""Queues and forwards the requests for `conflicts=none` keys.

Writes wait in their key's queue at the *proposer*, the replica that runs them: in a group, its leader. A get needs no
proposer if a majority of the replicas store the same decided value.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.get_tally import DONE
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.requests import GetReply, PutReply, PutResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.node.available.leases.service import Leases
from quorate.node.available.merging.path import OrderedForward, OrderedPath
from quorate.node.available.plain.put import WITHOUT_CONFLICTS
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.context import NodeContext
from quorate.node.common.parts.key_queues import WaitingRequest
from quorate.node.common.requests.get import ExtendedGet, result_of
from quorate.node.common.requests.path import request_of
from quorate.node.consistent.lock_table import LockTable
from quorate.values.elements.changes import ALWAYS, ASSIGN, GET_AND_EXPIRE, IF_PRESENT, Change
from quorate.values.elements.elements import EXPIRY
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.registers.completions import Deliveries
from quorate.values.registers.registers import is_being_written
from quorate.values.requests import PutRequest
from quorate.values.transactions.protocol import RESERVE, is_ordinary, is_repeatable


class ConsensusPath(OrderedPath):
    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, lone_writes: LoneWrites, leases: Leases) -> None:
        super().__init__(node, live_buckets, lone_writes, leases)
        self.lock_table: Final[LockTable] = LockTable(node)
        self.deliveries: Final[Deliveries] = Deliveries(node.ports.number)

    def get(self, get: Get) -> None:
        get.r = max(get.r, get.bucket.r)  # Always ask a majority: fewer replicas could miss the last write.
        super().get(get)

    def new_get(self, bucket: BucketView, placement: Placement, key: bytes, r: int, timeout_ms: int) -> GetOperation:
        if not bucket.serialised:  # The bucket left `conflicts=none` while the get was on its way to the proposer.
            return super().new_get(bucket, placement, key, r, timeout_ms)
        return RegisterGet(self, bucket, placement, key, r, timeout_ms)

    def _coordinate_get(self, get: Get) -> None:
        if get.placement.sides or get.key in self.node.queues.waiting:
            self.read_at_proposer(get.key, get.timeout_ms, get.is_forwarded, get.reply)
            return
        operation = RegisterGet(self, get.bucket, get.placement, get.key, get.r, get.timeout_ms)
        operation.is_forwarded = get.is_forwarded
        operation.start(get.reply)

    def read_at_proposer(self, key: bytes, timeout_ms: int, is_forwarded: bool, reply: GetReply) -> None:
        """Read a key where its writes run, because its replicas disagree or a write is under way."""
        raise NotImplementedError

    def coordinate_put(self, put: Put) -> None:
        request = request_of(put)
        if not request.changes or self._passes_move_locks(put, request):
            self.node.queues.do(put.key, request, put.w, put.timeout_ms, put.reply)

    def serve_queued(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        """Propose the key's waiting requests together, except those that must wait for a transaction's lock."""
        others: list[WaitingRequest] = []
        for one in requests:
            if type(one.request) is PutRequest and one.request.origin_node is not None:
                # The sender prepared this pop while the bucket was still always writable
                # (`node.available.leases.origin_nodes`). It now has `conflicts=none`, so refuse the pop.
                one.answer(self.load.put_failed(Failure("unavailable", WITHOUT_CONFLICTS)))
            else:
                others.append(one)
        admitted = self.lock_table.admit(key, others)
        if admitted:
            self._start(key, admitted, done)
        else:
            done(key)

    def _start(self, key: bytes, requests: list[WaitingRequest], done: Callable[[bytes], None]) -> None:
        raise NotImplementedError

    def _number(self, put: Put) -> None:
        """Number a write, so that the register recognises a repeat (`values.registers.completions`). Transaction steps
        need no number."""
        node, request = self.node, request_of(put)
        if not request.operation and request.delivery is None and is_ordinary(request.step):
            put.request, put.reply = self.deliveries.open(
                request, put.reply, node.storage.epochs.born, node.view.version
            )


class RegisterGet(ExtendedGet):
    """Replies if a majority agrees on a decided value, and otherwise hands the get to the proposer."""

    def __init__(
        self, path: ConsensusPath, bucket: BucketView, placement: Placement, key: bytes, r: int, timeout_ms: int
    ) -> None:
        super().__init__(path.node, bucket, placement, key, r, timeout_ms)
        self._path = path
        self.is_forwarded = False

    def _on_own_record(self, own: int, digest: int, body: bytes) -> int:
        storage = self.node.storage
        if (
            self.key in storage.registers.syncing
            or storage.registers.doubts(self.key)
            or storage.tails.has_key(self.key)
        ):
            return self.tally.on_failed(own)
        return self.tally.on_answer(own, digest, body)

    def _on_slow(self, waited_ms: float, hedge_ms: float, retry_ms: float) -> None:
        """Hand the get to the proposer if one replica has failed to answer and the remaining ones are late."""
        lacks_vote = len(self.tally.answers) + len(self.tally.awaited) < len(self.placement.read_replicas)
        silent = self.node.peers.detector.silent
        are_late = waited_ms >= retry_ms or all(member in silent for member in self.tally.awaited)
        if lacks_vote and are_late and not self.answered and not self.tally.unasked:
            self._ask_proposer()
        else:
            super()._on_slow(waited_ms, hedge_ms, retry_ms)

    def _fetch(self) -> None:
        self._ask_proposer()

    def _fail(self) -> None:
        if self._remaining_ms() >= 1:
            self._ask_proposer()
        else:
            super()._fail()

    def _finish(self) -> int:
        if len(self.tally.digests) > 1 and self.tally.behind(next(iter(self.tally.answers.values()))):
            return self._ask_proposer()
        return super()._finish()

    def _conclude(self, record: Record | None) -> int:
        if is_being_written(self.merged):
            return self._ask_proposer()  # The proposer finds out whether the key's open transaction has committed.
        if record is not None and len(record.siblings) > 1:
            record = self.node.storage.values.resolved(record)
        result = result_of(record, self.key, self.node.ports.clock.wall_ms(), True)
        if not result.siblings and result.collection is None and record is not None and holds_values(record):
            return self._ask_proposer()  # Expiry is a write, so the proposer must make it.
        return self._answer(result)

    def _ask_proposer(self) -> int:
        left_ms = int(self._remaining_ms())
        self._abandon()
        self._path.read_at_proposer(self.key, left_ms, self.is_forwarded, self.reply)
        return DONE


class RegisterForward(OrderedForward):
    """Forwards a write to the proposer. A write with a number (`values.registers.completions`) is safe to repeat at
    another replica."""

    def __init__(self, node: NodeContext, leases: Leases, put: Put) -> None:
        super().__init__(node, leases, put)
        request = request_of(put)
        # Never resend a transaction's commit. Another transaction could block the second attempt, which would then not
        # learn that the first had succeeded.
        self._is_numbered = request.delivery is not None and is_repeatable(request.step)
        self._unknown = ""
        """The error message of the last replica that reported an unknown outcome; empty if none has."""

    def _on_failure(self, failure: Failure) -> None:
        if failure.kind != "unknown" or not self._is_numbered:
            super()._on_failure(failure)
            return
        self._unknown = failure.message  # The target may be stopping, or cut off from the other replicas.
        self._note_attempt()
        if self._may_try_next():
            self._next_target()
        elif self._may_take_over():
            self._give_up()
        else:
            self._finish(failure)

    def _note_attempt(self) -> None:
        delivery = self.request.delivery
        if delivery is None:
            super()._note_attempt()
        else:
            self.may_have_arrived = True
            self.request = replace(self.request, delivery=replace(delivery, attempt=delivery.attempt + 1))

    def _may_be_repeated(self) -> bool:
        return self._is_numbered or super()._may_be_repeated()

    def _may_retry(self) -> bool:
        """True if the write may be resent. The retry budget protects slow replicas from extra load, so it does not
        apply if the target has stopped."""
        if self._is_numbered and self._has_target_stopped():
            return True
        if self._is_numbered and self.job.placement.spans_regions:
            return False  # Across regions, the proposer may just be slow. A second one would compete with it.
        return super()._may_retry()

    def _target_may_wait(self) -> bool:
        """True for a transaction's lock request, which may wait in the proposer's queue. That wait must not mark the
        proposer as slow, or the unlock would be sent to another replica."""
        step = self.request.step
        return step is not None and step.action == RESERVE

    def _request_to_restart(self, left_ms: int) -> Any:
        request = super()._request_to_restart(left_ms)
        is_unsent = request.delivery is not None and not request.delivery.attempt
        if is_unsent and not self.node.view.bucket(request.bucket).serialised:
            return replace(request, delivery=None)
        return request

    def _why_unknown(self) -> str:
        return self._unknown or super()._why_unknown()


def change_register_expiry(
    put: Callable[[PutRequest, PutReply], None],
    request: ExpiryRequest,
    timeout_ms: int,
    reply: Callable[[ExpiryResult | Failure], None],
) -> None:
    """Change the TTL of a `conflicts=none` key by an ordinary write."""

    def on_changed(result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            reply(result)
            return
        before = result.before
        assert before is not None, "a TTL change returns the previous value"
        reply(ExpiryResult(before.siblings, before.collection, result.done))

    # GETEX must return the value even when retried. Only a conditional write stores the value for its retries.
    action, condition = (GET_AND_EXPIRE, IF_PRESENT) if request.strings_only else (ASSIGN, ALWAYS)
    changes = (Change(action, EXPIRY, request.expiry_ms, request.conditions),)
    put(
        PutRequest(request.bucket, request.key, timeout_ms=timeout_ms, changes=changes, condition=condition), on_changed
    )
