"""A node's metadata documents (`Space.META`). Each has a checksum, which reveals a torn or damaged one."""

from collections.abc import Callable
from typing import Final

import msgspec
from xxhash import xxh3_64_digest

from quorate.base.errors import StartupError
from quorate.base.ports import Engine, Space

_CHECKSUM_BYTES: Final = 8
_checksum: Final[Callable[[bytes], bytes]] = xxh3_64_digest


def add_checksum(document: bytes, key: bytes = b"") -> bytes:
    """Return `document` with a checksum in front, ready to be stored. The checksum also covers `key`, if given."""
    return _checksum(key + document if key else document) + document


def strip_checksum(stored: bytes, key: bytes = b"") -> bytes | None:
    """Verify and strip the checksum that `add_checksum` has added. Returns the document, or None if it is damaged."""
    document = stored[_CHECKSUM_BYTES:]
    return document if add_checksum(document, key) == stored else None


def load_if_intact(engine: Engine, key: bytes) -> bytes | None:
    """Load an optional document. Returns None if it is absent or damaged."""
    stored = engine.get(Space.META, key)
    return None if stored is None else strip_checksum(stored)


def load_number(engine: Engine, key: bytes, if_damaged: int) -> int | None:
    """Load a number that `save_number` has stored. Returns None if it is absent."""
    stored = engine.get(Space.META, key)
    if stored is None:
        return None
    document = strip_checksum(stored)
    return if_damaged if document is None else msgspec.msgpack.decode(document, type=int)


def save_number(engine: Engine, key: bytes, number: int | None) -> None:
    """Store a number now, without a sync, or delete it if it is None. Raises `StorageError`."""
    engine.write([(Space.META, key, None if number is None else add_checksum(msgspec.msgpack.encode(number)))])


def load(engine: Engine, key: bytes) -> bytes | None:
    """Load an essential document. Returns None if it is absent, and raises `StartupError` if it is damaged."""
    stored = engine.get(Space.META, key)
    if stored is None:
        return None
    document = strip_checksum(stored)
    if document is None:
        raise StartupError(
            f"the stored '{key.decode()}' document does not match its checksum; restore this data directory, or "
            "move it away and start the node with an empty one: its data comes back from the other replicas"
        )
    return document
