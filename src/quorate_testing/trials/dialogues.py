"""Runs the clients of the transactions workload (`sim/transactions/`) against real nodes, over plain sockets.

It never retries, so each outcome is the reply of one node.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import hiredis

from quorate.base.errors import Unavailable
from quorate.base.limits import KIB
from quorate.client.wire.protocol import encode
from quorate_testing.sim.transactions.dialogue import BUCKETS, CONNECTION_LOST, Dialogue, Words, in_buckets

CONNECT_TIMEOUT_S: Final = 0.5
REPLY_TIMEOUT_S: Final = 15.0


async def run_dialogue[T](address: str, password: str, dialogue: Dialogue[T], suffix: str = "") -> T:
    """Run `dialogue` on a new connection. Raises `Unavailable`, before it has begun, if the node does not answer.

    `suffix` is added to the names of buckets.
    """
    host, _, port = address.rpartition(":")
    try:
        reader, writer = await asyncio.wait_for(asyncio.open_connection(host, int(port)), CONNECT_TIMEOUT_S)
    except (OSError, TimeoutError) as error:
        raise Unavailable(f"cannot connect to {address}: {error}") from None
    try:
        if await exchange(reader, writer, [("AUTH", password)], CONNECT_TIMEOUT_S) != ["OK"]:
            raise Unavailable(f"{address} does not answer")
        replies: Any = None
        while True:
            try:
                step = dialogue.send(replies)
            except StopIteration as end:
                result: T = end.value
                return result
            if isinstance(step, int | float):
                await asyncio.sleep(step / 1000)
            else:
                replies = await exchange(reader, writer, in_buckets(step, BUCKETS, suffix), REPLY_TIMEOUT_S)
    finally:
        writer.close()


async def exchange(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, pipeline: Sequence[Words], timeout_s: float
) -> list[Any]:
    parser, replies = hiredis.Reader(notEnoughData=Ellipsis, encoding="utf-8"), list[Any]()
    if not writer.is_closing():
        writer.write(b"".join(encode(*(word.encode() for word in words)) for words in pipeline))
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                while len(replies) < len(pipeline) and (data := await reader.read(64 * KIB)):
                    parser.feed(data)
                    replies += iter(parser.gets, Ellipsis)
    if len(replies) < len(pipeline):
        writer.close()  # A late reply must not be mistaken for that of the next request.
    return replies + [CONNECTION_LOST] * (len(pipeline) - len(replies))
