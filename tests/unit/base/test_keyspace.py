"""Key names and slots agree with Redis Cluster, and storage keys never collide."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name, slot_of_name, split_name, split_storage_key, storage_key
from quorate.base.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX, SLOTS
from tests.support.project.sampling import examples

bucket_names = st.text(st.characters(codec="ascii", min_codepoint=0x21, max_codepoint=0x7E), min_size=1, max_size=64)
buckets = bucket_names.map(lambda name: name.replace(":", "-").encode())
keys = st.binary(max_size=KEY_BYTES_MAX)


def slot_bit_by_bit(data: bytes) -> int:
    """CRC16/XMODEM from its definition, one bit at a time."""
    register = 0
    for byte in data:
        register ^= byte << 8
        for _ in range(8):
            register = (register << 1) ^ (0x1021 if register & 0x8000 else 0)
    return register & 0xFFFF & (SLOTS - 1)


@pytest.mark.parametrize(
    ("name", "slot"),
    [
        (b"123456789", 0x31C3),
        (b"foo", 12182),
        (b"", 0),
        (b"{user1000}.following", slot_bit_by_bit(b"user1000")),
        (b"foo{{bar}}zap", slot_bit_by_bit(b"{bar")),
        (b"foo{bar}{zap}", slot_bit_by_bit(b"bar")),
        (b"foo{}{bar}", slot_bit_by_bit(b"foo{}{bar}")),
        (b"foo{bar", slot_bit_by_bit(b"foo{bar")),
        (b"foo}bar{x}", slot_bit_by_bit(b"x")),
    ],
)
def test_key_slots_match_those_of_redis_cluster(name: bytes, slot: int) -> None:
    """The test uses the examples of the Redis Cluster specification, including those with hash tags."""
    assert slot_of_name(name) == slot


@examples(30)
@given(st.binary(max_size=64).filter(lambda data: b"{" not in data))
def test_slots_match_the_crc_definition(name: bytes) -> None:
    assert slot_of_name(name) == slot_bit_by_bit(name)


@pytest.mark.parametrize(
    ("name", "bucket", "key"),
    [
        (b"carts:alice", b"carts", b"alice"),
        (b"carts:a:b", b"carts", b"a:b"),
        (b"carts:", b"carts", b""),
        (b"c:\x00\xff", b"c", b"\x00\xff"),
        (b"{t}:k", b"{t}", b"k"),
        (b"b" * BUCKET_NAME_BYTES_MAX + b":k", b"b" * BUCKET_NAME_BYTES_MAX, b"k"),
        # A name without a valid bucket prefix is, unchanged, a key of the default bucket.
        (b"alice", b"default", b"alice"),
        (b"", b"default", b""),
        (b":", b"default", b":"),
        (b":1:alice", b"default", b":1:alice"),
        (b"a b\x00:c", b"default", b"a b\x00:c"),
        (b"a\x7f:c", b"default", b"a\x7f:c"),
        (b"b" * (BUCKET_NAME_BYTES_MAX + 1) + b":k", b"default", b"b" * (BUCKET_NAME_BYTES_MAX + 1) + b":k"),
        # The prefix `default:` is needed for a key of the default bucket that looks like `bucket:key`.
        (b"default:carts:alice", b"default", b"carts:alice"),
        (b"default:default:carts:alice", b"default", b"default:carts:alice"),
        # In all other names, `default:` is part of the key, because the key `alice` is already named `alice`.
        (b"default:alice", b"default", b"default:alice"),
        (b"default:", b"default", b"default:"),
        (b"default::1:alice", b"default", b"default::1:alice"),
        (b"default:default:alice", b"default", b"default:default:alice"),
    ],
)
def test_a_key_name_has_a_bucket_if_a_valid_bucket_name_precedes_the_first_colon(
    name: bytes, bucket: bytes, key: bytes
) -> None:
    assert split_name(name) == (bucket, key)
    assert canonical_name(bucket, key) == name


name_parts = st.sampled_from(
    [b"", b"default", b"default:", b"carts", b"a", b"1", b":", b"\x00", b"{", b"}", b"b" * 64, b"b" * 65]
)
tricky_names = st.lists(name_parts | st.binary(max_size=3), max_size=8).map(b":".join)
"""Random key names made of colons, `default`, and bucket names at their limits."""
key_names = tricky_names | st.binary(max_size=KEY_BYTES_MAX)


@examples(30)
@given(key_names)
def test_each_key_has_exactly_one_redis_name(name: bytes) -> None:
    """So a key's slot is always the one that cluster clients compute from the name that they send."""
    assert canonical_name(*split_name(name)) == name


@examples(30)
@given(st.just(b"default") | buckets, key_names)
def test_the_redis_name_of_each_key_round_trips(bucket: bytes, key: bytes) -> None:
    assert split_name(canonical_name(bucket, key)) == (bucket, key)


def test_a_key_above_the_length_limit_is_refused() -> None:
    longest = b"k" * KEY_BYTES_MAX
    assert split_name(b"carts:" + longest) == (b"carts", longest)
    for name in (longest + b"k", b"carts:k" + longest, b":1:" + longest, b"default:" + longest, b"default:" * 2**20):
        with pytest.raises(CallerError, match=f"a key has at most {KEY_BYTES_MAX} bytes; this one has"):
            split_name(name)


@examples(30)
@given(st.integers(0, SLOTS - 1), buckets, keys)
def test_a_storage_key_decodes_to_its_parts(partition: int, bucket: bytes, key: bytes) -> None:
    assert split_storage_key(storage_key(partition, bucket, key)) == (partition, bucket, key)


@examples(30)
@given(st.tuples(st.integers(0, SLOTS - 1), buckets, keys), st.tuples(st.integers(0, SLOTS - 1), buckets, keys))
def test_storage_keys_sort_by_partition_first(a: tuple[int, bytes, bytes], b: tuple[int, bytes, bytes]) -> None:
    """A partition is one contiguous range, and two different keys never share a storage key."""
    if a[0] < b[0]:
        assert storage_key(*a) < storage_key(*b)
    assert (storage_key(*a) == storage_key(*b)) == (a == b)
