"""The envelope's checksum detects any change of a stored record."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import DamagedRecord
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import EMPTY_CONTEXT, VALUE, encode_record
from quorate.storage.envelope import HEADER_BYTES, digest_of, pack, unpack
from quorate.values.versions.algebra import update
from tests.support.project.sampling import examples

KEY = b"\x01\x02\x07defaultalice"
ACTOR = make_actor(2, 23_000_000_000_000)
RECORD_BODY = encode_record(update(None, EMPTY_CONTEXT, ACTOR, 1_750_000_000_000 << 16, b'{"milk":1}', "", VALUE, 0, 0))

keys = st.binary(min_size=1, max_size=40)
epoch_markers = st.just(0) | st.integers(0, (1 << 64) - 1)
record_bodies = st.binary(min_size=1, max_size=400)


@examples(30)
@given(keys, epoch_markers, record_bodies)
def test_a_packed_record_unpacks_unchanged(key: bytes, marker: int, body: bytes) -> None:
    assert unpack(key, pack(digest_of(key, body), marker, body)) == (digest_of(key, body), marker, body)


@examples(30)
@given(keys, epoch_markers, epoch_markers, record_bodies)
def test_a_records_digest_does_not_depend_on_its_epoch_marker(key: bytes, one: int, other: int, body: bytes) -> None:
    assert (
        unpack(key, pack(digest_of(key, body), one, body))[0] == unpack(key, pack(digest_of(key, body), other, body))[0]
    )


def test_equal_bodies_under_different_keys_have_different_digests() -> None:
    assert digest_of(b"a", RECORD_BODY) != digest_of(b"b", RECORD_BODY)


def test_the_record_layout_on_disk_is_unchanged() -> None:
    """Data directories outlive versions: a change here needs a new format byte and a reader for the old one."""
    stored = pack(digest_of(b"key", b"body"), make_actor(1, 5), b"body")
    assert stored.hex() == "01ba9193886060229f0001000000000005626f6479"
    assert len(stored) == HEADER_BYTES + len(b"body")


@pytest.mark.parametrize("marker", [0, ACTOR])
def test_every_flipped_bit_in_a_record_is_detected(marker: int) -> None:
    stored = pack(digest_of(KEY, RECORD_BODY), marker, RECORD_BODY)
    for bit in range(len(stored) * 8):
        changed = bytearray(stored)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(DamagedRecord):
            unpack(KEY, bytes(changed))


@pytest.mark.parametrize("marker", [0, ACTOR])
def test_every_truncation_of_a_record_is_detected(marker: int) -> None:
    stored = pack(digest_of(KEY, RECORD_BODY), marker, RECORD_BODY)
    for length in range(len(stored)):
        with pytest.raises(DamagedRecord):
            unpack(KEY, stored[:length])


def test_every_pair_of_bit_flips_in_marker_and_checksum_is_detected() -> None:
    """The checksum depends on the marker. A flipped bit in one must never cancel out a flipped bit in the other."""
    stored = pack(digest_of(KEY, b"body"), ACTOR, b"body")
    for one in range(8, 72):
        for other in range(72, 136):
            changed = bytearray(stored)
            changed[one // 8] ^= 1 << one % 8
            changed[other // 8] ^= 1 << other % 8
            with pytest.raises(DamagedRecord):
                unpack(KEY, bytes(changed))


@examples(30)
@given(keys, epoch_markers, record_bodies, st.data())
def test_arbitrary_damage_to_a_record_is_detected(key: bytes, marker: int, body: bytes, data: st.DataObject) -> None:
    stored = pack(digest_of(key, body), marker, body)
    start = data.draw(st.integers(0, len(stored) - 1))
    noise = data.draw(st.binary(max_size=len(stored) - start + 4))
    changed = stored[:start] + noise + stored[start + len(noise) :]
    if changed != stored:
        with pytest.raises(DamagedRecord):
            unpack(key, changed)


@examples(30)
@given(keys, keys, epoch_markers, record_bodies)
def test_a_record_stored_under_the_wrong_key_is_detected(key: bytes, other: bytes, marker: int, body: bytes) -> None:
    if key != other:
        with pytest.raises(DamagedRecord):
            unpack(other, pack(digest_of(key, body), marker, body))


def test_the_error_for_a_damaged_record_names_the_key_the_cause_and_the_next_step() -> None:
    with pytest.raises(DamagedRecord, match=r"alice.*too short.*repair"):
        unpack(KEY, b"")
    with pytest.raises(DamagedRecord, match="format is 9"):
        unpack(KEY, b"\x09" + pack(digest_of(KEY, RECORD_BODY), 0, RECORD_BODY)[1:])
