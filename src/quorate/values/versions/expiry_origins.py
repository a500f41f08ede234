"""Keeps a TTL change (EXPIRE) from being lost when the value is edited concurrently (APPEND, or SET with KEEPTTL).

EXPIRE changes the value that it has read, but the *edit* replaces that value, so a merge would drop the new TTL. Each
edit therefore names its *origin*: the put, or the creation of a counter (`values.expiry.key_epochs`), at which its TTL
began. It also inherits the count of TTL changes (`Sibling.kind`). A merge gives the edit the expiry with the highest
count for that origin, unless that expiry had passed when the edit was written.

A third write can overwrite the new TTL on one replica, while another replica has already merged it into the edit. The
next EXPIRE on the first replica must still win, although that replica no longer has the count that it must exceed. So a
merge that finds the origin overwritten records the edit's time as its *floor* (`Stamp`). From then on, TTL changes of
the edit beat those of values older than the floor, whatever their counts.

Replicas converge, because a merge only raises a stamp, and with equal stamps only raises the expiry
(`_expiry_sort_key`).

Rejected: storing every string's TTL apart from its value (each get would pay); changing TTLs at the key's coordinator
(no help in a partition); skipping ahead in the count (it would beat a longer concurrent TTL).
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.kinds import (
    has_own_expiry,
    ttl_changes,
    with_ttl_changes,
)
from quorate.dynamo.versions.record_types import KIND_MAX, TOMBSTONE, Dot, Record, Sibling
from quorate.dynamo.versions.version_vectors import descends, end_of_block
from quorate.storage.element_types import Expiry
from quorate.values.elements.elements import EXPIRY, elements_of, expiry_elements, latest_time

Origin = tuple[int, ...]
"""Identifies the write at which a TTL began: (actor, counter) for a put, or (0, HLC time) for the creation of a
counter."""

_TTL_CHANGES_MAX: Final = ttl_changes(KIND_MAX) - 1
_CHANGES_PER_MS: Final = 1_024
"""The factor that converts a time in milliseconds into a count of TTL changes (`next_change_count`)."""
_NEVER_MS: Final = 1 << 43
"""Stands for "never expires" in `next_change_count`. Real expiries are capped just below it."""


class Stamp(NamedTuple):
    """Decides between concurrent TTL changes of an edited value. Both fields are HLC times at which values were
    written, not at which their TTLs changed."""

    changed_on: int = 0
    """The write time of the newest edited value whose TTL was changed, or 0 if there is no such value."""
    floor: int = 0
    """TTL changes of values older than this HLC time may have been lost in a merge; 0: none was lost."""

    def changed(self, time: int) -> Stamp:
        """Return the stamp after a TTL change on the edited value that was written at `time`."""
        return Stamp(max(self.changed_on, time), self.floor)


class Version(NamedTuple):
    """One candidate for a value's expiry in a merge, taken from a sibling or from a counter's TTL."""

    origin: Origin
    changes: int
    """The count of changes to the TTL (`next_change_count`)."""
    own: bool
    """True if a client has set the expiry, and False if it comes from the bucket's TTL."""
    expiry_ms: int
    written_ms: int
    """The Unix time at which the value with this expiry was written."""
    dot: Dot
    stamp: Stamp | None = None


def origin_of(value: Sibling) -> Origin:
    return value.origin or (value.actor, end_of_block(value.counter))


def stamp_of(value: Sibling) -> Stamp | None:
    return Stamp(*stamp) if (stamp := value.stamp) else None


def stamp_to_write(value: Sibling) -> Stamp | None:
    """The stamp of `value`, or None if it is not an edit. If an edit has no stored stamp, the result assumes that
    earlier TTL changes were lost."""
    return stamp_of(value) or (Stamp(0, value.time) if value.origin else None)


def may_get_earlier_change(value: Sibling) -> bool:
    """True if another replica may hold a TTL change that a merge has dropped here, and that would override the expiry
    of `value`."""
    stamp = stamp_to_write(value)
    return stamp is not None and stamp.changed_on < stamp.floor


def next_change_count(origin: Origin, changes: int, now_ms: int, expiry_ms: int) -> int:
    """The new count of TTL changes, after the expiry is set to `expiry_ms` (0: never).

    The count is raised to at least the new expiry time, scaled by `_CHANGES_PER_MS`. So if both sides of a partition
    extend a TTL, the later expiry wins, however often the other side has changed it. For the TTL of a counter, the
    current time takes the place of the expiry.
    """
    counts_by_time = bool(origin) and not origin[0]
    ends_ms = min(expiry_ms, _NEVER_MS - 1) if expiry_ms else _NEVER_MS
    least_ms = now_ms if counts_by_time else ends_ms
    return min(max(changes + 1, least_ms * _CHANGES_PER_MS), _TTL_CHANGES_MAX)


