"""Reads everything that a damaged store can still vouch for, and names the ranges of keys that it cannot.

A scan ends at the first unreadable block or table. The next position at which a scan works is found by bisection, and
the keys in between are a *gap*.

Other tables may have keys in a gap. Their names come from a second view of the store, without the damaged tables. Each
is then read with a get, which tries the tables from the newest to the oldest and fails if it reaches the damage. So an
older value never takes the place of an unreadable newer value or delete.

Rejected: RocksDB's repair alone. It drops a whole table for one bad block, and exposes the values that the table had
replaced.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.adapters.storage.snapshot import Snapshot
from quorate.base.errors import DamagedBlock
from quorate.base.ports import Space

END: Final = b"\xff\xff\xff\xff"
"""Above all keys of all spaces."""
_EXTRA_BYTES: Final = 16


class Gap(NamedTuple):
    """Keys with start ≤ key < end may be missing."""

    space: Space
    start: bytes
    end: bytes


def readable_pairs(
    snapshot: Snapshot, space: Space, start: bytes, end: bytes, on_gap: Callable[[Gap], None]
) -> Iterator[tuple[bytes, bytes]]:
    """Readable pairs with start ≤ key < end, in key order. Raises `StorageError` for failures other than damage."""
    last = None
    for pair in snapshot.pairs_from(space, start):
        if pair[0] >= end:
            return
        last = pair
        yield pair
    if last is not None:  # Only a scan tells whether that was the end, or a failed read.
        start = last[0] + b"\0"
    while start < end:
        key = None
        try:
            for key, value in snapshot.scan(space, start, end):
                yield key, value
            return
        except DamagedBlock:
            start = start if key is None else key + b"\0"
        gap = Gap(space, start, _end_of_gap(snapshot, space, start, end))
        on_gap(gap)
        for key in snapshot.keys_in_whole_tables(*gap):
            with suppress(DamagedBlock):
                if (found := snapshot.get(space, key)) is not None:
                    yield key, found
        start = gap.end


def _end_of_gap(snapshot: Snapshot, space: Space, start: bytes, end: bytes) -> bytes:
    def first_key(position: bytes) -> bytes | None:
        """None if a scan from `position` fails."""
        try:
            return next(snapshot.scan(space, position, end), (end,))[0] if position < end else end
        except DamagedBlock:
            return None

    found = _first_position(start, len(start) + _EXTRA_BYTES, first_key)
    following = first_key(found) or b""
    if len(following) > len(start):  # Longer keys need finer steps.
        found = _first_position(start, len(following) + _EXTRA_BYTES, first_key)
    return min(found, end)


def _first_position(start: bytes, width: int, first_key: Callable[[bytes], bytes | None]) -> bytes:
    """The first position of `width` bytes above `start` that has a `first_key`.

    Steps double from `start`, so that readable keys between two damaged blocks are not skipped.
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
