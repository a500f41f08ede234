"""Remembers which keys a client has lately read as collections, so that a put does not turn one into plain JSON.

A map is read as a plain `dict`, from which a program may build another, so the value itself cannot show its origin.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from quorate.base.errors import WrongType
from quorate.client.values import JSON_TYPE, Codec, Got, collection_type_of, encode_value
from quorate.client.wire.commands import Key, name_of

_GENERATION_KEYS_MAX: Final = 10_000


class ReadCollections:
    """The hashes of the keys' names. The keys may have changed since they were read."""

    def __init__(self) -> None:
        self._newer: set[int] = set()
        self._older: set[int] = set()

    def add(self, name: bytes) -> None:
        if len(self._newer) >= _GENERATION_KEYS_MAX:
            self._older, self._newer = self._newer, set()
        self._newer.add(hash(name))

    def note(self, bucket: bytes, key: Key, got: Got) -> None:
        """Remember `key` if `got` is a collection."""
        if collection_type_of(got):
            self.add(name_of(bucket, key))

    def note_all(self, bucket: bytes, entries: Iterable[tuple[Key, Got]]) -> None:
        for key, got in entries:
            self.note(bucket, key, got)

    def may_flatten(self, bucket: bytes, key: Key, value: Any, codec: Codec | None) -> bool:
        """True if a put without a content type may write back what was read from a collection."""
        if not (self._newer or self._older):
            return False
        digest = hash(name_of(bucket, key))
        return (digest in self._newer or digest in self._older) and _is_json_container(value, codec)

    def refuse_flattening(self, bucket: bytes, key: Key, present: Got) -> None:
        """Raise `WrongType` if the key still holds a collection. Otherwise forget the key."""
        if content_type := collection_type_of(present):
            raise WrongType(
                f"nothing was written: the key {key!r} holds a collection, which this put would turn into plain JSON. "
                f"To keep its type, use put(…, content_type={content_type!r}). If you mean JSON, pass "
                f"content_type={JSON_TYPE!r}"
            )
        digest = hash(name_of(bucket, key))
        self._newer.discard(digest)
        self._older.discard(digest)


def _is_json_container(value: Any, codec: Codec | None) -> bool:
    data, content_type = encode_value(value, None, codec)
    return content_type == JSON_TYPE and data[:1] in (b"{", b"[")
