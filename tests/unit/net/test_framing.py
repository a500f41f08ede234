"""Frames, their age, and the messages inside them, without sockets."""

import math
import struct
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError, PeerError
from quorate.base.failure import Failure
from quorate.base.limits import FRAME_BYTES_MAX, KEY_BYTES_MAX, KIB, MIB, SLOTS
from quorate.dynamo.gossip import messages as gossip_messages
from quorate.dynamo.quorum.messages import ForwardReply, Read, ReadReply, Write, WriteReply
from quorate.net.address import join_address, split_address
from quorate.net.age import CLOCK_DRIFT_RATE, FrameAge
from quorate.net.codec import PING, Codec, encode_messages
from quorate.net.framing import HEADER_BYTES, FrameReader, frame_header
from quorate.net.messages import LIGHT_BYTES, PeerMessage
from quorate.node.admin.reports.messages import StatusReply
from quorate.node.messages import CODEC
from quorate.node.queries.listing.messages import ScannedKey, ScannedPartition, ScanReply
from tests.support.project.sampling import examples


def encode_frame(body: bytes, sent_ms: float = 1.0) -> bytes:
    return frame_header(len(body), sent_ms) + body


def read_all(reader: FrameReader, chunk: bytes) -> list[tuple[float, bytes]]:
    return [(sent_ms, bytes(body)) for sent_ms, body in reader.frames(chunk)]


# Framing.


def test_a_frame_consists_of_length_time_and_body() -> None:
    assert encode_frame(b"abc", 1.5) == b"\x00\x00\x00\x0b" + struct.pack(">d", 1.5) + b"abc"
    assert read_all(FrameReader(100), encode_frame(b"abc", 1.5)) == [(1.5, b"abc")]


@examples(25)
@given(
    st.lists(st.integers(1, 40) | st.sampled_from([8180, 8190, 20_000]), max_size=6),
    st.lists(st.sampled_from([1, 3, 11, 12, 13, 64]), min_size=1, max_size=9),
    st.integers(20, 300),
)
def test_frames_are_parsed_the_same_however_the_stream_is_split(sizes: list[int], cuts: list[int], factor: int) -> None:
    bodies = [bytes([index + 1]) * size for index, size in enumerate(sizes)]
    stream = b"".join(encode_frame(body, float(index)) for index, body in enumerate(bodies))
    ends = _frame_end_offsets(bodies)
    reader, got, at, turn = FrameReader(MIB), [], 0, 0
    while at < len(stream):
        # Split the stream into short pieces near the beginning of each frame, and long pieces elsewhere.
        near = min((abs(at - end) for end in [0, *ends]), default=0) < 40
        size = cuts[turn % len(cuts)] * (1 if near else factor)
        got += read_all(reader, stream[at : at + size])
        at, turn = min(at + size, len(stream)), turn + 1
        assert len(got) == sum(1 for end in ends if end <= at), "a frame is delivered as soon as it is complete"
    assert got == [(float(index), body) for index, body in enumerate(bodies)]
    assert len(reader._partial_frame) == 0


def _frame_end_offsets(bodies: list[bytes]) -> list[int]:
    ends, at = [], 0
    for body in bodies:
        at += HEADER_BYTES + len(body)
        ends.append(at)
    return ends


@pytest.mark.parametrize("length", [0, 8, 101, 4096, 2**31, 2**32 - 1])
def test_an_invalid_frame_length_is_refused_as_soon_as_it_is_read(length: int) -> None:
    """The length is checked before any of the bytes that it announces have arrived."""
    reader = FrameReader(100)
    assert read_all(reader, length.to_bytes(4, "big")[:3]) == []
    with pytest.raises(PeerError, match=f"declares {length} bytes"):
        read_all(reader, length.to_bytes(4, "big")[3:])


def test_the_frame_size_limit_counts_the_bytes_after_the_length_field() -> None:
    assert read_all(FrameReader(100), encode_frame(b"x" * 92)) == [(1.0, b"x" * 92)]
    with pytest.raises(PeerError, match="declares 101 bytes"):
        read_all(FrameReader(100), encode_frame(b"x" * 93))


@pytest.mark.parametrize("sent_ms", [math.nan, math.inf, -math.inf, -1.0, 1e300])
def test_an_impossible_send_time_is_refused(sent_ms: float) -> None:
    with pytest.raises(PeerError, match="invalid send time"):
        read_all(FrameReader(100), encode_frame(b"abc", sent_ms))


def test_the_frame_size_limit_may_rise_between_two_frames_of_one_chunk() -> None:
    reader, got = FrameReader(20), []
    for _, body in reader.frames(encode_frame(b"hello") + encode_frame(b"x" * 1000)):
        got.append(len(body))
        reader.limit_bytes = 2000
    assert got == [5, 1000]


