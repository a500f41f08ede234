"""Forwards a put to a replica, with retries. They are safe because coordinators recognise the put's operation id."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from quorate.dynamo.quorum.forward import ForwardOperation
from quorate.dynamo.quorum.jobs import Put
from quorate.net.messages import PeerMessage
from quorate.node.common.context import NodeContext
from quorate.values.requests import FIRST_ATTEMPT, ForwardPut


class RetryingForward(ForwardOperation):
    """Forwards a put to a replica. If that replica is slow and the put has an operation id, tries the next replica, and
    finally coordinates the put on this node."""

    def __init__(self, node: NodeContext, put: Put, replicas: list[int]) -> None:
        super().__init__(node.parts, put, replicas, put.bucket.strict or put.request.strict)
        self.node = node
        if put.bucket.every_region:
            self.patience_ms = node.peers.patience_ms(put.placement.all_replicas)

    def _message(self, remaining_ms: int) -> PeerMessage:
        return ForwardPut(self.id, remaining_ms, self.version, self.request)

    def _note_attempt(self) -> None:
        self.may_have_arrived, request = True, self.request
        age_ms = request.age_ms if request.repeated and request.age_ms != FIRST_ATTEMPT else 0
        self.request = replace(request, repeated=True, age_ms=age_ms)

    def _may_be_repeated(self) -> bool:
        return super()._may_be_repeated() or self.request.operation != 0

    def _may_take_over(self) -> bool:
        return self.request.operation != 0 and not self.asks_suspects

    def _request_to_restart(self, left_ms: int) -> Any:
        age_ms = self.request.age_ms
        waited_ms = self.job.timeout_ms - left_ms if age_ms >= 0 else 0
        return replace(self.request, timeout_ms=left_ms, age_ms=age_ms + waited_ms)
