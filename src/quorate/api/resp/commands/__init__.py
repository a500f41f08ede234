"""The commands: one concept a file, and here the tables that a connection looks them up in."""

from __future__ import annotations

from quorate.api.resp.command import Command
from quorate.api.resp.commands import (
    activity,
    admin,
    all_keys,
    backup,
    bitmaps,
    blocking,
    bucket_epochs,
    cluster,
    compact,
    connection,
    counters,
    expiry,
    feeds,
    generic,
    hashes,
    hyperloglogs,
    indexes,
    info,
    introspection,
    kv,
    level,
    lists,
    member_changes,
    parts,
    pubsub,
    ranges,
    scripts,
    secret,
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
    counters,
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
    feeds,
    admin,
    bucket_epochs,
    backup,
    compact,
    member_changes,
    level,
    secret,
    cluster,
    connection,
    transactions,
    scripts,
    pubsub,
    introspection,
    info,
    activity,
    users,
)


def _table(commands: list[Command]) -> dict[bytes, Command]:
    table = {command.name.upper().encode(): command for command in commands}
    assert len(table) == len(commands), "each command has one definition"
    return table


ALL_COMMANDS = {**_table([command for module in _MODULES for command in module.COMMANDS]), **connection.HTTP}
"""All commands, by name in upper case."""
COMMANDS_BEFORE_AUTHENTICATION = {**_table(connection.BEFORE_AUTHENTICATION), **connection.HTTP}
