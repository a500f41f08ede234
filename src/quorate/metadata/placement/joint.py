"""Computes which members are read and written for each partition, during a ring change (a *plan*) and across regions.

If a plan changes a partition's replicas, the old and the new ones are its two *sides* (`dynamo.ring.transition`):

- Reads go to one side: the old one in READ_OLD, the new one in READ_NEW. Only that side coordinates, because a replica
  that has not bootstrapped would overwrite values that it has not seen.
- Writes go to both sides, and need W acknowledgements from each. A member of both sides counts for both.
- A fallback counts for the sides of the replica that it replaces, unless the write is strict.

So a plan does not reduce the availability of a bucket with sloppy quorums. A strict write with N=3 and W=2 survives the
failure of the joining node, but not of that node and one that stays. Letting the old side decide alone would lose data:
a write on {2, 3} of the old side {1, 2, 3} would be missed by a read at {4, 1} of the new side {4, 1, 2}. The remedy is
to abort the plan, which is possible throughout READ_OLD. In CONNECT, only the old side exists, and joining nodes are
not even fallbacks.

A *scheme* identifies the buckets with the same N, regions and pin (`dynamo.ring.schemes`). A bucket's *first region* is
the first in the ring's order that stores it. Regions that do not decide a `conflicts=none` bucket may keep *non-voting
copies* of it. These belong to no side: they store records and bootstrap, but are never read or counted.
"""

from collections import Counter
from collections.abc import Sequence
from functools import cached_property

import msgspec

from quorate.dynamo.ring.preference import PreferenceLists, indexes_of_first_equal
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import (
    TOGETHER,
    Scheme,
    is_copied,
    is_scheme_unchanged,
    pins_of,
    placement_partition,
    regions_kept,
    replica_counts_of,
)
from quorate.dynamo.ring.transition import Stage, StagedRing, Transition
from quorate.metadata.placement.regions import CombinedLists, RegionalLists, regions_of

Change = tuple[tuple[int, ...], tuple[int, ...]]
"""A partition's replicas before and after a plan."""

Lists = PreferenceLists | CombinedLists


class JointPlacement(msgspec.Struct, frozen=True, gc=False):
    """The replicas and fallbacks of one partition, for one group of buckets and one ring version, as seen from one
    region."""

    read_replicas: tuple[int, ...]
    """The replicas that are read, in order of preference."""
    sides: tuple[tuple[int, ...], ...]
    """The replicas before and after the plan, or one group if they are the same. A write needs W acknowledgements from
    each group."""
    write_replicas: tuple[int, ...]
    """The replicas that receive writes: `read_replicas`, followed during a plan by the other old or new replicas."""
    fallbacks: tuple[int, ...]
    """All other members of the region, in their order as fallbacks. Joining and leaving members come last."""
    far: tuple[tuple[int, ...], ...] = ()
    """For each other region that stores the partition, its replicas. They receive writes asynchronously."""
    all_replicas: tuple[int, ...] = ()
    """The members of all regions that store the partition, in the same order on every node."""
    given_up: tuple[tuple[int, ...], ...] = ()
    """The old replicas in other regions from which this region must also copy the partition during a plan.

    Set only in the bucket's first region after the plan. There is one group for each region that stops storing the
    partition or stops being first. If most old replicas are lost, the non-voting copies are added.
    """
    copies: tuple[int, ...] = ()
    """This region's members that keep a non-voting copy, before or after the plan. They are also listed in `far` and
    `all_replicas`."""
    copy_change: Change | None = None
    """During a plan, if this region will keep non-voting copies: (the members to copy from, the members that keep
    them)."""
    first_sides: tuple[tuple[int, ...], ...] = ()
    """The replicas in the bucket's first region, before and after the plan. The group that reads use comes first. Empty
    unless several regions store the partition."""

    @property
    def bootstrap(self) -> Change:
        """The members from which this region copies the partition, and the members that store it after the plan."""
        return self.copy_change or (self.sides[0], self.sides[-1])

    @property
    def changing(self) -> bool:
        """True if the running plan gives the partition other replicas."""
        return len(self.sides) > 1

    def stores(self, number: int) -> bool:
        return number in self.write_replicas or number in self.copies


