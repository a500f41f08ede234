"""Pending replies: they keep a connection's replies in the order of its commands.

RESP has no request ids, so replies leave in the order of the commands. Each command adds a pending reply to the end of
its connection's queue, and fills it when the Store answers, in whatever order that happens. A method of the pending
reply is the callback that the Store gets; there is no future and no task.

Invariant: a pending reply is filled exactly once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from quorate.api.resp import replies
from quorate.api.resp.waiting_commands import finish
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.node.reports.command_log import Usage
from quorate.node.store import Admin

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection
    from quorate.api.resp.key_order import Ticket

Result = TypeVar("Result")


class PendingReply:
    """The place of one reply."""

    __slots__ = (
        "arguments",
        "body",
        "connection",
        "held_bytes",
        "key",
        "kind",
        "resp3",
        "started_ms",
        "ticket",
        "usage",
    )

    def __init__(self, connection: RespConnection, resp3: bool, held_bytes: int = 0) -> None:
        self.connection = connection
        self.resp3 = resp3
        """The protocol version when the command was read: HELLO must not change replies that are on their way."""
        self.held_bytes = held_bytes
        """What this reply counts for in the connection's `held_bytes`: the value on its way in, then the reply."""
        self.body: bytes | None = None
        """The reply, as soon as there is one."""
        self.key: bytes | None = None
        """In `key_order.alone`, for a command of this `kind`."""
        self.kind = 0
        self.ticket: Ticket | None = None
        """Of a command on keys for which others may wait."""
        self.usage: Usage | None = None
        """Of its command, which began at `started_ms` with these `arguments`."""
        self.arguments: list[bytes] | None = None
        self.started_ms = 0.0
        connection.in_flight += 1

    def hold(self, size: int) -> None:
        """Count `size` more bytes for this reply until it is there."""
        if self.body is None:
            self.held_bytes += size
            self.connection.held_bytes += size
            self.connection.count_growth()

    def fill(self, body: bytes) -> None:
        """Set the reply; it leaves at the end of this turn of the loop if all earlier ones are there."""
        assert self.body is None, "a command is answered once"
        self.body = body
        connection = self.connection
        connection.held_bytes += len(body) - self.held_bytes
        connection.in_flight -= 1
        if not connection.flush_due:
            connection.flush_due = True
            connection.read_clock()
            connection.server.flush_soon(connection)
        if self.usage is not None and self.arguments is not None:
            connection.measure(self.usage, self.arguments, self.started_ms, body)
            self.arguments = None
        if self.key is not None:
            connection.key_order.alone.pop(self.key, None)
        elif self.ticket is not None:
            finish(connection, self.ticket, body)

    def tell(self, result: Admin | Failure) -> None:
        """A callback for the Store: answer with the document that it gives, or with the failure."""
        self.fill(replies.failure(result) if isinstance(result, Failure) else replies.json(result.document))

    def unless_failed(self, then: Callable[[Result], None]) -> Callable[[Result | Failure], None]:
        """A callback for the Store that goes on with `then`, or answers with the failure."""

        def on_result(result: Result | Failure) -> None:
            if isinstance(result, Failure):
                self.fill(replies.failure(result))
                return
            try:
                then(result)
            except CallerError as error:
                self.fill(replies.caller_error(error))

        return on_result
