"""Whoever was on the path between two nodes could read and change all data (found by an audit).

The handshake proved who the peers were, and then messages went in the clear: a relay passed it on, read what came after
it, and added requests of its own. Here a relay knows everything but the secrets. It sees nothing if it passes bytes on,
and is refused if it poses as each side to the other.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import msgspec
import uvloop

from quorate.adapters.transport.tls import make_tls
from quorate.core.messages import ForwardGet, ForwardPut
from quorate.core.ring.ring import Member
from quorate.core.store import GetRequest, PutRequest
from tests.peer_cluster import CLUSTER_ID
from tests.transport_peers import Peer, members, started

SECRET_VALUE = b"4111-1111-1111-1111"
CHUNK_BYTES = 65_536


@asynccontextmanager
async def relay(place: Member, to: Member, encrypted: bool, seen: Callable[[bytes], None]) -> AsyncIterator[None]:
    """Listens where `place` says, and passes on what comes to `to`. `encrypted`: with TLS of its own on both sides."""
    own = make_tls()
    tasks: list[asyncio.Task[None]] = []

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while chunk := await reader.read(CHUNK_BYTES):
                seen(chunk)
                writer.write(chunk)
        except OSError:
            pass  # A node has closed the connection.
        finally:
            writer.close()

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        onward = await asyncio.open_connection(*address(to), ssl=own.client if encrypted else None)
        tasks.extend([asyncio.create_task(pump(reader, onward[1])), asyncio.create_task(pump(onward[0], writer))])

    def address(member: Member) -> tuple[str, int]:
        host, _, port = member.peer_address.rpartition(":")
        return host, int(port)

    async with await asyncio.start_server(on_connection, *address(place), ssl=own.server if encrypted else None):
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def test_a_relay_sees_nothing_of_what_it_passes_on() -> None:
    async def main() -> None:
        first, second, place = members(3)
        reached = [msgspec.structs.replace(first, peer_address=place.peer_address), second]
        low, high = Peer(1, [first, second]), Peer(2, [first, second], knows=reached)
        passed: list[bytes] = []
        async with relay(place, first, encrypted=False, seen=passed.append), started(low, high):
            await high.until_connected(1)
            await low.until_connected(2)
            message = ForwardPut(1, 2_000, 1, PutRequest(b"cards", b"alice", SECRET_VALUE))
            assert high.transport.send(1, message)
            await low.until(lambda: low.handler.messages == [(2, message)])
        assert sum(map(len, passed)) > len(SECRET_VALUE)
        assert SECRET_VALUE not in b"".join(passed) and CLUSTER_ID.encode() not in b"".join(passed)

    uvloop.run(main())


def test_a_relay_that_poses_as_each_side_to_the_other_is_refused() -> None:
    async def main() -> None:
        first, second, place = members(3)
        reached = [msgspec.structs.replace(first, peer_address=place.peer_address), second]
        low, high = Peer(1, [first, second]), Peer(2, [first, second], knows=reached)
        read: list[bytes] = []
        async with relay(place, first, encrypted=True, seen=read.append), started(low, high) as log:
            assert "wrong secret" in await log.until("no handshake with n2")
            assert low.handler.events == high.handler.events == []
            assert CLUSTER_ID.encode() in b"".join(read), "it has read the hellos, and nothing after them"
            assert not high.transport.send(1, ForwardGet(1, 2_000, 1, GetRequest(b"cards", b"alice")))

    uvloop.run(main())
