"""How a change of a lifetime reaches the values that were written to keep that lifetime.

APPEND and SET with KEEPTTL replace a value, and a concurrent EXPIRE changes only the value that it has read. A merge
would drop the change together with that value. So the new value names its *origin*: the put, or the generation of
elements (`node.expiry.key_epochs`), that the lifetime began with. It also continues the count of changes in its `kind`.
A merge then gives it the latest lifetime that either record has for its origin (`node.expiry.kept_expiry` makes such
values).

A value that was written after a lifetime had ended does not get it, just as a write survives a concurrent delete.

If a third write has replaced the changed value before the two meet, the change is gone with it. It may have reached the
edit on another replica, and the next change must still beat it, although its count is unknown. So an edit has a
`Stamp`. A merge notes there that the other record has replaced the origin. From then on, changes of the edit beat
changes of the values before it, whatever their counts.

Replicas converge, because a merge only raises a stamp, and with the same stamp only raises the lifetime (`_rank`).

Rejected: an element for the lifetime of every string (each get would pay for it); changing lifetimes at the key's
coordinator (it does not help across a partition); the dropped count in the value that replaces it (each put would pay
for it); a count above all that could have been dropped (it would beat a longer lifetime that is concurrent).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import (
    BLIND,
    BY_BUCKET,
    EXPIRY_CHANGED,
    KIND_MAX,
    TOMBSTONE,
    Dot,
    Record,
    Sibling,
)
from quorate.dynamo.versions.version_vectors import descends, end_of_block
from quorate.node.crdt.elements import EXPIRY, elements_of, expiry_elements, latest_time
from quorate.storage.element_types import Expiry

Origin = tuple[int, ...]
"""The actor and the last counter of a put, or 0 and the HLC time at which a generation of elements began."""

_CHANGES_MAX: Final = KIND_MAX // EXPIRY_CHANGED - 1
_PER_MS: Final = 1_024
"""Elements do not count the changes of their lifetime, so the time of a change serves as its count, in these units."""
_NEVER_MS: Final = 1 << 43
"""Stands for no expiry in a count. Later expiries count as the millisecond before."""


class Stamp(NamedTuple):
    """Stored after the origin of an edit. Both fields are HLC times of values, not of changes."""

    changed_on: int = 0
    """The latest edit that had its lifetime changed; 0: none."""
    floor: int = 0
    """Changes of earlier values than this may have been dropped; 0: none can have been."""

    def changed(self, time: int) -> Stamp:
        """After a change of the edit with this time."""
        return Stamp(max(self.changed_on, time), self.floor)


class Version(NamedTuple):
    """One version of the lifetime of an origin."""

    origin: Origin
    changes: int
    own: bool
    expiry_ms: int
    written_ms: int
    """Of the value that has it."""
    dot: Dot
    stamp: Stamp | None = None


def origin_of(value: Sibling) -> Origin:
    return value.origin or (value.actor, end_of_block(value.counter))


def stamp_of(value: Sibling) -> Stamp | None:
    return Stamp(*stamp) if (stamp := value.stamp) else None


def stamp_to_write(value: Sibling) -> Stamp | None:
    """The stamp of an edit. One that was stored without a stamp gets the most cautious one."""
    return stamp_of(value) or (Stamp(0, value.time) if value.origin else None)


def may_get_earlier_change(value: Sibling) -> bool:
    """True if another replica may hold a change that was dropped here, and that beats the lifetime of `value`."""
    stamp = stamp_to_write(value)
    return stamp is not None and stamp.changed_on < stamp.floor


def next_change(origin: Origin, changes: int, now_ms: int, expiry_ms: int) -> int:
    """The count of a lifetime after one more change.

    The count jumps to at least the new `expiry_ms` (0: never). So of two sides that prolong a value,
    the one with the later expiry wins, however often the other has done so.
    """
    counts_by_time = bool(origin) and not origin[0]
    ends_ms = min(expiry_ms, _NEVER_MS - 1) if expiry_ms else _NEVER_MS
    least_ms = now_ms if counts_by_time else ends_ms
    return min(max(changes + 1, least_ms * _PER_MS), _CHANGES_MAX)


def versions_in(record: Record) -> Iterator[Version]:
    yield from (_version_of(one) for one in record.siblings if one.kind != TOMBSTONE)
    for element in elements_of(record.elements, EXPIRY):
        if isinstance(lifetime := element.value, Expiry):
            time_ms, logical = divmod(element.time, 1 << LOGICAL_BITS)
            changes = min(time_ms * _PER_MS + min(logical, _PER_MS - 1), _CHANGES_MAX)
            since = lifetime.since
            yield Version((0, since), changes, True, lifetime.expiry_ms, since >> LOGICAL_BITS, element.dot)


def _version_of(value: Sibling) -> Version:
    changes, flags = divmod(value.kind, EXPIRY_CHANGED)
    changes = min(changes, _CHANGES_MAX)
    own, written_ms = flags < BY_BUCKET, value.time >> LOGICAL_BITS
    return Version(origin_of(value), changes, own, value.expiry_ms, written_ms, value.dot, stamp_of(value))


def with_latest_expiries(siblings: list[Sibling], left: Record, right: Record) -> list[Sibling]:
    """`siblings`, which stand after a merge of both records, with the latest lifetimes of their origins."""
    versions = [version for record in (left, right) for version in versions_in(record)]
    return [_with_latest(one, versions, left, right) if one.origin else one for one in siblings]


def _with_latest(value: Sibling, versions: list[Version], left: Record, right: Record) -> Sibling:
    present = _version_of(value)
    related = [one for one in versions if one.origin == present.origin]
    floors = [one.stamp.floor for one in related if one.stamp]
    if floors and (_has_replaced(left, present.origin, right) or _has_replaced(right, present.origin, left)):
        floors.append(value.time)
    floor = min(max(floors, default=0), value.time)
    rivals = [present, *[one for one in related if one.own and _applies(one, present)]]
    latest = max(rivals, key=lambda one: _rank(one, min(_changed_on(one, value), floor)))
    # The winner takes the losers' place: a higher floor must not bring back what one of them had replaced.
    if floors and (stamp := Stamp(max([_changed_on(one, value) for one in rivals]), floor)) != present.stamp:
        value = value.with_origin(present.origin, stamp)
    if latest is present:
        return value
    return replace(value, kind=latest.changes * EXPIRY_CHANGED + (value.kind & BLIND), expiry_ms=latest.expiry_ms)


def _has_replaced(record: Record, origin: Origin, other: Record) -> bool:
    """True if `record` has replaced all values of this origin, and `other` has not seen all of its writes."""
    if descends(other.clock, record.clock) or any(one.origin == origin for one in versions_in(record)):
        return False
    actor, began = origin[0], origin[-1]
    if actor:
        return end_of_block(record.clock.get(actor, 0)) >= began
    if any(
        isinstance(element.value, Expiry) and element.value.since == began
        for element in expiry_elements(record.elements)
    ):
        return False
    return max([latest_time(record.elements), *[one.time for one in record.siblings]]) > began


def _applies(version: Version, to: Version) -> bool:
    """Not if one of two values was written after the other had expired."""
    apart = 0 < version.expiry_ms <= to.written_ms or 0 < to.expiry_ms <= version.written_ms
    return version.dot == to.dot or not apart


def _changed_on(version: Version, value: Sibling) -> int:
    """As `value` stores it. A concurrent edit may be later than `value`, and still have been dropped with its change.

    So its change counts as an earlier value's, unless it was made after the replacement was noted.
    """
    changed_on, floor = version.stamp or Stamp()
    return changed_on if version.dot == value.dot or 0 < floor <= changed_on else min(changed_on, value.time - 1)


def _rank(version: Version, changed_on: int) -> tuple[int, ...]:
    """With the same count, the bucket's lifetime is the later: it began after the key's own had ended."""
    return changed_on, version.changes, not version.own, not version.expiry_ms, version.expiry_ms