def test_frames_before_a_bad_one_are_delivered() -> None:
    got = []
    with pytest.raises(PeerError):
        for _, body in FrameReader(100).frames(encode_frame(b"good") + b"\xff" * 20):
            got.append(bytes(body))
    assert got == [b"good"]


def test_holding_on_to_a_frame_body_does_not_block_the_stream() -> None:
    """A logged traceback may keep a view of a buffer alive; the buffer must not be resized then."""
    reader, kept = FrameReader(MIB), []
    stream = encode_frame(b"a" * 20_000) + encode_frame(b"b" * 20_000) + encode_frame(b"c" * 20_000)
    for at in range(0, len(stream), 15_000):
        kept += [body for _, body in reader.frames(stream[at : at + 15_000])]
    assert [bytes(body[:1]) for body in kept] == [b"a", b"b", b"c"]


@pytest.mark.extended
def test_a_frame_that_arrives_byte_by_byte_is_buffered_once() -> None:
    body = b"x" * (8 * KIB)
    stream = encode_frame(body)
    reader = FrameReader(MIB)
    tracemalloc.start()
    try:
        for at in range(len(stream) - 1):
            assert read_all(reader, stream[at : at + 1]) == []
        held, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < 2 * len(stream) and peak < 3 * len(stream)
    assert read_all(reader, stream[-1:]) == [(1.0, body)]


def test_a_large_frame_is_not_copied_repeatedly_while_it_arrives() -> None:
    body = bytes(8 * MIB)
    stream, reader = encode_frame(body), FrameReader(FRAME_BYTES_MAX)
    tracemalloc.start()
    try:
        frames = 0
        for at in range(0, len(stream), 64 * KIB):
            for _, got in reader.frames(stream[at : at + 64 * KIB]):
                frames += 1
                assert isinstance(got, memoryview) and len(got) == len(body)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert frames == 1 and peak < 20 * MIB
    assert len(reader._partial_frame) == 0


# Age.


def test_frame_age_is_the_delay_beyond_that_of_the_fastest_frame() -> None:
    age = FrameAge()
    assert age.of(100.0, 5100.0) == 0.0
    assert age.of(200.0, 5230.0) == pytest.approx(30.0, abs=0.2)
    assert age.of(300.0, 5295.0) == 0.0  # The fastest frame so far lowers the clock offset to 4995.
    assert age.of(400.0, 5400.0) == pytest.approx(5.0, abs=0.2)


def test_clock_drift_does_not_increase_the_computed_frame_age() -> None:
    """The sender's clock loses 200 ppm; after a day that would be 17 seconds."""
    age = FrameAge()
    ages = [age.of(second * 1000 * (1 - 200e-6), second * 1000 + 1.0) for second in range(0, 86_400, 60)]
    assert max(ages) < 0.1 and not age.has_lost_time


@pytest.mark.parametrize("interval_ms", [1, 100, 1_000])
@pytest.mark.parametrize(("suspended_ms", "is_noticed"), [(0, False), (100, False), (400, True), (2_000, True)])
def test_a_node_notices_that_its_clock_stood_still(interval_ms: int, suspended_ms: int, is_noticed: bool) -> None:
    age, seen = FrameAge(), []
    for sent_ms in range(0, 8_000, interval_ms):
        age.of(sent_ms, sent_ms - min(suspended_ms, max(0, sent_ms - 3_000)))
        seen.append(age.has_lost_time)
    assert any(seen) == is_noticed


def test_drift_during_a_long_silence_does_not_count_as_lost_time() -> None:
    age = FrameAge()
    for sent_ms in (0, 1_000, 2_000, 86_400_000):
        age.of(sent_ms, sent_ms * (1 - 200e-6))
        assert not age.has_lost_time


def test_neither_a_slow_start_nor_the_end_of_a_long_queue_counts_as_lost_time() -> None:
    age = FrameAge()
    for second, delay_ms in enumerate([900, 1_200, 600, 1, 1, *[2_000] * 600, 1_000, 1, 1]):
        age.of(2_000 * second, 2_000 * second + delay_ms)
        assert not age.has_lost_time


@examples(25)
@given(st.lists(st.tuples(st.floats(0, 1000), st.floats(0, 5000)), min_size=1, max_size=30))
def test_the_computed_frame_age_matches_a_reference_model(steps: list[tuple[float, float]]) -> None:
    """The model takes the minimum of all clock differences so far, each increased by the drift since it was seen."""
    age, now_ms, seen = FrameAge(), 0.0, []
    for pause_ms, sent_ms in steps:
        now_ms += pause_ms
        seen.append((now_ms, now_ms - sent_ms))
        smallest_ms = min(difference + (now_ms - at) * CLOCK_DRIFT_RATE for at, difference in seen)
        got = age.of(sent_ms, now_ms)
        assert got >= 0.0
        assert got == pytest.approx(now_ms - sent_ms - smallest_ms, abs=1e-6)


