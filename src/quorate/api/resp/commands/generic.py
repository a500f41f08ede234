"""Commands on keys of any type: EXISTS, TYPE, DEL, COPY and RENAME."""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import Convert
from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_key, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ, WRITE
from quorate.api.resp.options import database_number, flag, parse_options
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.data.types import generic

_GROUP: Final = "generic"
_COPY_OPTIONS: Final[dict[bytes, Convert]] = {b"DB": database_number, b"REPLACE": flag}


async def exists(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await generic.count_existing(call, [call.key(name) for name in arguments[1:]]))


async def type_(call: Call, arguments: list[bytes]) -> bytes:
    return b"+%b\r\n" % (await generic.type_of(call, call.key(arguments[1]))).encode()


async def del_(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await generic.delete(call, [call.key(name) for name in arguments[1:]]))


async def copy(call: Call, arguments: list[bytes]) -> bytes:
    """COPY source destination [DB number] [REPLACE]"""
    options = parse_options(arguments, 3, _COPY_OPTIONS)
    source, target = map(split_name, call.connection.key_names(_COPY, arguments))
    return replies.integer(await generic.copy(call, source, target, b"REPLACE" in options))


def _database_of_copy(arguments: list[bytes]) -> int | None:
    try:
        return parse_options(arguments, 3, _COPY_OPTIONS).get(b"DB")
    except CallerError:
        return None  # The handler refuses it with the same error.


async def rename(call: Call, arguments: list[bytes]) -> bytes:
    await generic.rename(call, call.key(arguments[1]), call.key(arguments[2]))
    return replies.OK


async def renamenx(call: Call, arguments: list[bytes]) -> bytes:
    source, target = call.key(arguments[1]), call.key(arguments[2])
    return replies.integer(await generic.rename(call, source, target, overwrite=False))


_COPY: Final = on_keys("copy", copy, 3, ANY_NUMBER, "Copy a value to another key", WRITE, _GROUP, (1, 2, 1))
_COPY.target_database = _database_of_copy

COMMANDS = [
    on_keys("exists", exists, 2, ANY_NUMBER, "How many of these keys exist", READ, _GROUP),
    on_keys("touch", exists, 2, ANY_NUMBER, "How many of these keys exist", READ, _GROUP),
    on_key("type", type_, 2, 2, "The type of a value", READ, _GROUP),
    on_keys("del", del_, 2, ANY_NUMBER, "Delete keys", WRITE, _GROUP),
    on_keys("unlink", del_, 2, ANY_NUMBER, "Delete keys", WRITE, _GROUP),
    _COPY,
    on_keys("rename", rename, 3, 3, "Give a value another key", WRITE, _GROUP, (1, 2, 1)),
    on_keys("renamenx", renamenx, 3, 3, "Give a value another key if that does not exist", WRITE, _GROUP, (1, 2, 1)),
]
