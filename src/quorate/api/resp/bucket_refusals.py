"""Detects in advance the commands that a bucket's properties rule out, such as a list command in an always-writable
bucket.

A MULTI with such a command is refused as a whole. Otherwise a program written for Redis would apply the other commands
on every retry: it might debit an account each time, and never queue the order.

The operations in `quorate.data` make the same checks when they run. A test verifies that both agree for every command.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.api.resp.command import BLOCKING, NOT_IN_TRANSACTIONS, Command
from quorate.api.resp.options import parse_database_number
from quorate.api.resp.rights import MANY_KEYS, SOURCE_KEYS_BY_COMMAND, one_per_bucket
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.data.keys import STREAMS_NEED, Key, require_no_conflicts, require_writable
from quorate.data.typed import dumps
from quorate.data.typed.typed_values import MEDIA_TYPES
from quorate.data.types.bitmaps import BITS_ERROR_PREFIX
from quorate.data.types.geo import IN_PLACE_ERROR_PREFIX
from quorate.data.types.lists import LISTS_ERROR_PREFIX
from quorate.interface.store import KeyStore
from quorate.values.elements.elements import LIST, STREAM

_ERROR_PREFIXES_BY_COMMAND_GROUP: Final = {
    "list": LISTS_ERROR_PREFIX,
    "stream": STREAMS_NEED,
    "scripting": "scripts need",
}
"""All commands of these groups need `conflicts=none`."""
_ERROR_PREFIXES_BY_MEDIA_TYPE: Final = {
    MEDIA_TYPES[LIST].encode(): LISTS_ERROR_PREFIX,
    MEDIA_TYPES[STREAM].encode(): STREAMS_NEED,
}


def _has_option(first: int, *options: bytes) -> Callable[[list[bytes]], bool]:
    return lambda arguments: any(argument.upper() in options for argument in arguments[first:])


_changes_bits: Final = _has_option(2, b"SET", b"INCRBY")
_CONDITION_TESTS_BY_COMMAND: Final[dict[str, Callable[[list[bytes]], bool]]] = {
    **dict.fromkeys(("setnx", "msetnx", "hsetnx"), lambda _: True),
    **dict.fromkeys(("expire", "pexpire", "expireat", "pexpireat"), _has_option(3, b"NX", b"XX", b"GT", b"LT")),
    "set": _has_option(3, b"NX", b"XX", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"),
    "delex": lambda arguments: len(arguments) > 2,
    "kv.put": _has_option(3, b"IF"),
    "kv.del": _has_option(2, b"IF"),
}


def check_queued(store: KeyStore, command: Command, arguments: list[bytes], database: int, names: list[bytes]) -> None:
    """Raise `CallerError` if a command on the keys `names` is certain to fail in a MULTI."""
    if NOT_IN_TRANSACTIONS in command.flags:
        raise CallerError(f"'{command.name}' is not allowed inside a transaction")
    if command.name == "client" and arguments[1].upper() == b"REPLY":
        raise CallerError("CLIENT REPLY is not allowed inside a transaction; send it before MULTI")
    if command.name == "select" and parse_database_number(arguments[1]) != database:
        raise CallerError("a transaction cannot change the database; send SELECT before MULTI")
    if not command.first_key or not store.serves:
        return
    if len(names) > MANY_KEYS:
        names = one_per_bucket(command, names)
    try:
        keys = [split_name(name) for name in names]
    except CallerError:
        return  # As in Redis, a command with bad arguments is queued, and fails when it runs.
    if need := _keys_needing_isolation(command, arguments, keys):
        require_no_conflicts(store, *need)
    if _certainly_writes(command, arguments):
        del keys[SOURCE_KEYS_BY_COMMAND.get(command.name, slice(0))]
        require_writable(store, keys)


def _keys_needing_isolation(command: Command, arguments: list[bytes], keys: list[Key]) -> tuple[list[Key], str] | None:
    """Return the keys that need a `conflicts=none` bucket, and the feature to name in the error."""
    name = command.name
    if command.group in _ERROR_PREFIXES_BY_COMMAND_GROUP:
        return keys, _ERROR_PREFIXES_BY_COMMAND_GROUP[command.group]
    if BLOCKING in command.flags:
        return keys, f"{name.upper()} needs"
    if name in _CONDITION_TESTS_BY_COMMAND and _CONDITION_TESTS_BY_COMMAND[name](arguments):
        return keys, "conditions need"
    if name == "sort":
        return keys[1:], LISTS_ERROR_PREFIX
    if command.group == "geo" and keys[0] in keys[1:]:
        return keys, IN_PLACE_ERROR_PREFIX
    if name == "renamenx":
        return keys[1:], "conditions need"
    if (
        name == "setbit"
        or (name == "bitfield" and _changes_bits(arguments))
        or (name == "bitop" and keys[0] in keys[1:])
    ):
        return keys[:1], BITS_ERROR_PREFIX
    ordered = (
        [_ERROR_PREFIXES_BY_MEDIA_TYPE[one] for one in arguments[3:] if one in _ERROR_PREFIXES_BY_MEDIA_TYPE]
        if name == "kv.put"
        else []
    )
    if name == "restore":
        ordered = [need for kind, need in _ERROR_PREFIXES_BY_MEDIA_TYPE.items() if dumps.has_type(arguments[3], kind)]
    return (keys, ordered[0]) if ordered else None


def _certainly_writes(command: Command, arguments: list[bytes]) -> bool:
    """True if the command certainly writes. False for scripts, which may or may not."""
    if command.name == "bitfield":
        return _changes_bits(arguments)
    if command.name == "getex":
        return len(arguments) > 2
    is_load = command.name == "kv.put" and _has_option(3, b"STAGED")(arguments)
    return "write" in command.flags and command.group != "scripting" and not is_load
