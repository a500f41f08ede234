"""Starts each command of a connection as soon as the earlier ones allow it. `tickets` and `pipeline` have the rules."""

from quorate.api.resp import replies
from quorate.api.resp.bucket_refusals import may_use_internal_key
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import LATE_REPLY, QUEUE_TIMEOUT_MESSAGE, TimeoutPassed
from quorate.api.resp.ordering.tickets import argument_bytes_of, expects_neighbours, ticket_for
from quorate.api.resp.rights import is_known_allowed
from quorate.api.resp.traffic.pipeline import (
    ALL_KEYS,
    IN_READ_RUN,
    IN_SEQUENCE,
    IN_SET_RUN,
    JOINED,
    MERGED,
    NO_KEYS,
    PendingReply,
    Ticket,
)
from quorate.base import limits
from quorate.base.admission.limit import ABANDONED
from quorate.base.errors import CallerError, Overloaded
from quorate.base.failure import Failure
from quorate.base.keyspace import hashed_part


def run(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a valid command, now or when its turn comes."""
    pipeline = connection.pipeline
    if pipeline.is_ordered:
        _run_ordered(connection, command, arguments)
    elif pipeline.streak is not None and _keeps_place(command):
        _run_in_order(connection, command, arguments)
    elif command.kind == NO_KEYS or pipeline.unordered:
        start(connection, command, arguments)
    elif len(arguments) > limits.PIPELINE_REQUEST_ARGUMENTS or (command.is_pop and pipeline.pending):
        _run_in_order(connection, command, arguments)
    elif command.on_one_key:
        _run_on_one_key(connection, command, arguments)
    else:
        _run_in_order(connection, command, arguments)


def _run_on_one_key(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    pipeline = connection.pipeline
    name = connection.state.canonical_name_of(arguments[1])
    lane = hashed_part(name)
    tagged = b"" if len(lane) == len(name) else name
    if pipeline.key_order.free(lane) and not (tagged and expects_neighbours(connection)):
        _start_alone(connection, lane, tagged, command, arguments)
    else:
        _run_in_order(connection, command, arguments)


def _keeps_place(command: Command) -> bool:
    return command.kind != NO_KEYS or "keeps_place" in command.traits


def _run_ordered(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a command on a connection that keeps all commands in order. A command that is not pipelined starts
    directly, without joining a batch."""
    pipeline = connection.pipeline
    if not _keeps_place(command):
        start(connection, command, arguments)
    elif connection.flow.parser.has_more or not pipeline.key_order.is_idle() or pipeline.sequence.refusal is not None:
        _run_in_order(connection, command, arguments)
    elif command.on_one_key and len(arguments) <= limits.PIPELINE_REQUEST_ARGUMENTS:
        _start_alone(connection, ALL_KEYS, b"", command, arguments)
    else:
        _run_in_order(connection, command, arguments)


def _start_alone(
    connection: RespConnection, lane: bytes, tagged: bytes, command: Command, arguments: list[bytes]
) -> None:
    """Start a command whose lane no other command is using, so that it needs no `Ticket`."""
    start(connection, command, arguments)
    pending = connection.pipeline.pending[-1]
    if pending.body is None:
        pending.key = lane
        pending.tagged = tagged
        pending.kind = command.kind
        connection.pipeline.key_order.alone[lane] = pending


def _run_in_order(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    ticket = ticket_for(connection, command, arguments)
    run_with_ticket(connection, _variant_for(command, ticket.kind) or command, arguments, ticket)


def _variant_for(command: Command, kind: int) -> Command | None:
    if kind == IN_SEQUENCE:
        return command.in_sequence
    if kind == JOINED:
        return command.joined
    if kind == MERGED:
        return command.merged
    return command.in_run if _is_in_run(kind) else None


def _is_in_run(kind: int) -> bool:
    return kind in (IN_SET_RUN, IN_READ_RUN)


def run_with_ticket(connection: RespConnection, command: Command, arguments: list[bytes], ticket: Ticket) -> None:
    """Run a command once the earlier commands that its ticket names allow it."""
    pipeline = connection.pipeline
    ticket.account = connection.state.account
    pipeline.runs_alone = ticket.runs_alone
    pipeline.held_bytes += ticket.held_bytes
    pipeline.in_flight += ticket.more_requests
    if pipeline.key_order.enter(ticket):
        _start_unless_refused(connection, command, arguments, ticket)
        _on_command_started(connection, ticket, pipeline.pending[-1])
    else:
        _hold_back(connection, ticket, command, arguments)


def _start_unless_refused(connection: RespConnection, command: Command, arguments: list[bytes], ticket: Ticket) -> None:
    """Start a command, or fail it if an earlier failure makes the pipeline refuse the rest. EXEC checks that
    itself, because it may have to fail several elements of its reply."""
    pipeline = connection.pipeline
    refusal = pipeline.sequence.refusal
    if ticket.sequence is not None:
        pipeline.joined_sequence = ticket.sequence
    if refusal is None or command.name == "exec" or _precedes_refusal(ticket):
        start(connection, command, arguments)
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
        ticket.sequence = None  # The command has replied immediately, so it is not part of a batch.
        connection.pipeline.finish(ticket, pending.body)


def _hold_back(connection: RespConnection, ticket: Ticket, command: Command, arguments: list[bytes]) -> None:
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
    reserved = int(_is_in_run(ticket.kind))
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
            _start_unless_refused(connection, command, arguments, ticket)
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


def start(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Check the user's rights, and call the command's handler. Every command passes through here."""
    pipeline = connection.pipeline
    state = connection.state
    memory = connection.server.memory
    read_before = memory.reading_bytes
    last = pipeline.pending[-1] if pipeline.pending else None
    usage = connection.server.usage_of(command)
    is_replay = False
    if not usage.direct:
        connection.read_clock()
        # An EXEC that `batches` has inserted only fetches a stored reply, so it stays out of the statistics.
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
        is_abandoned = connection.presence.has_given_up and "write" in command.flags
        handler = _refuse_abandoned if is_abandoned else command.handler
        pipeline.started_on_keys += int(command.kind != NO_KEYS)
        handler(connection, arguments)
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
        if pending.body is None:
            pending.arguments = None if usage.waits else arguments
            pending.started_ms = started_ms
        elif not usage.waits:
            connection.measure(usage, arguments, started_ms, pending.body)
        usage.calls += 1


def _refuse_abandoned(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.reply(replies.failure(ABANDONED))