# Messages.

large_integers = st.integers(0, 2**63 - 1)
small_integers = st.integers(0, 60_000)
storage_keys = st.binary(min_size=3, max_size=KEY_BYTES_MAX)
peer_messages = st.one_of(
    st.builds(
        Write, large_integers, small_integers, large_integers, storage_keys, st.binary(max_size=5000), small_integers
    ),
    st.builds(WriteReply, large_integers, small_integers),
    st.builds(Read, large_integers, small_integers, large_integers, storage_keys, st.booleans()),
    st.builds(ReadReply, large_integers, small_integers, large_integers, st.binary(max_size=5000)),
    st.builds(ForwardReply, small_integers, st.builds(Failure, st.sampled_from(["caller", "unknown"]), st.text())),
    st.builds(StatusReply, small_integers, st.binary(max_size=5000)),
    st.builds(
        ScanReply,
        large_integers,
        small_integers,
        st.lists(
            st.builds(
                ScannedPartition,
                st.integers(0, SLOTS - 1),
                st.lists(
                    st.builds(ScannedKey, st.binary(min_size=1, max_size=9), large_integers, st.booleans()), max_size=9
                ),
                st.booleans(),
            ),
            max_size=3,
        ),
    ),
)


@examples(25)
@given(st.lists(peer_messages, max_size=5))
def test_messages_round_trip_through_the_wire_format(batch: list[PeerMessage]) -> None:
    body = encode_messages(batch)
    assert CODEC.decode(body) == batch
    assert CODEC.decode(memoryview(body)) == batch


@examples(25)
@given(peer_messages)
def test_a_message_is_never_larger_than_its_estimate(message: PeerMessage) -> None:
    size = len(encode_messages([message]))
    assert size <= CODEC.weigh(message) <= size + LIGHT_BYTES


def test_a_ping_is_encoded_as_an_empty_message_list() -> None:
    assert CODEC.decode(PING) == []


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc0",  # nil
        b"\x90\x90",  # two values
        b"\xdd\xff\xff\xff\xff",  # a list of four thousand million
        b"\x91\x93\x63\x01\x01",  # no message has tag 99
        b"\x91\x93\x02\xcb" + bytes(8) + b"\x01",  # an id that is a float
        b"\x91\x93\x02\x01",  # cut short
        b"\x91\x97\x01\x01\x02\x03\xc6\xff\xff\xff\xff",  # a key of four gigabytes
        b"\x91\x93\x07\x01\x95\x03\xa2\xff\xfe\xa1a\x90\x00",  # text that is not UTF-8
        b"\x91\x9a\x02\x01\x00" + b"\x91" * 100_000,  # deeply nested, in a field of a later version
    ],
)
def test_malformed_frames_raise_a_peer_error_and_allocate_nothing(body: bytes) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(PeerError, match="without valid messages"):
            CODEC.decode(body)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 64 * KIB


# Addresses.


@pytest.mark.parametrize(
    ("text", "parts"),
    [("127.0.0.1:7601", ("127.0.0.1", 7601)), ("[::1]:1", ("::1", 1)), ("node.example:65535", ("node.example", 65535))],
)
def test_an_address_is_parsed_into_host_and_port(text: str, parts: tuple[str, int]) -> None:
    assert split_address(text) == parts
    assert join_address(*parts) == text


@pytest.mark.parametrize(
    "text", ["", "host", "host:", ":7601", "::1:7601", "host:65536", "host:-1", "host:0", "host:٣", "h:1x"]
)
def test_an_invalid_address_raises_a_caller_error(text: str) -> None:
    with pytest.raises(CallerError):
        split_address(text)


def test_a_codec_refuses_the_messages_of_modules_that_it_was_not_given() -> None:
    codec = Codec(gossip_messages)
    assert codec.decode(encode_messages([gossip_messages.Probe(7)])) == [gossip_messages.Probe(7)]
    with pytest.raises(PeerError):
        codec.decode(encode_messages([WriteReply(7, 0)]))


def test_the_size_of_a_frame_is_known_while_it_arrives() -> None:
    reader, frame = FrameReader(MIB), frame_header(100, 0.0) + bytes(100)
    sizes = []
    for chunk in (frame[:3], frame[3:50], frame[50:]):
        list(reader.frames(chunk))
        sizes.append(reader.arriving_bytes())
    assert sizes == [0, len(frame) - 4, 0]
