"""Commands on HyperLogLogs."""

from __future__ import annotations

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_key, on_keys
from quorate.api.resp.command import ANY_NUMBER, READ, VERY_MANY, WRITE
from quorate.data.types import hyperloglogs

_GROUP: Final = "hyperloglog"


async def pfadd(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await hyperloglogs.add(call, call.key(arguments[1]), arguments[2:]))


async def pfcount(call: Call, arguments: list[bytes]) -> bytes:
    return replies.integer(await hyperloglogs.count(call, [call.key(name) for name in arguments[1:]]))


async def pfmerge(call: Call, arguments: list[bytes]) -> bytes:
    target, *sources = [call.key(name) for name in arguments[1:]]
    await hyperloglogs.merge(call, target, sources)
    return replies.OK


COMMANDS = [
    on_key("pfadd", pfadd, 2, VERY_MANY, "Add elements to a HyperLogLog", WRITE, _GROUP),
    on_keys("pfcount", pfcount, 2, ANY_NUMBER, "Estimate the number of distinct elements", READ, _GROUP),
    on_keys("pfmerge", pfmerge, 2, ANY_NUMBER, "Merge HyperLogLogs", WRITE, _GROUP),
]
