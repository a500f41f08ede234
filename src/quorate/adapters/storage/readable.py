"""Reads all intact pairs of a damaged store, and reports the key ranges that are unreadable.

A scan ends at the first unreadable block or table. Bisection finds the next position where a scan works, and the keys
in between are a *gap*.

Other tables may have keys inside a gap. A second view of the store, without the damaged tables, lists those keys. Each
is then read with a get, which fails if it reaches the damage. So an old value never replaces an unreadable newer value
or delete, as it would after RocksDB's own repair.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import DamagedBlock
from quorate.base.ports import Space

END: Final = b"\xff\xff\xff\xff"
"""A key that sorts after every stored key."""
_EXTRA_SEARCH_BYTES: Final = 16


class Gap(NamedTuple):
    """An unreadable range of a damaged store: keys with start ≤ key < end may be missing."""

    space: Space
    start: bytes
    end: bytes


def readable_pairs(
    snapshot: Snapshot, space: Space, start: bytes, end: bytes, on_gap: Callable[[Gap], None]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the readable pairs with start ≤ key < end in key order. Raises `StorageError` for failures other than
    damage."""
    while start < end:
        key = None
        try:
            for key, value in snapshot.scan(space, start, end):
                yield key, value
            return
        except DamagedBlock:
            start = start if key is None else key + b"\0"
        gap = Gap(space, start, _find_end_of_gap(snapshot, space, start, end))
        on_gap(gap)
        for key in snapshot.keys_in_intact_tables(*gap):
            with suppress(DamagedBlock):
                if (found := snapshot.get(space, key)) is not None:
                    yield key, found
        start = gap.end


def _find_end_of_gap(snapshot: Snapshot, space: Space, start: bytes, end: bytes) -> bytes:
    def first_key(position: bytes) -> bytes | None:
        """Return the first key from `position` on, or None if the scan fails."""
        try:
            return next(snapshot.scan(space, position, end), (end,))[0] if position < end else end
        except DamagedBlock:
            return None

    found = _find_readable_position(start, len(start) + _EXTRA_SEARCH_BYTES, first_key)
    following = first_key(found) or b""
    if len(following) > len(start):  # The next key may be longer than the positions tried, so search with longer ones.
        found = _find_readable_position(start, len(following) + _EXTRA_SEARCH_BYTES, first_key)
    return min(found, end)


def _find_readable_position(start: bytes, width: int, first_key: Callable[[bytes], bytes | None]) -> bytes:
    """Return the first byte string of length `width` after `start` from which a scan (`first_key`) succeeds.

    The steps double from `start`, so that readable keys between two damaged blocks are not skipped.
    """
    low, top = (int.from_bytes(key.ljust(width, b"\0"), "big") for key in (start, END))
    step = 1
    while (high := min(low + step, top)) < top and first_key(high.to_bytes(width, "big")) is None:
        low, step = high, 2 * step
    while high - low > 1:
        middle = (low + high) // 2
        if first_key(middle.to_bytes(width, "big")) is None:
            low = middle
        else:
            high = middle
    return high.to_bytes(width, "big")
