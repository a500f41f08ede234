"""The stored form of a hint: a whole record that waits for a replica which could not be reached.

A hint is stored under replica ‖ storage key, so the hints for one replica form one range. Later writes to the key are
merged into the same hint, so the hints grow with the data and not with the traffic.
"""

import msgspec
import xxhash

from quorate.base.errors import DamagedRecord
from quorate.base.ranges import Hash, Small
from quorate.dynamo.versions.record import Record, decode_record

_CHECKSUM_BYTES = 8


class Hint(msgspec.Struct, array_like=True, frozen=True, gc=False):
    flags: Small
    """The flags of the write that created the hint. They are not used: delivery takes the bucket's current flags."""
    actor: Hash
    """If this node coordinated the write, its id in the record's version vector (`dynamo.versions.actor`). Otherwise
    0."""
    body: bytes
    """The encoded record."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Hint)


def hint_key(replica: int, key: bytes) -> bytes:
    """The key under which a hint is stored: the replica's number (2 bytes, big-endian), then the storage key."""
    return replica.to_bytes(2, "big") + key


def split_hint_key(stored_key: bytes) -> tuple[int, bytes]:
    return int.from_bytes(stored_key[:2], "big"), stored_key[2:]


def pack_hint(stored_key: bytes, hint: Hint) -> bytes:
    body = _encoder.encode(hint)
    return xxhash.xxh3_64_digest(body, xxhash.xxh3_64_intdigest(stored_key)) + body


def unpack_hint(stored_key: bytes, stored: bytes) -> Hint:
    """Decode a stored hint. Raises `DamagedRecord` if it does not match its checksum."""
    body = stored[_CHECKSUM_BYTES:]
    if xxhash.xxh3_64_digest(body, xxhash.xxh3_64_intdigest(stored_key)) != stored[:_CHECKSUM_BYTES]:
        raise DamagedRecord(f"the hint under {stored_key!r} does not match its checksum; it counts as lost")
    try:
        return _decoder.decode(body)
    except msgspec.DecodeError as error:
        raise DamagedRecord(f"the hint under {stored_key!r} cannot be read: {error}") from error


def record_of(stored_key: bytes, hint: Hint) -> Record:
    """Decode the record in `hint`. Raises `DamagedRecord` if it is invalid: early releases stored hints without
    checking them."""
    try:
        return decode_record(hint.body)
    except msgspec.DecodeError as error:
        raise DamagedRecord(f"the hint under {stored_key!r} holds no record, and counts as lost: {error}") from error
