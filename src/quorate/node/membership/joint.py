"""Joint placement: who is read, who is written and whose acknowledgements count while a ring is between two others.

A plan gives partitions other owners, or buckets another number of replicas, or both. A partition whose set of replicas
is the same before and after it has one side, and is served as in a steady ring. Any other has two (`transition.py`):

- *reads* go to the replicas of one side: before in READ_OLD, after in READ_NEW. R of them make a read.
- *writes* go to the `write_replicas`, the replicas of both sides, and W of *each* side make a write, of each its own W
  if the plan changes that. A member of both sides counts for both. So with N = 3, W = 2 and one new replica, the two
  that stay are enough, or one of them, the one that goes and the one that comes.
- *fallbacks*: a fallback that takes a hint for a home counts for the sides of that home, except for a strict write, of
  which only homes count (as in a steady ring; `quorum/put_tally.py` does the counting). The joiner is thereby a home
  like any other: if it dies, what it should have got goes to a fallback as a hint.

Availability. In a sloppy bucket a plan takes nothing away: every dead home, the joiner too, has a fallback for both its
sides. In a strict one with W < N, writes survive the death of the joiner in each partition where it is the only
newcomer, which is nearly all of them. What they do not survive there is the joiner *and* one of the two that stay,
although before the plan that one failure was no matter. To let the side before decide alone instead would lose data:
the write may be on {2, 3} of before = {1, 2, 3}, and after = {4, 1, 2} may then be read at {4, 1} by someone to whom
READ_NEW has come, unless 4 is filled once more *after* the last such write, which takes a stage of its own that forbids
them. The way out is another: as long as READ_OLD lasts, which is as long as data moves, the plan can be aborted, which
takes a majority and no transfer, and the partition has one side again.

Until its newcomers have connected (CONNECT), a plan has one side, the one before, and newcomers are not even fallbacks.

Who may coordinate: the replicas of the side that is read (`coordinates`). A newcomer that is not filled would write
over a value without having seen it. Who keeps records: all homes (`stores`).

Non-voting copies of conflicts=none buckets (`copies`) store records and nothing else: they are in no side, so they are
never read and never counted. A plan fills them like replicas.

Invariants: `replicas` is never empty, has no member twice, and no two on one host if hosts are enough; fallbacks and
homes are disjoint and together are all members, but for newcomers that are awaited.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property

import msgspec

from quorate.dynamo.ring.preference import PreferenceLists, first_equal
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import (
    TOGETHER,
    Scheme,
    changes_nothing,
    counts_of,
    is_copied,
    regions_kept,
)
from quorate.dynamo.ring.transition import Side, Stage, StagedRing, Transition
from quorate.node.membership.regions import ListsTogether, RegionalLists, regions_of

Change = tuple[tuple[int, ...], tuple[int, ...]]
"""The replicas before and after, each ascending: all that the rules of `advance.py` need to know of a partition."""

Lists = PreferenceLists | ListsTogether


class JointPlacement(msgspec.Struct, frozen=True, gc=False):
    """Who serves one partition, for one scheme, at one version of the ring. Members are named by their numbers."""

    replicas: tuple[int, ...]
    """Those that are read, in the order of preference: R of them make a read."""
    sides: tuple[tuple[int, ...], ...]
    """(before, after), or one: W of each make a write."""
    write_replicas: tuple[int, ...]
    """Those that are written: `replicas`, and then those of the other side."""
    fallbacks: tuple[int, ...]
    """Everybody else in the region, in their order as fallbacks: those that stay, those that come, those that go."""
    far: tuple[tuple[int, ...], ...] = ()
    """The homes in each other region that keeps the partition. They get what is written here a little later."""
    all_replicas: tuple[int, ...] = ()
    """All homes, of all regions, in an order that is the same everywhere."""
    given_up: tuple[tuple[int, ...], ...] = ()
    """The replicas before in each region that gives the partition up, if this region serves its clients after the plan:
    what they have acknowledged has to be here by then. Also the non-voting copies in each region, if a majority of the
    replicas before is lost."""
    copies: tuple[int, ...] = ()
    """The members of this region that keep a non-voting copy, on either side. They are in `far` and `all_replicas`
    too."""
    copy_change: Change | None = None
    """During a plan: (the members that this region's non-voting copies are filled from, the copies after the plan)."""
    first_sides: tuple[tuple[int, ...], ...] = ()
    """If several regions keep the partition: the replicas in the first one, for each side. The side that is read comes
    first. They are the same in all regions."""

    @property
    def bootstrap(self) -> Change:
        """(the members that a plan fills this region from, the members that hold the partition after it)"""
        return self.copy_change or (self.sides[0], self.sides[-1])

    @property
    def changing(self) -> bool:
        return len(self.sides) > 1

    def stores(self, number: int) -> bool:
        """Does this member keep the partition's records? If not, it hands over what it has and forgets it."""
        return number in self.write_replicas or number in self.copies


class JointPlacements:
    """The placements of one version of the ring, each made when it is first asked for; as its `region` sees them, if
    there are several."""

    def __init__(self, ring: Ring, region: str | None = None) -> None:
        transition = ring.transition if isinstance(ring, StagedRing) else None
        self.ring = ring
        self.transition: Transition | None = transition
        self._made: dict[Scheme, list[JointPlacement | None]] = {}
        self._pairs: dict[Scheme, dict[Change, int]] = {}
        self.reads_before = transition is None or transition.reads_before
        self.connecting = transition is not None and transition.stage == Stage.CONNECT
        """Are newcomers awaited, so that everything is as before?"""
        self.moves = transition is not None and transition.before != transition.after
        """Are there two rings, and not only buckets with other properties?"""
        self._last_resort: tuple[int, ...] = ()
        self._regions = regions_of(ring)
        self._region = self._regions[0] if region is None else region
        if transition is None:
            self._before = self._after = RegionalLists(ring, self._regions)
        else:
            self._before = self._after = self._lists(transition.before)
            if self.moves:
                self._after = self._lists(transition.after)
                self._last_resort = (*transition.joining, *transition.leaving)

    def _lists(self, side: Side) -> RegionalLists:
        """The preference lists of one side: by its own members only, or a joiner might fill up a list that is short."""
        ring = self.ring
        return RegionalLists(
            Ring(ring.cluster_id, ring.version, side.members, side.owners, side.further), self._regions
        )

    def of(self, partition: int, scheme: Scheme) -> JointPlacement:
        """The placement of `partition` (0…Q−1) for buckets of this scheme."""
        made = self._made.get(scheme)
        if made is None:
            made = self._made[scheme] = [None] * self.ring.partitions
        partition = self._first_alike[partition]
        found = made[partition]
        if found is None:
            found = made[partition] = self._make(partition, scheme)
        return found

    @cached_property
    def _first_alike(self) -> Sequence[int]:
        """For each partition, the first one that is known to be placed in the same way."""
        if len(self._regions) > 1:
            return range(self.ring.partitions)
        before, after = (side.of(self._regions[0]).first_alike for side in (self._before, self._after))
        return first_equal(zip(before, after, strict=True))

    def _served(self, scheme: Scheme, region: str) -> tuple[Lists, Lists]:
        """The lists by which the clients of a region are served, on the side before and on the side after."""
        (n_before, n_after), (before, after) = counts_of(scheme), regions_kept(scheme)
        return self._before.serving(region, n_before, before), self._after.serving(region, n_after, after)

    def pairs(self, scheme: Scheme) -> dict[Change, int]:
        """Every pair of replicas before and after → the number of partitions with it; none in a steady ring.

        Those of each region that keeps the buckets after the plan; one that is new is filled from where it was served
        before. And of each that gives them up, with the first region after the plan. What another region has that
        leaves as a whole, the others have as well, or its members hand it over.
        """
        found = self._pairs.get(scheme)
        if found is None:
            found = self._pairs[scheme] = {}
            of_before, of_after = counts_of(scheme)
            for before_lists, after_lists in self._filled(scheme) if self.transition else []:
                placed = Counter(
                    (before_lists.replicas(partition, of_before), after_lists.replicas(partition, of_after))
                    for partition in range(self.ring.partitions)
                )
                for (before, after), count in placed.items():
                    pair = tuple(sorted(before)), tuple(sorted(after))
                    found[pair] = found.get(pair, 0) + count
        return found

    def _filled(self, scheme: Scheme) -> list[tuple[Lists, Lists]]:
        """The lists behind `pairs`."""
        kept = self._kept_after(scheme)
        found = [self._copy_lists(scheme, one) or self._served(scheme, one) for one in kept]
        found += [(self._before.of(one), self._after.of(kept[0])) for one in self._giving_up(scheme)]
        return found + [lists for one in self._copying(scheme)[1] if (lists := self._copy_lists(scheme, one))]

    def _copying(self, scheme: Scheme) -> tuple[list[str], list[str]]:
        """The regions with non-voting copies, before and after."""
        if not is_copied(scheme):
            return [], []
        (n_before, n_after), (before, after) = counts_of(scheme), regions_kept(scheme)
        return self._before.copying(n_before, before), self._after.copying(n_after, after)

    def _copy_lists(self, scheme: Scheme, region: str) -> tuple[Lists, Lists] | None:
        """The lists of a region's non-voting copies (before, after); None if it has none after the plan. A region that
        had none before is filled from the deciding region."""
        before, after = self._copying(scheme)
        if region not in after:
            return None
        return self._before.of(region) if region in before else self._served(scheme, region)[0], self._after.of(region)

    def _kept_after(self, scheme: Scheme) -> list[str]:
        """The regions that keep these buckets after the plan; one for all of those that decide together."""
        kept = regions_kept(scheme)[1]
        regions = self._after.keeping(counts_of(scheme)[1], kept)
        return regions[:1] if kept & TOGETHER else regions

    def _giving_up(self, scheme: Scheme) -> list[str]:
        """The regions that the first region after the plan is filled from, besides its own."""
        return [*self._dropping(scheme), *self._giving_up_turns(scheme)]

    def _dropping(self, scheme: Scheme) -> list[str]:
        """The regions that keep these buckets before the plan, and stay without them: only those that fill no other."""
        (n_before, n_after), (before, after) = counts_of(scheme), regions_kept(scheme)
        if len(self._regions) == 1 or (before | after) & TOGETHER:
            return []
        kept_before, kept_after = self._before.keeping(n_before, before), self._after.keeping(n_after, after)
        bootstrap = [region if region in kept_before else kept_before[0] for region in kept_after]
        return [region for region in kept_before if region not in bootstrap and self._after.has(region)]

    def _giving_up_turns(self, scheme: Scheme) -> list[str]:
        """The first region before the plan, if only `Transition.fills_next_first` makes it a source."""
        if self.transition is None or self.transition.fills_next_first is not True or not self.changes_first(scheme):
            return []
        first = self._before.keeping(counts_of(scheme)[0], regions_kept(scheme)[0])[0]
        return [] if first in self._dropping(scheme) else [first]

    def moves_only_turns(self, scheme: Scheme, pair: Change) -> bool:
        """True if `pair` leads from the first region to the next first, whose replicas hold the partition already."""
        regions = self._giving_up_turns(scheme)
        if not regions:
            return False
        return [self.ring.member(side[0]).region for side in pair] == [regions[0], self._kept_after(scheme)[0]]

    def changes_first(self, scheme: Scheme) -> bool:
        """True if a region that keeps these buckets becomes their first, and the present first one has not stopped."""
        (n_before, n_after), (before, after) = counts_of(scheme), regions_kept(scheme)
        if self.transition is None or (before | after) & TOGETHER:
            return False
        first, *others = self._before.keeping(n_before, before)
        members = [one.number for one in self.transition.before.members if one.region == first]
        has_stopped = all(number in self.transition.stopped for number in members)
        return self._after.keeping(n_after, after)[0] in others and not has_stopped

    def changes(self, scheme: Scheme) -> dict[Change, int]:
        """Those pairs that differ."""
        if not self.moves and changes_nothing(scheme):
            return {}
        return {pair: count for pair, count in self.pairs(scheme).items() if pair[0] != pair[1]}

    def copies(self, scheme: Scheme) -> tuple[Counter[int], Counter[int]]:
        """How many partitions each member replicates (before, after)."""
        held: tuple[Counter[int], Counter[int]] = (Counter(), Counter())
        sides = zip(held, (self._before, self._after), counts_of(scheme), regions_kept(scheme), strict=True)
        for counter, lists, n, kept in sides:
            for region in [*lists.keeping(n, kept), *(lists.copying(n, kept) if is_copied(scheme) else [])]:
                for partition in range(self.ring.partitions):
                    counter.update(lists.of(region).replicas(partition, n))
        return held

    def _make(self, partition: int, scheme: Scheme) -> JointPlacement:
        of_before, of_after = counts_of(scheme)
        before_lists, after_lists = self._served(scheme, self._region)
        read = before_lists.of(partition, of_before) if self.reads_before else after_lists.of(partition, of_after)
        first = self._first_sides(partition, scheme)
        if self.transition is None or self.connecting:
            far, all_replicas = self._elsewhere(partition, scheme, read.replicas)
            copies = self._near_copies(scheme, all_replicas, read.replicas)
            return JointPlacement(
                read.replicas,
                (read.replicas,),
                read.replicas,
                read.fallbacks,
                far,
                all_replicas,
                (),
                copies,
                None,
                first,
            )
        before = before_lists.replicas(partition, of_before)
        after = after_lists.replicas(partition, of_after)
        write_replicas = read.replicas
        sides: tuple[tuple[int, ...], ...] = (read.replicas,)
        if sorted(before) != sorted(after):
            sides = (before, after)
            write_replicas = tuple(dict.fromkeys((*write_replicas, *before, *after)))
        last = [number for number in self._last_resort if number not in write_replicas and self._is_near(number)]
        fallbacks = [number for number in read.fallbacks if number not in write_replicas and number not in last]
        far, all_replicas = self._elsewhere(partition, scheme, write_replicas)
        given_up: list[tuple[int, ...]] = []
        if self._region == self._after.keeping(of_after, regions_kept(scheme)[1])[0]:
            given_up = [self._before.of(one).replicas(partition, of_before) for one in self._giving_up(scheme)]
            if 2 * sum(number in self.transition.stopped for number in before) > len(before):
                given_up += [self._before.of(one).replicas(partition, of_before) for one in self._copying(scheme)[0]]
        copy_change = None
        if lists := self._copy_lists(scheme, self._region):
            copy_change = lists[0].replicas(partition, of_before), lists[1].replicas(partition, of_after)
        return JointPlacement(
            read.replicas,
            sides,
            write_replicas,
            (*fallbacks, *last),
            far,
            all_replicas,
            tuple(given_up),
            self._near_copies(scheme, all_replicas, write_replicas),
            copy_change,
            first,
        )

    def _first_sides(self, partition: int, scheme: Scheme) -> tuple[tuple[int, ...], ...]:
        kept = regions_kept(scheme)
        if len(self._regions) == 1 or kept[0] & kept[1] & TOGETHER:
            return ()
        sides = list(zip((self._before, self._after), counts_of(scheme), kept, strict=True))
        sides = sides[:1] if self.connecting else sides if self.reads_before else sides[::-1]
        if len({region for lists, n, bits in sides for region in lists.keeping(n, bits)}) == 1:
            return ()
        found = [lists.serving(lists.keeping(n, bits)[0], n, bits).replicas(partition, n) for lists, n, bits in sides]
        return tuple(dict.fromkeys(found))

    def _near_copies(
        self, scheme: Scheme, all_replicas: tuple[int, ...], write_replicas: tuple[int, ...]
    ) -> tuple[int, ...]:
        if not is_copied(scheme):
            return ()
        return tuple(number for number in all_replicas if number not in write_replicas and self._is_near(number))

    def _is_near(self, number: int) -> bool:
        """Is this member in the region of these placements?"""
        return len(self._regions) == 1 or self.ring.member(number).region == self._region

    def _elsewhere(
        self, partition: int, scheme: Scheme, write_replicas: tuple[int, ...]
    ) -> tuple[tuple[tuple[int, ...], ...], tuple[int, ...]]:
        """(the homes in each other region, all that there are)"""
        (n_before, n_after), (before, after) = counts_of(scheme), regions_kept(scheme)
        if len(self._regions) == 1 or before & after & TOGETHER:
            return (), write_replicas
        copying_before, copying_after = self._copying(scheme)
        keeping_before = [*self._before.keeping(n_before, before), *copying_before]
        keeping_after = [] if self.connecting else [*self._after.keeping(n_after, after), *copying_after]
        far: list[tuple[int, ...]] = []
        all_replicas: list[int] = []
        for region in self._regions:
            found: list[int] = []
            if region in keeping_before:
                found += self._before.of(region).replicas(partition, n_before)
            if region in keeping_after:
                found += self._after.of(region).replicas(partition, n_after)
            all_replicas += found
            others = tuple(dict.fromkeys(number for number in found if number not in write_replicas))
            if others:
                far.append(others)
        return tuple(far), tuple(dict.fromkeys(all_replicas))
