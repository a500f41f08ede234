"""Converts between a key's name in RESP, its Redis Cluster slot, and its name in storage.

A RESP name is `bucket:key` if a valid bucket name precedes its first colon. Any other name, such as `alice` or
`:1:alice`, is a key of the default bucket. If a key of the default bucket looks like `bucket:key`, its name has
`default:` in front.

In storage, the id of the bucket epoch is appended to the bucket's name.

Invariants:
- Each (bucket, key) has exactly one name. Redis Cluster clients compute the slot from the name, so an alias such as
  `default:alice` for `alice` would have another slot.
- The slot is the CRC16 of the name or of its `{tag}`, modulo 16384, as in Redis Cluster. So any Redis Cluster client
  can send a request straight to a replica.
- A storage key starts with its partition, so a partition is one range that is cheap to stream, hash and drop.
"""

from binascii import crc_hqx
from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.base.byte_scans import index_of
from quorate.base.errors import CallerError
from quorate.base.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX, SLOTS

DEFAULT_BUCKET: Final = b"default"
ALL_BUCKETS: Final = b""
"""The bucket name that selects all buckets in a listing."""
TOKEN_BUCKET: Final = b"dynamodb"
"""The bucket that holds the idempotency tokens of recent DynamoDB transactions, and the ids of HTTP requests."""
BATCH_KEY_PREFIX: Final = b"\0quorate batch "
"""The prefix of internal keys that store the replies to a program batch, so that its retry does not run it twice
(`node.consistent.groups.batches`)."""
SCRIPT_ROUTING_KEY: Final = BATCH_KEY_PREFIX + b"script"
"""Chooses the leader for a script that declares no keys. It is never read or written."""
_DEFAULT_PREFIX: Final = DEFAULT_BUCKET + b":"
_SLOT_MASK: Final = SLOTS - 1
_ASCII_SPACE: Final = 0x20
_ASCII_COLON: Final = 0x3A
_OPENING_BRACE: Final = 0x7B
_ASCII_DELETE: Final = 0x7F
BUCKET_SUFFIX_BYTES: Final = 9
"""The size of the suffix that `stored_bucket` appends to a bucket's name: a zero byte, then the 8-byte epoch."""
_KEY_HASH_MASK: Final = 0xFFFF_FFFF
_crc16: Final = crc_hqx
_SINGLE_BYTES: Final = [bytes([value]) for value in range(256)]
"""Every one-byte string, by its value. A look-up in this table is faster than `int.to_bytes`."""
_hash: Final = xxh3_64_intdigest
"""An alias that saves a lookup on each call, because mypyc binds `Final` names at compile time."""


def stored_bucket(name: bytes, bucket_epoch: int) -> bytes:
    """The bucket's name in storage keys and between nodes: `name`, followed by the epoch unless that is 0."""
    return name + bucket_epoch.to_bytes(BUCKET_SUFFIX_BYTES, "big") if bucket_epoch else name


def _has_epoch_suffix(stored: bytes) -> bool:
    return len(stored) > BUCKET_SUFFIX_BYTES and stored[len(stored) - BUCKET_SUFFIX_BYTES] == 0


def bucket_name(stored: bytes) -> bytes:
    """The bucket's name as clients use it: `stored` without the suffix that `stored_bucket` adds."""
    return stored[:-BUCKET_SUFFIX_BYTES] if _has_epoch_suffix(stored) else stored


def bucket_epoch_of(stored: bytes) -> int:
    return int.from_bytes(stored[-BUCKET_SUFFIX_BYTES:], "big") if _has_epoch_suffix(stored) else 0


def bucket_prefixes(partition: int, name: bytes) -> list[bytes]:
    """Two prefixes that cover a bucket's storage keys in `partition`: one for epoch 0, and one for all later epochs."""
    return [storage_key(partition, name, b""), storage_key(partition, stored_bucket(name, 1), b"")[:-8]]


def split_name(name: bytes) -> tuple[bytes, bytes]:
    """(bucket, key) of a RESP name. Raises `CallerError` if the key is too long."""
    colon = index_of(name, _ASCII_COLON, BUCKET_NAME_BYTES_MAX + 1)
    bucket, key = name[: max(0, colon)], name[colon + 1 :]
    if not is_bucket_name(bucket) or (bucket == DEFAULT_BUCKET and not _has_bucket_prefix(key[:KEY_BYTES_MAX])):
        bucket, key = DEFAULT_BUCKET, name
    if len(key) > KEY_BYTES_MAX:
        check_key(key)
    return bucket, key


def canonical_name(bucket: bytes, key: bytes) -> bytes:
    """The RESP name of (bucket, key): the inverse of `split_name`. An epoch at the end of `bucket` is left out."""
    bucket = bucket_name(bucket)
    if bucket != DEFAULT_BUCKET:
        return bucket + b":" + key
    return _DEFAULT_PREFIX + key if b":" in key and _has_bucket_prefix(key) else key


def _has_bucket_prefix(name: bytes) -> bool:
    """True if `name` has the form `bucket:key` once any leading `default:` prefixes are skipped."""
    begin = 0
    while name.startswith(_DEFAULT_PREFIX, begin):
        begin += len(_DEFAULT_PREFIX)
    end = name.find(b":", begin)
    return end >= 0 and is_bucket_name(name[begin:end])


