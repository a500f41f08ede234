"""The peer port survives bytes that no Quorate node would send.

The connection is refused or closed. No exception reaches the loop, only messages of known peers reach the handler, and
declared lengths allocate no memory.
"""

import struct
import tracemalloc
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import PeerError
from quorate.base.limits import (
    FRAME_BYTES_MAX,
    HANDSHAKE_FRAME_BYTES_MAX,
    HANDSHAKE_TIMEOUT_MS,
    KIB,
    MIB,
    PEER_PING_INTERVAL_MS,
    PEER_SILENCE_TIMEOUT_MS,
)
from quorate.dynamo.quorum.messages import Read, ReadReply, Write, WriteReply
from quorate.net.codec import encode_messages
from quorate.net.framing import FrameReader
from quorate.net.handshake import Handshake, HandshakeRefused, Role
from quorate.net.messages import PeerMessage
from tests.property.peer_endpoint import MEMBERS, Endpoint, dialing_peer, frame, mutations
from tests.support.project.sampling import examples
from tests.support.protocols.peer_cluster import credentials, make_identity

MESSAGES: list[PeerMessage] = [
    Write(1, 1000, 1, b"default:key", b"value" * 20, 0),
    WriteReply(2, 0),
    Read(3, 1000, 1, b"default:key", True),
    ReadReply(4, 0, 77, b"body"),
]

chunks = st.lists(st.binary(min_size=1, max_size=200), max_size=10)


def authenticated() -> Endpoint:
    """An endpoint that knows its peer, member 2."""
    endpoint, peer = Endpoint(), dialing_peer()
    body = peer.start()
    while body is not None:
        endpoint.receive(frame(body))
        answers = endpoint.socket.take()
        body = peer.receive(answers[0])
    assert endpoint.owner.ready == 1 and endpoint.connection.member == 2
    return endpoint


# The frame reader and the handshake, each without a connection.


@examples(40)
@given(chunks, st.sampled_from([16, HANDSHAKE_FRAME_BYTES_MAX, FRAME_BYTES_MAX]))
def test_the_frame_reader_yields_frames_or_raises_a_peer_error_for_any_bytes(
    pieces: list[bytes], limit_bytes: int
) -> None:
    reader, fed = FrameReader(limit_bytes), 0
    try:
        for piece in pieces:
            fed += len(piece)
            for sent_ms, body in reader.frames(piece):
                assert sent_ms >= 0.0 and 1 <= len(body) <= limit_bytes
            assert len(reader._partial_frame) <= min(fed, limit_bytes + 4)
    except PeerError:
        pass


@examples(40)
@given(st.one_of(st.binary(max_size=300), mutations(dialing_peer().start() or b"")), st.sampled_from(Role))
def test_a_handshake_answers_or_refuses_any_first_message(body: bytes, role: Role) -> None:
    expected = 2 if role is Role.DIALER else None
    side = Handshake(role, make_identity(1), credentials(), MEMBERS, b"m" * 32, expected)
    try:
        answer = side.receive(body)
    except HandshakeRefused as error:
        assert error.answer is None or len(error.answer) < HANDSHAKE_FRAME_BYTES_MAX
    else:
        assert answer is not None and not side.done


# The whole connection.


@examples(40)
@given(chunks, st.sampled_from(Role))
def test_random_bytes_from_an_unauthenticated_peer_do_no_harm(pieces: list[bytes], role: Role) -> None:
    endpoint = Endpoint(role)
    for piece in pieces:
        endpoint.receive(piece)
        endpoint.check()
    assert endpoint.owner.ready == 0 and endpoint.handler.events == []
    endpoint.time.advance(HANDSHAKE_TIMEOUT_MS)
    endpoint.check()
    assert endpoint.connection.ended, "a stranger is not kept for ever"


@examples(40)
@given(mutations(frame(dialing_peer().start() or b"")), st.binary(max_size=100))
def test_a_mutated_hello_from_an_unauthenticated_peer_does_no_harm(hello: bytes, rest: bytes) -> None:
    endpoint = Endpoint()
    endpoint.receive(hello)
    endpoint.receive(rest)
    endpoint.check()
    assert endpoint.owner.ready == 0 and endpoint.handler.events == []


@examples(40)
@given(st.one_of(chunks.map(b"".join), mutations(frame(encode_messages(MESSAGES)))), st.integers(1, 300))
def test_mutated_messages_from_a_known_peer_do_no_harm(data: bytes, cut: int) -> None:
    endpoint = authenticated()
    for at in range(0, len(data), cut):
        endpoint.receive(data[at : at + cut])
        endpoint.check()
    assert len(endpoint.handler.messages) <= len(data)
    assert all(number == 2 for number, _ in endpoint.handler.messages)
    if not endpoint.connection.ended:
        endpoint.time.turn()
        assert endpoint.connection.send(WriteReply(1, 0)), "the connection still works"


@examples(25)
@given(st.lists(st.sampled_from(MESSAGES), max_size=8), st.integers(1, 50))
def test_valid_messages_arrive_however_the_stream_is_split(batch: list[PeerMessage], cut: int) -> None:
    endpoint, data = authenticated(), frame(encode_messages(batch)) * 2
    for at in range(0, len(data), cut):
        endpoint.receive(data[at : at + cut])
    assert [message for _, message in endpoint.handler.messages] == batch * 2
    endpoint.check()


