"""Quorate's own commands, whose names begin with `KV.`. The Python clients and the command line use them.

Their replies keep their form across releases. Read `kv` first: it has Dynamo's get and put.
"""

from __future__ import annotations

from quorate.api.resp.commands.native import (
    admin,
    backup,
    bucket_epochs,
    indexes,
    kv,
    member_changes,
    parts,
    ranges,
    snapshots,
    transact,
    users,
)

_MODULES = (kv, parts, snapshots, transact, ranges, indexes, admin, bucket_epochs, backup, member_changes, users)
COMMANDS = [command for module in _MODULES for command in module.COMMANDS]
