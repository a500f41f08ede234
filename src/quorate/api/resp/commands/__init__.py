"""The commands: one concept a file, and here the tables that a connection looks them up in."""

from __future__ import annotations

from quorate.api.resp.command import Command
from quorate.api.resp.commands import (
    admin,
    all_keys,
    backup,
    bitmaps,
    blocking,
    bucket_epochs,
    cluster,
    connection,
    expiry,
    generic,
    hashes,
    hyperloglogs,
    indexes,
    info,
    introspection,
    kv,
    lists,
    member_changes,
    parts,
    pubsub,
    ranges,
    scripts,
    sets,
    snapshots,
    sorted_algebra,
    sorted_ranges,
    sorted_sets,
    streams,
    strings,
    transact,
    transactions,
    users,
)

_MODULES = (
    kv,
    parts,
    snapshots,
    transact,
    strings,
    bitmaps,
    hashes,
    sets,
    sorted_sets,
    sorted_ranges,
    sorted_algebra,
    lists,
    blocking,
    streams,
    hyperloglogs,
    expiry,
    generic,
    all_keys,
    ranges,
    indexes,
    admin,
    bucket_epochs,
    backup,
    member_changes,
    cluster,
    connection,
    transactions,
    scripts,
    pubsub,
    introspection,
    info,
    users,
)


def _table(commands: list[Command]) -> dict[bytes, Command]:
    table = {command.name.upper().encode(): command for command in commands}
    assert len(table) == len(commands), "each command has one definition"
    return table


ALL_COMMANDS = {**_table([command for module in _MODULES for command in module.COMMANDS]), **connection.HTTP}
"""All commands, by name in upper case."""
COMMANDS_BEFORE_AUTHENTICATION = {**_table(connection.BEFORE_AUTHENTICATION), **connection.HTTP}
