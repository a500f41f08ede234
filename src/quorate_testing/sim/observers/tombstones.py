"""What was collected, and whether it might be: tombstones and expired values that left a disk for good (check G).

A record may shrink only by siblings that have been dead for longer than `grace`. It may go as a whole only while all
replicas of its key know what it knew, or have removed it for the same reason: that is the proof. The Dynamo paper has
no such proof. The other reason to remove a record is that the ring does not
place it there any more; then all who keep it must know what it knew (check "stray"). After a collection
nothing that it had replaced may be on the disk of any replica again (check Z), whether by a late hint, a late message,
repair, or a node that was away.

The graves also complete the other checks: what was collected was not lost (D), and need not be known to a read (R).
"""

from __future__ import annotations

from collections.abc import Callable

from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.record import TOMBSTONE, Dot, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import descends, join
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.attempts import name_of_operation
from quorate.values.versions.losers import is_loser, without_losers
from quorate_testing.sim.base.buckets import BUCKET_REGISTERS
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation, covers


def dead_since_ms(sibling: Sibling) -> int:
    """Since when (Unix milliseconds) nobody is to see it, but not before it was written, which a clock that was hours
    ahead makes later than the expiry; 0: it lives."""
    written_ms = sibling.time >> 16
    if sibling.kind == TOMBSTONE:
        return max(written_ms, sibling.expiry_ms)
    return max(written_ms, sibling.expiry_ms) if sibling.expiry_ms else 0


def _names(sibling: Sibling) -> tuple[int, int]:
    """Those by which another write can end it."""
    return sibling.operation, name_of_operation(sibling.operation) if sibling.operation else 0


def _as_read(record: Record) -> list[Sibling]:
    """Its siblings, with the lifetimes that readers see: a later value without a context shortens an earlier one's."""
    shown = {sibling.dot: sibling for sibling in live_siblings(record, 0)}
    return [shown.get(sibling.dot, sibling) for sibling in record.siblings]


