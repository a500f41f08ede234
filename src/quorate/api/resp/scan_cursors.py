"""SCAN positions, and those of HSCAN and SSCAN: Redis's cursors are integers, ours are opaque text, so this node
remembers which stands for which.

Bounded: the least recently used position is forgotten, and its SCAN has to begin again. A scan takes two places however
many pages it has, and there may be thousands without a key: a client that comes with a cursor has no use
for the one before. Cursors are good on the node that gave them, as in Redis Cluster.

A position has a name in it, so it is only good for the user who got it, and for what that user scans; and its number is
random, so that nobody learns from it how many scans there are.

Rejected: packing the position into the integer. Clients in typed languages read cursors as 64 bits, and a position is a
partition and a key.
"""

from __future__ import annotations

import secrets
from typing import Final

from quorate.core.errors import CallerError

_NUMBER_BITS: Final = 53
"""JavaScript clients read no larger integers."""

Owner = tuple[str, bytes]
"""A user, and the type and name of the key whose cells are scanned; empty for SCAN."""

CURSOR_MAX = (1 << 63) - 1


class ScanCursors:
    """A map from integer to cursor, least recently used first. 0 is Redis's beginning and end, and the text ''."""

    def __init__(self, cursors_max: int) -> None:
        self._cursors_max = cursors_max
        self._texts: dict[int, tuple[str, int, Owner]] = {}
        """Number → (cursor, the number of the page before, owner)"""

    def number_of(self, text: str, before: int, owner: Owner) -> int:
        """Remember a position to which the page `before` has led `owner`; 0 if it is the end."""
        number = 0
        if not text:
            return number
        while not number or number in self._texts:
            number = secrets.randbits(_NUMBER_BITS)
        self._texts[number] = (text, before, owner)
        if len(self._texts) > self._cursors_max:
            del self._texts[next(iter(self._texts))]
        return number

    def text_of(self, number: int, owner: Owner) -> str:
        """The position, which stays remembered, for a client may ask again; raises `CallerError` if `owner` has none of
        this number."""
        if number == 0:
            return ""
        found = self._texts.get(number)
        if found is None or found[2] != owner:
            raise CallerError(f"this node has no SCAN cursor {number}, or it has expired. Start again with 0")
        self._texts[number] = self._texts.pop(number)
        text, before, _ = found
        self._texts.pop(before, None)
        return text
