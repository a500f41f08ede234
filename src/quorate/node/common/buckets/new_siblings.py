"""Finds the siblings that concurrent puts add while `conflicts` is changing (`values.conversion_rules`).

A coordinator refuses a put that adds a sibling to its own record. But two regions, or nodes that disagree on the
coordinator, can each accept one, after the walk has passed the key. So before it replies, a put reads the key from a
majority in every region. Of two acknowledged puts, at least one then sees the other, and aborts the conversion.

A fixed coordinator for all regions would save that read, but its failure would stop the key's writes.
"""

from typing import Final

from quorate.base.admission.limit import Limit
from quorate.base.failure import Failure
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.requests import GetResult, PutReply, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.view import Placement
from quorate.net.waits import Wait, pause, run
from quorate.node.common.context import NodeContext
from quorate.values.elements.changes import EXCHANGE, PATCH, SAVE_STRING
from quorate.values.request_parts import changes_of
from quorate.values.requests import PutRequest, WriteRequest
from quorate.values.versions.conflicts import must_be_merged

_POLL_MS: Final = 10
_UNCONFIRMED: Final = Failure(
    "unknown", "the bucket's conflicts setting is changing, and the write may have raced with another; read the key"
)


def may_add_sibling(request: WriteRequest) -> bool:
    if type(request) is PutRequest:
        return not request.delete
    return any(one.action in (EXCHANGE, PATCH, SAVE_STRING) and one.value is not None for one in changes_of(request))


def count_dispensable_replicas(placement: Placement) -> int:
    """Return how many replicas a read may miss, wherever they are, and still have a majority in every region."""
    return min([len(side) - majority(len(side)) for side in (placement.read_replicas, *placement.far)])


def reply_after_check(node: NodeContext, put: AnyPut) -> PutReply:
    """Return a reply for `put` that reports success only if the conversion cannot drop the write, or one that it
    missed."""
    key, limit, reply = put.key, put.limit, put.reply

    def on_result(result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            reply(result)
        else:
            run(_is_safe(node, key, limit), lambda is_safe: reply(result if is_safe else _UNCONFIRMED))

    return on_result


async def _is_safe(node: NodeContext, key: bytes, limit: Limit) -> bool:
    view = node.view
    if view.bucket_of(key).refuses_siblings:
        found = await _read_all_regions(node, key, max(1, limit.left_ms()))
        if isinstance(found, GetResult) and not must_be_merged(found.siblings):
            return not view.bucket_of(key).reads_latest_only
        if isinstance(found, GetResult):
            for notify in node.on_new_sibling:
                notify(key)
        while view.bucket_of(key).refuses_siblings and limit.left_ms() > _POLL_MS:
            await pause(node.ports, _POLL_MS)
    bucket = view.bucket_of(key)
    return not (bucket.converting or bucket.reads_latest_only)


def _read_all_regions(node: NodeContext, key: bytes, timeout_ms: int) -> Wait[GetResult | Failure]:
    placement = node.view.placement_of(key)
    replicas = placement.all_replicas
    r = len(replicas) - count_dispensable_replicas(placement)
    everywhere = Placement(node.ports.number, replicas, replicas, ())
    get = node.new_get(node.view.bucket_of(key), everywhere, key, r, timeout_ms)
    get.is_far = bool(placement.far)
    return Wait(get.start)
