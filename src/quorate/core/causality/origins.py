"""How a change of a lifetime reaches the values that were written to keep that lifetime. From feature level 3.

APPEND and SET with KEEPTTL replace a value, and a concurrent EXPIRE changes only the value that it has read. A merge
would drop the change together with that value. So the new value names its *origin*: the put, or the generation of cells
(`core.generations`), that the lifetime began with. It also continues the count of changes in its `kind`. A merge then
gives it the latest lifetime that either record has for its origin (`core.kept_lifetimes` makes such values).

A value that was written after a lifetime had ended does not get it, just as a write survives a concurrent delete.

Replicas converge, because a merge only raises a lifetime, in the order in which copies of a sibling are compared.
If a third write has replaced the changed value before the two meet, the change is gone with it. It may have
reached the edit on another replica, so the next change counts on from it (`SeenChanges`).

Rejected: a cell for the lifetime of every string (each get would pay for it); changing lifetimes at the key's
coordinator (it does not help across a partition).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.core.causality.hybrid_logical_clock import LOGICAL_BITS
from quorate.core.causality.version_vectors import end_of_block
from quorate.core.cells import EXPIRY, cells_of
from quorate.core.record_types import BLIND, BY_BUCKET, KIND_MAX, LIFETIME_CHANGED, TOMBSTONE, Lifetime, Record, Sibling

Origin = tuple[int, ...]
"""The actor and the last counter of a put, or 0 and the HLC time at which a generation of cells began."""
SeenChanges = Callable[[Origin], int]
"""The highest count that a node has seen for an origin of one key, also in values that are replaced by now."""

_CHANGES_MAX: Final = KIND_MAX // LIFETIME_CHANGED - 1
_PER_MS: Final = 1_024
"""Cells do not count the changes of their lifetime, so the time of a change serves as its count, in these units."""
_NEVER_MS: Final = 1 << 43
"""Stands for no expiry in a count. Later expiries count as the millisecond before."""


class Version(NamedTuple):
    """One version of the lifetime of an origin."""

    origin: Origin
    changes: int
    own: bool
    expiry_ms: int
    written_ms: int
    """Of the value that has it."""


def origin_of(value: Sibling) -> Origin:
    return value.origin or (value.actor, end_of_block(value.counter))


def none_seen(origin: Origin) -> int:
    return 0


def next_change(origin: Origin, changes: int, now_ms: int, expiry_ms: int = -1) -> int:
    """The count of a lifetime after one more change.

    With the new `expiry_ms` (0: never), the count jumps to at least that time. So of two sides that prolong a value,
    the one with the later expiry wins, however often the other has done so.
    """
    counts_by_time = bool(origin) and not origin[0]
    ends_ms = min(expiry_ms, _NEVER_MS - 1) if expiry_ms else _NEVER_MS
    least_ms = now_ms if counts_by_time else ends_ms
    return min(max(changes + 1, least_ms * _PER_MS), _CHANGES_MAX)


def versions_in(record: Record) -> Iterator[Version]:
    yield from (_version_of(one) for one in record.siblings if one.kind != TOMBSTONE)
    for cell in cells_of(record.cells, EXPIRY):
        if isinstance(lifetime := cell.value, Lifetime):
            time_ms, logical = divmod(cell.time, 1 << LOGICAL_BITS)
            changes = min(time_ms * _PER_MS + min(logical, _PER_MS - 1), _CHANGES_MAX)
            yield Version((0, lifetime.since), changes, True, lifetime.expiry_ms, lifetime.since >> LOGICAL_BITS)


def _version_of(value: Sibling) -> Version:
    changes, flags = divmod(value.kind, LIFETIME_CHANGED)
    changes = min(changes, _CHANGES_MAX)
    return Version(origin_of(value), changes, flags < BY_BUCKET, value.expiry_ms, value.time >> LOGICAL_BITS)


def with_latest_lifetimes(siblings: list[Sibling], left: Record, right: Record) -> list[Sibling]:
    """`siblings`, which stand after a merge of both records, with the latest lifetimes of their origins."""
    versions = [version for record in (left, right) for version in versions_in(record) if version.own]
    return [_with_latest(one, versions) if one.origin else one for one in siblings]


def _with_latest(value: Sibling, versions: Iterable[Version]) -> Sibling:
    present = _version_of(value)
    latest = max([present, *[one for one in versions if _applies(one, present)]], key=_order)
    if latest is present:
        return value
    return replace(value, kind=latest.changes * LIFETIME_CHANGED + (value.kind & BLIND), expiry_ms=latest.expiry_ms)


def _applies(version: Version, to: Version) -> bool:
    """Not if one of the two values was written after the other had expired."""
    apart = 0 < version.expiry_ms <= to.written_ms or 0 < to.expiry_ms <= version.written_ms
    return version.origin == to.origin and not apart


def _order(version: Version) -> tuple[int, bool, bool, int]:
    """With the same count, the bucket's lifetime is the later: it began after the key's own had ended."""
    return version.changes, not version.own, not version.expiry_ms, version.expiry_ms
