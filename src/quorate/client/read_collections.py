"""Remembers which keys a client has lately read as collections, so that a put does not turn one into plain JSON.

A map is read as a plain `dict`, from which a program may build another, so the value itself cannot show its origin.
"""

from __future__ import annotations

from typing import Final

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

    def discard(self, name: bytes) -> None:
        self._newer.discard(hash(name))
        self._older.discard(hash(name))
