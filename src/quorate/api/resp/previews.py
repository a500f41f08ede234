"""Finds what the commands of one connection would destroy, and runs none of them (`interface.previews`).

It covers the commands on whole buckets, or on the cluster. A command that names its keys needs no preview.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.api.admin.caller import Caller
from quorate.api.admin.previews import stakes_of_call
from quorate.api.resp.command import CommandTable
from quorate.api.resp.commands.all_keys import parse_flush
from quorate.api.resp.commands.native.admin import parse_call
from quorate.api.resp.options import parse_database_number
from quorate.api.resp.rights import check_rights, is_flush
from quorate.base.errors import CallerError
from quorate.interface.previews.removals import removal_stakes
from quorate.interface.previews.stakes import Stake

PREVIEWED_COMMANDS_MAX: Final = 16
"""The most commands of one request that have something at stake. A preview may count all keys."""


async def stakes_of_commands(table: CommandTable, commands: Sequence[list[bytes]], caller: Caller) -> list[Stake]:
    """Run this as an operation of the caller's session. Each command is judged as if none before it had run."""
    database = 0
    found: list[list[Stake]] = []
    for arguments in commands:
        if arguments[0].upper() == b"SELECT" and len(arguments) == 2:
            with suppress(CallerError):
                database = parse_database_number(arguments[1])
        elif stakes := await _stakes_of_command(table, arguments, database, caller):
            # A stake of one command must not pass for that of another.
            found.append([one._replace(cause=(database, arguments, one.digest)) for one in stakes])
        if len(found) > PREVIEWED_COMMANDS_MAX:
            raise CallerError(f"a preview covers at most {PREVIEWED_COMMANDS_MAX} destructive commands. Send fewer")
    return [stake for stakes in found for stake in stakes]


async def _stakes_of_command(table: CommandTable, arguments: list[bytes], database: int, caller: Caller) -> list[Stake]:
    """A malformed or forbidden command has none. The Redis server refuses it, and writes that to the audit log."""
    command, account = table.find(arguments[0]), caller.session.account
    if command is None or command.first_key or not command.arguments_min <= len(arguments) <= command.arguments_max:
        return []
    try:
        if not account.everything and check_rights(account, command, arguments, database, []):
            return []
        if command.name in ("flushall", "flushdb"):
            flush = parse_flush(caller.session, caller.store, arguments, database, caller.address)
        elif is_flush(command, arguments):
            return [Stake(f"This deletes all stored {command.name}s")]
        else:
            flush, call = None, parse_call(arguments)
    except CallerError:
        return []
    return list(removal_stakes(await flush.forecast())) if flush else await stakes_of_call(call, caller)
