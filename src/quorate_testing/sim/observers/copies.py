"""What lies on which disk: the copies of an event, as replicas and as hints.

A hint is a copy like any other (SOSP 2007, §4.6) with one difference: it is on its way to its home and is removed as
soon as that has it. So for the question whether a home may lose its disk, the hints kept for it count for nothing: its
acknowledgement may be on its way, and the hint gone a moment later.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence

from quorate.base.ports import Space
from quorate.dynamo.store.hint import hint_key
from quorate.dynamo.versions.record import Dot, VersionVector
from quorate.dynamo.versions.version_vectors import descends, join
from quorate_testing.sim.base.history import covers
from quorate_testing.sim.machine.disk import Disk
from quorate_testing.sim.observers.observer import hinted_clock, known_clock, readable_hint

CLOCKS_REMEMBERED_MAX = 20_000

Before = dict[bytes, bytes | None]
"""Key → what it would hold if the unsynced batches of a disk were lost; only keys that these touched."""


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
        """`synced`: only what has been synced is durable. `read`: who is read by the newest ring, for the clients of a
        region; `all_replicas`: who keeps a key by any ring by which a write may have been acknowledged, in all regions
        or for the clients of one; `staying`: whose records can be relied on."""
        self._region_of = region_of
        self._disks = disks
        self._read = read
        self._keepers = all_replicas
        self._staying = staying
        self._synced = synced
        self._clocks: dict[tuple[bytes, bytes], VersionVector] = {}
        self.leaving: dict[int, bool] = {}
        """Members that are about to be removed from the cluster: nothing that they hold can be relied on."""
        self.gone: dict[int, bool] = {}
        """Members that were removed."""
        self.redirected: dict[bytes, list[tuple[int, VersionVector]]] = {}
        """Storage key → (home that stays away, what a hint for it said until the key's other replicas took it over)."""

    def count(self, stored_key: bytes, dot: Dot, strict: bool, quorum: bool = True, region: str = "") -> int:
        """How many nodes hold the event `dot` durably: of the side that is read by the newest ring, if only replicas
        count (`strict`; `checks/ring_changes.py` says why that is enough to ask if W was that of the bucket at least,
        `quorum`), or of all, as replicas or in hints. `region`: where it was acknowledged; the others do not count."""
        holders = [member for member in self._disks if covers(self._durable_clock(member, stored_key), dot)]
        if strict:
            wanted = (self._read if quorum else self._keepers)(stored_key, region)
            return sum(member in wanted for member in holders)
        hinting = [
            member
            for member in self._disks
            if any(covers(clock, dot) for clock in self._durable_hints(member, stored_key, region))
        ]
        all_replicas = self._keepers(stored_key, region)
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

    def home_knows(self, home: int, stored_key: bytes, clock: VersionVector) -> bool:
        """Does the replica `home` durably hold all of `clock`?"""
        return descends(self._durable_clock(home, stored_key), clock)

    def knows(self, member: int, stored_key: bytes) -> VersionVector:
        """What the disk of `member` knows of a key; nothing if the record there is damaged."""
        return self._clock(stored_key, self._disks[member].values[Space.DATA].get(stored_key))

    def hints_left(self) -> dict[int, int]:
        """Member → how many hints it holds; members without any are left out."""
        return {
            member: len(disk.keys[Space.HINTS])
            for member, disk in self._disks.items()
            if disk.keys[Space.HINTS] and member not in self.gone
        }

    def hinted_clock(self, member: int, stored_key: bytes, except_home: int) -> VersionVector:
        """What the hints of `member` know of a key, those for `except_home` left out."""
        known: VersionVector = {}
        for home in self._disks:
            stored = self._disks[member].values[Space.HINTS].get(hint_key(home, stored_key))
            if stored is not None and home != except_home:
                known = join(known, hinted_clock(readable_hint(hint_key(home, stored_key), stored)))
        return known

    def hold_all(self, acked_clocks: Mapping[bytes, VersionVector], members: Sequence[int]) -> bool:
        """Do these members have every acknowledged event durably?"""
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
        """Would every acknowledged event still be on another disk if `victim` lost its disk, or its unsynced data?

        What a store acknowledges with W=2 it promises to keep through one loss, not through any number of them. So a
        fault asks here first. `others_may_lose_unsynced`: count only what the other disks have synced.
        """
        unsynced = {
            member: (disk.without_unsynced(), disk.without_unsynced(Space.HINTS))
            if others_may_lose_unsynced or member == victim
            else ({}, {})
            for member, disk in self._disks.items()
        }
        data, hints = unsynced[victim]
        hinted = {key[2:] for key in hints}
        region, absent = self._region_of(victim), {*self.leaving, *self.gone, *lost_too}
        for stored_key, acked in acked_clocks.items():
            if not wiped and stored_key not in data and stored_key not in hinted:
                continue
            kept: list[VersionVector] = []
            elsewhere: list[VersionVector] = []
            for member in self._disks:
                if (member != victim or not wiped) and member not in absent:
                    clocks = self._clocks_without(member, stored_key, *unsynced[member], (victim, *lost_too))
                    (kept if self._region_of(member) == region else elsewhere).extend(clocks)
            # What a region has, it has to keep, for its own readers. What it does not have yet may be elsewhere.
            held = join(self.knows(victim, stored_key), self.hinted_clock(victim, stored_key, victim))
            for dot in acked.items():
                if not any(covers(clock, dot) for clock in kept) and (
                    covers(held, dot) or not any(covers(clock, dot) for clock in elsewhere)
                ):
                    return False
        return True

    def _clocks_without(
        self, member: int, stored_key: bytes, data: Before, hints: Before, victims: Container[int]
    ) -> list[VersionVector]:
        """What `member` surely keeps of a key: `data` and `hints` tell what the loss of unsynced batches leaves."""
        values = self._disks[member].values
        clocks: list[VersionVector] = []
        if member in self._staying(stored_key):
            stored = data.get(stored_key, values[Space.DATA].get(stored_key))
            clocks.append(self._clock(stored_key, stored))
        for home in self._disks if values[Space.HINTS] else ():
            key = hint_key(home, stored_key)
            hint = readable_hint(key, values[Space.HINTS].get(key))
            if hint is None or home in victims or key in hints:
                continue
            clocks.append(hinted_clock(hint))
        return clocks

    def _durable_clock(self, member: int, stored_key: bytes) -> VersionVector:
        disk = self._disks[member]
        return self._clock(
            stored_key, disk.synced_value(stored_key) if self._synced else disk.values[Space.DATA].get(stored_key)
        )

    def _durable_hints(self, member: int, stored_key: bytes, region: str) -> list[VersionVector]:
        disk = self._disks[member]
        clocks: list[VersionVector] = []
        if not disk.values[Space.HINTS]:
            return clocks  # Nearly always, and this is asked at every acknowledgement.
        for home in self._disks:
            key = hint_key(home, stored_key)
            if key in disk.values[Space.HINTS] and (not region or home in self._keepers(stored_key, region)):
                stored = disk.synced_value(key, Space.HINTS) if self._synced else disk.values[Space.HINTS][key]
                if stored is not None:
                    clocks.append(hinted_clock(readable_hint(key, stored)))
        return clocks

    def _clock(self, stored_key: bytes, stored: bytes | None) -> VersionVector:
        """Remembered by the bytes, since faults ask for all keys again and again."""
        if stored is None:
            return {}
        clock = self._clocks.get((stored_key, stored))
        if clock is None:
            if len(self._clocks) >= CLOCKS_REMEMBERED_MAX:
                self._clocks.clear()
            clock = self._clocks[stored_key, stored] = known_clock(stored_key, stored)
        return clock