class Graves:
    """Collected siblings and the clocks of removed records, by storage key."""

    def __init__(
        self,
        *,
        horizon_ms: Callable[[], int],
        now_us: Callable[[], int],
        replicas: Callable[[bytes], tuple[int, ...]],
        known: Callable[[int, bytes], VersionVector | None],
    ) -> None:
        """`horizon_ms`: what has been dead since later must still be there. `known`: what a member's disk knows of a
        key, None if nobody can say (it was wiped or damaged a moment ago)."""
        self._horizon_ms = horizon_ms
        self._now_us = now_us
        self._known = known
        self.homes_of: Callable[[int, bytes], tuple[int, ...]] = lambda member, key: replicas(key)
        """(member, storage key) → who keeps the key by the ring that this member goes by."""
        self.homes_of_late: Callable[[int, bytes], list[tuple[int, ...]]] = lambda member, key: [replicas(key)]
        """The same by each ring of late that does not name this member."""
        self.has_left: Callable[[int], bool] = lambda member: False
        """Is it no member any more? Then a majority of the homes is enough."""
        self.set_back: Callable[[int], bool] = lambda member: False
        """Was the disk of this member set back to an older state, so that it may hold what was collected?"""
        self.violations: list[Violation] = []
        self.siblings: dict[bytes, dict[Dot, Sibling]] = {}
        self.removals: dict[bytes, list[tuple[int, VersionVector]]] = {}
        """Storage key → (true time, clock of a record that went as a whole), in the order of time."""
        self.clocks: dict[bytes, VersionVector] = {}
        """Storage key → the join of those clocks."""
        self._removed_by: dict[tuple[int, bytes], VersionVector] = {}
        self.collected = 0
        """Siblings, on all disks."""
        self.last_write_wins: Callable[[bytes], bool] = lambda key: False
        """Is the key in a bucket that keeps only the latest of concurrent values?"""
        self.on_removed: Callable[[bytes, VersionVector], None] = lambda key, clock: None
        """Called with the key and the clock of each record that went as a whole."""

    def forget(self, member: int) -> None:
        """The disk of this member was set back: it has not removed anything."""
        self._removed_by = {place: clock for place, clock in self._removed_by.items() if place[0] != member}

    def covers(self, key: bytes, clock: VersionVector) -> bool:
        """Was all that `clock` knows collected?"""
        return descends(self.clocks.get(key, {}), clock)

    def shrunk(
        self, member: int, key: bytes, old: Record, new: Record | None, replaced: VersionVector | None = None
    ) -> None:
        """`member` held `old` and now holds `new`, with the same clock; None: nothing. `replaced`: what the siblings of
        `new` may have replaced after they were made, in the second round of their puts."""
        if new is None and self.set_back(member):
            if self.covers(key, old.clock):  # By others, now or long ago.
                self._remember(member, key, old.clock)
                return
            if not self._is_dead(old):
                self._given_up(member, key, old)
                return
        if new is None and member not in self.homes_of(member, key):
            self._handed_over(member, key, old)
            return
        kept = {sibling.dot for sibling in new.siblings} if new is not None else set()
        gone = [sibling for sibling in _as_read(old) if sibling.dot not in kept]
        horizon_ms = self._horizon_ms()
        alive = any(not 0 < dead_since_ms(sibling) <= horizon_ms for sibling in gone)
        if alive and winner(old.siblings).dot in kept and self.last_write_wins(key):
            return  # Resolved, here or where less was known: the bucket had kept siblings, or a fallback merged hints.
        is_settled = new is not None and self.last_write_wins(key) and _is_settled(old, new)
        buried = self.siblings.setdefault(key, {})
        known = [one for one in gone if 0 < dead_since_ms(one) <= horizon_ms]
        known += new.siblings if new is not None else []
        ended = {operation for one in known for operation in (one.operation, *one.ends) if operation}
        """Writes of which another version is kept or was dead, or that had ended with it: readers went by that one."""
        for sibling in gone:
            since_ms = dead_since_ms(sibling)
            if (since_ms == 0 or since_ms > horizon_ms) and ended.isdisjoint(_names(sibling)):
                if replaced and covers(replaced, sibling.dot):
                    continue
                if is_settled or (is_loser(sibling) and sibling not in without_losers(_as_read(old))):
                    buried[sibling.dot] = sibling
                    continue
                early = f"dead since {since_ms}, the horizon is {horizon_ms}" if since_ms else "which lives"
                self.violations.append(Violation(Check.TOMBSTONES, f"n{member} dropped {sibling} of {key!r}, {early}"))
            self.collected += 1
            buried[sibling.dot] = sibling
        if new is None:
            self._removed(member, key, old.clock)

    def _is_dead(self, record: Record) -> bool:
        """Has all of it been dead for long enough to be collected, each write by one of its attempts?"""
        horizon_ms = self._horizon_ms()
        siblings = _as_read(record)
        dead = [sibling for sibling in siblings if 0 < dead_since_ms(sibling) <= horizon_ms]
        ended = {operation for sibling in dead for operation in (sibling.operation, *sibling.ends) if operation}
        return all(sibling in dead or not ended.isdisjoint(_names(sibling)) for sibling in siblings)

    def _given_up(self, member: int, key: bytes, old: Record) -> None:
        """`member` held old copies and has removed one: what that knew was collected, or is elsewhere."""
        left = self.clocks.get(key, {})
        for other in self.homes_of(member, key):
            known = self._known(other, key) if other != member else {}
            if known is None:
                return
            left = join(left, known)
        if not descends(left, old.clock):
            message = f"n{member} removed {key!r} with the clock {old.clock}, and the others know {left}"
            self.violations.append(Violation(Check.TOMBSTONES, message))

    def _removed(self, member: int, key: bytes, clock: VersionVector) -> None:
        for other, known in self._ignorant(member, key, clock, self.homes_of(member, key)):
            message = f"n{member} removed {key!r} with the clock {clock}, and n{other} knows only {known}"
            self.violations.append(Violation(Check.TOMBSTONES, message))
        self._remember(member, key, clock)
        self.removals.setdefault(key, []).append((self._now_us(), clock))
        self.clocks[key] = join(self.clocks.get(key, {}), clock)
        self.on_removed(key, clock)

    def _remember(self, member: int, key: bytes, clock: VersionVector) -> None:
        self._removed_by[member, key] = join(self._removed_by.get((member, key), {}), clock)

    def _handed_over(self, member: int, key: bytes, old: Record) -> None:
        """`member` has removed what it does not keep any more."""
        if bucket_of_storage_key(key) == BUCKET_REGISTERS:
            return  # It may have held a write that was never decided. What was is judged by `check_registers`.
        # It may have asked under one ring, and go by the next: whoever is new there gets it from the others.
        late = self.homes_of_late(member, key)
        lacking = [self._ignorant(member, key, old.clock, write_replicas) for write_replicas in late]
        minorities = [(len(write_replicas) - 1) // 2 if self.has_left(member) else 0 for write_replicas in late]
        if all(len(those) > minority for those, minority in zip(lacking, minorities, strict=True)):
            message = f"n{member}, which keeps it no more, removed {key!r} with {old.clock}; others know {lacking}"
            self.violations.append(Violation("stray", message))

    def _ignorant(
        self, member: int, key: bytes, clock: VersionVector, write_replicas: tuple[int, ...]
    ) -> list[tuple[int, VersionVector]]:
        """Those of `write_replicas` that neither know `clock` nor have removed what they knew, with what they know."""
        found = []
        for other in write_replicas:
            known = self._known(other, key) if other != member else None
            if known is not None and not descends(join(known, self._removed_by.get((other, key), {})), clock):
                found.append((other, known))
        return found

    def stored(self, member: int, key: bytes, record: Record) -> None:
        """`member` wrote `record`: does it hold anything that a removed record had replaced?"""
        clock = self.clocks.get(key)
        if clock is None:
            return
        buried = self.siblings[key]
        for sibling in record.siblings:
            if covers(clock, sibling.dot) and sibling.dot not in buried:
                message = f"n{member} stored {sibling} of {key!r}: replaced before, by what has been collected"
                self.violations.append(Violation(Check.RESURRECTION, message))

    def with_collected(self, key: bytes, final: Record) -> Record:
        """`final` as if nothing of it had been collected, for the checks of what was lost."""
        buried = self.siblings.get(key)
        if not buried:
            return final
        standing = {**buried, **{sibling.dot: sibling for sibling in final.siblings}}
        return Record(join(final.clock, self.clocks.get(key, {})), [standing[dot] for dot in sorted(standing)])

    def excuses(self, key: bytes, dot: Dot, until_us: int) -> bool:
        """Had a record that knew `dot` been removed by then, so that a read need not know it?"""
        return any(time_us <= until_us and covers(clock, dot) for time_us, clock in self.removals.get(key, ()))


def _is_settled(old: Record, new: Record) -> bool:
    """True if a value stays, and all that is gone is deleted, hidden or expiring: `conflicts` changes."""
    kept = {sibling.dot for sibling in new.siblings}
    shown = [sibling for sibling in live_siblings(old, 0) if not sibling.expiry_ms]
    return bool(live_siblings(new, 0)) and all(sibling.dot in kept for sibling in shown)
