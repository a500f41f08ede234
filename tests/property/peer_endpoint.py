"""One end of a connection between nodes, without a socket, and mutations of what it receives."""

import asyncio
from typing import Any

from hypothesis import strategies as st

from quorate.adapters.transport.connection import PeerConnection, PeerCounters
from quorate.base.errors import PeerError
from quorate.base.limits import FRAME_BYTES_MAX
from quorate.base.members import Member
from quorate.net.framing import FrameReader, frame_header
from quorate.net.handshake import Handshake, Role
from quorate.node.messages import CODEC
from tests.support.protocols.peer_cluster import (
    ManualTime,
    RecordingHandler,
    SeededRng,
    credentials,
    make_identity,
    make_member,
)

MEMBERS = {number: make_member(number) for number in (1, 2)}


class FakeSocket(asyncio.Transport):
    """A fake asyncio transport that records the written bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[bytes] = []
        self.closed = False
        self.buffered_bytes = 0

    def write(self, data: Any) -> None:
        assert not self.closed, "nothing is written to a closed connection"
        self.written.append(bytes(data))

    def writelines(self, parts: Any) -> None:
        self.write(b"".join(parts))

    def get_write_buffer_size(self) -> int:
        return self.buffered_bytes

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = True

    def take(self) -> list[bytes]:
        """The bodies of the frames written since the last call."""
        data, self.written = b"".join(self.written), []
        return [bytes(body) for _, body in FrameReader(FRAME_BYTES_MAX).frames(data)]


class Owner:
    """Admits every authenticated peer, and records its events."""

    def __init__(self) -> None:
        self.ready = 0
        self.ends: list[Exception | None] = []
        self.released = 0

    def connection_opened(self, connection: PeerConnection) -> bool:
        return True

    def connection_authenticated(self, connection: PeerConnection, peer: Member) -> None:
        connection.admit(peer.number, PeerCounters())

    def connection_ready(self, connection: PeerConnection) -> None:
        self.ready += 1

    def connection_ended(self, connection: PeerConnection, cause: Exception | None) -> None:
        self.ends.append(cause)

    def connection_released(self, connection: PeerConnection) -> None:
        self.released += 1


class Endpoint:
    """Member 1's end of an incoming connection, or of one that it has opened to member 2."""

    def __init__(self, role: Role = Role.ACCEPTOR) -> None:
        self.time, self.owner, self.handler, self.socket = ManualTime(), Owner(), RecordingHandler(), FakeSocket()
        dialled = MEMBERS[2] if role is Role.DIALER else None
        handshake = Handshake(
            role, make_identity(1), credentials(), MEMBERS, SeededRng().token_bytes(32), 2 if dialled else None
        )
        self.connection = PeerConnection(self.owner, handshake, self.handler, CODEC, self.time, self.time, dialled)
        self.connection.connection_made(self.socket)

    def receive(self, data: bytes) -> None:
        """Feed bytes as the event loop would: a closed connection receives none."""
        if not self.socket.closed:
            self.connection.data_received(data)

    def check(self) -> None:
        """Check that the connection ends at most once, closes its socket when it does, and fails only with
        `PeerError`."""
        assert len(self.owner.ends) <= 1
        assert self.socket.closed == self.connection.ended == bool(self.owner.ends)
        for cause in self.owner.ends:
            assert isinstance(cause, PeerError)


def frame(body: bytes, sent_ms: float = 5.0) -> bytes:
    return frame_header(len(body), sent_ms) + body


def dialing_peer() -> Handshake:
    return Handshake(Role.DIALER, make_identity(2), credentials(), MEMBERS, b"n" * 32, 1)


def mutations(valid: bytes) -> st.SearchStrategy[bytes]:
    """`valid` with bytes replaced, removed, inserted, repeated or cut off."""

    def apply(edits: list[tuple[int, int, bytes]]) -> bytes:
        data = valid
        for position, length, new in edits:
            at = position % (len(data) + 1)
            data = data[:at] + new + data[at + length :]
        return data

    edit = st.tuples(st.integers(0, len(valid)), st.integers(0, 8), st.binary(max_size=8))
    return st.lists(edit, min_size=1, max_size=4).map(apply)
