"""Commands on several keys, or on a key that is in use: each starts when `key_order` says that it is its turn.

A command that has to wait has its place among the replies already.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from quorate.api.resp import replies
from quorate.api.resp.deadlines import TOO_LATE
from quorate.core import limits
from quorate.core.store import Failure

if TYPE_CHECKING:
    from quorate.api.resp.command import Command
    from quorate.api.resp.connection import RespConnection
    from quorate.api.resp.key_order import Ticket
    from quorate.api.resp.pending_replies import PendingReply


def run_in_order(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a command on several keys, or on one that is in use, when its turn has come."""
    ticket = command.ticket(connection, arguments)
    ticket.account = connection.account
    connection.runs_alone = ticket.runs_alone
    if len(ticket.names) > 1:
        ticket.held_bytes = limits.KEY_IN_USE_BYTES * len(ticket.names)
        connection.held_bytes += ticket.held_bytes
        ticket.more_requests = min(len(ticket.names), limits.FAN_OUT_REQUESTS_MAX) - 1
        connection.in_flight += ticket.more_requests
    if connection.key_order.enter(ticket):
        connection.start(command, arguments)
        _started(connection, ticket, connection.pending[-1])
    else:
        _hold_back(connection, ticket, command, arguments)


def finish(connection: RespConnection, ticket: Ticket, body: bytes) -> None:
    """A command on keys has got its reply: start those that waited for it."""
    connection.held_bytes -= ticket.held_bytes
    connection.in_flight -= ticket.more_requests
    if ticket.place is not None:
        ticket.place.body = body
    replaced = ticket.replaced
    while replaced is not None:
        assert replaced.place is not None, "it has waited"
        connection.held_bytes -= replaced.held_bytes
        connection.in_flight += 1  # It never ran.
        replaced.place.fill(body)
        replaced = replaced.replaced
    connection.key_order.leave(ticket)
    if ticket.runs_alone:
        connection.runs_alone = False
    if ticket.answered is not None:
        ticket.answered(body)


def _started(connection: RespConnection, ticket: Ticket, pending: PendingReply) -> None:
    if pending.body is None:
        pending.ticket = ticket
    else:
        finish(connection, ticket, pending.body)


def _hold_back(connection: RespConnection, ticket: Ticket, command: Command, arguments: list[bytes]) -> None:
    """Start a command when those before it on its keys are answered; its reply keeps its place. It runs with the
    current rights of the user who sent it, even if another user has logged in since."""
    clock = connection.server.clock
    arrived_ms = clock.monotonic_ms()
    sender = connection.login
    size = sum([len(argument) for argument in arguments])
    ticket.held_bytes += size
    connection.held_bytes += size
    place = ticket.place = connection.pending_reply()
    connection.in_flight -= 1  # Not yet.

    def start() -> None:
        connection.waited_ms = int(clock.monotonic_ms() - arrived_ms)
        resp3, connection.resp3 = connection.resp3, place.resp3
        login, account = connection.login, connection.account
        connection.login, connection.account = sender, connection.server.logins.rights_of(sender)
        if connection.waited_ms < limits.REQUEST_TIMEOUT_MAX_MS:
            connection.start(command, arguments)
        else:
            connection.reply(replies.failure(Failure("overloaded", TOO_LATE)))
        connection.resp3 = resp3
        connection.login, connection.account = login, account
        connection.waited_ms = 0
        own = connection.pending.pop()
        if own in connection.deferred:
            connection.deferred[place] = connection.deferred.pop(own)
        _started(connection, ticket, own)

    ticket.start = start
