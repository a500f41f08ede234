"""Writes an operator's action, with its result, to the audit log."""

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.rights import ARGUMENT_BYTES_SHOWN
from quorate.api.resp.traffic.pipeline import NO_KEYS, Ticket
from quorate.base.errors import CallerError
from quorate.data.rights import Need

AUDITED_ARGUMENTS_MAX: Final = 8


def run_audited(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    """Run a command that `may_be_action`, and log it if this form is one."""
    need = command.traits["need"]
    if (need if isinstance(need, Need) else need(arguments)) is Need.ACTION:
        _run_action(connection, command, arguments)
    else:
        command.handler(connection, arguments)


def _run_action(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    account = connection.state.account
    address = connection.state.address
    shown = arguments[:AUDITED_ARGUMENTS_MAX]
    if "audited_count" in command.traits:
        shown = shown[: command.traits["audited_count"](connection, shown)]
    action = " ".join([argument[:ARGUMENT_BYTES_SHOWN].decode(errors="backslashreplace") for argument in shown])

    def answered(reply: bytes) -> None:
        result = reply[1:].partition(b"\r\n")[0].decode(errors="replace") if reply.startswith(b"-") else "ok"
        connection.server.logins.audit.action(account.name, address, action, result)

    try:
        command.handler(connection, arguments)
    except CallerError as error:
        answered(replies.caller_error(error))
        raise
    pending = connection.pipeline.pending[-1]
    if pending.body is not None:
        answered(pending.body)
        return
    pending.ticket = Ticket(NO_KEYS, [])
    pending.ticket.answered = answered
