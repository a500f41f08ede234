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
    """The hashes of the keys' names. An entry is only a hint: the key must be read again before a put is refused."""

    def __init__(self) -> None:
        self._newer: set[int] = set()
        self._older: set[int] = set()

    def __bool__(self) -> bool:
        return bool(self._newer or self._older)

    def __contains__(self, name: bytes) -> bool:
        return hash(name) in self._newer or hash(name) in self._older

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

    def may_be_flattened(self, bucket: bytes, key: Key, value: Any, codec: Codec | None) -> bool:
        """True if a put without a content type may write back what was read from a collection."""
        return bool(self) and name_of(bucket, key) in self and _is_json_container(value, codec)

    def refuse_flattening(self, bucket: bytes, key: Key, now: Got) -> None:
        """Raise `WrongType` if the key is `now` still a collection."""
        if not (content_type := collection_type_of(now)):
            self._discard(name_of(bucket, key))
            return
        raise WrongType(
            f"the key {key!r} holds a collection, which put would turn into plain JSON. To keep its type, pass "
            f"content_type={content_type!r}. To replace it with JSON, pass content_type={JSON_TYPE!r}"
        )

    def _discard(self, name: bytes) -> None:
        self._newer.discard(hash(name))
        self._older.discard(hash(name))


def _is_json_container(value: Any, codec: Codec | None) -> bool:
    data, content_type = encode_value(value, None, codec)
    return content_type == JSON_TYPE and data[:1] in (b"{", b"[")
