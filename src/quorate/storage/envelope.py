"""The layout of a stored record: format (1 byte) ‖ check (8) ‖ marker (8) ‖ body.

The body is the encoded record, which is the same on every replica. The *marker* differs between nodes. A node appears
in version vectors under a series of actor ids, and the marker is the oldest one that it may still use for this key
(`dynamo.versions.actor`).

Invariants:
- The *digest* hashes the key and the body. So equal records have equal digests, and a misplaced body is detected.
- check = digest XOR mix(marker), where `mix` is a bijection with mix(0) = 0. So one hash of the body serves as both
  digest and checksum, and the check covers the marker too.

The engine's own block checksums are not enough: they do not protect a record after it has left the block, and do not
show which record is damaged.
"""

from collections.abc import Callable
from struct import Struct
from typing import Any, Final

from xxhash import xxh3_64_intdigest

from quorate.base.errors import DamagedRecord

_hash: Final[Callable[..., Any]] = xxh3_64_intdigest
"""The hash function, under an alias that is faster when compiled: mypyc binds `Final` names at compile time, and does
not convert a result of type `Any`."""
_FORMAT: Final = 1
_HEADER: Final = Struct(">BQQ")
HEADER_BYTES: Final = _HEADER.size
_NO_MARKER: Final = bytes(8)
_NO_MARKER_HASH: Final = _hash(_NO_MARKER)


def digest_of(key: bytes, body: bytes) -> int:
    """The 64-bit digest of the encoded record `body` under the storage key `key`. Replicas compare records by it."""
    digest: int = _hash(body, _hash(key))
    return digest


def pack(digest: int, local_actor: int, body: bytes) -> bytes:
    """Prepend the header to `body`. `digest` comes from `digest_of`. `local_actor` is the oldest actor id that this
    node may reuse for the key (the *marker*), or 0 for none."""
    marker = _NO_MARKER
    if local_actor:
        marker = local_actor.to_bytes(8, "big")
        digest ^= _hash_marker(marker)
    return b"\x01%b%b%b" % (digest.to_bytes(8, "big"), marker, body)  # When compiled, faster than `_HEADER.pack`.


def unpack(key: bytes, stored: bytes) -> tuple[int, int, bytes]:
    """The digest, marker and body in `stored`. Raises `DamagedRecord` if the checksum does not match."""
    if len(stored) <= HEADER_BYTES:
        raise _damaged_record_error(key, stored, "it is too short")
    form, check, local_actor = _HEADER.unpack_from(stored)
    if form != _FORMAT:
        raise _damaged_record_error(key, stored, f"its format is {form}, and this version knows {_FORMAT}")
    if local_actor:
        check ^= _hash_marker(local_actor.to_bytes(8, "big"))
    body = stored[HEADER_BYTES:]
    if _hash(body, _hash(key)) != check:
        raise _damaged_record_error(key, stored, "its bytes do not match its checksum")
    return check, local_actor, body


def _hash_marker(marker: bytes) -> Any:
    # Hash the marker, or the same bit flipped in both the marker and the check would cancel out and go unnoticed.
    return _hash(marker) ^ _NO_MARKER_HASH


def _damaged_record_error(key: bytes, stored: bytes, reason: str) -> DamagedRecord:
    return DamagedRecord(
        f"the record of {len(stored)} bytes under storage key {key!r} is damaged: {reason}."
        " This replica counts as not having it, and repair brings it back from the others"
    )
