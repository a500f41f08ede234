"""The handlers of all commands, and the tables in which a connection looks them up.

Each module parses the arguments of one family of commands, calls `quorate.data`, encodes the reply, and lists its
commands in `COMMANDS`. Errors begin with Redis's wording, which client libraries match. Read `hashes` first.
"""

from __future__ import annotations

from quorate.api.resp.command import BLOCKING, Command
from quorate.api.resp.commands import (
    all_keys,
    bitmaps,
    blocking,
    clients,
    connection,
    expiry,
    generic,
    geo,
    hashes,
    hyperloglogs,
    info,
    introspection,
    lists,
    native,
    plain,
    pubsub,
    scripts,
    sets,
    sorted_sets,
    streams,
    strings,
    transactions,
)
from quorate.api.resp.commands.discovery import cluster, sentinel
from quorate.api.resp.leader.programs import at_leader
from quorate.api.resp.sequences import handler_in_sequence

_TYPE_MODULES = (strings, bitmaps, hashes, sets, sorted_sets, geo, lists, blocking, streams, hyperloglogs)
_KEY_MODULES = (expiry, generic, all_keys)
_CONNECTION_MODULES = (clients, cluster, sentinel, connection)
_COMMAND_MODULES = (
    native,
    *_TYPE_MODULES,
    *_KEY_MODULES,
    *_CONNECTION_MODULES,
    transactions,
    scripts,
    pubsub,
    introspection,
    info,
)


_COMMANDS_RUN_AT_LEADER = (
    *("lpush", "rpush", "lpushx", "rpushx", "lset", "ltrim", "lrem", "linsert"),
    *("xadd", "xack", "xdel", "xtrim", "xclaim", "xautoclaim"),
    *("zremrangebyscore", "zremrangebyrank", "zremrangebylex"),
)
"""The read-modify-write commands that job queues use. They run at the key's leader, where they cannot lose a race.
Pops, `MULTI` and scripts run there too, but have their own code for that."""


def _build_command_table(commands: list[Command]) -> dict[bytes, Command]:
    table = {
        one.name.upper().encode(): at_leader(one) if one.name in _COMMANDS_RUN_AT_LEADER else one for one in commands
    }
    assert len(table) == len(commands), "each command has one definition"
    for command in table.values():
        if command.run is not None and command.first_key and BLOCKING not in command.flags:
            command.in_sequence = command.handled_by(plain.in_sequence(command.name, handler_in_sequence(command)))
    return table


ALL_COMMANDS = {
    **_build_command_table([command for module in _COMMAND_MODULES for command in module.COMMANDS]),
    **connection.HTTP_TRAP_COMMANDS,
}
"""All commands, by name in upper case."""
COMMANDS_BEFORE_AUTHENTICATION = {
    **_build_command_table(connection.BEFORE_AUTHENTICATION),
    **connection.HTTP_TRAP_COMMANDS,
}
