"""The compression of frames between regions."""

import random
import zlib

import pytest

from quorate.base.errors import PeerError
from quorate.dynamo.gossip.messages import Probe
from quorate.net.codec import encode_messages
from quorate.net.compression import COMPRESSED_MARKER, Compressor, decompress
from quorate.net.framing import BODY_BYTES_MAX
from quorate.node.messages import CODEC


def test_compressible_frames_are_compressed_and_restored() -> None:
    body = encode_messages([Probe(number) for number in range(1_000)])
    small = Compressor().shrink(body)
    assert small[0] == COMPRESSED_MARKER and len(small) < len(body) / 2
    assert decompress(small) == body
    assert decompress(memoryview(small)) == body


def test_a_plain_message_list_is_never_mistaken_for_a_compressed_frame() -> None:
    for count in (0, 1, 15, 16, 70_000):
        assert encode_messages([Probe(1)] * count)[0] != COMPRESSED_MARKER
    with pytest.raises(PeerError):
        CODEC.decode(bytes([COMPRESSED_MARKER]))


def test_small_and_random_bodies_are_sent_uncompressed() -> None:
    compressor, noise = Compressor(), random.Random(1).randbytes(10_000)
    assert compressor.shrink(b"a" * 100) == b"a" * 100
    assert compressor.shrink(noise) == noise
    assert compressor.shrink(b"a" * 1_000) == b"a" * 1_000, "a few after it are not even tried"
    assert len([1 for _ in range(40) if len(compressor.shrink(b"a" * 1_000)) < 1_000]) == 10


@pytest.mark.parametrize("cut", [1, 5, -1])
def test_a_damaged_frame_closes_the_senders_connection(cut: int) -> None:
    with pytest.raises(PeerError):
        decompress(zlib.compress(b"a" * 1_000, 1)[:cut])


@pytest.mark.slow
def test_a_frame_that_would_be_too_large_is_not_expanded() -> None:
    with pytest.raises(PeerError, match="too large"):
        decompress(zlib.compress(bytes(BODY_BYTES_MAX + 1), 1))
