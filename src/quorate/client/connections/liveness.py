"""Lets an asynchronous write that cannot be retried wait for a slow node, but not for a silent one.

Replies come in order, so a PING would wait behind the write. A handshake on a new connection tests the node instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from quorate.base.limits import COMMAND_WAIT_MS_MAX, REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.opening import open_connection
from quorate.client.connections.streams import Connection, StreamNode, Traffic, now_ms
from quorate.client.policy.retries import liveness_check_ms
from quorate.client.wire.protocol import AttemptFailure, FailureKind, Reply


class LivenessChecks:
    """The running checks of one session. All writes that wait for a node share its check."""

    def __init__(self, traffic: Traffic, new_handshake: Callable[[], Handshake]) -> None:
        self._traffic = traffic
        self._new_handshake = new_handshake
        self._running: dict[StreamNode, asyncio.Task[bool]] = {}

    def send(self, connection: Connection, payload: bytes, limit_ms: float, now: float) -> asyncio.Future[Reply]:
        """Like `Connection.send`, but wait beyond `limit_ms` while the node passes its checks."""
        answer = connection.send(payload, max(limit_ms, COMMAND_WAIT_MS_MAX), now)
        self._check_later(connection.node, answer, limit_ms)
        return answer

    def close(self) -> None:
        for check in self._running.values():
            check.cancel()

    def _check_later(self, node: StreamNode, answer: asyncio.Future[Reply], delay_ms: float) -> None:
        def begin_check() -> None:
            if node not in self._running:
                self._running[node] = self._traffic.loop.create_task(self._is_alive(node))
            self._running[node].add_done_callback(on_checked)

        def on_checked(check: asyncio.Task[bool]) -> None:
            if answer.done() or check.cancelled():
                return
            if check.result():
                node.heard_ms = now_ms()
                self._check_later(node, answer, REQUEST_TIMEOUT_DEFAULT_MS)
            else:
                answer.set_result(AttemptFailure(FailureKind.TIMED_OUT, f"no answer within {delay_ms:.0f} ms"))

        timer = self._traffic.loop.call_later(delay_ms / 1000, begin_check)
        answer.add_done_callback(lambda _: timer.cancel())

    async def _is_alive(self, node: StreamNode) -> bool:
        twin, handshake = StreamNode(node.address), self._new_handshake()
        try:
            return await open_connection(twin, self._traffic, handshake, liveness_check_ms(node, handshake.tls)) is None
        finally:
            twin.retire()
            del self._running[node]
