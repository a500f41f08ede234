"""Hints: writes kept for a home replica that could not be reached (SOSP 2007, §4.6).

A hint is stored under home ‖ storage key, so that all hints of one home are one range, and a key has at most one hint
for each home: later writes are merged into it by `sync`, which keeps a long absence bounded by the data and not by the
traffic. Its body is a whole record.

Invariant: a hint is removed only after the home, or every other home replica of the key, acknowledged durably what the
hint said when it was sent, and only if it still says that. It never expires: it may be the only copy.
Rejected: a hint without a body that stands for the holder's own record of the key. It saves space where a replica
keeps hints, and has to be told apart from a real one in every merge.
"""

from __future__ import annotations

import msgspec
import xxhash

from quorate.base.errors import DamagedRecord
from quorate.base.ranges import Hash, Small
from quorate.dynamo.versions.record import Record, decode_record

_CHECK_BYTES = 8


class Hint(msgspec.Struct, array_like=True, frozen=True, gc=False):
    flags: Small
    """As in `messages.Write`, by the bucket as it was then. What goes home goes by the bucket as it is."""
    actor: Hash
    """The actor under which this node coordinated it, 0 if another did: as the marker of a record."""
    body: bytes
    """A whole record."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Hint)


def hint_key(home: int, key: bytes) -> bytes:
    """home (2 bytes, big-endian) ‖ storage key."""
    return home.to_bytes(2, "big") + key


def split_hint_key(stored_key: bytes) -> tuple[int, bytes]:
    """(home, storage key)"""
    return int.from_bytes(stored_key[:2], "big"), stored_key[2:]


def pack_hint(stored_key: bytes, hint: Hint) -> bytes:
    body = _encoder.encode(hint)
    return xxhash.xxh3_64_digest(body, xxhash.xxh3_64_intdigest(stored_key)) + body


def unpack_hint(stored_key: bytes, stored: bytes) -> Hint:
    """Raises `DamagedRecord` unless every bit is as written."""
    body = stored[_CHECK_BYTES:]
    if xxhash.xxh3_64_digest(body, xxhash.xxh3_64_intdigest(stored_key)) != stored[:_CHECK_BYTES]:
        raise DamagedRecord(f"the hint under {stored_key!r} does not match its checksum; it counts as lost")
    try:
        return _decoder.decode(body)
    except msgspec.DecodeError as error:
        raise DamagedRecord(f"the hint under {stored_key!r} cannot be read: {error}") from error


def record_of(stored_key: bytes, hint: Hint) -> Record:
    """The record in `hint`. Raises `DamagedRecord` if it is none: an earlier release may have taken anything."""
    try:
        return decode_record(hint.body)
    except msgspec.DecodeError as error:
        raise DamagedRecord(f"the hint under {stored_key!r} holds no record, and counts as lost: {error}") from error
