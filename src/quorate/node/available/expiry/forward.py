"""Forwards a change of a key's TTL to a replica, when this node's region does not store the key.

Coordinating the change here would cost a third round trip between regions, to get the key's lease. A change that may
have reached the replica is not sent again, because a delayed copy could undo a later change.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.failure import Failure
from quorate.dynamo.quorum.forward import ForwardOperation, reachable_replicas
from quorate.dynamo.quorum.jobs import AnyPut, Put
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.net.messages import PeerMessage
from quorate.node.available.expiry.messages import ForwardExpiry
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.forward import RepeatById
from quorate.values.requests import WriteEnvelope


class _ExpiryRepeatPolicy(RepeatById):
    """Treats a TTL change as a put without an id, which is never sent twice. The answer has the key's value."""

    def __init__(self, put: Put[WriteEnvelope], request: ExpiryRequest) -> None:
        super().__init__(put)
        self.result_kind = GetResult
        self._expiry_request = replace(request, timeout_ms=0)

    def message(self, number: int, remaining_ms: int, ring_version: int, request: Any) -> PeerMessage:
        return ForwardExpiry(number, remaining_ms, ring_version, self._expiry_request)


def forward_expiry(
    node: NodeContext, request: ExpiryRequest, limit: Limit, reply: Callable[[ExpiryResult | Failure], None]
) -> None:
    """Forward the TTL change to a replica, in the same way as a put of its key, but never to a fallback."""
    peers = node.peers

    def done(result: Any) -> None:
        reply(result if isinstance(result, Failure) else ExpiryResult(result.siblings, result.collection))

    def fail(job: AnyPut) -> None:
        why = "no replica of this key can be reached. Check `quorate status`"
        reply(node.load.count_failed_put(peers.failure("unavailable", why, list(job.placement.read_replicas))))

    def restart(*_: object) -> None:
        node.route_expiry(request, reply, limit)

    envelope = WriteEnvelope(request.bucket, request.key, timeout_ms=request.timeout_ms)
    put = Put(node.view.bucket(request.bucket), envelope, done, limit)
    put.timeout_ms = max(1, limit.left_ms())
    targets = reachable_replicas(peers, peers.in_order(put.placement.read_replicas), False)
    ForwardOperation(node.parts, put, targets, _ExpiryRepeatPolicy(put, request)).start(fail, restart)


def serve_forwarded_expiry(
    node: NodeContext, request: ExpiryRequest, limit: Limit, reply: Callable[[Any], None]
) -> None:
    def done(result: ExpiryResult | Failure) -> None:
        reply(result if isinstance(result, Failure) else GetResult(EMPTY_CONTEXT, result.siblings, result.collection))

    node.route_expiry(request, done, limit)
