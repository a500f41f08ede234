"""The peer protocol for a candidate, a node that is not a member yet. Each connection carries one request.

The candidate connects, proves that it has the cluster secret, sends one `Candidacy`, reads the answer and closes. So no
connection needs to be kept alive. Candidates that are about to found a cluster also listen, and answer each other in
the same way.
"""

import asyncio
import ssl
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from secrets import token_bytes
from typing import NamedTuple

from msgspec.structs import replace

from quorate.adapters.transport.candidate_proof import proof_of
from quorate.adapters.transport.listener import TlsListener
from quorate.adapters.transport.tls import PeerTls, channel_of, connect
from quorate.base.errors import PeerError
from quorate.base.feature_level import FIRST_LEVEL
from quorate.base.limits import (
    CANDIDACY_TIMEOUT_MS,
    CLUSTER_ASK_TIMEOUT_MS,
    FRAME_BYTES_MAX,
    HANDSHAKE_FRAME_BYTES_MAX,
    KIB,
    PEER_CONNECTIONS_MAX,
)
from quorate.metadata import messages
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.net.address import split_address
from quorate.net.codec import Codec, encode_messages
from quorate.net.framing import FrameReader, frame_header
from quorate.net.handshake import CANDIDATE, NONCE_BYTES, Credentials, Handshake, HandshakeRefused, Identity, Role

_READ_CHUNK_BYTES = 256 * KIB
_CODEC = Codec(messages)


class Answer(NamedTuple):
    name: str
    cluster_id: str
    """The node's cluster, or "" if it is a candidate itself."""
    reply: CandidacyReply | Candidacy


async def ask(address: str, candidacy: Candidacy, secret: bytes, cluster_id: str, tls: PeerTls) -> Answer:
    """Send `candidacy` to the node at `address`, and return its answer. The private key in `candidacy` is not sent: a
    signature made with it takes its place.

    `cluster_id` is the cluster to join, or "" if unknown. Raises `HandshakeRefused` if either side refuses the other,
    `PeerError` if the peer is not a node, and `OSError` on a network error or after `CANDIDACY_TIMEOUT_MS`.
    """
    # Offer the lowest feature level, so that even a node of an old release answers. This node can then refuse it, with
    # advice on upgrading.
    identity = Identity(cluster_id, CANDIDATE, candidacy.id, candidacy.name, wire_version_min=FIRST_LEVEL)
    handshake = Handshake(Role.DIALER, identity, Credentials((secret,)), {}, token_bytes(NONCE_BYTES))
    async with asyncio.timeout(CANDIDACY_TIMEOUT_MS / 1000), _open_connection(address, tls) as link:
        body = handshake.start(link.channel)
        while body is not None:
            link.write(body)
            body = handshake.receive(await link.read_frame())
        peer = handshake.peer
        assert peer is not None
        link.allow_full_frames()
        founds = peer.number == CANDIDATE
        proof = proof_of(candidacy.key, link.channel) if candidacy.key and not founds else ""
        sent = replace(candidacy, settings={}) if founds else replace(candidacy, peers=[])
        link.write(encode_messages([replace(sent, key=proof)]))
        while True:
            for message in _CODEC.decode(await link.read_frame()):
                if isinstance(message, Candidacy if founds else CandidacyReply):
                    return Answer(peer.name, "" if founds else handshake.peer_cluster_id, message)


@asynccontextmanager
async def answer_candidates(
    address: str, candidacy: Candidacy, secret: bytes, on_asked: Callable[[Candidacy], None], tls: PeerTls
) -> AsyncIterator[None]:
    """Listen at `address`, and answer other candidates with `candidacy`. `on_asked` receives each one's request.

    Raises `OSError` if the address cannot be bound.
    """
    answers: dict[asyncio.Task[None], None] = {}
    candidacy = replace(candidacy, key="")

    async def converse(link: _FramedConnection) -> None:
        identity = Identity("", CANDIDATE, candidacy.id, candidacy.name, wall_ms=int(time.time() * 1000))
        handshake = Handshake(Role.ACCEPTOR, identity, Credentials((secret,)), {}, token_bytes(NONCE_BYTES))
        handshake.start(tls.channel)
        while not handshake.done:
            link.write(handshake.receive(await link.read_frame()) or b"")
        link.allow_full_frames()
        for message in _CODEC.decode(await link.read_frame()):
            if isinstance(message, Candidacy):
                on_asked(message)
                link.write(encode_messages([candidacy]))

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        link = _FramedConnection(reader, writer)
        try:
            async with asyncio.timeout(CANDIDACY_TIMEOUT_MS / 1000):
                await converse(link)
        except HandshakeRefused as refusal:
            if refusal.answer is not None:
                link.write(refusal.answer)
        except OSError, PeerError:
            pass  # The other candidate will ask again.
        finally:
            writer.close()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(answers) >= PEER_CONNECTIONS_MAX:
            writer.close()
            return
        task = asyncio.create_task(answer(reader, writer))
        answers[task] = None
        task.add_done_callback(answers.pop)

    listener = TlsListener(tls, lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(), accept))
    await listener.start(*split_address(address))
    try:
        yield
    finally:
        await listener.close()
        for task in answers:
            task.cancel()
        await asyncio.gather(*answers, return_exceptions=True)


