"""Directs clients' requests to the live bucket epoch.

A request arrives with a bucket's name, and continues with the name plus the epoch's id (`metadata.bucket_epochs`). If
that epoch is *retired* (deleted or replaced) during the request, a read restarts in the live one. So does a write that
has done nothing yet. A write that may have been stored ends as unknown: repeating it could bring back a deleted value.
A write to a DynamoDB table never restarts: it would put an item of the deleted table into the next one of that name.

The steps of a transaction stay in the epoch where it began, so that its provisional writes can always find its outcome.
A write waits while its bucket is *closed*, that is, while its entry is being removed from the ring
(`node.upkeep.buckets.vacant_buckets`).

The coordinator uses this module only in a cluster that has deleted or replaced a bucket.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import (
    bucket_epoch_of,
    bucket_name,
    bucket_of_storage_key,
    is_same_bucket_epoch,
    is_same_key,
    key_hash,
    storage_key,
)
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.versions.record import Context
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.node.common.component import Component
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.node.common.writes.write_gate import WRITING_STEPS
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.request_parts import condition_of, is_ordinary, routed_write, step_of
from quorate.values.requests import (
    NO_VERSION,
    FetchAndHold,
    Inquiry,
    RunPrograms,
    TransactionWrite,
    WriteEnvelope,
    WriteRequest,
)
from quorate.values.step_types import Guard, LockedWrite, Reserve

Reply = Callable[[Any], None]

BUCKET_REPLACED: Final = Failure(
    "unavailable", "the bucket has just been deleted or replaced", code=Code.BUCKET_REPLACED
)
_SENDER_MUST_RESTART: Final = Failure("stale", "the ring has changed")
RING_DELAY_MS: Final = 50
"""How long a write waits for this node to get a newer ring, after another node has reported the bucket as deleted or
replaced."""
CLOSED_BUCKET_WAIT_MS: Final = 2_000


def is_replaced_bucket_failure(result: object) -> bool:
    """True if a request did nothing, because its bucket had been deleted or replaced."""
    return isinstance(result, Failure) and result.kind == "unavailable" and result.code is Code.BUCKET_REPLACED


def _needs_live_epoch(request: GetRequest | WriteRequest) -> bool:
    """True if the request must be refused once its bucket has been deleted or replaced. False for the steps that finish
    a transaction.
    """
    step = step_of(request)
    return step is None or type(step) in (*WRITING_STEPS, LockedWrite, Guard, Reserve)


class LiveBuckets(Component):
    """Adds the live epoch to a request's bucket name, and retries the request if the bucket is deleted or replaced."""

    def live_name(self, bucket: bytes) -> bytes:
        """The name under which the live epoch of `bucket` is stored."""
        return self._view.bucket_epochs.live(bucket_name(bucket))

    def direct_get_to_live_epoch(self, request: GetRequest) -> GetRequest:
        """Return the get, directed to the epoch of its bucket that reads now use."""
        stored = self._view.bucket_epochs.read_as(request.bucket)
        return request if stored is request.bucket else replace(request, bucket=stored)

    def direct_put_to_live_epoch(
        self, request: WriteRequest, reply: Reply, limit: Limit
    ) -> tuple[WriteRequest, Reply] | None:
        """Direct a put to its bucket's live epoch, and return the put and the callback to use. None if the put has been
        refused, or will start again later."""
        table = self._view.bucket_epochs
        if not _needs_live_epoch(request):
            return request, reply
        if table.closed and table.is_closed(request.bucket):
            self._delay_until_reopened(request, reply, limit)
            return None
        if not table.is_retired(request.bucket):
            return self.without_outdated_context(request), reply
        is_routed = limit.origin != CLIENT
        may_be_done = request.delivery is not None and request.delivery.attempt > 0
        is_table = request.bucket.startswith(BUCKET_PREFIX)
        stays = may_be_done or (is_table and (is_routed or request.delivery is not None))
        if stays or not is_ordinary(request) or request.bucket != bucket_name(request.bucket):
            reply(BUCKET_REPLACED)
            return None
        if self._sender_may_have_repeated(request, is_routed):
            reply(_SENDER_MUST_RESTART)
            return None
        live = replace(request, bucket=table.live(request.bucket))
        if not is_table:
            reply = partial(self._on_put_result, request, live.bucket, reply, limit, True)
        return self.without_outdated_context(live), reply

    def _sender_may_have_repeated(self, request: WriteEnvelope, is_routed: bool) -> bool:
        """True if another node forwarded the put, and may since have sent it to a second replica. If that one
        acknowledged it before the bucket was deleted, moving this copy to the live epoch would bring the value back."""
        if request.delivery is not None:
            return request.delivery.member != self._ports.number
        return is_routed and bool(request.operation or request.forward_id)

    def _delay_until_reopened(self, request: WriteRequest, reply: Reply, limit: Limit) -> None:
        """Delay a write to a closed bucket until the next ring arrives, for at most `CLOSED_BUCKET_WAIT_MS`. Forwarded
        writes and steps of transactions fail immediately instead."""

        def end(is_newer: bool) -> None:
            if is_newer:
                self._node.route_put(request, reply, limit)
            else:
                reply(BUCKET_REPLACED)

        # A write to a DynamoDB table does not wait either. The table was deleted, and the next ring may remove the
        # `conflicts=none` setting that the write relies on.
        is_table = request.bucket.startswith(BUCKET_PREFIX)
        if limit.origin != CLIENT or request.delivery is not None or not is_ordinary(request) or is_table:
            end(False)
        else:
            self._node.rings.newer(self._view.version, CLOSED_BUCKET_WAIT_MS).start(end)

    def has_ended(self, stored: bytes) -> bool:
        """True if the bucket is retired or closed, so that no write may begin in it. `stored` is its name with its
        epoch."""
        table = self._view.bucket_epochs
        return table.is_retired(stored) or table.is_closed(stored)

    def ends(self, key: bytes, waiting: Sequence[WaitingRequest]) -> bool:
        """True if the bucket of `key` was deleted or replaced. The caller must then fail the `waiting` requests with
        `BUCKET_REPLACED`. This wraps their reply callbacks, so that requests that had no effect restart in the
        live epoch."""
        if not self._view.bucket_epochs.is_retired(bucket_of_storage_key(key)):
            return False
        ended = [one for one in waiting if _needs_live_epoch(one.request)]
        for one in ended:
            one.reply = partial(self._retry_if_refused, one.request, one.reply, one.limit)
        return bool(ended)

    def _retry_if_refused(self, request: GetRequest | WriteRequest, reply: Reply, limit: Limit, result: object) -> None:
        if not is_replaced_bucket_failure(result):
            reply(result)
        elif isinstance(request, GetRequest):
            self._node.get(request, reply, limit)
        elif request.bucket.startswith(BUCKET_PREFIX):
            reply(result)
        else:
            self._node.route_put(request, reply, limit)

    def _on_put_result(
        self, request: WriteRequest, tried: bytes, reply: Reply, limit: Limit, may_wait: bool, result: object
    ) -> None:
        if is_replaced_bucket_failure(result) and self.has_ended(tried):
            self._node.route_put(request, reply, limit)
        elif is_replaced_bucket_failure(result) and may_wait:
            again = partial(self._on_put_result, request, tried, reply, limit, False, result)
            self._node.ports.scheduler.call_later(RING_DELAY_MS, again)
        else:
            reply(result)

    def without_outdated_context(self, request: WriteRequest) -> WriteRequest:
        """If the put's context was read before the bucket was deleted or replaced, swap it for one that matches no
        version. The old vector clock says nothing about the bucket's new contents."""
        if type(request) is TransactionWrite:
            write = routed_write(request)
            renewed = self.without_outdated_context(write)
            return request if renewed is write else replace(request, write=renewed)
        if type(request) is FetchAndHold or type(request) is RunPrograms or type(request) is Inquiry:
            return request
        seen = request.context
        if seen is None or not seen.key_hash:
            return request
        own = key_hash(storage_key(0, request.bucket, request.key))
        if seen.key_hash == own or not is_same_key(seen.key_hash, own):
            return request
        continuing = self._view.bucket_epochs.continuing or ()
        if is_same_bucket_epoch(seen.key_hash, 0) and bucket_epoch_of(request.bucket) in continuing:
            return replace(request, context=replace(seen, key_hash=own))
        return replace(request, context=Context(NO_VERSION if condition_of(request) == IF_UNCHANGED else {}, 0, own))
