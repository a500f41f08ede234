"""Large commands, and commands on several keys or on a key that is in use. Each starts when `key_order` allows it.

A command that has to wait has its place among the replies already. The node's time limit begins when a command starts,
so a connection starts only as much work as the node can finish in that time. The rest waits in the socket.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from quorate.api.resp import replies
from quorate.api.resp.deadlines import TOO_LATE
from quorate.base import limits
from quorate.base.failure import Failure

if TYPE_CHECKING:
    from quorate.api.resp.command import Command
    from quorate.api.resp.connection import RespConnection
    from quorate.api.resp.key_order import Ticket
    from quorate.api.resp.pending_replies import PendingReply


def run_in_order(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a command once the earlier commands on its keys allow it.

    A request's time limit begins when it starts. So large commands count as several requests, and the connection starts
    only as much work as the node can finish in time.
    """
    ticket = command.ticket(connection, arguments)
    ticket.account = connection.account
    connection.runs_alone = ticket.runs_alone
    if len(ticket.names) > 1:
        ticket.held_bytes = limits.KEY_IN_USE_BYTES * len(ticket.names)
        connection.held_bytes += ticket.held_bytes
        ticket.more_requests = min(len(ticket.names), limits.FAN_OUT_REQUESTS_MAX) - 1
    elif not ticket.runs_alone:
        ticket.more_requests = len(arguments) // limits.PIPELINE_REQUEST_ARGUMENTS
        if ticket.members:  # Such commands start together, but their coordinator applies them one by one.
            ticket.more_requests += _size_of(arguments) // limits.PIPELINE_REQUEST_BYTES
    connection.in_flight += ticket.more_requests
    if connection.key_order.enter(ticket):
        connection.start(command, arguments)
        _started(connection, ticket, connection.pending[-1])
    else:
        _hold_back(connection, ticket, command, arguments)


def finish(connection: RespConnection, ticket: Ticket, body: bytes) -> None:
    """Release a finished command's keys and memory, and start the commands that waited for it."""
    connection.held_bytes -= ticket.held_bytes
    connection.in_flight -= ticket.more_requests
    if ticket.place is not None:
        ticket.place.body = body
    replaced = ticket.replaced
    while replaced is not None:
        assert replaced.place is not None, "it has waited"
        connection.held_bytes -= replaced.held_bytes
        connection.in_flight += 1  # `fill` decrements this, but the replaced command was never counted.
        replaced.place.fill(body)
        replaced = replaced.replaced
    connection.key_order.leave(ticket)
    if ticket.runs_alone:
        connection.runs_alone = False
    if ticket.answered is not None:
        ticket.answered(body)


def _size_of(arguments: list[bytes]) -> int:
    size = 0
    for argument in arguments:
        size += len(argument)
    return size


def _started(connection: RespConnection, ticket: Ticket, pending: PendingReply) -> None:
    if pending.body is None:
        pending.ticket = ticket
    else:
        finish(connection, ticket, pending.body)


def _hold_back(connection: RespConnection, ticket: Ticket, command: Command, arguments: list[bytes]) -> None:
    """Reserve the reply's place for a command that must wait. It later runs as the user who sent it, even if another
    has logged in since."""
    clock = connection.server.clock
    arrived_ms = clock.monotonic_ms()
    sender = connection.login
    size = _size_of(arguments)
    ticket.held_bytes += size
    connection.held_bytes += size
    place = ticket.place = connection.pending_reply()
    connection.in_flight -= 1  # A waiting command has no request in flight.

    def start() -> None:
        now_ms = clock.monotonic_ms()
        connection.waited_ms = int(now_ms - arrived_ms)
        resp3, connection.resp3 = connection.resp3, place.resp3
        login, account = connection.login, connection.account
        connection.login, connection.account = sender, connection.server.logins.rights_of(sender)
        if now_ms - max(arrived_ms, connection.moved_up_ms) < limits.REQUEST_TIMEOUT_MAX_MS:
            connection.moved_up_ms = now_ms  # A long queue does not time out as long as it advances.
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
