"""One connection to a peer, which converts between bytes and messages. This is on the hot path.

`send` appends to a list. `flush` runs at the end of the loop iteration, and writes the whole list as one frame.
`data_received` cuts frames, decodes them, and calls the handler directly. There is no receive queue: not reading is the
backpressure.

Invariants:
- Until the handshake is done, frames must be small, nothing is delivered, and a time limit applies.
- The handler receives messages only between `on_connected` and `on_disconnected` for their sender.
- A candidate may send one `Candidacy` per connection, because answering costs far more than asking.
- The bytes that wait to be sent stay below `PEER_OUTPUT_BYTES_MAX`.
- Invalid input raises `PeerError`, which closes the connection. Any other exception of a handler is a bug. It is
  logged, and the frame's other messages are still delivered.

Each side sends a ping when it has nothing else to send. A peer's silence is counted in this node's timer ticks instead
of in elapsed time. So a node that was itself stalled reads its buffers first, and does not mistake its own stall for a
dead peer. In a large ring, `net.heartbeats` replaces these pings.
"""

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol, cast

from msgspec.structs import replace

from quorate._platform import set_socket_option
from quorate.adapters.transport.candidate_proof import check_identity_reply, proven_key
from quorate.adapters.transport.tls import channel_of
from quorate.base.errors import PeerError
from quorate.base.limits import (
    FRAME_BYTES_MAX,
    HANDSHAKE_FRAME_BYTES_MAX,
    HANDSHAKE_TIMEOUT_MS,
    PEER_OUTPUT_BYTES_MAX,
    PEER_PING_INTERVAL_MS,
    PEER_SILENCE_TIMEOUT_MS,
)
from quorate.base.members import Member
from quorate.base.ports import Cancellable, Clock, PeerHandler, Scheduler
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.net.address import join_address, unmapped
from quorate.net.age import FrameAge
from quorate.net.codec import LARGE_BODY_BYTES, MESSAGE_BYTES_MAX, PING, Codec, encode_messages
from quorate.net.compression import COMPRESSED_MARKER, Compressor, decompress
from quorate.net.framing import BODY_BYTES_MAX, Body, FrameReader, frame_header
from quorate.net.handshake import CANDIDATE, Handshake, HandshakeRefused, RefusalCode
from quorate.net.heartbeats import SIGNALS, Pulse
from quorate.net.messages import PeerMessage

SILENCE_TICKS_MAX: Final = PEER_SILENCE_TIMEOUT_MS // PEER_PING_INTERVAL_MS
_PIECE_BYTES: Final = 128 * 1024
"""Larger frames are written in pieces of this size, because TLS would otherwise buffer a second copy of the whole
frame."""

log: Final = logging.getLogger("quorate.peer")


class PeerCounters:
    """Counts the frames sent to and received from one peer, over all connections since this node started."""

    def __init__(self) -> None:
        self.frames_in = 0
        self.frames_out = 0


class ConnectionOwner(Protocol):
    """The events that a connection reports to its transport."""

    def connection_opened(self, connection: PeerConnection) -> bool:
        """Called when the socket has opened. Returns False to drop the connection."""
        ...

    def connection_authenticated(self, connection: PeerConnection, peer: Member) -> None:
        """Called when `peer` is authenticated. The owner must call `admit` or `refuse`, now or later."""
        ...

    def connection_ready(self, connection: PeerConnection) -> None:
        """Called when messages can be sent and received."""
        ...

    def connection_signalled(self, connection: PeerConnection, body: bytes) -> None:
        """Called with a frame that is one of `SIGNALS`."""
        ...

    def connection_ended(self, connection: PeerConnection, cause: Exception | None) -> None:
        """Called exactly once, when nothing more will be sent or delivered."""
        ...

    def connection_released(self, connection: PeerConnection) -> None:
        """Called exactly once, after `connection_ended`, when the socket is closed."""
        ...


