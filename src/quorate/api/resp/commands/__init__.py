"""The commands: one concept a file, and here the tables that a connection looks them up in."""

from __future__ import annotations

from quorate.api.resp.commands import (
    admin,
    all_keys,
    backup,
    blocking,
    cluster,
    connection,
    copies,
    counters,
    expiry,
    hashes,
    hyperloglogs,
    introspection,
    kv,
    level,
    lists,
    member_changes,
    pubsub,
    ranges,
    scan,
    scripts,
    secret,
    set_algebra,
    sets,
    sorted_algebra,
    sorted_pops,
    sorted_ranges,
    sorted_sets,
    string_parts,
    strings,
    transactions,
    users,
    values,
)
from quorate.api.resp.commands.command import Command

_MODULES = (
    kv,
    values,
    strings,
    string_parts,
    counters,
    hashes,
    sets,
    set_algebra,
    sorted_sets,
    sorted_ranges,
    sorted_pops,
    sorted_algebra,
    lists,
    blocking,
    hyperloglogs,
    copies,
    expiry,
    scan,
    all_keys,
    ranges,
    admin,
    backup,
    member_changes,
    level,
    secret,
    cluster,
    connection,
    transactions,
    scripts,
    pubsub,
    introspection,
    users,
)


def _table(commands: list[Command]) -> dict[bytes, Command]:
    table = {command.name.upper().encode(): command for command in commands}
    assert len(table) == len(commands), "each command has one definition"
    return table


ALL_COMMANDS = {**_table([command for module in _MODULES for command in module.COMMANDS]), **connection.HTTP}
"""By name in upper case."""
COMMANDS_BEFORE_AUTHENTICATION = {**_table(connection.BEFORE_AUTHENTICATION), **connection.HTTP}
