"""Protects trees that no record refers to from garbage collection, for a limited time.

A *holder* is a number under which unfinished work, such as a merge in many steps, protects its trees.
"""

from collections.abc import Iterable
from typing import Final

from quorate.base.limits import (
    PAGE_FETCHES_MAX,
    PAGED_KEYS_NOTED_MAX,
    PAGES_STAGED_MS,
)
from quorate.base.ports import Clock
from quorate.values.pages.page_set import (
    Selections,
)

MERGE_HOLDER: Final = -1
LAST_MERGE_HOLDER: Final = -2
"""The numbers under which merges protect their pages from garbage collection (`HeldTrees.hold`): `MERGE_HOLDER` for a
running merge, and `LAST_MERGE_HOLDER` for the last finished one."""
SELECTION_HOLDER: Final = -3
_LAST_SELECTION_HOLDER: Final = -4
"""The numbers under which filtered copies of a collection (`values.pages.selections`) protect their pages from garbage
collection: `SELECTION_HOLDER` while one is being built, and `_LAST_SELECTION_HOLDER` afterwards."""
CONFLICT_SCAN_HOLDER: Final = -5
"""The scans that answer conflicting puts protect their pages from garbage collection under this number, and under the
next lower ones (`conflicts`)."""


class HeldTrees:
    """The protected trees of each storage key."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._staged_trees: dict[bytes, tuple[dict[bytes, None], float]] = {}
        """For each storage key, the trees that no record refers to yet, and until when they are kept."""
        self._held_trees: dict[bytes, dict[int, tuple[list[bytes], float]]] = {}
        """For each storage key and holder (unfinished work), the trees that it protects, and when that protection
        ends."""
        self._selections: dict[bytes, Selections] = {}
        """For each storage key, the latest filtered copies of its collection (`values.pages.selections`)."""

    def hold(self, key: bytes, holder: int, roots: list[bytes]) -> None:
        """Protect the trees `roots` from garbage collection for `PAGES_STAGED_MS`. `holder` identifies the work that
        needs them, and any trees that it protected before are released."""
        holders = self.holders_of(key)
        holders[holder] = (roots, self._clock.monotonic_ms() + PAGES_STAGED_MS)
        self._held_trees.pop(key, None)
        self._held_trees[key] = holders
        if len(self._held_trees) > PAGED_KEYS_NOTED_MAX:
            del self._held_trees[next(iter(self._held_trees))]

    def holders_of(self, key: bytes) -> dict[int, tuple[list[bytes], float]]:
        now_ms = self._clock.monotonic_ms()
        return {holder: held for holder, held in self._held_trees.get(key, {}).items() if now_ms <= held[1]}

    def stage(self, key: bytes, roots: Iterable[bytes], instead_of: Iterable[bytes]) -> None:
        """Protect trees that no record refers to yet for `PAGES_STAGED_MS`, and release the trees `instead_of`."""
        staged = self._staged_trees.pop(key, ({}, 0.0))[0]
        for root in instead_of:
            staged.pop(root, None)
        staged.update(dict.fromkeys(roots))
        self._staged_trees[key] = (staged, self._clock.monotonic_ms() + PAGES_STAGED_MS)
        if len(self._staged_trees) > PAGED_KEYS_NOTED_MAX:
            del self._staged_trees[next(iter(self._staged_trees))]

    def staged(self, key: bytes) -> list[bytes]:
        """The roots of the key's trees that are protected from garbage collection by `stage` or `hold`."""
        if key in self._staged_trees and self._staged_trees[key][1] < self._clock.monotonic_ms():
            del self._staged_trees[key]
        held = [root for roots, _ in self.holders_of(key).values() for root in roots]
        return [*self._staged_trees[key][0], *held] if key in self._staged_trees else held

    def held_since(self, key: bytes, since_ms: float) -> list[bytes]:
        """The roots of the key's protected trees whose protection began by the monotonic time `since_ms`."""
        now_ms, holds = self._clock.monotonic_ms(), list(self.holders_of(key).values())
        if key in self._staged_trees:
            holds.append((list(self._staged_trees[key][0]), self._staged_trees[key][1]))
        return [root for roots, ends_ms in holds if now_ms <= ends_ms <= since_ms + PAGES_STAGED_MS for root in roots]

    def selections(self, key: bytes) -> Selections:
        """A copy of the key's cached selections (`values.pages.selections`). Empty if their pages may have been
        collected."""
        return dict(self._selections.get(key, {})) if _LAST_SELECTION_HOLDER in self.holders_of(key) else {}

    def keep_selections(self, key: bytes, selections: Selections, roots: list[bytes]) -> None:
        """Cache the key's `selections`, and protect their trees `roots` from garbage collection."""
        self._selections.pop(key, None)
        self._selections[key] = selections
        self.hold(key, _LAST_SELECTION_HOLDER, roots)
        if len(self._selections) > PAGE_FETCHES_MAX:
            del self._selections[next(iter(self._selections))]
