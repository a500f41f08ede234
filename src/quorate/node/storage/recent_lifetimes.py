"""The counts of the changes of lifetimes that this node has stored recently (`core.causality.origins`).

A put or a delete drops the count together with the value. A concurrent edit of that value can still get the change on
another replica, and arrive here without it. The next change must count on from the dropped one, or it would lose to it.

The counts live in memory, in two generations of bounded size. Without one, the two changes merge as concurrent ones.

Rejected: the count in the value that replaces it, which last-write-wins drops in favour of the edit; a count above all
that could have been dropped, which would beat a longer lifetime that is concurrent.
"""

from __future__ import annotations

from typing import Final

from xxhash import xxh3_64_intdigest

from quorate.core.causality.origins import Origin, origin_of
from quorate.core.record import LIFETIME_CHANGED, Sibling

GENERATION_ENTRIES_MAX: Final = 32_768


class RecentLifetimes:
    """The memory of one node."""

    __slots__ = ("_counts", "_older_counts")

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        """Key and origin, hashed together → the highest count."""
        self._older_counts: dict[int, int] = {}

    def note(self, key: bytes, value: Sibling) -> None:
        """This node stores `value`."""
        changes = value.kind // LIFETIME_CHANGED
        if changes < 2:  # A put counts up to 1.
            return
        name = _name(key, origin_of(value))
        self._counts[name] = max(changes, self._count(name))
        if len(self._counts) >= GENERATION_ENTRIES_MAX:
            self._older_counts, self._counts = self._counts, {}

    def highest(self, key: bytes, origin: Origin) -> int:
        """The highest count of this origin; 0: none is known."""
        return self._count(_name(key, origin))

    def _count(self, name: int) -> int:
        return self._counts.get(name, 0) or self._older_counts.get(name, 0)


def _name(key: bytes, origin: Origin) -> int:
    return xxh3_64_intdigest(key, xxh3_64_intdigest(repr(origin).encode()))
