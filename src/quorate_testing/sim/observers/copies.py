"""Finds the copies of an event on all disks, in records and in hints.

A hint counts as a copy (SOSP 2007, §4.6), but is deleted as soon as its target replica has it. So hints do not count
when deciding whether their target may lose its disk: the acknowledgement that deletes them may be in flight.
"""

from collections.abc import Callable, Container, Mapping, Sequence

from quorate.base.ports import Space
from quorate.dynamo.store.hint import hint_key
from quorate.dynamo.versions.record import Dot, VersionVector
from quorate.dynamo.versions.version_vectors import descends, join
from quorate_testing.sim.base.history import covers
from quorate_testing.sim.machine.disk import Disk
from quorate_testing.sim.observers.observer import hinted_clock, known_clock, readable_hint

CLOCK_CACHE_ENTRIES_MAX = 20_000

SyncedValues = dict[bytes, bytes | None]
"""For each key with unsynced writes, its value if those writes were lost."""


class Copies:
    """A view of all disks, by member number."""

    def __init__(
        self,
        disks: Mapping[int, Disk],
        read: Callable[[bytes, str], Container[int]],
        all_replicas: Callable[[bytes, str], Container[int]],
        synced: bool,
        staying: Callable[[bytes], Container[int]],
        region_of: Callable[[int], str] = lambda member: "",
    ) -> None:
        """With `synced`, only synced data counts as durable.

        Three callbacks return a key's replicas. `read` returns its read replicas in the newest ring. `all_replicas`
        returns its replicas in any ring that may have acknowledged a write. `staying` returns those that remain after
        the current plan.
        """
        self._region_of = region_of
        self._disks = disks
        self._read_replicas_of = read
        self._all_replicas_of = all_replicas
        self._staying_replicas = staying
        self._counts_only_synced = synced
        self._clock_cache: dict[tuple[bytes, bytes], VersionVector] = {}
        self.leaving: dict[int, bool] = {}
        """Members that are about to be removed, so their copies cannot be relied on."""
        self.removed_members: dict[int, bool] = {}
        """Members that were removed."""
        self.redirected: dict[bytes, list[tuple[int, VersionVector]]] = {}
        """For each key, (absent replica, clock) of the hints that were handed to the key's other replicas instead."""

    def count(self, stored_key: bytes, dot: Dot, strict: bool, quorum: bool = True, region: str = "") -> int:
        """Return the number of nodes in `region` that hold the event `dot` durably.

        If `strict`, only replicas count. `quorum` is true if the write's w was at least the bucket's. Then only the
        read replicas of the newest ring count (see `checks/ring_changes.py`). Without `strict`, all records and hints
        count.
        """
        holders = [member for member in self._disks if covers(self._durable_clock(member, stored_key), dot)]
        if strict:
            wanted = (self._read_replicas_of if quorum else self._all_replicas_of)(stored_key, region)
            return sum(member in wanted for member in holders)
        hinting = [
            member
            for member in self._disks
            if any(covers(clock, dot) for clock in self._durable_hints(member, stored_key, region))
        ]
        all_replicas = self._all_replicas_of(stored_key, region)
        taken_over = {home for home, clock in self.redirected.get(stored_key, ()) if covers(clock, dot)} - {*holders}
        return len({*hinting, *(member for member in holders if member in all_replicas)}) + len(taken_over)

    def holders(self, stored_key: bytes, dot: Dot) -> list[int]:
        """All members that hold the event `dot` durably, in a record or in a hint."""
        return [
            member
            for member in self._disks
            if covers(self._durable_clock(member, stored_key), dot)
            or any(covers(clock, dot) for clock in self._durable_hints(member, stored_key, ""))
        ]

    def unsynced_dots(self, stored_key: bytes, clock: VersionVector) -> list[Dot]:
        """Return the latest events of `clock` that some disk holds, and that a power cut could take from all."""
        written = [
            join(self.clock_on_disk(one, stored_key), self.hinted_clock(one, stored_key, 0)) for one in self._disks
        ]
        held = [dot for dot in clock.items() if any(covers(one, dot) for one in written)]
        return [dot for dot in held if not self.holders(stored_key, dot)]

    def replica_holds(self, home: int, stored_key: bytes, clock: VersionVector) -> bool:
        """True if the replica `home` durably holds everything that `clock` covers."""
        return descends(self._durable_clock(home, stored_key), clock)

    def clock_on_disk(self, member: int, stored_key: bytes) -> VersionVector:
        """Return the clock of a key on this member's disk. Empty if the record is damaged."""
        return self._decode_clock(stored_key, self._disks[member].values[Space.DATA].get(stored_key))

    def hint_counts(self) -> dict[int, int]:
        """Return the number of hints on each member that has any."""
        return {
            member: len(disk.keys[Space.HINTS])
            for member, disk in self._disks.items()
            if disk.keys[Space.HINTS] and member not in self.removed_members
        }

    def hinted_clock(self, member: int, stored_key: bytes, except_home: int) -> VersionVector:
        """Return the joined clock of this member's hints for a key, except its hint for the replica `except_home`."""
        known: VersionVector = {}
        for home in self._disks:
            stored = self._disks[member].values[Space.HINTS].get(hint_key(home, stored_key))
            if stored is not None and home != except_home:
                known = join(known, hinted_clock(readable_hint(hint_key(home, stored_key), stored)))
        return known

    def hold_all_acknowledged(self, acked_clocks: Mapping[bytes, VersionVector], members: Sequence[int]) -> bool:
        """True if these members durably hold every acknowledged event."""
        for stored_key, acked in acked_clocks.items():
            clocks = [self._durable_clock(member, stored_key) for member in members]
            if not all(any(covers(clock, dot) for clock in clocks) for dot in acked.items()):
                return False
        return True

    def can_lose(
        self,
        acked_clocks: Mapping[bytes, VersionVector],
        victim: int,
        wiped: bool,
        others_may_lose_unsynced: bool,
        lost_too: Sequence[int] = (),
    ) -> bool:
        """True if every acknowledged event would survive on another disk if `victim` lost its disk or its unsynced
        data.

        A write with W=2 survives one loss, not any number of them, so each fault asks here first. With
        `others_may_lose_unsynced`, only the synced data of other disks counts.
        """
        unsynced = {
            member: (disk.without_unsynced(), disk.without_unsynced(Space.HINTS))
            if others_may_lose_unsynced or member == victim
            else ({}, {})
            for member, disk in self._disks.items()
        }
        data, hints = unsynced[victim]
        hinted = {key[2:] for key in hints}
        region, absent = self._region_of(victim), {*self.leaving, *self.removed_members, *lost_too}
        for stored_key, acked in acked_clocks.items():
            if not wiped and stored_key not in data and stored_key not in hinted:
                continue
            kept: list[VersionVector] = []
            elsewhere: list[VersionVector] = []
            for member in self._disks:
                if (member != victim or not wiped) and member not in absent:
                    clocks = self._clocks_without(member, stored_key, *unsynced[member], (victim, *lost_too))
                    (kept if self._region_of(member) == region else elsewhere).extend(clocks)
            # An event that the victim holds must survive in the victim's region, for the readers there. Any other event
            # may survive in any region.
            held = join(self.clock_on_disk(victim, stored_key), self.hinted_clock(victim, stored_key, victim))
            for dot in acked.items():
                if not any(covers(clock, dot) for clock in kept) and (
                    covers(held, dot) or not any(covers(clock, dot) for clock in elsewhere)
                ):
                    return False
        return True

    def _clocks_without(
        self, member: int, stored_key: bytes, data: SyncedValues, hints: SyncedValues, victims: Container[int]
    ) -> list[VersionVector]:
        """Return the clocks of the record and hints that `member` is sure to keep for a key.

        `data` and `hints` have the values that its unsynced keys would revert to in a power cut.
        """
        values = self._disks[member].values
        clocks: list[VersionVector] = []
        if member in self._staying_replicas(stored_key):
            stored = data.get(stored_key, values[Space.DATA].get(stored_key))
            clocks.append(self._decode_clock(stored_key, stored))
        for home in self._disks if values[Space.HINTS] else ():
            key = hint_key(home, stored_key)
            hint = readable_hint(key, values[Space.HINTS].get(key))
            if hint is None or home in victims or key in hints:
                continue
            clocks.append(hinted_clock(hint))
        return clocks

    def _durable_clock(self, member: int, stored_key: bytes) -> VersionVector:
        disk = self._disks[member]
        return self._decode_clock(
            stored_key,
            disk.synced_value(stored_key) if self._counts_only_synced else disk.values[Space.DATA].get(stored_key),
        )

    def _durable_hints(self, member: int, stored_key: bytes, region: str) -> list[VersionVector]:
        disk = self._disks[member]
        clocks: list[VersionVector] = []
        if not disk.values[Space.HINTS]:
            return clocks  # A fast path, because this runs at every acknowledgement.
        for home in self._disks:
            key = hint_key(home, stored_key)
            if key in disk.values[Space.HINTS] and (not region or home in self._all_replicas_of(stored_key, region)):
                stored = (
                    disk.synced_value(key, Space.HINTS) if self._counts_only_synced else disk.values[Space.HINTS][key]
                )
                if stored is not None:
                    clocks.append(hinted_clock(readable_hint(key, stored)))
        return clocks

    def _decode_clock(self, stored_key: bytes, stored: bytes | None) -> VersionVector:
        """Return a record's clock. Cached by its bytes, because faults repeatedly ask for all keys."""
        if stored is None:
            return {}
        clock = self._clock_cache.get((stored_key, stored))
        if clock is None:
            if len(self._clock_cache) >= CLOCK_CACHE_ENTRIES_MAX:
                self._clock_cache.clear()
            clock = self._clock_cache[stored_key, stored] = known_clock(stored_key, stored)
        return clock