def hashed_part(name: bytes) -> bytes:
    """The part of a name that chooses its slot: any text between the first `{` and the next `}`, or else all of it."""
    if _OPENING_BRACE in name:
        opening = name.find(b"{")
        closing = name.find(b"}", opening + 1)
        if closing > opening + 1:
            return name[opening + 1 : closing]
    return name


def slot_of_name(name: bytes) -> int:
    """The Redis Cluster slot of a name, 0…16383."""
    return _crc16(hashed_part(name), 0) & _SLOT_MASK


def slot_of_tag(bucket: bytes, prefix: bytes) -> int | None:
    """The slot of all keys of a bucket that begin with `prefix`. None if `prefix` has no `{tag}`, so slots vary."""
    name = canonical_name(bucket, prefix)
    return slot_of_name(name) if hashed_part(name) != name else None


def check_tag(bucket: bytes, prefix: bytes) -> int:
    """Like `slot_of_tag`, but raises `CallerError` if `prefix` has no `{tag}`."""
    slot = slot_of_tag(bucket, prefix)
    if slot is None:
        shown = prefix[:32].decode("utf-8", "replace")
        raise CallerError(f"a range needs a prefix that includes a {{tag}}, such as {{alice}}; got '{shown}'")
    return slot


def storage_key(partition: int, bucket: bytes, key: bytes) -> bytes:
    """Build a storage key: partition (2 bytes, big-endian) ‖ length of bucket (1 byte) ‖ bucket ‖ key."""
    return b"%b%b%b%b%b" % (
        _SINGLE_BYTES[partition >> 8],
        _SINGLE_BYTES[partition & 255],
        _SINGLE_BYTES[len(bucket)],
        bucket,
        key,
    )


def listed_key(partition: int, bucket: bytes, key: bytes) -> bytes:
    """Return the storage key for a `key` that a listing of `bucket` has returned.

    In a listing of `ALL_BUCKETS`, `key` is a storage key without its partition prefix.
    """
    return partition.to_bytes(2, "big") + key if bucket == ALL_BUCKETS else storage_key(partition, bucket, key)


def split_listed_key(bucket: bytes, key: bytes) -> tuple[bytes, bytes]:
    """Return (bucket, key) for a `key` that a listing of `bucket` has returned. See `listed_key` for its format."""
    return split_storage_key(b"\0\0" + key)[1:] if bucket == ALL_BUCKETS else (bucket, key)


def split_storage_key(stored: bytes) -> tuple[int, bytes, bytes]:
    """(partition, bucket, key): the inverse of `storage_key`."""
    end = 3 + stored[2]
    return stored[0] << 8 | stored[1], stored[3:end], stored[end:]


def bucket_of_storage_key(stored: bytes) -> bytes:
    return stored[3 : 3 + stored[2]]


def is_storage_key(stored: bytes, partitions: int) -> bool:
    """True if `stored` is a well-formed storage key. A key in the wrong partition is harmless, and passes."""
    return len(stored) > 3 and 0 < stored[2] <= len(stored) - 3 and stored[0] << 8 | stored[1] < partitions


def key_hash(stored: bytes) -> int:
    """A hash of the storage key. Contexts carry it, so that a put with another key's context can be refused.

    The low 32 bits are a non-zero hash of the bucket's name and the key. The bits above hold the bucket's epoch.
    """
    end = 3 + stored[2] if len(stored) > 2 else 0
    if not 3 + BUCKET_SUFFIX_BYTES < end <= len(stored) or stored[end - BUCKET_SUFFIX_BYTES]:
        return _hash(stored[2:]) & _KEY_HASH_MASK or 1
    _, bucket, key = split_storage_key(stored)
    plain: int = _hash(storage_key(0, bucket_name(bucket), key)[2:]) & _KEY_HASH_MASK or 1
    return (bucket_epoch_of(bucket) & _KEY_HASH_MASK) << 32 | plain


def is_same_key(one: int, other: int) -> bool:
    """True if two results of `key_hash` name the same key, even if its bucket was deleted or replaced in between."""
    return one & _KEY_HASH_MASK == other & _KEY_HASH_MASK


def is_same_bucket_epoch(one: int, other: int) -> bool:
    """True if the bucket was not deleted or replaced between two results of `key_hash` for one key."""
    return one >> 32 == other >> 32


def prefix_end(prefix: bytes) -> bytes:
    """The smallest byte string above all storage keys that start with `prefix`."""
    stripped = prefix.rstrip(b"\xff")
    assert stripped, "a storage key starts with its partition, which is below 0x4000"
    return stripped[:-1] + bytes([stripped[-1] + 1])


def is_bucket_name(name: bytes) -> bool:
    """True if `name` has a valid length, no colon and no control character."""
    if not 1 <= len(name) <= BUCKET_NAME_BYTES_MAX:
        return False
    for at in range(len(name)):  # In compiled code, indexing is much faster than iterating or using a set.
        byte = name[at]
        if byte < _ASCII_SPACE or byte in (_ASCII_COLON, _ASCII_DELETE):
            return False
    return True


def check_bucket_name(bucket: bytes) -> None:
    if not 1 <= len(bucket) <= BUCKET_NAME_BYTES_MAX:
        raise CallerError(f"a bucket name must have 1 to {BUCKET_NAME_BYTES_MAX} bytes, but has {len(bucket)}")
    if not is_bucket_name(bucket):
        raise CallerError("a bucket name must not contain colons or control characters")


def check_key(key: bytes) -> None:
    if len(key) > KEY_BYTES_MAX:
        raise CallerError(f"a key has at most {KEY_BYTES_MAX} bytes; this one has {len(key)}")
