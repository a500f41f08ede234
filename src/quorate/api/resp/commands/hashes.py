"""Commands on hashes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call, DataCommand, handler_of, on_key
from quorate.api.resp.command import ANY_NUMBER, READ, VERY_MANY, WRITE
from quorate.api.resp.commands import plain
from quorate.api.resp.commands.collections import containing, counting, sampling, scanning
from quorate.api.resp.options import float_amount, integer_amount
from quorate.base.errors import CallerError
from quorate.data.types import hashes
from quorate.node.crdt.elements import HASH

_GROUP: Final = "hash"


async def hset(call: Call, arguments: list[bytes]) -> bytes:
    if len(arguments) % 2:
        name = arguments[0].decode().lower()
        raise CallerError(f"wrong number of arguments for '{name}' command: each field needs a value")
    fields = zip(arguments[2::2], arguments[3::2])  # noqa: B905 - checked above, and `strict` is slow
    return replies.integer(await hashes.assign(call, call.key(arguments[1]), fields))


async def hmset(call: Call, arguments: list[bytes]) -> bytes:
    await hset(call, arguments)
    return replies.OK


async def hsetnx(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await hashes.assign_if_absent(call, call.key(arguments[1]), arguments[2], arguments[3]))


async def hdel(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await hashes.remove(call, call.key(arguments[1]), arguments[2:]))


def _add(parse: Callable[[bytes], float]) -> DataCommand:
    async def run(call: Call, arguments: list[bytes]) -> bytes:
        total = await hashes.add(call, call.key(arguments[1]), arguments[2], parse(arguments[3]))
        return replies.encode(total, call.resp3)

    return run


async def hget(call: Call, arguments: list[bytes]) -> bytes:
    (value,) = await hashes.get(call, call.key(arguments[1]), arguments[2:])
    return replies.optional(value, call.resp3)


async def hmget(call: Call, arguments: list[bytes]) -> bytes:
    found = await hashes.get(call, call.key(arguments[1]), arguments[2:])
    replies.check_size(found)
    return await long_replies.array(call, found, lambda value: replies.optional(value, call.resp3))


async def hstrlen(call: Call, arguments: list[bytes]) -> bytes:
    (value,) = await hashes.get(call, call.key(arguments[1]), arguments[2:])
    return replies.integer(len(value or b""))


async def hgetall(call: Call, arguments: list[bytes]) -> bytes:
    return await long_replies.fields(call, await hashes.items(call, call.key(arguments[1])))


async def hkeys(call: Call, arguments: list[bytes]) -> bytes:
    items = await hashes.items(call, call.key(arguments[1]))
    return await long_replies.array(call, items, lambda item: replies.bulk(item[0]))


async def hvals(call: Call, arguments: list[bytes]) -> bytes:
    items = await hashes.items(call, call.key(arguments[1]))
    return await long_replies.array(call, items, lambda item: replies.bulk(item[1]))


_hrandfield: Final = sampling(HASH, b"WITHVALUES", replies.optional)
_hscan: Final = scanning(HASH, replies.optional)

COMMANDS = [
    on_key("hset", hset, 4, VERY_MANY, "Set fields of a hash", WRITE, _GROUP).handled_by(
        plain.hset_or(handler_of(hset))
    ),
    on_key("hmset", hmset, 4, VERY_MANY, "Set fields of a hash", WRITE, _GROUP),
    on_key("hsetnx", hsetnx, 4, 4, "Set a field of a hash if it does not exist", WRITE, _GROUP),
    on_key("hget", hget, 3, 3, "The value of a field", READ, _GROUP),
    on_key("hmget", hmget, 3, ANY_NUMBER, "The values of several fields", READ, _GROUP),
    on_key("hgetall", hgetall, 2, 2, "All fields of a hash, with their values", READ, _GROUP),
    on_key("hkeys", hkeys, 2, 2, "All fields of a hash", READ, _GROUP),
    on_key("hvals", hvals, 2, 2, "All values of a hash", READ, _GROUP),
    on_key("hlen", counting(HASH), 2, 2, "How many fields a hash has", READ, _GROUP),
    on_key("hexists", containing(HASH), 3, 3, "Whether a hash has a field", READ, _GROUP),
    on_key("hstrlen", hstrlen, 3, 3, "The size of a field's value in bytes", READ, _GROUP),
    on_key("hdel", hdel, 3, VERY_MANY, "Remove fields of a hash", WRITE, _GROUP),
    on_key("hincrby", _add(integer_amount), 4, 4, "Add to the number in a field", WRITE, _GROUP),
    on_key("hincrbyfloat", _add(float_amount), 4, 4, "Add a fraction to the number in a field", WRITE, _GROUP),
    on_key("hrandfield", _hrandfield, 2, ANY_NUMBER, "Random fields of a hash", READ, _GROUP),
    on_key("hscan", _hscan, 3, ANY_NUMBER, "A page of a hash's fields, with their values", READ, _GROUP),
]
