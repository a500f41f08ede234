"""Resends a forwarded write whose outcome is unknown, for as long as the cluster is merely slow.

Every attempt has the same sequence number, so the leader applies the write once (`values.consensus.completions`).

If a resend is refused, say with WRONGTYPE, an earlier attempt may still take effect. So an `Inquiry` with the same
number follows. It gets that attempt's reply, or else stops it for good.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.failure import Failure
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.dynamo.requests import PutReply, PutResult
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.pressure import RECHECK_MS
from quorate.values.requests import Inquiry, WriteRequest

_ATTEMPTS_PER_SEND: Final = 1_000
"""Forwarding numbers its own attempts. A resend must have a higher number than all of them."""


class ResentWrite:
    """A numbered write at its client's node."""

    def __init__(self, node: NodeContext, request: WriteRequest, reply: PutReply, limit: Limit) -> None:
        self._node = node
        self._request = request
        self._reply = reply
        self._unknown: Failure | None = None
        self._refusal: Failure | None = None
        """The error for a resend. Once it is set, `_request` is the inquiry."""
        self._limit = limit

    def on_result(self, result: PutResult | Failure) -> None:
        if self._refusal is not None and isinstance(result, PutResult) and not result.done:
            self._reply(self._refusal)
            return
        if isinstance(result, PutResult) or (self._unknown is None and result.kind != "unknown"):
            self._reply(result)
            return
        node = self._node
        if self._unknown is None:
            self._unknown = result
        may_pass = result.kind in ("unknown", "unavailable", "overloaded") and not result.is_final
        if result.kind in ("wrong type", "caller") and self._refusal is None:
            request = self._request
            self._refusal = result
            self._request = Inquiry(request.bucket, request.key, delivery=request.delivery)
            may_pass = True
        is_consensus_key = node.view.bucket(self._request.bucket).uses_consensus
        # Back off: with the usual limit, a slow leader would spend its time on attempts that are already abandoned.
        waited_ms = max(int(self._limit.waited_ms()), node.parts.time_limits.limit_ms())
        attempt_ms = max(RECHECK_MS, min(3 * waited_ms, COMMAND_WAIT_MS_MAX - waited_ms))
        if may_pass and is_consensus_key and self._limit.extend(node.pressure, RECHECK_MS + attempt_ms):
            node.ports.scheduler.call_later(RECHECK_MS, self._resend)
        else:
            self._reply(self._unknown)

    def _resend(self) -> None:
        delivery = self._request.delivery
        assert delivery is not None
        delivery = replace(delivery, attempt=delivery.attempt + _ATTEMPTS_PER_SEND)
        self._request = replace(self._request, delivery=delivery)
        self._node.route_put(self._request, self.on_result, self._limit.branch(CLIENT))
