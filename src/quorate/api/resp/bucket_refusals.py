"""Detects in advance the commands that a bucket's properties rule out, such as a list command in an always-writable
bucket.

A MULTI with such a command is refused as a whole. Otherwise a program written for Redis would apply the other commands
on every retry: it might debit an account each time, and never queue the order.

The operations in `quorate.data` make the same checks when they run. A test verifies that both agree for every command.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from quorate.api.resp.command import BLOCKING, NOT_IN_TRANSACTIONS, Command
from quorate.api.resp.rights import MANY_KEYS, one_per_bucket
from quorate.api.resp.traits import ConsensusOf
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.data.failures import Failed
from quorate.data.keys import STREAMS_NEED, require_no_conflicts, require_writable
from quorate.data.transactions.quotas import require_room
from quorate.data.typed.typed_values import MEDIA_TYPES
from quorate.data.types.lists import LISTS_ERROR_PREFIX
from quorate.interface.store import KeyStore
from quorate.values.elements.elements import LIST, STREAM

_ERROR_PREFIXES_BY_COMMAND_GROUP: Final = {
    "list": LISTS_ERROR_PREFIX,
    "stream": STREAMS_NEED,
    "scripting": "scripts need",
}
"""All commands of these groups need `conflicts=none`."""
ERROR_PREFIXES_BY_MEDIA_TYPE: Final = {
    MEDIA_TYPES[LIST].encode(): LISTS_ERROR_PREFIX,
    MEDIA_TYPES[STREAM].encode(): STREAMS_NEED,
}


def check_queued(store: KeyStore, command: Command, arguments: list[bytes], database: int, names: list[bytes]) -> None:
    """Raise `CallerError` if a command on the keys `names` is certain to fail in a MULTI."""
    if NOT_IN_TRANSACTIONS in command.flags:
        raise CallerError(f"'{command.name}' is not allowed inside a transaction")
    if check := command.traits.get("check_in_multi"):
        check(arguments, database)
    if not command.first_key or not store.serves:
        return
    if len(names) > MANY_KEYS:
        names = one_per_bucket(command, names)
    try:
        keys = [split_name(name) for name in names]
    except CallerError:
        return  # As in Redis, a command with bad arguments is queued, and fails when it runs.
    consensus = consensus_of(command)
    if isinstance(consensus, str):
        require_no_conflicts(store, keys, consensus)
    elif consensus is not None:
        require_no_conflicts(store, *consensus(arguments, keys))
    if _certainly_writes(command, arguments):
        del keys[command.sources]
        with suppress(Failed):  # A restore may have ended by the time of EXEC.
            require_writable(store, keys)
        if command.traits.get("grows"):
            require_room(store, keys)


def consensus_of(command: Command) -> str | ConsensusOf | None:
    """Return the trait `consensus` of a command on keys. Its group or the flag `BLOCKING` can imply it."""
    if command.group in _ERROR_PREFIXES_BY_COMMAND_GROUP:
        return _ERROR_PREFIXES_BY_COMMAND_GROUP[command.group]
    if BLOCKING in command.flags:
        return f"{command.name.upper()} needs"
    return command.traits.get("consensus")


def _certainly_writes(command: Command, arguments: list[bytes]) -> bool:
    """True if the command certainly writes. False for scripts, which may or may not."""
    if writes_if := command.traits.get("writes_if"):
        return writes_if(arguments)
    return "write" in command.flags and command.script is None
