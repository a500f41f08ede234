"""Sends administrative commands to one specific node: status, repair and bucket settings.

The client library is not used, because it chooses the node itself. Each command has its own connection and timeout, so
a stopped node cannot block a trial.
"""

import asyncio
import json
from contextlib import suppress
from typing import Any

import hiredis

from quorate.base.errors import Unavailable
from quorate.base.limits import KIB
from quorate.client.wire.protocol import encode

_READ_BYTES = 64 * KIB


async def ask(address: str, password: str, *arguments: str, timeout_s: float = 10.0) -> Any:
    """Send a command to the node at `address` ("host:port"). Return its JSON reply, or None for a plain `OK`.

    Raises `Unavailable`.
    """
    try:
        async with asyncio.timeout(timeout_s):
            return await _connect_and_ask(address, password, arguments)
    except (OSError, TimeoutError, hiredis.ProtocolError) as error:
        reason = str(error) or f"no answer within {timeout_s:g} s"
        raise Unavailable(f"{arguments[0]} at {address}: {reason}") from None


async def _connect_and_ask(address: str, password: str, arguments: tuple[str, ...]) -> Any:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        if password:
            await _send_command(reader, writer, "AUTH", password)
        reply = await _send_command(reader, writer, *arguments)
        return None if reply == b"OK" else json.loads(reply)
    finally:
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()


async def _send_command(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *arguments: str) -> Any:
    writer.write(encode(*(argument.encode() for argument in arguments)))
    parser = hiredis.Reader()
    reply = parser.gets()
    while reply is False:
        data = await reader.read(_READ_BYTES)
        if not data:
            raise ConnectionError("the connection was closed")
        parser.feed(data)
        reply = parser.gets()
    if isinstance(reply, hiredis.ReplyError):
        raise Unavailable(f"{arguments[0]}: {reply}")
    return reply
