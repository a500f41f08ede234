"""Decides what happens to a command that has arrived: it is refused, queued for EXEC, or run (`command_order`)."""

from quorate.api.resp import replies
from quorate.api.resp.bucket_refusals import check_queued
from quorate.api.resp.command import Command
from quorate.api.resp.command_order import run
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.tracking import Tracker
from quorate.api.resp.traffic.pipeline import READS, QueuedCommands
from quorate.base.errors import CallerError


def dispatch(connection: RespConnection, arguments: list[bytes]) -> None:
    name = arguments[0]
    commands = connection.commands
    command = commands.get(name) or commands.get(name.upper())
    if connection.tracker is not None and command is not None:
        _track_arrival(connection, connection.tracker, command, arguments)
    if command is None:
        connection.reply(_refuse_or_queue(connection, arguments))
    elif not command.arguments_min <= len(arguments) <= command.arguments_max:
        if connection.pipeline.transaction is not None:
            connection.pipeline.transaction.refuse()
        connection.reply(command.wrong_arity_error(len(arguments)))
    else:
        if command.kind > READS:
            state = connection.state
            state.note_write(command, arguments)
            is_audit_on = connection.server.write_log.has_audited_buckets or state.tool is not None
            if is_audit_on and state.may_be_audited(command, arguments):
                _run_audited_write(connection, command, arguments)
                return
        run(connection, command, arguments)


def _run_audited_write(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    pending = connection.pipeline.pending
    position = len(pending)
    run(connection, command, arguments)
    connection.audited_writes().add_command(pending[position], arguments)


def _track_arrival(connection: RespConnection, tracker: Tracker, command: Command, arguments: list[bytes]) -> None:
    """Record the keys that an arriving command will read, for CLIENT TRACKING."""
    tracking = connection.server.tracking
    table = connection.server.commands
    if connection.pipeline.transaction is not None:
        tracking.on_command(
            tracker, [(table.all[one[0].upper()], one) for one in connection.pipeline.transaction.commands]
        )
    elif command.name != "multi" and command.arguments_min <= len(arguments) <= command.arguments_max:
        tracking.on_command(tracker, [(command, arguments)])


def _refuse_or_queue(connection: RespConnection, arguments: list[bytes]) -> bytes:
    """Return the reply to a command that the client cannot run in its current state. After MULTI, queue it."""
    table = connection.server.commands
    name = arguments[0]
    command = table.find(name)
    if connection.pipeline.transaction is not None:
        return _queue_for_exec(connection, connection.pipeline.transaction, command, arguments)
    if connection.restriction_reason:
        denied = b""
        if command is not None and command.arguments_min <= len(arguments) <= command.arguments_max:
            denied = connection.state.denial(command, arguments)
        return denied or replies.error(
            "ERR", f"'{replies.quotable_text(name)}' was not executed: {connection.restriction_reason}"
        )
    if command is not None and not connection.flow.authenticated:
        return replies.error("NOAUTH", "Authentication required.")
    return table.refusal(name)


def _queue_for_exec(
    connection: RespConnection, transaction: QueuedCommands, command: Command | None, arguments: list[bytes]
) -> bytes:
    """Queue a command, and return the reply. A command that is certain to fail aborts the transaction."""
    state = connection.state
    try:
        if command is None:
            error = connection.server.commands.refusal(arguments[0])
        elif not command.arguments_min <= len(arguments) <= command.arguments_max:
            error = command.wrong_arity_error(len(arguments))
        else:
            error = state.denial(command, arguments)
            if not error:
                names = state.key_names(command, arguments)
                keys = check_queued(connection.store, command, arguments, state.database, names, transaction.writable)
                is_plain = command.run is not None and len(keys) == len(names) and "find_patterns" not in command.traits
                queued_as = command.traits.get("queued_as")
                transaction.queue(arguments if queued_as is None else queued_as(arguments), keys if is_plain else [])
                if command.kind > READS:
                    state.note_write(command, arguments)
                return replies.QUEUED
    except CallerError as problem:
        error = replies.caller_error(problem)
    transaction.refuse()
    return error
