"""Refuses the commands that would write an internal key (`data.internal_keys`). It runs with the check of rights."""

from __future__ import annotations

from typing import Final

from quorate.api.resp.command import Command
from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.keyspace import split_name
from quorate.data.internal_keys import check_plain_write, is_imported_value
from quorate.interface.store import Store
from quorate.metadata.table_names import BUCKET_PREFIX

_TABLE_PREFIX: Final = BUCKET_PREFIX
_FUNCTIONS_PREFIX: Final = FUNCTIONS_BUCKET + b":"


def may_write_internal_key(command: Command, arguments: list[bytes]) -> bool:
    """A quick test that is False for nearly all commands."""
    if not command.writes_keys:
        return False
    if command.on_one_key:
        return _looks_internal(arguments[1])
    for argument in arguments:  # noqa: SIM110 (a generator is slower)
        if _looks_internal(argument):
            return True
    return False


def _looks_internal(name: bytes) -> bool:
    return name.startswith(_TABLE_PREFIX) or name.startswith(_FUNCTIONS_PREFIX)  # noqa: PIE810 (mypyc inlines these)


def check_written_keys(node: Store, command: Command, arguments: list[bytes], names: list[bytes]) -> None:
    """Raise `CallerError` if the command writes an internal key among `names`, and is no part of an import."""
    written = list(names)
    del written[command.sources]
    for name in written:
        if _looks_internal(name) and not _is_import(command, name, arguments):
            check_plain_write(node, split_name(name), command.name in ("del", "unlink", "kv.del"))


def _is_import(command: Command, name: bytes, arguments: list[bytes]) -> bool:
    if command.name != "kv.put":
        return command.name == "kv.putpart" and name.startswith(_FUNCTIONS_PREFIX)
    options = {arguments[at].upper(): arguments[at + 1] for at in range(3, len(arguments) - 1)}
    expires = b"PXAT" in options or options.get(b"TTL", b"0") != b"0"
    return b"STAGED" in options or is_imported_value(split_name(name), arguments[2], options.get(b"TYPE", b""), expires)