def test_messages_before_the_handshake_are_refused() -> None:
    endpoint = Endpoint()
    endpoint.receive(frame(encode_messages(MESSAGES)))
    endpoint.check()
    assert endpoint.connection.ended and endpoint.handler.events == []


def test_messages_may_come_in_one_chunk_with_the_last_frame_of_the_handshake() -> None:
    endpoint, peer = Endpoint(), dialing_peer()
    endpoint.receive(frame(peer.start() or b""))
    proof = peer.receive(endpoint.socket.take()[0])
    large = Write(1, 1000, 1, b"key", b"v" * 2 * HANDSHAKE_FRAME_BYTES_MAX, 0)
    endpoint.receive(frame(proof or b"") + frame(encode_messages([large])))
    assert endpoint.handler.messages == [(2, large)]


def test_frames_in_the_same_chunk_are_not_delivered_after_the_handler_closes_the_connection() -> None:
    """The handler ends the connection at the first of three frames, which the loop has read as one chunk."""
    endpoint = authenticated()
    endpoint.handler.react = lambda member, message: endpoint.connection.end(None)
    endpoint.receive(frame(encode_messages([WriteReply(1, 0)])) * 3)
    assert len(endpoint.handler.messages) == 1 and endpoint.owner.ends == [None]


@pytest.mark.parametrize("make", [Endpoint, authenticated])
@pytest.mark.parametrize("declared", [FRAME_BYTES_MAX + 1, 2**31, 2**32 - 1])
def test_a_huge_frame_length_is_refused_immediately_and_allocates_nothing(
    make: Callable[[], Endpoint], declared: int
) -> None:
    endpoint = make()
    tracemalloc.start()
    try:
        endpoint.receive(struct.pack(">I", declared))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert endpoint.connection.ended and peak < 16 * KIB
    endpoint.check()


def test_an_unauthenticated_peer_gets_only_a_small_frame_buffer() -> None:
    endpoint = Endpoint()
    tracemalloc.start()
    try:
        endpoint.receive(struct.pack(">I", HANDSHAKE_FRAME_BYTES_MAX))
        for _ in range(HANDSHAKE_FRAME_BYTES_MAX - 1):
            endpoint.receive(b"\0")
        kept = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert not endpoint.connection.ended and kept < 16 * KIB


def test_a_frame_that_declares_more_bytes_than_it_holds_allocates_nothing() -> None:
    endpoint = authenticated()
    tracemalloc.start()
    try:
        endpoint.receive(frame(b"\xdd\x7f\xff\xff\xff" + bytes(1000)))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert endpoint.connection.ended and peak < MIB


def test_a_slow_handshake_is_disconnected() -> None:
    """A slowloris sends one byte a second, which must not extend the deadline."""
    endpoint, hello = Endpoint(), frame(dialing_peer().start() or b"")
    for second in range(HANDSHAKE_TIMEOUT_MS // 1000):
        assert not endpoint.connection.ended
        endpoint.receive(hello[second : second + 1])
        endpoint.time.advance(1000)
    assert endpoint.connection.ended
    endpoint.check()


def test_the_handshake_deadline_no_longer_applies_once_a_peer_is_authenticated() -> None:
    endpoint = authenticated()
    endpoint.time.advance(10 * HANDSHAKE_TIMEOUT_MS)
    assert not endpoint.connection.ended


# Silent peers. A connection measures silence by counting its own ticks.


def test_a_silent_peer_is_pinged_and_then_disconnected() -> None:
    endpoint, ticks = authenticated(), 0
    while not endpoint.connection.ended:
        endpoint.connection.tick()
        ticks += 1
        assert ticks < 100
    assert (ticks - 1) * PEER_PING_INTERVAL_MS >= PEER_SILENCE_TIMEOUT_MS
    assert len(endpoint.socket.take()) == ticks - 1, "each tick that did not end it has sent a ping"
    assert "not even a ping" in str(endpoint.owner.ends[0])


def test_any_received_byte_resets_the_silence_timer() -> None:
    """A partial frame counts too, so a frame of several megabytes on a slow link does not time out."""
    endpoint, data = authenticated(), frame(encode_messages(MESSAGES))
    for at in range(len(data)):
        for _ in range(PEER_SILENCE_TIMEOUT_MS // PEER_PING_INTERVAL_MS):
            endpoint.connection.tick()
        endpoint.receive(data[at : at + 1])
    assert not endpoint.connection.ended and len(endpoint.handler.messages) == len(MESSAGES)


def test_a_connection_that_is_sending_needs_no_pings() -> None:
    endpoint = authenticated()
    endpoint.connection.tick()
    endpoint.socket.take()
    for _ in range(3):
        assert endpoint.connection.send(WriteReply(1, 0))
        endpoint.time.turn()
        endpoint.connection.tick()
    assert endpoint.socket.take() == [encode_messages([WriteReply(1, 0)])] * 3


def test_a_stall_of_the_local_process_does_not_disconnect_a_peer() -> None:
    """This process was stopped for an hour. One tick runs late, and then the data that had arrived is read."""
    endpoint = authenticated()
    for _ in range(5):
        endpoint.connection.tick()
        endpoint.time.advance(3_600_000)
        endpoint.connection.tick()
        endpoint.receive(frame(encode_messages([])))
    assert not endpoint.connection.ended
