"""Tracks the tombstones and expired values that nodes garbage-collect, and checks that each collection was allowed.

A node may drop only siblings that have been dead for longer than `grace`. It may remove a whole record only with proof
that every replica has the same clock, or has already collected it. (The Dynamo paper has no such proof.) A node may
also remove a record that the ring no longer places on it, once all replicas have it (check "stray").

After a collection, the replaced values must not reappear on any replica (check "resurrection"), whether through a late
hint, a late message, repair, or a node that was away.

Other checks use the recorded collections too: a collected write does not count as lost, and a read may miss it.
"""

from collections.abc import Callable

from quorate.base.keyspace import bucket_of_storage_key
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.record import TOMBSTONE, Dot, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import descends, join
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.ended_entries import hash_of_operation
from quorate.values.versions.losers import is_loser, without_losers
from quorate_testing.sim.base.buckets import BUCKET_REGISTERS
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Violation, covers


def dead_since_ms(sibling: Sibling) -> int:
    """Return when the sibling was deleted or expired, in Unix milliseconds, or 0 for a value without a TTL. The result
    is never before the sibling's timestamp, which is later than its expiry if the writer's clock was ahead."""
    written_ms = sibling.time >> 16
    if sibling.kind == TOMBSTONE:
        return max(written_ms, sibling.expiry_ms)
    return max(written_ms, sibling.expiry_ms) if sibling.expiry_ms else 0


def _operation_ids(sibling: Sibling) -> tuple[int, int]:
    """Return the operation ids that another write may list in order to replace this sibling."""
    return sibling.operation, hash_of_operation(sibling.operation) if sibling.operation else 0


def _siblings_as_read(record: Record) -> list[Sibling]:
    """Return the siblings with the expiry that readers see. A later put without a context can shorten an earlier
    sibling's expiry."""
    shown = {sibling.dot: sibling for sibling in live_siblings(record, 0)}
    return [shown.get(sibling.dot, sibling) for sibling in record.siblings]


