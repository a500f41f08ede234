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
    """One command's place in its connection's queue of replies. It is filled exactly once."""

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
        """The protocol version when the command was read. A later HELLO must not change this reply."""
        self.held_bytes = held_bytes
        """This command's share of its connection's `held_bytes`, until the reply takes its place."""
        self.body: bytes | None = None
        """The encoded reply, or None while the command runs."""
        self.key: bytes | None = None
        """The key under which this command is listed in `KeyOrder.alone`, if any."""
        self.kind = 0
        self.ticket: Ticket | None = None
        """The command's entry in the lanes of its keys, if other commands may be waiting for it."""
        self.usage: Usage | None = None
        """The statistics to update when the command ends."""
        self.arguments: list[bytes] | None = None
        self.started_ms = 0.0
        connection.in_flight += 1

    def hold(self, size: int) -> None:
        """Charge `size` more bytes to the connection, until the reply is filled."""
        if self.body is None:
            self.held_bytes += size
            self.connection.held_bytes += size
            self.connection.count_growth()

    def fill(self, body: bytes) -> None:
        """Set the reply. It is sent at the end of this iteration of the event loop, or once all earlier ones are
        filled."""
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
        """Reply with the result of an admin request: its JSON document, or the failure."""
        self.fill(replies.failure(result) if isinstance(result, Failure) else replies.json(result.document))

    def unless_failed(self, then: Callable[[Result], None]) -> Callable[[Result | Failure], None]:
        """Return a callback for the store that passes a result to `then`, and replies with the error if there is
        one."""

        def on_result(result: Result | Failure) -> None:
            if isinstance(result, Failure):
                self.fill(replies.failure(result))
                return
            try:
                then(result)
            except CallerError as error:
                self.fill(replies.caller_error(error))

        return on_result
