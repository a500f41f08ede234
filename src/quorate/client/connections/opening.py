"""Opens a connection of the asynchronous client: resolve the node's name, connect, and run the handshake.

The TCP connect measures the network's round-trip time to the node (its distance), because the kernel accepts it even if
the node is busy. A handshake that takes much longer shows that the node stalled.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from math import inf
from ssl import SSLContext
from typing import Any, cast

from quorate.base.limits import NODE_SILENT_AFTER_MS
from quorate.client.connections.dns import Address, literal_address, look_up, share_ms
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.streams import Connection, StreamNode, Traffic, now_ms
from quorate.client.wire.commands import ping_command
from quorate.client.wire.protocol import AttemptFailure, FailureKind


def _set_result_if_pending(future: asyncio.Future[Any], result: object) -> None:
    if not future.done():
        future.set_result(result)


async def open_connection(
    node: StreamNode, traffic: Traffic, handshake: Handshake, timeout_ms: float
) -> AttemptFailure | None:
    """Add a connection to `node` after a successful handshake, or return the failure."""
    if (denial := node.recent_denial(now_ms())) is not None:
        return denial
    made: list[Connection] = []
    ready = False
    try:
        async with asyncio.timeout(timeout_ms / 1000) as limit:
            connection, way_ms = await _connect(node, traffic, handshake.tls, now_ms() + timeout_ms, made)
            node.record_distance(way_ms, not node.connections)
            needed_s = traffic.loop.time() + node.connect_ms(0) / 1000
            limit.reschedule(max(limit.when() or 0, needed_s))
            if handshake.first_login:
                began_ms = now_ms()
                reply = await connection.send(ping_command().head, timeout_ms, began_ms)
                node.record_distance(now_ms() - began_ms, not node.connections)
                if (objection := handshake.check_ping_reply(reply)) is not None:
                    return handshake.refusal(connection.error) or objection
            if (objection := await _run_handshake(connection, handshake, timeout_ms, way_ms)) is not None:
                return handshake.refusal(connection.error) or objection
            if connection not in traffic.connections:
                return AttemptFailure(
                    FailureKind.NOT_SENT, "the node closed the connection immediately after it opened"
                )
        node.connections.append(connection)
        node.measured = True
        ready = True
        return None
    except TimeoutError:
        return AttemptFailure(FailureKind.NOT_SENT, f"no connection within {timeout_ms:.0f} ms")
    except (OSError, UnicodeError) as error:
        return handshake.not_connected(error)
    finally:
        if not ready:
            for unused in made:
                unused.abort(FailureKind.NOT_SENT, "the connection could not be used")


async def _run_handshake(
    connection: Connection, handshake: Handshake, timeout_ms: float, way_ms: float
) -> AttemptFailure | None:
    """Run the handshake, and repeat it if the reply took much longer than a round trip."""
    node = connection.node
    took_ms = inf
    for _ in range(2):
        now = now_ms()
        answers = [
            connection.send(command.payload(timeout_ms, now), timeout_ms, now) for command in handshake.commands()
        ]
        objection = handshake.check_replies([await answer for answer in answers])
        node.handshake_ended(objection, now_ms())
        if objection is not None:
            return objection
        took_ms = min(took_ms, now_ms() - now)
        if took_ms < way_ms + NODE_SILENT_AFTER_MS:
            break
    # Use this time as the node's distance only if no password was sent, because checking a password is slow.
    if handshake.password is None:
        node.record_distance(took_ms, not node.connections)
    return None


async def _connect(
    node: StreamNode, traffic: Traffic, tls: SSLContext | None, deadline_ms: float, made: list[Connection]
) -> tuple[Connection, float]:
    """Connect to one of the node's addresses. Return the connection, and the round-trip time of the TCP connect.

    Every connection that was tried is added to `made`.
    """
    loop = traffic.loop
    addresses = literal_address(node.host, node.port)
    if not addresses:
        answer: asyncio.Future[list[Address] | Exception] = loop.create_future()

        def tell(found: list[Address] | Exception) -> None:
            with suppress(RuntimeError):  # The event loop was closed before the lookup finished.
                loop.call_soon_threadsafe(_set_result_if_pending, answer, found)

        look_up(node.host, node.port, tell)
        found = await answer
        if isinstance(found, Exception):
            raise found
        addresses = found
    for number, (family, address) in enumerate(addresses, 1):
        connection = Connection(node, traffic)
        made.append(connection)
        connecting = socket.socket(family, socket.SOCK_STREAM)
        try:
            connecting.setblocking(False)
            connecting.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(share_ms(deadline_ms - now_ms(), len(addresses) - number) / 1000):
                began_ms = now_ms()
                await loop.sock_connect(connecting, address)
                way_ms = now_ms() - began_ms
                await loop.create_connection(
                    lambda: cast(asyncio.Protocol, made[-1]),
                    sock=connecting,
                    ssl=tls,
                    server_hostname=node.host if tls is not None else None,
                )
                return connection, way_ms
        except BaseException as error:
            connecting.close()
            if number == len(addresses) or not isinstance(error, OSError):
                raise
    raise OSError("the host name does not resolve to any address")
