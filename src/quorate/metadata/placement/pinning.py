"""Spreads the buckets with `placement=together` over the members, by choosing the partitions of their pins.

Large pins are balanced by their bytes (`byte_balance`). The small ones then even out the members' numbers of pins:
Redis's databases among themselves, and likewise the pins that buckets get by name (`dynamo.ring.pins`).

When the owners change, a pin follows its replicas to any partition that still has them. It gets other replicas only
if one of its own leaves, or if that improves the balance. For example, if a fourth node joins three, it takes one
replica each of 12 empty databases, or of three among four full ones. Among equals, database 0 moves last, because it
is usually the busiest.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.base.databases import BUCKETS, DATABASES
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.pins import NAMED_PINS, Pins
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.transition import Side
from quorate.metadata.placement.byte_balance import ByteBalance, Group
from quorate.metadata.placement.create import claim_regions, has_lanes
from quorate.metadata.placement.pin_sizes import Pin
from quorate.metadata.placement.regions import in_region, owners_by_region

_CANDIDATES_MAX: Final = 1_024
"""Only the largest groups are tried, which bounds the time that a plan takes."""
_LOAD_UNIT: Final = 720_720
"""Loads are integers, so that equal ones compare as equal. All weights up to 16 divide this."""


def with_first_pins(table: BucketTable, side: Side, as_redis: bool) -> BucketTable:
    """Return the bucket table of a new cluster with the pins that it needs."""
    if not as_redis and not has_lanes(side):
        return table
    ring = _Groups(side, table)
    named = _Spread(ring, {}).partitions(NAMED_PINS, {})
    databases = _Spread(ring, {}).partitions(DATABASES, {}) if as_redis else None
    return replace(table, pins=Pins(named, databases))


def repinned(
    before: Side, former: BucketTable, after: Side, table: BucketTable, large: Mapping[Pin, int], is_aligning: bool
) -> tuple[Side, BucketTable]:
    """Return the owners and the bucket table after a plan, given those that it would have without regard to pins.

    `large` has the bytes of the large pins. A plan that `is_aligning` keeps the owners `after`, and separates the
    databases if they have no pins yet.
    """
    old = _Groups(before, former)
    new = _Groups(after, table)
    used = _used_pins(former, len(before.owners))
    present = [{pin: old.by_partition[partition] for pin, partition in one.items()} for one in used]
    has_databases = bool(former.pins and former.pins.databases)
    if is_aligning and not has_databases and former.defaults.placement == "together":
        has_databases = True
        if after == before:
            present[1] = dict.fromkeys([0, *(pin.number for pin in large if pin.is_database)], old.by_partition[0])
        else:  # Most data moves anyway, so start from a new cluster's pins, which have the most leaders.
            first = _Spread(new, {}).partitions(DATABASES, {})
            present[1] = {number: new.by_partition[partition] for number, partition in enumerate(first)}
    spreads = _balanced(new, present, large, may_keep_vanished=not is_aligning)
    if any(group not in new.sizes for spread in spreads for group in spread.groups.values()):
        # No partition would have the replicas of some pin any more, so their tokens must stay.
        kept = [
            partitions[pin]
            for partitions, spread in zip(used, spreads, strict=True)
            for pin, group in spread.groups.items()
            if group == old.by_partition[partitions[pin]]
        ]
        n = max(one.n for one in table.all_properties().values())
        after = claim_regions(before, after.members, len(after.owners), n, kept)
        new = _Groups(after, table)
        spreads = _balanced(new, present, large, may_keep_vanished=False)
    named = spreads[0].partitions(NAMED_PINS, used[0])
    databases = spreads[1].partitions(DATABASES, used[1]) if has_databases else None
    return after, replace(table, pins=Pins(named, databases))


def _balanced(
    ring: _Groups, present: Sequence[Mapping[int, Group]], large: Mapping[Pin, int], may_keep_vanished: bool
) -> list[_Spread]:
    """Place the pins in use. `present` and the result have the named pins first, and then the databases."""
    spreads = [_Spread(ring, one, may_keep_vanished) for one in present]
    origins = {pin: present[pin.is_database][pin.number] for pin in large if pin.number in present[pin.is_database]}
    groups = {pin: spreads[pin.is_database].groups[pin.number] for pin in origins}
    by_bytes = ByteBalance(list(ring.members.values()), large, groups)
    by_bytes.improve(ring.candidates, origins)
    for pin, group in by_bytes.groups.items():
        spreads[pin.is_database].move(pin.number, group)
    for is_database in False, True:
        small = {number: one for number, one in present[is_database].items() if (is_database, number) not in large}
        spreads[is_database].balance(small)
    return spreads


def _used_pins(table: BucketTable, partitions: int) -> tuple[dict[int, int], dict[int, int]]:
    """Return the partitions of the named pins that buckets have, and of the databases that inherit their placement."""
    pins = table.pins or Pins()
    defaults = table.properties(DEFAULTS)
    hashed = [one.over(defaults, name).pin for name, one in table.buckets.items() if one.placement]
    named = {pin: pins.named_partition(pin) % partitions for pin in hashed if pin is not None}
    databases = {
        number: partition % partitions
        for number, partition in enumerate(pins.databases or ())
        if defaults.placement and (number == 0 or table.settings(BUCKETS[number]).placement is None)
    }
    return named, databases


class _Groups:
    """The groups of one ring, for the default n."""

    def __init__(self, side: Side, table: BucketTable) -> None:
        n = table.properties(DEFAULTS).n
        lists = [PreferenceLists(in_region(side, region)) for region in owners_by_region(side)]
        self.members = {member.number: member for member in side.members}
        self.by_partition = [
            frozenset(number for one in lists for number in one.replicas(partition, n))
            for partition in range(len(side.owners))
        ]
        self.sizes = Counter(self.by_partition)
        self.candidates = [group for group, _ in self.sizes.most_common(_CANDIDATES_MAX)]
        self.group_size = len(self.candidates[0])


class _Spread:
    """Assigns pins to groups, so that the sum of all loads is low. A member's *load* is the square of its number of
    pins, divided by its weight."""

    def __init__(self, ring: _Groups, present: Mapping[int, Group], may_keep_vanished: bool = False) -> None:
        """Place the pins in use, which have the `present` groups before the plan."""
        self._ring = ring
        self.groups: dict[int, Group] = {}
        self._stored: Counter[int] = Counter()
        self._stored_by_host: Counter[str] = Counter()
        self._pins_by_group: Counter[Group] = Counter()
        for pin, group in present.items():
            is_whole = len(group) == ring.group_size and group <= ring.members.keys()
            if group in ring.sizes or (may_keep_vanished and is_whole):
                self._place(pin, group)
        for pin in sorted(present.keys() - self.groups.keys()):
            most = max(len(group & present[pin]) for group in ring.sizes)
            self._place(pin, min((one for one in ring.sizes if len(one & present[pin]) == most), key=self._cost))

    def move(self, pin: int, group: Group) -> None:
        self._count(self.groups[pin], -1)
        self._place(pin, group)

    def partitions(self, count: int, present: Mapping[int, int]) -> list[int]:
        """Place the unused pins too, and return the partitions of all `count`.

        Pins with the same replicas share a partition, and so their Merkle trees. If possible, it is a `present` one.
        """
        unused = [pin for pin in range(count) if pin not in self.groups]
        for pin in unused:
            self._place(pin, min(self._ring.candidates, key=self._cost))
        self.balance({pin: self.groups[pin] for pin in unused})
        groups = self._ring.by_partition
        chosen = {groups[one]: one for one in reversed([*present.values(), *range(len(groups))])}
        return [chosen[self.groups[pin]] for pin in range(count)]

    def balance(self, origins: Mapping[int, Group]) -> None:
        """Move these pins while that improves the balance. The moves that copy the fewest replicas come first."""
        order = sorted(origins, key=lambda pin: (origins[pin] in self._ring.sizes, -pin))
        for copies in range(1, self._ring.group_size + 1):
            while sum(self._improve(pin, origins[pin], copies) for pin in order):
                pass

    def _improve(self, pin: int, origin: Group, copies_max: int) -> bool:
        group = self.groups[pin]
        self._count(group, -1)
        highest = max(map(self._added_load, group))
        lighter = {number for number in self._ring.members if self._added_load(number) < highest} - group
        near = [one for one in self._ring.candidates if not lighter.isdisjoint(one) and len(one - origin) <= copies_max]
        best = min(near, key=self._cost, default=group)
        self._place(pin, best if self._cost(best)[0] < self._cost(group)[0] else group)
        return self.groups[pin] != group

    def _added_load(self, number: int) -> int:
        """Return how much one more pin would add to the member's load."""
        return (2 * self._stored[number] + 1) * _LOAD_UNIT // self._ring.members[number].weight

    def _cost(self, group: Group) -> tuple[int, int, int]:
        """Among equally loaded groups, prefer one with few pins, because the pins of a group share its leader."""
        on_hosts = sum(self._stored_by_host[self._ring.members[number].host] for number in group)
        return sum(map(self._added_load, group)), self._pins_by_group[group], on_hosts

    def _place(self, pin: int, group: Group) -> None:
        self.groups[pin] = group
        self._count(group, 1)

    def _count(self, group: Group, change: int) -> None:
        self._pins_by_group[group] += change
        for number in group:
            self._stored[number] += change
            self._stored_by_host[self._ring.members[number].host] += change
