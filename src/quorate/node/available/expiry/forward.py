"""Forwards a change of a key's TTL to a replica, when this node's region does not store the key.

Coordinating the change here would cost a third round trip between regions, to get the key's lease. A change that may
have arrived is not sent again, because a delayed copy could undo a later change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, ClassVar

from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.node.available.expiry.messages import ForwardExpiry
from quorate.node.common.context import NodeContext


class ExpiryForward:
    """Sends the change to one replica after another, until one is available."""

    reply_kinds: ClassVar[tuple[type, ...]] = (ForwardReply,)

    def __init__(self, node: NodeContext, request: ExpiryRequest, replicas: tuple[int, ...], timeout_ms: int) -> None:
        self._node = node
        self._request = replace(request, timeout_ms=0)
        self._replicas = replicas
        self._candidates = list(filter(node.peers.usable, node.peers.in_order(replicas)))
        self._timeout_ms = timeout_ms
        self._id = self._target = 0
        self._sent_ms = self._ends_ms = 0.0

    def start(self, reply: Callable[[ExpiryResult | Failure], None]) -> None:
        node, peers, self._reply = self._node, self._node.peers, reply
        self._ends_ms = node.ports.clock.monotonic_ms() + self._timeout_ms
        self._id = peers.requests.open(self, self._timeout_ms)
        node.load.in_flight += 1
        self._ask_next(peers.failure("unavailable", "no replica of this key could be reached", list(self._replicas)))

    def _ask_next(self, failure: Failure) -> None:
        node = self._node
        self._sent_ms = node.ports.clock.monotonic_ms()
        left_ms = int(self._ends_ms - self._sent_ms)
        message = ForwardExpiry(self._id, left_ms, node.view.version, self._request)
        while self._candidates and left_ms > 0:
            self._target = self._candidates.pop(0)
            if node.peers.send(self._target, message):
                return
        self._finish(node.load.put_failed(failure))

    def on_reply(self, member: int, message: ForwardReply) -> None:
        if member != self._target:
            return
        result = message.result
        if isinstance(result, PutResult):
            raise PeerError("the answer to an ExpiryRequest was a PutResult")
        self._node.peers.detector.on_result(member)
        if isinstance(result, GetResult):
            self._finish(ExpiryResult(result.siblings, result.collection))
        elif result.kind in ("unavailable", "stale"):
            self._ask_next(replace(result, kind="unavailable"))
        else:
            self._finish(result)

    def on_disconnected(self, member: int) -> None:
        if member == self._target:
            self._give_up()

    def owed(self) -> Iterable[tuple[int, float]]:
        return ((self._target, self._sent_ms),)

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        now_ms = self._node.ports.clock.monotonic_ms()
        self._node.peers.detector.on_timeout(self._target, now_ms - self._sent_ms, now_ms)
        self._give_up()

    def _give_up(self) -> None:
        why = f"the write was handed to {self._node.peers.names([self._target])[0]}, which did not answer"
        self._finish(self._node.load.put_failed(Failure("unknown", why)))

    def _finish(self, result: ExpiryResult | Failure) -> None:
        self._node.load.in_flight -= 1
        self._node.peers.requests.close(self._id)
        self._reply(result)


def serve_forwarded(node: NodeContext, request: ExpiryRequest, remaining_ms: int, reply: Callable[[Any], None]) -> None:
    def done(result: ExpiryResult | Failure) -> None:
        reply(result if isinstance(result, Failure) else GetResult(EMPTY_CONTEXT, result.siblings, result.collection))

    node.change_expiry(replace(request, timeout_ms=remaining_ms), done)