def expiry_versions_in(record: Record) -> Iterator[Version]:
    yield from (_version_of(one) for one in record.siblings if one.kind != TOMBSTONE)
    for element in elements_of(record.elements, EXPIRY):
        if isinstance(expiry := element.value, Expiry):
            time_ms, logical = divmod(element.time, 1 << LOGICAL_BITS)
            changes = min(time_ms * _CHANGES_PER_MS + min(logical, _CHANGES_PER_MS - 1), _TTL_CHANGES_MAX)
            since = expiry.since
            yield Version((0, since), changes, True, expiry.expiry_ms, since >> LOGICAL_BITS, element.dot)


def _version_of(value: Sibling) -> Version:
    changes = min(ttl_changes(value.kind), _TTL_CHANGES_MAX)
    own = has_own_expiry(value.kind)
    written_ms = value.time >> LOGICAL_BITS
    return Version(origin_of(value), changes, own, value.expiry_ms, written_ms, value.dot, stamp_of(value))


def with_latest_expiries(siblings: list[Sibling], left: Record, right: Record) -> list[Sibling]:
    """Give each edited value in `siblings` the latest expiry that `left` or `right` holds for the same *origin*. The
    origin is the write at which the value's TTL began."""
    versions = [version for record in (left, right) for version in expiry_versions_in(record)]
    return [_with_latest_expiry(one, versions, left, right) if one.origin else one for one in siblings]


def _with_latest_expiry(value: Sibling, versions: list[Version], left: Record, right: Record) -> Sibling:
    present = _version_of(value)
    related = [one for one in versions if one.origin == present.origin]
    floors = [one.stamp.floor for one in related if one.stamp]
    if floors and (_has_replaced(left, present.origin, right) or _has_replaced(right, present.origin, left)):
        floors.append(value.time)
    floor = min(max(floors, default=0), value.time)
    rivals = [present, *[one for one in related if one.own and _can_override(one, present)]]
    latest = max(rivals, key=lambda one: _expiry_sort_key(one, min(_changed_on(one, value), floor)))
    # Keep the highest `changed_on` of all candidates, so that an expiry that has lost here cannot win a later merge.
    if floors and (stamp := Stamp(max([_changed_on(one, value) for one in rivals]), floor)) != present.stamp:
        value = value.with_origin(present.origin, stamp)
    if latest is present:
        return value
    return replace(value, kind=with_ttl_changes(value.kind, latest.changes), expiry_ms=latest.expiry_ms)


def _has_replaced(record: Record, origin: Origin, other: Record) -> bool:
    """True if `record` has replaced all values whose TTL began at `origin`, and has writes that `other` has not
    seen."""
    if descends(other.clock, record.clock) or any(one.origin == origin for one in expiry_versions_in(record)):
        return False
    actor = origin[0]
    began = origin[-1]
    if actor:
        return end_of_block(record.clock.get(actor, 0)) >= began
    if any(
        isinstance(element.value, Expiry) and element.value.since == began
        for element in expiry_elements(record.elements)
    ):
        return False
    return max([latest_time(record.elements), *[one.time for one in record.siblings]]) > began


def _can_override(version: Version, to: Version) -> bool:
    """True if the expiry in `version` can override the one in `to`. It cannot if either value was written after the
    other had expired."""
    apart = 0 < version.expiry_ms <= to.written_ms or 0 < to.expiry_ms <= version.written_ms
    return version.dot == to.dot or not apart


def _changed_on(version: Version, value: Sibling) -> int:
    """The `Stamp.changed_on` with which `version` competes for the expiry of `value`.

    A TTL change on another, concurrent edit must not outrank changes on `value` just because that edit is newer. So its
    time is capped below that of `value`, unless it has reached its own `Stamp.floor`.
    """
    changed_on, floor = version.stamp or Stamp()
    return changed_on if version.dot == value.dot or 0 < floor <= changed_on else min(changed_on, value.time - 1)


def _expiry_sort_key(version: Version, changed_on: int) -> tuple[int, ...]:
    """The sort key for competing expiries; the highest wins. On a tie, the bucket's default TTL beats one set by a
    client, because the default applies only after the client's TTL has passed."""
    return changed_on, version.changes, not version.own, not version.expiry_ms, version.expiry_ms
