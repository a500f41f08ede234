"""Runs a batch of commands for the synchronous client, on the caller's thread.

Each round sends every node its share of the commands, and then reads all replies. Each command has its own
`Operation`, so it is retried exactly as a single call would be.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack

from quorate.base.errors import QuorateError
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.sockets import Connection, SocketNode, now_ms
from quorate.client.policy.retries import Operation
from quorate.client.wire.protocol import AttemptFailure, Command, Reply, refused_as_late


class Call:
    """One command of a batch."""

    __slots__ = ("command", "due_ms", "ended", "limit_ms", "operation", "outcome")

    def __init__(self, command: Command, operation: Operation[SocketNode]) -> None:
        self.command = command
        self.operation = operation
        self.due_ms = 0.0
        """The end of the pause before the next attempt."""
        self.limit_ms = 0.0
        """The time limit of the current attempt."""
        self.ended = False
        self.outcome: Reply = None
        """The reply or the error, once the call has ended."""

    def end(self, outcome: Reply) -> None:
        self.ended, self.outcome = True, outcome

    def answered(self, node: SocketNode, reply: Reply) -> None:
        """Handle the result of an attempt at `node`. The call ends, unless it can be retried."""
        if self.command.accepts(reply):
            self.operation.succeeded(node)
            self.end(reply)
            return
        try:
            self.operation.failed(node, reply, self.limit_ms, now_ms())
        except QuorateError as error:
            self.end(error)


def run_round(calls: Sequence[Call], new_handshake: Callable[[], Handshake]) -> None:
    """Make one attempt for each of `calls`, except those that are waiting out a backoff."""
    by_node = _group_due_calls_by_node(calls)
    with ExitStack() as cleanup:
        sent: list[tuple[SocketNode, Connection, float, float]] = []
        # Threads take connections in the same order, which prevents deadlocks.
        for node in sorted(by_node, key=lambda node: node.address):
            there = by_node[node]
            first, limit_ms = there[0], min(call.limit_ms for call in there)
            waited_ms = first.command.waited_ms
            taken = node.take(first.command, limit_ms, new_handshake, first.operation.remaining_ms(now_ms()))
            for call in there[1:]:
                call.command.waited_ms += first.command.waited_ms - waited_ms
            if isinstance(taken, AttemptFailure):
                for call in there:
                    call.answered(node, taken)
                continue
            connection, _, deadline_ms = taken
            cleanup.callback(node.give_back, connection)
            now = now_ms()
            limit_ms = max(1.0, deadline_ms - now)
            connection.send(
                b"".join([call.command.payload(limit_ms, now, node.distance_ms) for call in there]), limit_ms
            )
            sent.append((node, connection, now, limit_ms))
        for node, connection, sent_ms, limit_ms in sent:
            _collect_replies(node, connection, by_node[node], sent_ms, limit_ms)


def _group_due_calls_by_node(calls: Sequence[Call]) -> dict[SocketNode, list[Call]]:
    now = now_ms()
    by_node: dict[SocketNode, list[Call]] = {}
    for call in calls:
        if call.due_ms > now:
            continue
        try:
            node, call.limit_ms = call.operation.next(now)
        except QuorateError as error:
            call.end(error)
            continue
        if node is None:
            call.due_ms = now + call.limit_ms
        else:
            by_node.setdefault(node, []).append(call)
    return by_node


def _collect_replies(
    node: SocketNode, connection: Connection, calls: list[Call], sent_ms: float, limit_ms: float
) -> None:
    replies = connection.receive_all(len(calls), sent_ms, limit_ms)
    spent_ms = 0.0
    if not isinstance(replies[-1], AttemptFailure) and any(map(calls[0].command.accepts, replies)):
        # The node was working on this batch, so this time does not count towards the commands' time limits.
        node.heard_ms = now_ms()
        spent_ms = node.heard_ms - sent_ms
    for call, reply in zip(calls, replies, strict=True):
        call.command.waited_ms += spent_ms
        call.command.reply_bytes = connection.reply_bytes
        if refused_as_late(reply):
            connection.reusable = False
        call.answered(node, reply)