class JointPlacements:
    """The placements of one ring version as seen from `region`. Each is computed on first use."""

    def __init__(self, ring: Ring, region: str | None = None) -> None:
        transition = ring.transition if isinstance(ring, StagedRing) else None
        self.ring = ring
        self.transition: Transition | None = transition
        self._placements_by_scheme: dict[Scheme, list[JointPlacement | None]] = {}
        self._grouped_by_scheme: dict[Scheme, dict[JointPlacement, list[int]]] = {}
        self._pair_counts_by_scheme: dict[Scheme, dict[Change, int]] = {}
        self.reads_before = transition is None or transition.reads_before
        self.connecting = transition is not None and transition.stage == Stage.CONNECT
        """True while the plan waits for joining nodes to connect. Until then, placement is as before the plan."""
        self.moves = transition is not None and transition.before != transition.after
        """True if the plan changes the members or the partitions' owners, and not only bucket properties."""
        self._last_resort_fallbacks: tuple[int, ...] = ()
        self._regions = regions_of(ring)
        self._region = self._regions[0] if region is None else region
        self._lists_before = self._lists_after = RegionalLists(
            ring if transition is None else transition.before, self._regions
        )
        """The preference lists before and after the plan. Each uses only its own side's members. Otherwise a side with
        fewer than N members would fill its lists with members of the other side."""
        if transition is not None and self.moves:
            self._lists_after = RegionalLists(transition.after, self._regions)
            self._last_resort_fallbacks = (*transition.joining, *transition.leaving)

    def of(self, partition: int, scheme: Scheme) -> JointPlacement:
        """Return the placement of `partition` for the buckets of `scheme`."""
        made = self._placements_by_scheme.get(scheme)
        if made is None:
            made = self._placements_by_scheme[scheme] = [None] * self.ring.partitions
            if None not in pins_of(scheme):
                made[:] = [self._compute_placement(self._placement_partitions(0, scheme), scheme)] * len(made)
        found = made[partition]
        if found is None:
            first = self._first_with_same_placement[partition]
            found = made[first] or self._compute_placement(self._placement_partitions(first, scheme), scheme)
            made[first] = made[partition] = found
        return found

    def partitions_by_placement(self, scheme: Scheme) -> dict[JointPlacement, list[int]]:
        """Group all partitions by their placement for the buckets of `scheme`."""
        grouped = self._grouped_by_scheme.get(scheme)
        if grouped is None:
            grouped = self._grouped_by_scheme[scheme] = {}
            if None in pins_of(scheme):
                for partition in range(self.ring.partitions):
                    grouped.setdefault(self.of(partition, scheme), []).append(partition)
            else:
                grouped[self.of(0, scheme)] = list(range(self.ring.partitions))
        return grouped

    @cached_property
    def _first_with_same_placement(self) -> Sequence[int]:
        """Maps each partition to the lowest one known to have the same placement, so that they share a cache entry."""
        if len(self._regions) > 1:
            return range(self.ring.partitions)
        before, after = (
            side.of(self._regions[0]).first_with_same_walk for side in (self._lists_before, self._lists_after)
        )
        return indexes_of_first_equal(zip(before, after, strict=True))

    def _placement_partitions(self, partition: int, scheme: Scheme) -> tuple[int, int]:
        """Return the partitions whose preference lists apply to `partition`, before and after the plan."""
        (before, after), count = pins_of(scheme), self.ring.partitions
        return placement_partition(before, partition, count), placement_partition(after, partition, count)

    def _serving_lists(self, scheme: Scheme, region: str) -> tuple[Lists, Lists]:
        """Return the preference lists that serve the clients of `region`, before and after the plan."""
        (n_before, n_after), (before, after) = replica_counts_of(scheme), regions_kept(scheme)
        return self._lists_before.serving_lists(region, n_before, before), self._lists_after.serving_lists(
            region, n_after, after
        )

    def pairs(self, scheme: Scheme) -> dict[Change, int]:
        """Count the partitions for each pair (old replicas, new replicas). Empty without a plan.

        Each region has its own pairs. If a region starts to store the buckets, its old replicas are those that served
        its clients before. If it stops, its new replicas are those of the first region.
        """
        found = self._pair_counts_by_scheme.get(scheme)
        if found is None:
            found = self._pair_counts_by_scheme[scheme] = {}
            of_before, of_after = replica_counts_of(scheme)
            # All partitions of a pinned bucket have the same pair.
            alike = 1 if None in pins_of(scheme) else self.ring.partitions
            partitions = [self._placement_partitions(one, scheme) for one in range(0, self.ring.partitions, alike)]
            for before_lists, after_lists in self._transfer_lists(scheme) if self.transition else []:
                placed = Counter(
                    (before_lists.replicas(old, of_before), after_lists.replicas(new, of_after))
                    for old, new in partitions
                )
                for (before, after), count in placed.items():
                    pair = tuple(sorted(before)), tuple(sorted(after))
                    found[pair] = found.get(pair, 0) + count * alike
        return found

    def _transfer_lists(self, scheme: Scheme) -> list[tuple[Lists, Lists]]:
        """Return the preference lists of (sources, destinations) for each data transfer that the plan needs."""
        kept = self._storing_regions_after(scheme)
        found = [self._copy_lists(scheme, one) or self._serving_lists(scheme, one) for one in kept]
        found += [
            (self._lists_before.of(one), self._lists_after.of(kept[0])) for one in self._regions_giving_up(scheme)
        ]
        return found + [lists for one in self._copy_regions(scheme)[1] if (lists := self._copy_lists(scheme, one))]

    def _copy_regions(self, scheme: Scheme) -> tuple[list[str], list[str]]:
        """Return the regions that keep non-voting copies, before and after the plan."""
        if not is_copied(scheme):
            return [], []
        (n_before, n_after), (before, after) = replica_counts_of(scheme), regions_kept(scheme)
        return self._lists_before.copy_regions(n_before, before), self._lists_after.copy_regions(n_after, after)

    def _copy_lists(self, scheme: Scheme, region: str) -> tuple[Lists, Lists] | None:
        """Return (lists of the sources, lists of the new holders) for the non-voting copies in `region`.

        Returns None if the region keeps no such copies after the plan. If it kept none before, the sources are in the
        region that decides the buckets.
        """
        before, after = self._copy_regions(scheme)
        if region not in after:
            return None
        return self._lists_before.of(region) if region in before else self._serving_lists(scheme, region)[
            0
        ], self._lists_after.of(region)

    def _storing_regions_after(self, scheme: Scheme) -> list[str]:
        """Return the regions that store the buckets of `scheme` after the plan. If one quorum spans those regions,
        return only the first."""
        kept = regions_kept(scheme)[1]
        regions = self._lists_after.storing_regions(replica_counts_of(scheme)[1], kept)
        return regions[:1] if kept & TOGETHER else regions

    def _regions_giving_up(self, scheme: Scheme) -> list[str]:
        """Return the regions from which the first region after the plan must copy the buckets of `scheme`.

        They are the regions that stop storing the buckets, and a region that stops being first.
        """
        return [*self._dropping_regions(scheme), *self._former_first_region(scheme)]

    def _dropping_regions(self, scheme: Scheme) -> list[str]:
        """Return the regions that stay in the cluster but stop storing these buckets.

        A region is left out if another region that starts to store the buckets copies from it anyway.
        """
        (n_before, n_after), (before, after) = replica_counts_of(scheme), regions_kept(scheme)
        if len(self._regions) == 1 or (before | after) & TOGETHER:
            return []
        kept_before, kept_after = (
            self._lists_before.storing_regions(n_before, before),
            self._lists_after.storing_regions(n_after, after),
        )
        bootstrap = [region if region in kept_before else kept_before[0] for region in kept_after]
        return [region for region in kept_before if region not in bootstrap and self._lists_after.has(region)]

    def _former_first_region(self, scheme: Scheme) -> list[str]:
        """Return the old first region, as a list of one, if the new first region must copy from it.

        Otherwise, or if `_dropping_regions` already returns that region, return an empty list.
        """
        if (
            self.transition is None
            or self.transition.fills_next_first is not True
            or not self.changes_first_region(scheme)
        ):
            return []
        first = self._lists_before.storing_regions(replica_counts_of(scheme)[0], regions_kept(scheme)[0])[0]
        return [] if first in self._dropping_regions(scheme) else [first]

    def moves_only_leases(self, scheme: Scheme, pair: Change) -> bool:
        """True if the change `pair` only moves a bucket's leases, from its old first region to its new one.

        The new replicas already store the partition, and only take over granting leases
        (`node.available.leases.first_region`).
        """
        regions = self._former_first_region(scheme)
        if not regions:
            return False
        return [self.ring.member(side[0]).region for side in pair] == [
            regions[0],
            self._storing_regions_after(scheme)[0],
        ]

    def changes_first_region(self, scheme: Scheme) -> bool:
        """True if the plan makes a different region, which already stores these buckets, their first region.

        False if all members of the current first region are declared lost.
        """
        (n_before, n_after), (before, after) = replica_counts_of(scheme), regions_kept(scheme)
        if self.transition is None or (before | after) & TOGETHER:
            return False
        first, *others = self._lists_before.storing_regions(n_before, before)
        members = [one.number for one in self.transition.before.members if one.region == first]
        has_stopped = all(number in self.transition.stopped for number in members)
        return self._lists_after.storing_regions(n_after, after)[0] in others and not has_stopped

    def changes(self, scheme: Scheme) -> dict[Change, int]:
        """Count the partitions whose replicas change, for each pair (old replicas, new replicas)."""
        if not self.moves and is_scheme_unchanged(scheme):
            return {}
        return {pair: count for pair, count in self.pairs(scheme).items() if pair[0] != pair[1]}

    def copies(self, scheme: Scheme) -> tuple[Counter[int], Counter[int]]:
        """Count the partitions that each member stores, before and after the plan."""
        held: tuple[Counter[int], Counter[int]] = (Counter(), Counter())
        both, count = (self._lists_before, self._lists_after), self.ring.partitions
        sides = zip(held, both, replica_counts_of(scheme), regions_kept(scheme), pins_of(scheme), strict=True)
        for counter, lists, n, kept, pin in sides:
            for region in [
                *lists.storing_regions(n, kept),
                *(lists.copy_regions(n, kept) if is_copied(scheme) else []),
            ]:
                if pin is not None:
                    counter.update(dict.fromkeys(lists.of(region).replicas(pin % count, n), count))
                    continue
                for partition in range(count):
                    counter.update(lists.of(region).replicas(partition, n))
        return held

    def _compute_placement(self, partitions: tuple[int, int], scheme: Scheme) -> JointPlacement:
        """Compute a placement. `partitions` are those whose preference lists apply before and after the plan."""
        (old, new), (of_before, of_after) = partitions, replica_counts_of(scheme)
        before_lists, after_lists = self._serving_lists(scheme, self._region)
        read = before_lists.of(old, of_before) if self.reads_before else after_lists.of(new, of_after)
        first = self._first_region_sides(partitions, scheme)
        if self.transition is None or self.connecting:
            far, all_replicas = self._remote_replicas(partitions, scheme, read.replicas)
            copies = self._local_copy_holders(scheme, all_replicas, read.replicas)
            own = read.replicas
            return JointPlacement(own, (own,), own, read.fallbacks, far, all_replicas, copies=copies, first_sides=first)
        before = before_lists.replicas(old, of_before)
        after = after_lists.replicas(new, of_after)
        write_replicas = read.replicas
        sides: tuple[tuple[int, ...], ...] = (read.replicas,)
        if sorted(before) != sorted(after):
            sides = (before, after)
            write_replicas = tuple(dict.fromkeys((*write_replicas, *before, *after)))
        last = [
            number for number in self._last_resort_fallbacks if number not in write_replicas and self._is_near(number)
        ]
        fallbacks = [number for number in read.fallbacks if number not in write_replicas and number not in last]
        far, all_replicas = self._remote_replicas(partitions, scheme, write_replicas)
        given_up: list[tuple[int, ...]] = []
        if self._region == self._lists_after.storing_regions(of_after, regions_kept(scheme)[1])[0]:
            given_up = [self._lists_before.of(one).replicas(old, of_before) for one in self._regions_giving_up(scheme)]
            if 2 * sum(number in self.transition.stopped for number in before) > len(before):
                given_up += [
                    self._lists_before.of(one).replicas(old, of_before) for one in self._copy_regions(scheme)[0]
                ]
        copy_change = None
        if lists := self._copy_lists(scheme, self._region):
            copy_change = lists[0].replicas(old, of_before), lists[1].replicas(new, of_after)
        return JointPlacement(
            read.replicas,
            sides,
            write_replicas,
            (*fallbacks, *last),
            far,
            all_replicas,
            tuple(given_up),
            self._local_copy_holders(scheme, all_replicas, write_replicas),
            copy_change,
            first,
        )

    def _first_region_sides(self, partitions: tuple[int, int], scheme: Scheme) -> tuple[tuple[int, ...], ...]:
        kept = regions_kept(scheme)
        if len(self._regions) == 1 or kept[0] & kept[1] & TOGETHER:
            return ()
        sides = list(
            zip((self._lists_before, self._lists_after), replica_counts_of(scheme), kept, partitions, strict=True)
        )
        sides = sides[:1] if self.connecting else sides if self.reads_before else sides[::-1]
        if len({region for lists, n, bits, _ in sides for region in lists.storing_regions(n, bits)}) == 1:
            return ()
        found = [
            lists.serving_lists(lists.storing_regions(n, bits)[0], n, bits).replicas(at, n)
            for lists, n, bits, at in sides
        ]
        return tuple(dict.fromkeys(found))

    def _local_copy_holders(
        self, scheme: Scheme, all_replicas: tuple[int, ...], write_replicas: tuple[int, ...]
    ) -> tuple[int, ...]:
        if not is_copied(scheme):
            return ()
        return tuple(number for number in all_replicas if number not in write_replicas and self._is_near(number))

    def _is_near(self, number: int) -> bool:
        """True if the member is in the region from which these placements are seen."""
        return len(self._regions) == 1 or self.ring.member(number).region == self._region

    def _remote_replicas(
        self, partitions: tuple[int, int], scheme: Scheme, write_replicas: tuple[int, ...]
    ) -> tuple[tuple[tuple[int, ...], ...], tuple[int, ...]]:
        """Return a partition's replicas in other regions, grouped by region, and its replicas in all regions."""
        (n_before, n_after), (before, after) = replica_counts_of(scheme), regions_kept(scheme)
        if len(self._regions) == 1 or before & after & TOGETHER:
            return (), write_replicas
        copying_before, copying_after = self._copy_regions(scheme)
        keeping_before = [*self._lists_before.storing_regions(n_before, before), *copying_before]
        keeping_after = [] if self.connecting else [*self._lists_after.storing_regions(n_after, after), *copying_after]
        far: list[tuple[int, ...]] = []
        all_replicas: list[int] = []
        for region in self._regions:
            found: list[int] = []
            if region in keeping_before:
                found += self._lists_before.of(region).replicas(partitions[0], n_before)
            if region in keeping_after:
                found += self._lists_after.of(region).replicas(partitions[1], n_after)
            all_replicas += found
            others = tuple(dict.fromkeys(number for number in found if number not in write_replicas))
            if others:
                far.append(others)
        return tuple(far), tuple(dict.fromkeys(all_replicas))