class PeerConnection:
    """Implements `asyncio.Protocol` for one peer. It does not inherit from that class, because it is compiled.

    For an outgoing connection, `dialled` is the member that was dialled. For an incoming one, `channel` identifies the
    TLS connection.
    """

    def __init__(
        self,
        owner: ConnectionOwner,
        handshake: Handshake,
        handler: PeerHandler,
        codec: Codec,
        clock: Clock,
        scheduler: Scheduler,
        dialled: Member | None = None,
        channel: bytes = b"",
    ) -> None:
        self._channel = channel  # For an incoming connection, the hash of this node's certificate. Otherwise empty.
        self.dialled = dialled  # The member that this node has dialled, or None for an incoming connection.
        self.member = 0
        """The peer's member number. 0 until it is admitted, and for a candidate."""
        self.candidate = False  # True if the peer is not a member, and asks to join.
        self.ended = False
        self.counters = PeerCounters()
        self.opened_ms = clock.monotonic_ms()
        self.received_ms = self.opened_ms
        self.pulse = Pulse()
        self.remote = "unknown address"
        self.preface: PeerMessage | None = None
        """A message that must precede the next ones (`Transport.set_preface`)."""
        self._owner = owner
        self._codec = codec
        self._handshake = handshake
        self._on_message = handler.on_message
        self._on_candidacy = handler.on_candidacy
        self._monotonic_ms = clock.monotonic_ms
        self._scheduler = scheduler
        self._transport: asyncio.Transport | None = None
        self._handshake_timer: Cancellable | None = None
        self._frame_reader = FrameReader(HANDSHAKE_FRAME_BYTES_MAX)
        self._on_frame: Callable[[float, Body], None] = self._on_handshake_frame
        self._welcome_frame: bytes | None = None
        """The last frame of the handshake, which is sent when the peer is admitted."""
        self._address_check: asyncio.Task[None] | None = None
        """The task that checks a candidate's address before it is given a member's identity."""
        self._frame_age = FrameAge()
        self._messages_to_deliver: list[PeerMessage] = []
        self._silent_ticks = 0
        self._frames_out_at_tick = 0
        self._compressor: Compressor | None = None
        self._paused = False
        """True while the socket's buffer is full."""
        self._unsent_pieces: deque[bytes | memoryview] = deque()
        """The pieces of frames that wait for room in the socket's buffer."""
        self._unsent_bytes = 0
        self._queued_messages: list[PeerMessage] = []
        self._queued_bytes = 0
        self._room_bytes = MESSAGE_BYTES_MAX
        """`send` can queue this many bytes without further checks: they fit in both the output buffer and one frame."""

    # The `asyncio.Protocol` methods, which the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        # Take the time now: uvloop creates this object before connecting, which can take seconds.
        self.opened_ms = self._monotonic_ms()
        address = transport.get_extra_info("peername")
        if isinstance(address, tuple):
            self.remote = join_address(unmapped(address[0]), address[1])
        handle = transport.get_extra_info("socket")
        if handle is not None:
            set_socket_option(handle, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not self._owner.connection_opened(self):
            self.end(None)
            return
        self._handshake_timer = self._scheduler.call_later(HANDSHAKE_TIMEOUT_MS, self._on_handshake_timeout)
        first = self._handshake.start(self._channel or channel_of(transport))
        if first is not None:
            self._write_frame(first)

    def data_received(self, data: bytes) -> None:
        self._silent_ticks = 0
        self.received_ms = self._monotonic_ms()
        try:
            for sent_ms, body in self._frame_reader.frames(data):
                self._on_frame(sent_ms, body)
        except PeerError as error:
            self._end_with_error(error)

    def eof_received(self) -> None:
        """Let the event loop close the connection."""

    def pause_writing(self) -> None:
        """Hold back further frames, because the socket's buffer is full."""
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        while self._unsent_pieces and not self._paused:
            self._write_unsent()

    def connection_lost(self, exc: Exception | None) -> None:
        self.end(exc)
        self._owner.connection_released(self)

    # The methods that `TcpTransport` calls.

    @property
    def incarnation(self) -> int:
        """A number that changes whenever the peer reopens its store. It is known after authentication."""
        return self._handshake.peer_incarnation

    @property
    def level(self) -> int:
        """The highest feature level that both sides support; 0 before the peer's hello."""
        return self._handshake.version

    @property
    def greeting(self) -> bytes:
        """The data that the peer's `PeerHandler.greet` added to the handshake. It is known after authentication."""
        return self._handshake.peer_greeting

    def admit(self, number: int, counters: PeerCounters, far: bool = False) -> None:
        """Admit the peer as member `number`. `far` means that it is in another region, so frames are compressed."""
        welcome, self._welcome_frame = self._welcome_frame, None
        if welcome is not None:
            self._write_frame(welcome)
        self._compressor = Compressor() if far else None  # The handshake itself is never compressed.
        self.member, self.counters = number, counters
        self._frames_out_at_tick = counters.frames_out
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        if number == CANDIDATE:
            self.candidate = True
            self._on_frame = self._on_candidate_frame
            return
        self._frame_reader.limit_bytes = FRAME_BYTES_MAX
        self._on_frame = self._on_messages_frame
        self._owner.connection_ready(self)

    def refuse(self, code: RefusalCode, reason: str) -> None:
        """Close the connection. If the peer dialled, tell it the reason first."""
        if self.dialled is None:
            self._end_with_error(self._handshake.refuse(code, reason))
        else:
            self._end_with_error(PeerError(f"{code}: {reason}"))

    def send(self, message: PeerMessage) -> bool:
        """Queue `message` for the next frame. Returns False if the output buffer is full."""
        weight = self._codec.weigh(message)
        queued_bytes = self._queued_bytes + weight
        if queued_bytes > self._room_bytes and not self._has_room(queued_bytes, weight):
            return False
        self._queued_bytes = queued_bytes
        queue = self._queued_messages
        if not queue:
            self._scheduler.call_last(self.flush)
        queue.append(message)
        return True

    def flush(self) -> None:
        """Send the queued messages, as one frame if they fit."""
        queue = self._queued_messages
        if not queue:
            return
        self._queued_messages = []
        self._queued_bytes = 0
        if self.preface is not None:
            queue.insert(0, self.preface)
            self.preface = None
        body = encode_messages(queue)
        if len(body) > BODY_BYTES_MAX:
            self._write_split(queue)
        else:
            self._write_frame(body)

    def tick(self) -> None:
        """Runs once per ping interval. Closes the connection if the peer has been silent too long, and sends a ping if
        this side has sent nothing."""
        if self._silent_ticks >= SILENCE_TICKS_MAX:
            self._end_with_error(PeerError(f"the peer sent nothing for {PEER_SILENCE_TIMEOUT_MS} ms, not even a ping"))
            return
        self._silent_ticks += 1
        if self.counters.frames_out == self._frames_out_at_tick:
            self._write_frame(PING)
        self._frames_out_at_tick = self.counters.frames_out

    def frame_counts(self) -> tuple[int, int]:
        return self.counters.frames_out, self.counters.frames_in

    def signal(self, body: bytes) -> None:
        """Send one of `SIGNALS`."""
        if not self.ended:
            self._write_frame(body)

    def end(self, cause: Exception | None, gracefully: bool = False) -> None:
        """Stop sending and delivering. If `gracefully`, frames that are already buffered are still sent. Idempotent."""
        if self.ended:
            return
        self.ended = True
        self._on_frame = self._on_late_frame
        self._messages_to_deliver.clear()
        self._queued_messages.clear()
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        if self._transport is not None:
            if gracefully:
                while self._unsent_pieces:
                    self._write_unsent()
                self._transport.close()
            else:
                self._transport.abort()
        self._owner.connection_ended(self, cause)

    def abort(self) -> None:
        """Close the socket, and discard what has not been sent yet."""
        if self._transport is not None:
            self._transport.abort()

    def descriptor(self) -> int:
        """The socket's file descriptor, or -1 if it has none."""
        found = None if self._transport is None else self._transport.get_extra_info("socket")
        return -1 if found is None else int(found.fileno())

    def output_bytes(self) -> int:
        """Return the number of bytes that wait to be sent."""
        return self._queued_bytes + (self._buffered_frame_bytes() if self._transport is not None else 0)

    # Receiving.

    def arriving_bytes(self) -> int:
        return self._frame_reader.arriving_bytes()

    def _on_handshake_frame(self, sent_ms: float, body: Body) -> None:
        self._frame_age.of(sent_ms, self.received_ms)
        answer = self._handshake.receive(body)
        peer = self._handshake.peer
        if peer is not None:
            self._welcome_frame = answer
            self._on_frame = self._on_early_frame
            self._owner.connection_authenticated(self, peer)
        elif answer is not None:
            self._write_frame(answer)

    def _on_early_frame(self, sent_ms: float, body: Body) -> None:
        """Reject a frame from a peer that is authenticated but not admitted yet."""
        raise PeerError("the peer sent a message before the end of the handshake")

    def _on_candidate_frame(self, _sent_ms: float, body: Body) -> None:
        for message in self._codec.decode(body):
            if type(message) is not Candidacy:
                raise PeerError(
                    f"a node that has not joined sent {type(message).__name__}, which only members may send"
                )
            if self.counters.frames_in:
                raise PeerError("a node that has not joined sent a second request on its connection")
            self.counters.frames_in = 1
            try:
                self._on_candidacy(replace(message, key=proven_key(message.key, self._channel)), self._answer_candidate)
            except Exception:
                log.exception("the candidacy of %s could not be handled; this is a bug", self.remote)

    def _answer_candidate(self, reply: CandidacyReply) -> None:
        """Send `reply` to the candidate. If it grants a member's identity, check the candidate's address first."""
        if self.ended:
            return
        if not reply.returns_as:
            self.send(reply)
        elif self._address_check is None:
            self._address_check = asyncio.get_running_loop().create_task(self._send_after_address_check(reply))

    async def _send_after_address_check(self, reply: CandidacyReply) -> None:
        reply = await check_identity_reply(reply, self.remote)
        self._address_check = None
        if not self.ended:
            self.send(reply)

    def _on_messages_frame(self, sent_ms: float, body: Body) -> None:
        age_ms = self._frame_age.of(sent_ms, self.received_ms)
        if self._frame_age.has_lost_time:
            raise PeerError("this machine's clock has stood still, so the peer would take its requests for expired")
        self.counters.frames_in += 1
        if len(body) == 1 and bytes(body) in SIGNALS:
            self._owner.connection_signalled(self, bytes(body))
            return
        if body[0] == COMPRESSED_MARKER:
            body = decompress(body)
        if len(body) < LARGE_BODY_BYTES:
            self._deliver(self._codec.decode(body), age_ms)
            return
        for message in self._codec.decode_large(body):
            if self.ended:
                return
            self._deliver([message], age_ms)

    def _deliver(self, messages: list[PeerMessage], age_ms: float) -> None:
        # `end` empties this list, so that nothing is delivered after `on_disconnected`.
        self._messages_to_deliver = messages
        on_message, member = self._on_message, self.member
        for message in messages:
            try:
                on_message(member, message, age_ms)
            except PeerError:
                raise
            except Exception:
                log.exception("a %s from member %d could not be handled; this is a bug", type(message).__name__, member)

    def _on_late_frame(self, sent_ms: float, body: Body) -> None:
        """Ignore a frame that follows the end of the connection. It was read from the socket together with the frame
        that ended it."""

    # Sending.

    def _write_frame(self, body: bytes) -> None:
        assert self._transport is not None
        if self._compressor is not None:
            body = self._compressor.shrink(body)
        size = len(body)
        header = frame_header(size, self._monotonic_ms())
        if size <= _PIECE_BYTES and not self._paused:
            self._transport.write(header + body)
        else:
            self._buffer_unsent(header, body)
        self._room_bytes = min(PEER_OUTPUT_BYTES_MAX - self._buffered_frame_bytes(), MESSAGE_BYTES_MAX)
        self.counters.frames_out += 1

    def _buffer_unsent(self, header: bytes, body: bytes) -> None:
        """Queue a frame in pieces behind those that are waiting, and write as many as the socket takes."""
        view = memoryview(body)
        self._unsent_pieces.append(header)
        self._unsent_pieces.extend([view[at : at + _PIECE_BYTES] for at in range(0, len(body), _PIECE_BYTES)])
        self._unsent_bytes += len(header) + len(body)
        while self._unsent_pieces and not self._paused:
            self._write_unsent()

    def _write_unsent(self) -> None:
        assert self._transport is not None
        piece = self._unsent_pieces.popleft()
        self._unsent_bytes -= len(piece)
        self._transport.write(piece)

    def _buffered_frame_bytes(self) -> int:
        """Return the size of the encoded frames that still wait in buffers to be sent."""
        assert self._transport is not None
        return self._unsent_bytes + self._transport.get_write_buffer_size()

    def _write_split(self, messages: list[PeerMessage]) -> None:
        """Send `messages`, which do not fit in one frame, as several."""
        if len(messages) == 1:
            log.error(
                "a %s for member %d is too large to send, and was dropped", type(messages[0]).__name__, self.member
            )
            return
        middle = len(messages) // 2
        for part in (messages[:middle], messages[middle:]):
            body = encode_messages(part)
            if len(body) > BODY_BYTES_MAX:
                self._write_split(part)
            else:
                self._write_frame(body)

    def _has_room(self, queued_bytes: int, weight: int) -> bool:
        """True if a message of `weight` bytes fits in a frame, and the output buffer has room for `queued_bytes`."""
        assert self._transport is not None
        if weight > MESSAGE_BYTES_MAX:
            log.error("a message of %d bytes for member %d is too large to send, and was dropped", weight, self.member)
        elif queued_bytes + self._buffered_frame_bytes() <= PEER_OUTPUT_BYTES_MAX:
            return True
        return False

    # Ending.

    def _on_handshake_timeout(self) -> None:
        self._end_with_error(PeerError(f"the handshake took longer than {HANDSHAKE_TIMEOUT_MS} ms"))

    def _end_with_error(self, error: PeerError) -> None:
        answer = error.answer if isinstance(error, HandshakeRefused) else None
        if answer is not None and not self.ended:
            self._write_frame(answer)
        self.end(error, gracefully=answer is not None)