class Hello(NamedTuple):
    """The information that a node sends about itself before authentication."""

    cluster_id: str
    """The node's cluster, or "" if it is not a member yet."""
    wall_ms: int
    level: int
    """The feature level of the node's ring, if it is a member."""


async def fetch_cluster_id(address: str, node_id: str, secrets: tuple[bytes, ...], tls: PeerTls) -> tuple[str, bool]:
    """Return the cluster id that the member at `address` reports, and whether it has proved one of `secrets`.

    Raises `PeerError` if there is no member, and `OSError` on a network error or timeout.
    """
    identity = Identity("", CANDIDATE, node_id, "a member that starts")
    handshake = Handshake(Role.DIALER, identity, Credentials(secrets), {}, token_bytes(NONCE_BYTES))
    async with asyncio.timeout(CLUSTER_ASK_TIMEOUT_MS / 1000), _open_connection(address, tls) as link:
        link.write(handshake.start(link.channel) or b"")
        proof = handshake.receive(await link.read_frame())
        if not handshake.peer_cluster_id:
            raise PeerError("that node has not joined a cluster yet. Name the peer address of a member")
        try:
            link.write(proof or b"")
            handshake.receive(await link.read_frame())
        except HandshakeRefused as refusal:
            return handshake.peer_cluster_id, refusal.proven
        except OSError:
            return handshake.peer_cluster_id, False
        return handshake.peer_cluster_id, handshake.done


async def fetch_hello(address: str, node_id: str, tls: PeerTls) -> Hello:
    """Return the first handshake message of the node at `address`, whatever its feature level. Neither side
    authenticates.

    Raises `PeerError` if no other node answers there, and `OSError` on a network error or after
    `CLUSTER_ASK_TIMEOUT_MS`.
    """
    identity = Identity(
        "", CANDIDATE, node_id, "a member that starts", wire_version_min=FIRST_LEVEL, admits_lower_levels=True
    )
    handshake = Handshake(Role.DIALER, identity, _PLACEHOLDER_CREDENTIALS, {}, token_bytes(NONCE_BYTES))
    async with asyncio.timeout(CLUSTER_ASK_TIMEOUT_MS / 1000), _open_connection(address, tls) as link:
        link.write(handshake.start() or b"")
        handshake.receive(await link.read_frame())
        return Hello(handshake.peer_cluster_id, handshake.peer_wall_ms, handshake.peer_level)


_PLACEHOLDER_CREDENTIALS = Credentials((b"no secret",))


class _FramedConnection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.channel = channel_of(writer.transport)
        self._reader = reader
        self._writer = writer
        self._frame_reader = FrameReader(HANDSHAKE_FRAME_BYTES_MAX)
        self._received_frames: list[bytes] = []

    def write(self, body: bytes) -> None:
        self._writer.write(frame_header(len(body), time.monotonic() * 1000) + body)

    def allow_full_frames(self) -> None:
        """Allow frames of full size, once the peer is authenticated."""
        self._frame_reader.limit_bytes = FRAME_BYTES_MAX

    async def read_frame(self) -> bytes:
        while not self._received_frames:
            chunk = await self._reader.read(_READ_CHUNK_BYTES)
            if not chunk:
                raise ConnectionResetError("the member closed the connection")
            self._received_frames.extend(bytes(body) for _, body in self._frame_reader.frames(chunk))
        return self._received_frames.pop(0)


@asynccontextmanager
async def _open_connection(address: str, tls: PeerTls) -> AsyncIterator[_FramedConnection]:
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    try:
        transport = await connect(tls, lambda: protocol, *split_address(address))
    except ssl.SSLError as error:
        raise PeerError(
            f"the TLS handshake failed: {error.reason or error}. Check that the address is a Quorate node's peer port"
        ) from None
    writer = asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())
    try:
        yield _FramedConnection(reader, writer)
    finally:
        writer.close()