class CollectedTombstones:
    """Collected siblings and the clocks of removed records, by storage key."""

    def __init__(
        self,
        *,
        horizon_ms: Callable[[bytes], int],
        now_us: Callable[[], int],
        replicas: Callable[[bytes], tuple[int, ...]],
        known: Callable[[int, bytes], VersionVector | None],
    ) -> None:
        """Siblings that died after `horizon_ms(key)` must not be collected yet. `known` returns a key's clock on a
        member's disk, or None if that was just wiped or damaged."""
        self._horizon_ms = horizon_ms
        self._now_us = now_us
        self._stored_clock_of = known
        self.replicas_of: Callable[[int, bytes], tuple[int, ...]] = lambda member, key: replicas(key)
        """Called with (member, storage key). Returns the key's replicas in the ring that this member uses."""
        self.recent_replicas: Callable[[int, bytes], list[tuple[int, ...]]] = lambda member, key: [replicas(key)]
        """Called with (member, storage key). Returns the key's replicas in each recent ring where the member is not
        one."""
        self.has_left: Callable[[int], bool] = lambda member: False
        """Returns True for a former member. It may delete a record once a majority of the replicas has it."""
        self.set_back: Callable[[int], bool] = lambda member: False
        """Returns True if this member's disk was rolled back, so it may hold collected values."""
        self.violations: list[Violation] = []
        self.siblings: dict[bytes, dict[Dot, Sibling]] = {}
        self.removals: dict[bytes, list[tuple[int, VersionVector]]] = {}
        """For each key, (true time, clock) of each removal of its whole record, in time order."""
        self.clocks: dict[bytes, VersionVector] = {}
        """For each key, the join of the clocks in `removals`."""
        self._removed_clocks: dict[tuple[int, bytes], VersionVector] = {}
        self._expired: dict[bytes, dict[Dot, Sibling]] = {}
        """The siblings that nodes have deleted as expired, with the TTLs that they had then."""
        self.wall_ms: Callable[[], int] = lambda: now_us() // 1_000
        """Returns the time of the clock that is furthest ahead."""
        self._deaths: dict[bytes, set[tuple[int, int]]] = {}
        """For each bucket, when its collected siblings had died: (by their timestamps, in true time)."""
        self.collected = 0
        """Number of siblings collected on all disks."""
        self.last_write_wins: Callable[[bytes], bool] = lambda key: False
        """Returns True if the key's bucket uses last-write-wins."""
        self.on_removed: Callable[[bytes, VersionVector], None] = lambda key, clock: None
        """Called with the key and the clock of each record that was removed whole."""

    def forget(self, member: int) -> None:
        """Forget the removals of a member whose disk was rolled back."""
        self._removed_clocks = {place: clock for place, clock in self._removed_clocks.items() if place[0] != member}

    def covers(self, key: bytes, clock: VersionVector) -> bool:
        """True if everything that `clock` covers was collected."""
        return descends(self.clocks.get(key, {}), clock)

    def youngest_collected_ms(self) -> dict[bytes, int]:
        """For each bucket, the age of its youngest collected sibling. A clock that is set back makes none younger."""
        wall_ms, now_ms = self.wall_ms(), self._now_us() // 1_000
        return {
            bucket: min(max(wall_ms - died_ms, now_ms - true_ms) for died_ms, true_ms in deaths)
            for bucket, deaths in self._deaths.items()
        }

    def check_shrunk_record(
        self, member: int, key: bytes, old: Record, new: Record | None, replaced: VersionVector | None = None
    ) -> None:
        """Check a record that shrank from `old` to `new` with the same clock. `new` is None if it was removed.
        `replaced` covers what the remaining siblings may have replaced in the second round of their puts."""
        if new is None and self.set_back(member):
            if self.covers(key, old.clock):  # Other replicas have already collected it.
                self._remember_removal(member, key, old.clock)
                return
            if not self._is_dead(key, old) or self._is_replaced_but_not_everywhere(member, key, old.clock):
                self._check_outdated_copy_removed(member, key, old)
                return
        if new is None and member not in self.replicas_of(member, key):
            self._check_handover(member, key, old)
            return
        kept = {sibling.dot for sibling in new.siblings} if new is not None else set()
        gone = [sibling for sibling in _siblings_as_read(old) if sibling.dot not in kept]
        horizon_ms = self._horizon_ms(key)
        alive = any(not 0 < dead_since_ms(sibling) <= horizon_ms for sibling in gone)
        if alive and winner(old.siblings).dot in kept and self.last_write_wins(key):
            return  # Last-write-wins resolved siblings from before a conversion, or from a fallback's hints.
        is_settled = new is not None and self.last_write_wins(key) and _is_conflict_resolution(old, new)
        buried = self.siblings.setdefault(key, {})
        known = [one for one in gone if 0 < dead_since_ms(one) <= horizon_ms]
        known += new.siblings if new is not None else []
        ended = {operation for one in known for operation in (one.operation, *one.ends) if operation}
        """The operation ids of writes that were superseded by a kept or collectable sibling, and may be dropped."""
        for sibling in gone:
            since_ms = dead_since_ms(sibling)
            is_replaced = bool(replaced and covers(replaced, sibling.dot))
            if (since_ms == 0 or since_ms > horizon_ms) and ended.isdisjoint(_operation_ids(sibling)):
                if is_replaced:
                    continue
                if is_settled or (is_loser(sibling) and sibling not in without_losers(_siblings_as_read(old))):
                    buried[sibling.dot] = sibling
                    continue
                early = f"dead since {since_ms}, the horizon is {horizon_ms}" if since_ms else "which lives"
                self.violations.append(Violation(Check.TOMBSTONES, f"n{member} dropped {sibling} of {key!r}, {early}"))
            # While a clock runs ahead, a sibling that a put has just replaced can seem old enough to be collected.
            if since_ms <= horizon_ms and not is_replaced:
                true_ms = self._now_us() // 1_000 - (self.wall_ms() - since_ms)
                self._deaths.setdefault(bucket_of_storage_key(key), set()).add((since_ms, true_ms))
            self.collected += 1
            buried[sibling.dot] = sibling
        if new is None:
            self._check_and_record_removal(member, key, old.clock)

    def _is_dead(self, key: bytes, record: Record) -> bool:
        """True if each sibling has been dead long enough to be collected, or is superseded by one that has."""
        horizon_ms = self._horizon_ms(key)
        siblings = _siblings_as_read(record)
        dead = [sibling for sibling in siblings if 0 < dead_since_ms(sibling) <= horizon_ms]
        ended = {operation for sibling in dead for operation in (sibling.operation, *sibling.ends) if operation}
        return all(sibling in dead or not ended.isdisjoint(_operation_ids(sibling)) for sibling in siblings)

    def _is_replaced_but_not_everywhere(self, member: int, key: bytes, clock: VersionVector) -> bool:
        """True if one replica has a newer record and another lacks this one, so that no collection can remove it."""
        replicas = self.replicas_of(member, key)
        clocks = [self._stored_clock_of(other, key) for other in replicas if other != member]
        is_replaced = any(known and known != clock and descends(known, clock) for known in clocks)
        return is_replaced and bool(self._replicas_lacking(member, key, clock, replicas))

    def _check_outdated_copy_removed(self, member: int, key: bytes, old: Record) -> None:
        """Check the removal of an outdated copy: its events must have been collected, or be on other replicas."""
        left = self.clocks.get(key, {})
        for other in self.replicas_of(member, key):
            known = self._stored_clock_of(other, key) if other != member else {}
            if known is None:
                return
            left = join(left, known)
        if not descends(left, old.clock):
            message = f"n{member} removed {key!r} with the clock {old.clock}, and the other replicas have {left}"
            self.violations.append(Violation(Check.TOMBSTONES, message))

    def _check_and_record_removal(self, member: int, key: bytes, clock: VersionVector) -> None:
        for other, known in self._replicas_lacking(member, key, clock, self.replicas_of(member, key)):
            message = f"n{member} removed {key!r} with the clock {clock}, and n{other} knows only {known}"
            self.violations.append(Violation(Check.TOMBSTONES, message))
        self._remember_removal(member, key, clock)
        self.removals.setdefault(key, []).append((self._now_us(), clock))
        self.clocks[key] = join(self.clocks.get(key, {}), clock)
        self.on_removed(key, clock)

    def _remember_removal(self, member: int, key: bytes, clock: VersionVector) -> None:
        self._removed_clocks[member, key] = join(self._removed_clocks.get((member, key), {}), clock)

    def _check_handover(self, member: int, key: bytes, old: Record) -> None:
        """Check the removal of a record by a member that is no longer its replica."""
        if bucket_of_storage_key(key) == BUCKET_REGISTERS:
            return  # The record may have held an undecided write. `check_registers` covers the decided ones.
        # Accept any recent ring: the member may have used an older one, whose replicas pass the record to new ones.
        late = self.recent_replicas(member, key)
        lacking = [self._replicas_lacking(member, key, old.clock, write_replicas) for write_replicas in late]
        minorities = [(len(write_replicas) - 1) // 2 if self.has_left(member) else 0 for write_replicas in late]
        if all(len(those) > minority for those, minority in zip(lacking, minorities, strict=True)):
            message = (
                f"n{member}, which is no longer a replica, removed {key!r} with {old.clock}; others know {lacking}"
            )
            self.violations.append(Violation("stray", message))

    def _replicas_lacking(
        self, member: int, key: bytes, clock: VersionVector, write_replicas: tuple[int, ...]
    ) -> list[tuple[int, VersionVector]]:
        """Return the `write_replicas` that neither cover `clock` nor have collected the key, each with its clock."""
        found = []
        for other in write_replicas:
            known = self._stored_clock_of(other, key) if other != member else None
            if known is not None and not descends(join(known, self._removed_clocks.get((other, key), {})), clock):
                found.append((other, known))
        return found

    def stored(self, member: int, key: bytes, record: Record) -> None:
        """Check that a stored record holds no value that a collected record had replaced."""
        clock = self.clocks.get(key)
        if clock is None:
            return
        buried = self.siblings[key]
        for sibling in record.siblings:
            if covers(clock, sibling.dot) and sibling.dot not in buried:
                message = f"n{member} stored {sibling} of {key!r}: a collected write had already replaced it"
                self.violations.append(Violation(Check.RESURRECTION, message))

    def note_expired(self, key: bytes, record: Record, now_ms: int) -> None:
        """Note that a node deletes `record` as expired. Siblings that are still live will count as lost."""
        live = {sibling.dot for sibling in live_siblings(record, now_ms)}
        self._expired.setdefault(key, {}).update({one.dot: one for one in record.siblings if one.dot not in live})

    def with_collected(self, key: bytes, final: Record) -> Record:
        """Return `final` with its collected and expired siblings restored, for the lost-write and TTL checks."""
        buried = self._expired.get(key, {}) | self.siblings.get(key, {})
        if not buried:
            return final
        standing = {**buried, **{sibling.dot: sibling for sibling in final.siblings}}
        return Record(join(final.clock, self.clocks.get(key, {})), [standing[dot] for dot in sorted(standing)])

    def excuses(self, key: bytes, dot: Dot, until_us: int) -> bool:
        """True if a record that covered `dot` was collected by `until_us`, so a read is allowed to miss `dot`."""
        return any(time_us <= until_us and covers(clock, dot) for time_us, clock in self.removals.get(key, ()))


def _is_conflict_resolution(old: Record, new: Record) -> bool:
    """True if a value remains, and every removed sibling was a tombstone, hidden or had a TTL.

    That is how a change of `conflicts` resolves siblings.
    """
    kept = {sibling.dot for sibling in new.siblings}
    shown = [sibling for sibling in live_siblings(old, 0) if not sibling.expiry_ms]
    return bool(live_siblings(new, 0)) and all(sibling.dot in kept for sibling in shown)
