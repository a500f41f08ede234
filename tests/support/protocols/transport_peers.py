"""Transports on real sockets for the tests of the peer port, with a recording handler and scripted peers.

Tests wait for a handler's events or for log lines, never for time to pass.
"""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from quorate.adapters.runtime.system import LoopScheduler, SystemClock
from quorate.adapters.transport.tcp import TcpTransport
from quorate.adapters.transport.tls import channel_of, make_tls
from quorate.base.limits import FRAME_BYTES_MAX
from quorate.base.members import Member
from quorate.net.framing import FrameReader, frame_header
from quorate.net.handshake import Handshake, Role
from quorate.node.messages import CODEC
from tests.support.processes.free_ports import free_ports
from tests.support.protocols.peer_cluster import RecordingHandler, SeededRng, credentials, make_identity, make_member

WAIT_SECONDS = 15.0
TLS = make_tls()
"""The TLS settings that all test peers use by default."""


class Peer:
    """A transport with a recording handler, and methods to wait for its events."""

    def __init__(self, number: int, members: list[Member], **changes: Any) -> None:
        self.handler = RecordingHandler()
        self.changed = asyncio.Event()
        """Set whenever the handler records an event."""
        self.handler.wake = self.changed.set
        self.member = members[number - 1]
        self.is_stopping = False
        self.transport = TcpTransport(
            identity=changes.get("identity", make_identity(number)),
            credentials=changes.get("credentials", credentials()),
            tls=changes.get("tls", TLS),
            codec=CODEC,
            members=changes.get("knows", members),
            handler=self.handler,
            clock=changes.get("clock") or SystemClock(),
            rng=SeededRng(number),
            scheduler=changes.get("scheduler") or LoopScheduler(asyncio.get_running_loop()),
            is_stopping=lambda: self.is_stopping,
            bind_address=self.member.peer_address,
            advertised_address=changes.get("advertised", ""),
            meeting_addresses=changes.get("meeting", ()),
        )

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(WAIT_SECONDS):
            while not condition():
                self.changed.clear()
                await self.changed.wait()

    async def until_connected(self, number: int) -> None:
        await self.until(lambda: self.transport.connected(number))


class LogLines(logging.Handler):
    """Collects the lines that the peer port logs, and sets an event for each."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.changed = asyncio.Event()
        """Set whenever a line is logged."""

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(record.getMessage())
        self.changed.set()

    async def until(self, words: str) -> str:
        async with asyncio.timeout(WAIT_SECONDS):
            while not (found := [line for line in self.lines if words in line]):
                self.changed.clear()
                await self.changed.wait()
        return found[0]


def members_on_free_ports(count: int = 2) -> list[Member]:
    ports = free_ports(count)
    return [make_member(number, f"127.0.0.1:{port}") for number, port in enumerate(ports, 1)]


@asynccontextmanager
async def running_peers(*peers: Peer) -> AsyncIterator[LogLines]:
    """Start the transports, stop them at the end, and check that no exception has escaped into the loop."""
    lines, log, escaped = LogLines(), logging.getLogger("quorate.peer"), []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: escaped.append(context))
    log.addHandler(lines)
    level = log.level
    log.setLevel(logging.INFO)
    try:
        for peer in peers:
            await peer.transport.start()
        yield lines
    finally:
        for peer in peers:
            await peer.transport.stop()
        log.removeHandler(lines)
        log.setLevel(level)
    assert escaped == []


class RawPeer:
    """A fake member `number`, for which the test reads and writes frames directly on a socket."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        self.reader, self.writer = reader, writer
        self.handshake = Handshake(
            Role.DIALER, make_identity(number), credentials(), {1: make_member(1)}, os.urandom(32), expected=1
        )
        self._frame_reader = FrameReader(FRAME_BYTES_MAX)

    @classmethod
    async def dial(cls, address: str, number: int) -> RawPeer:
        host, _, port = address.rpartition(":")
        return cls(*await asyncio.open_connection(host, int(port), ssl=TLS.client), number)

    async def bodies(self) -> list[bytes]:
        """The frames in the next chunk; empty at the end of the stream."""
        async with asyncio.timeout(WAIT_SECONDS):
            found: list[bytes] = []
            while not found:
                chunk = await self.reader.read(65_536)
                if not chunk:
                    return []
                found = [bytes(body) for _, body in self._frame_reader.frames(chunk)]
            return found

    def write(self, body: bytes) -> None:
        self.writer.write(frame_header(len(body), time.monotonic() * 1000) + body)

    async def shake_hands(self) -> None:
        """Complete the handshake, or continue until the other side closes the connection."""
        body = self.handshake.start(channel_of(self.writer.transport))
        while body is not None:
            self.write(body)
            answers = await self.bodies()
            body = self.handshake.receive(answers[0]) if answers else None

    async def until_closed(self) -> None:
        while await self.bodies():
            pass


def peer_states(transport: TcpTransport) -> dict[int, dict[str, Any]]:
    """Return the connection state and the `PeerCounters` of each member, by number."""
    states = {}
    for number, member in transport._roster.members.items():
        connection = transport.connections.get(number)
        counters = transport._counters_by_member[number]
        states[number] = {
            "connected": connection is not None,
            "address": member.peer_address,
            "output_bytes": connection.output_bytes() if connection is not None else 0,
            "frames_out": counters.frames_out,
            "frames_in": counters.frames_in,
        }
    return states
