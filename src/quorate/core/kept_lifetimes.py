"""What a write that keeps the key's lifetime takes over from the record (`core.causality.origins`)."""

from __future__ import annotations

from typing import Final, NamedTuple

from quorate.core.causality.dotted_version_vectors import as_blind, kind_of, own_expiry_ms
from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.causality.origins import (
    STAMPS_LEVEL,
    Origin,
    SeenChanges,
    Stamp,
    next_change,
    origin_of,
    stamp_of,
    versions_in,
)
from quorate.core.cells import has_names
from quorate.core.generations import Generation, generation_of
from quorate.core.record_types import BLIND, BY_BUCKET, LIFETIME_CHANGED, TOMBSTONE, Record, Sibling

RECENT_STRINGS_MAX: Final = 4
"""How many expired strings an edit spares for reachable regions. Each costs its value, and an actor in the clock."""


class KeptLifetime(NamedTuple):
    origin: Origin = ()
    """Empty: the value is a new one, and its own origin."""
    changes: int = 0
    expiry_ms: int = -1
    """As `own_expiry_ms` gives it."""
    stamp: Stamp | None = None

    def changed(self, time: int, now_ms: int, expiry_ms: int, seen: SeenChanges) -> KeptLifetime:
        """After a change in the event that writes the new value. `time`: the HLC time of that event."""
        changes = self.changes if self.stamp else max(self.changes, seen(self.origin))
        stamp = self.stamp.changed(time) if self.stamp else None
        return self._replace(changes=next_change(self.origin, changes, now_ms, expiry_ms), stamp=stamp)

    def stamped_origin(self) -> tuple[int, ...]:
        """As the new value stores it."""
        return (*self.origin, *(self.stamp or ()))

    def kind(self, expiry_ms: int, own: bool, blind: bool) -> int:
        """Of a new value that has this expiry."""
        if not self.origin:
            return as_blind(kind_of(expiry_ms, own)) if blind else kind_of(expiry_ms, own)
        kind = self.changes * LIFETIME_CHANGED + (0 if own else BY_BUCKET)
        return kind + BLIND if blind and kind else kind  # `as_blind` would count a change.


def lifetime_to_keep(record: Record, now_ms: int, level: int) -> KeptLifetime:
    """The lifetime that a reader of `record` sees. An expired key keeps its origin: it may be prolonged elsewhere."""
    found = generation_of(record, now_ms)
    expiry_ms = found.expiry_ms if found.lives and found.own else -1
    if found.siblings and not (found.since or found.cells or found.expiry_ms):
        expiry_ms = own_expiry_ms(found.siblings[-1].kind, found.siblings[-1].expiry_ms)
    string = _string_to_follow(record, found)
    origin = _origin_of_cells(record, found) if string is None else origin_of(string)
    changes = max([one.changes for one in versions_in(record) if one.origin == origin], default=0)
    stamp = None if string is None else stamp_of(string, level)
    return KeptLifetime(origin, changes, expiry_ms, stamp or (Stamp() if origin and level >= STAMPS_LEVEL else None))


def _string_to_follow(record: Record, found: Generation) -> Sibling | None:
    if found.lives:
        return found.siblings[-1] if found.siblings else None
    strings = [one for one in record.siblings if one.kind != TOMBSTONE and one.time >= found.previous]
    return max(strings, key=lambda one: one.time, default=None)


def _origin_of_cells(record: Record, found: Generation) -> Origin:
    if found.lives:
        return 0, found.since
    return (0, found.previous) if has_names(record.cells) else ()


def may_live_elsewhere(
    record: Record, now_ms: int, apart_since_ms: int, under_way_ms: int, recent_max: int
) -> list[Sibling]:
    """The expired strings that another replica may have prolonged.

    `apart_since_ms`: since when one is out of touch; 0: none is. `under_way_ms`: how long a change from a reachable
    one can take to arrive. `recent_max`: how many are spared for that.
    """
    if not (apart_since_ms or under_way_ms) or has_names(record.cells):
        return []
    known: list[Sibling] = []
    recent: list[Sibling] = []
    for one in record.siblings:
        if one.kind == TOMBSTONE or not 0 < one.expiry_ms <= now_ms:
            continue
        if apart_since_ms and one.time >> LOGICAL_BITS <= apart_since_ms:
            known.append(one)
        elif now_ms < one.expiry_ms + under_way_ms:
            recent.append(one)
    if len(recent) > recent_max:
        # Other regions are most likely to have seen the one that lived longest, so brief ones must not push it out.
        recent.sort(key=lambda one: one.time)
        latest = recent[1 - recent_max :]
        recent = [max(recent[: -len(latest)], key=_lived_ms), *latest]
    return known + recent


def _lived_ms(value: Sibling) -> int:
    return value.expiry_ms - (value.time >> LOGICAL_BITS)
