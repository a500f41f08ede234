"""Chooses each command's route (`routes`), and starts it as soon as the earlier commands allow it (`tickets`)."""

from quorate.api.resp import replies
from quorate.api.resp.bucket_refusals import may_use_internal_key
from quorate.api.resp.command import Command, argument_bytes_of
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import LATE_REPLY, QUEUE_TIMEOUT_MESSAGE, TimeoutPassed
from quorate.api.resp.ordering import tickets
from quorate.api.resp.rights import is_known_allowed
from quorate.api.resp.routes.choice import Facts, Route, choose_route, is_unordered_read
from quorate.api.resp.routes.facts import facts_alone, facts_in_order, facts_in_pipeline
from quorate.api.resp.routes.runners import run_on_route
from quorate.api.resp.traffic.pipeline import (
    ALL_KEYS,
    CHANGES,
    IN_READ_RUN,
    IN_SEQUENCE,
    IN_SET_RUN,
    JOINED,
    MERGED,
    NO_KEYS,
    READS,
    STREAK,
    PendingReply,
    Ticket,
)
from quorate.base import limits
from quorate.base.errors import CallerError, Overloaded
from quorate.base.failure import Failure
from quorate.base.keyspace import hashed_part


def run(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a valid command, now or when its turn comes. One whose lane is free needs no `Ticket`."""
    pipeline = connection.pipeline
    lane: bytes | None = None
    tagged = b""
    is_small = len(arguments) <= limits.PIPELINE_REQUEST_ARGUMENTS
    if pipeline.is_ordered:
        if command.keeps_place:
            is_pipelined = connection.flow.parser.has_more or not pipeline.key_order.is_idle()
            if is_pipelined or pipeline.sequence.refusal is not None or not (command.on_one_key and is_small):
                _run_in_order(connection, command, arguments, is_pipelined)
                return
            lane = ALL_KEYS
    elif pipeline.streak is not None and command.keeps_place:
        _run_in_pipeline(connection, command, arguments)
        return
    elif command.kind != NO_KEYS and not pipeline.unordered:
        if not (command.on_one_key and is_small) or (command.is_pop and pipeline.pending):
            _run_in_pipeline(connection, command, arguments)
            return
        name = connection.state.canonical_name_of(arguments[1]) if connection.state.database else arguments[1]
        lane = hashed_part(name)
        tagged = b"" if len(lane) == len(name) else name
        has_neighbour = not pipeline.key_order.free(lane) or (tagged != b"" and tickets.expects_neighbours(connection))
        if has_neighbour or (command.is_increment and tickets.precedes_its_expire(connection, arguments[1])):
            _run_in_pipeline(connection, command, arguments)
            return
    facts = facts_alone(connection, command, arguments)
    start(connection, command, arguments, choose_route(command, arguments, facts), facts)
    if lane is not None and (pending := pipeline.pending[-1]).body is None:
        pending.key = lane
        pending.tagged = tagged
        pending.kind = command.kind
        pipeline.key_order.alone[lane] = pending


def _run_in_order(connection: RespConnection, command: Command, arguments: list[bytes], is_pipelined: bool) -> None:
    """Run a command with a ticket, on a connection that keeps all commands in order."""
    if command.is_message and tickets.may_be_overtaken(connection):
        _run_message(connection, command, arguments)
        return
    if is_pipelined:
        facts = facts_in_order(connection, command, arguments)
    else:
        facts = facts_alone(connection, command, arguments)
    route = choose_route(command, arguments, facts)
    kind = _ticket_kind_of(route, CHANGES)
    if kind == CHANGES and is_pipelined and is_unordered_read(command, facts):
        kind = READS
    elif kind == JOINED and command.kind != READS:
        connection.pipeline.last_joined_key = facts.key
    ticket = tickets.ticket_in_order(connection, command, arguments, kind)
    run_with_ticket(connection, command, arguments, route, facts, ticket)


def _run_in_pipeline(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a command with a ticket, on a connection that keeps the commands of each key in order."""
    if command.is_message and tickets.may_be_overtaken(connection):
        _run_message(connection, command, arguments)
        return
    pipeline = connection.pipeline
    ticket = tickets.keyed_ticket(connection, command, arguments)
    if pipeline.streak is not None and pipeline.key_order.free(STREAK):
        pipeline.streak = None
    facts = facts_in_pipeline(connection, command, arguments, ticket)
    route = choose_route(command, arguments, facts)
    kind = _ticket_kind_of(route, ticket.kind)
    ticket = tickets.ticket_in_pipeline(connection, command, arguments, ticket, kind, facts.group)
    run_with_ticket(connection, command, arguments, route, facts, ticket)


def _run_message(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    facts = facts_alone(connection, command, arguments)
    route = choose_route(command, arguments, facts)
    run_with_ticket(connection, command, arguments, route, facts, tickets.message_ticket(connection.pipeline))


def _ticket_kind_of(route: Route, otherwise: int) -> int:
    """The commands of a route that keeps their order may start together."""
    if route is Route.SEQUENCE or route is Route.SINGLE_REQUEST:
        return IN_SEQUENCE
    if route is Route.JOINED:
        return JOINED
    if route is Route.MERGED:
        return MERGED
    if route is Route.SET_RUN:
        return IN_SET_RUN
    return IN_READ_RUN if route is Route.READ_RUN else otherwise


def run_with_ticket(
    connection: RespConnection, command: Command, arguments: list[bytes], route: Route, facts: Facts, ticket: Ticket
) -> None:
    """Run a command once the earlier commands that its ticket names allow it."""
    pipeline = connection.pipeline
    ticket.account = connection.state.account
    pipeline.runs_alone = ticket.runs_alone
    pipeline.held_bytes += ticket.held_bytes
    pipeline.in_flight += ticket.more_requests
    if pipeline.key_order.enter(ticket):
        _start_unless_refused(connection, command, arguments, route, facts, ticket)
        _on_command_started(connection, ticket, pipeline.pending[-1])
    else:
        _hold_back(connection, command, arguments, route, facts, ticket)


def _start_unless_refused(
    connection: RespConnection, command: Command, arguments: list[bytes], route: Route, facts: Facts, ticket: Ticket
) -> None:
    """Start a command, or fail it if an earlier failure makes the pipeline refuse the rest. EXEC checks that
    itself, because it may have to fail several elements of its reply."""
    pipeline = connection.pipeline
    refusal = pipeline.sequence.refusal
    if ticket.sequence is not None:
        pipeline.joined_sequence = ticket.sequence
    if refusal is None or command.name == "exec" or _precedes_refusal(ticket):
        start(connection, command, arguments, route, facts)
    else:
        connection.reply(replies.failure(refusal))


def _precedes_refusal(ticket: Ticket) -> bool:
    """True for a PUBLISH behind a command that has succeeded. The refusal then stems from a later command."""
    body = None if ticket.follows is None else ticket.follows.body
    return body is not None and not body.startswith(b"-")


def _on_command_started(connection: RespConnection, ticket: Ticket, pending: PendingReply) -> None:
    if pending.body is None:
        ticket.answered = None if pending.ticket is None else pending.ticket.answered  # For the audit log.
        pending.ticket = ticket
    else:
        ticket.sequence = None  # The command has replied immediately, so it is not part of a program batch.
        connection.pipeline.finish(ticket, pending.body)


def _hold_back(
    connection: RespConnection, command: Command, arguments: list[bytes], route: Route, facts: Facts, ticket: Ticket
) -> None:
    """Reserve the reply's place for a command that must wait. It later runs as the user who sent it, even if
    another user has logged in since."""
    pipeline = connection.pipeline
    state = connection.state
    clock = connection.server.clock
    arrived_ms = clock.monotonic_ms()
    sender = state.login
    size = argument_bytes_of(arguments)
    ticket.held_bytes += size
    pipeline.held_bytes += size
    place = ticket.place = connection.pending_reply()
    # A waiting command has no request in flight. Those of a run still count, because all of them start at once.
    reserved = int(ticket.kind in (IN_SET_RUN, IN_READ_RUN))
    pipeline.in_flight += reserved - 1

    def start_late() -> None:
        pipeline.in_flight -= reserved
        now_ms = clock.monotonic_ms()
        connection.presence.gave_up_by(now_ms)  # Refresh the verdict for `start`.
        pipeline.waited_ms = int(now_ms - arrived_ms)
        resp3 = state.resp3
        login = state.login
        account = state.account
        state.resp3 = place.resp3
        state.login = sender
        state.account = connection.server.logins.rights_of(sender)
        if now_ms - max(arrived_ms, pipeline.waiter_started_ms) < limits.REQUEST_TIMEOUT_MAX_MS:
            # Record the progress: waiting commands do not time out as long as their queue advances.
            pipeline.waiter_started_ms = now_ms
            _start_unless_refused(connection, command, arguments, route, facts, ticket)
        else:
            connection.reply(replies.failure(Failure("overloaded", QUEUE_TIMEOUT_MESSAGE)))
        state.resp3 = resp3
        state.login = login
        state.account = account
        pipeline.waited_ms = 0
        own = pipeline.pending.pop()
        if own in connection.writer.deferred:
            connection.writer.deferred[place] = connection.writer.deferred.pop(own)
        _on_command_started(connection, ticket, own)

    def on_replies_sent(_: None) -> None:
        if connection.flow.transport is not None:
            pipeline.key_order.on_replies_sent(ticket)

    ticket.start = start_late
    if ticket.awaits_replies:
        connection.when_reply_is_next(place, on_replies_sent)


def start(connection: RespConnection, command: Command, arguments: list[bytes], route: Route, facts: Facts) -> None:
    """Check the user's rights, and start the command's route. Every command passes through here."""
    pipeline = connection.pipeline
    state = connection.state
    memory = connection.server.memory
    read_before = memory.reading_bytes
    last = pipeline.pending[-1] if pipeline.pending else None
    usage = connection.server.usage_of(command)
    is_replay = False
    if not usage.direct:
        connection.read_clock()
        # An EXEC that `exec_plans` has inserted only fetches a stored reply, so it stays out of the statistics.
        is_replay = bool(connection.prepared) and command.name == "exec"
    started_ms = connection.clock_ms
    try:
        is_allowed = state.account.everything or is_known_allowed(state.account, command, arguments, state.database)
        if not is_allowed or may_use_internal_key(command, arguments):
            denied = state.denial(command, arguments)
            if denied:
                usage.rejected += 1
                connection.reply(denied)
                return
        pipeline.started_on_keys += int(command.kind != NO_KEYS)
        run_on_route(connection, command, arguments, route, facts)
        if memory.reading_bytes > read_before:
            pipeline.pending[-1].hold(memory.reading_bytes - read_before)
    except CallerError as error:
        if pipeline.pending and pipeline.pending[-1] is not last and pipeline.pending[-1].body is None:
            pipeline.pending[-1].fill(replies.caller_error(error))
        else:
            connection.reply(replies.caller_error(error))
    except TimeoutPassed:
        connection.reply(LATE_REPLY)
    except Overloaded as error:
        connection.reply(replies.failure(Failure("overloaded", str(error), [], error.retry_after_ms)))
    pending = pipeline.pending[-1] if pipeline.pending else None
    if pending is not None and pending is not last and pending.usage is None and not is_replay:
        pending.usage = usage
        pending.started_ms = started_ms
        pending.arrived_ms = started_ms - pipeline.queued_ms
        if pending.body is None:
            pending.arguments = None if usage.waits else arguments
        elif not usage.waits:
            connection.measure(pending, usage, arguments, pending.body)
        usage.calls += 1
