"""The checks that every write passes before its path coordinates or forwards it.

A bucket is either *always writable*, as in the Dynamo paper, or has `conflicts=none`: its writes go through consensus.
An operator can convert a bucket while requests are in flight.
"""

from functools import partial
from typing import Final

from quorate.base.failure import NOW_ALWAYS_WRITABLE_ERROR, NOW_CONFLICTS_NONE_ERROR, Code, Failure
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.ring.buckets import needs_consensus_message
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.buckets.new_siblings import may_add_sibling, reply_after_check
from quorate.node.common.context import NodeContext
from quorate.node.common.limits.quotas import EVICTION_BEHIND
from quorate.values.elements.changes import long_write_ms
from quorate.values.request_parts import changes_of, condition_of, is_transactional, needs_leader, uses_hold
from quorate.values.requests import Inquiry, PutRequest, WriteRequest
from quorate.values.versions.delete_causes import CAUSES


class Admission:
    """Refuses or delays writes, and sets the quorum and the time limit of the others."""

    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, lone_writes: LoneWrites) -> None:
        self.node: Final = node
        self.live_buckets: Final = live_buckets
        self._lone_writes: Final = lone_writes

    def admit(self, put: Put[WriteRequest], refusal: Failure | None, has_caught_up: bool) -> bool:
        """Return True if `put` may proceed now. Otherwise it has been answered, or will be routed again later.

        `refusal` is the failure, if any, from the coordinator's own checks. It is replaced by a more specific one if
        `put` needs `conflicts=none` and the bucket is always writable.
        """
        node, request, bucket = self.node, put.request, put.bucket
        if node.view.serves and not bucket.uses_consensus:
            refusal = _wrong_mode_failure(put) or refusal
        elif bucket.uses_consensus and uses_hold(request):
            refusal = Failure("unavailable", NOW_CONFLICTS_NONE_ERROR)
        if refusal is not None:
            self._refuse(put, refusal)
            return False
        checks_quota = bucket.is_limited and not (put.is_routed or is_transactional(request) or request.delivery)
        refusal = node.gate.refusal(bucket, request.bucket, request, checks_quota)
        if refusal is not None:
            self._delay_or_refuse(put, refusal)
            return False
        if bucket.converting:
            put.w = max(put.w, bucket.w)
            if bucket.refuses_siblings and put.placement.coordinates and may_add_sibling(request):
                put.reply = reply_after_check(node, put)
        changes = changes_of(request)
        if bucket.is_limited and (type(request) not in (PutRequest, Inquiry) or node.key_uses.needs_all_writes):
            node.key_uses.note(put.key)  # A removal leaves no time in the record.
        if changes:
            put.size_bytes = sum([len(change.value) for change in changes if isinstance(change.value, bytes)])
        hops = 1 if put.placement.coordinates and not bucket.uses_consensus else 2  # A follower forwards too.
        limit_ms = node.parts.time_limits.limit_ms(request.timeout_ms, put.size_bytes, hops)
        if changes and not request.timeout_ms:
            limit_ms = min(long_write_ms(limit_ms, len(changes)), REQUEST_TIMEOUT_MAX_MS)
        put.timeout_ms = put.limit.start(limit_ms)
        if put.w == 1 and node.view.other_numbers and not bucket.uses_consensus:
            return not self._lone_writes.delays(request, put.reply, put.limit, has_caught_up)
        return True

    def _delay_or_refuse(self, put: Put[WriteRequest], refusal: Failure) -> None:
        """Let `put` wait if eviction or the disk is only behind. Otherwise answer it with the gate's `refusal`."""
        node, request = self.node, put.request
        route_again = partial(node.route_put, limit=put.limit)
        if refusal is EVICTION_BEHIND:
            may_wait = not (request.timeout_ms or request.operation)
            if may_wait and node.quotas.delay(partial(route_again, request, put.reply)):
                return
        elif refusal.code is Code.BUCKET_FULL:
            node.quotas.count_refusal(request.bucket)
        elif not put.is_routed and node.write_holds.delays(route_again, request, put.reply):
            return
        self._refuse(put, refusal)

    def _refuse(self, put: Put[WriteRequest], failure: Failure) -> None:
        put.reply(self.node.load.count_failed_put(failure))


def needs_consensus_failure(bucket: bytes) -> Failure:
    return Failure("caller", needs_consensus_message(bucket), code=Code.NEEDS_CONSENSUS)


def _wrong_mode_failure(put: Put[WriteRequest]) -> Failure | None:
    """The failure for a write that needs `conflicts=none` but has reached an always-writable bucket; else None."""
    request = put.request
    condition = request.condition if type(request) is PutRequest else condition_of(request)
    if condition and not put.is_routed:
        # The command has chosen this request before a conversion. It must start over, as a key transaction.
        return Failure("unavailable", NOW_ALWAYS_WRITABLE_ERROR, code=Code.NEEDS_CONSENSUS)
    if (condition and not _is_own_delete(request)) or needs_leader(request):
        return Failure("unavailable", NOW_ALWAYS_WRITABLE_ERROR)
    return None


def _is_own_delete(request: WriteRequest) -> bool:
    """True for a delete with a cause, which works in every kind of bucket (`node.common.conditional_delete`)."""
    return type(request) is PutRequest and request.delete and request.content_type in CAUSES
