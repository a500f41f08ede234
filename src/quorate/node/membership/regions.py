"""Regions: data centres far from each other, in one cluster.

Each region is a ring of its own: every partition has an owner there, and the replicas are found by walking the members
of that region alone. So a node that joins or leaves moves data in its own region only, and the balance of each is exact
(`claim.py`).

A region keeps the copies of a bucket as soon as it has n nodes. The clients of a smaller one are served by the first
region that keeps them. A bucket may name its regions, and is then stored nowhere else.

A conflicts=none bucket is decided by a majority of the replicas in the regions that it names, or in the first region if
it names none that exists. Each side of a plan stores its own order of regions, and `deciding_bits` looks at one side
only. So a plan starts with the quorums of the ring before it and ends with those of the ring after it, which the proof
in `advance.py` needs. If the bucket names no region, the other regions keep non-voting copies.

Where members name no region there is one, and all of this comes to the ring as it is.

Rejected: one ring for all members, of which each region takes the next n of its own (a node that joins in one region
takes tokens from the members of the others, so data moves there as well); to let a region with fewer nodes keep fewer
copies (with the first node that fails it could not acknowledge a write any more, while the others can).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import zip_longest
from typing import TypeVar

import msgspec

from quorate.base.errors import CallerError
from quorate.base.limits import REGIONS_MAX
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.preference import PreferenceList, PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import ALL, TOGETHER
from quorate.dynamo.ring.transition import Side, StagedRing

RingT = TypeVar("RingT", Ring, Side)


def members_by_region(members: Sequence[Member]) -> dict[str, list[Member]]:
    """The members of each region, in their order."""
    found: dict[str, list[Member]] = {}
    for member in members:
        found.setdefault(member.region, []).append(member)
    return found


def sizes_of(side: Ring | Side) -> dict[str, int]:
    """How many members each region has, in the side's order of regions."""
    members = members_by_region(side.members)
    return {region: len(members[region]) for region in {**owners_by_region(side), **members} if region in members}


def owners_by_region(side: Ring | Side) -> dict[str, list[int]]:
    """The owners of the partitions in each region, the first region first."""
    if not side.further:
        return {side.members[0].region: side.owners}
    first = next(member.region for member in side.members if member.number == side.owners[0])
    return {first: side.owners, **side.further}


def regions_of(ring: Ring) -> list[str]:
    """The names of all regions, in the order by which their sets are named."""
    transition = ring.transition if isinstance(ring, StagedRing) else None
    if transition is None:
        return list(owners_by_region(ring))
    return list({**owners_by_region(transition.before), **owners_by_region(transition.after)})


def region_of(ring: Ring, number: int) -> str:
    """The region of a member; the first one for a node that is none."""
    found = next((member.region for member in ring.members if member.number == number), None)
    return regions_of(ring)[0] if found is None else found


def in_region(ring: RingT, region: str) -> RingT:
    """The members and owners of one region alone."""
    if not ring.further:
        return ring
    members = [member for member in ring.members if member.region == region]
    return msgspec.structs.replace(ring, members=members, owners=owners_by_region(ring)[region], further={})


def tokens_by_member(side: Ring | Side) -> Counter[int]:
    """How many partitions each member owns."""
    found: Counter[int] = Counter()
    for owners in owners_by_region(side).values():
        found.update(owners)
    return found


def nodes_of_largest(members: Sequence[Member]) -> int:
    """How many nodes the largest region has."""
    return max(map(len, members_by_region(members).values()))


def check_regions(members: Sequence[Member]) -> None:
    """Raise `CallerError` if there are too many regions."""
    count = len(members_by_region(members))
    if count > REGIONS_MAX:
        raise CallerError(f"a cluster has at most {REGIONS_MAX} regions; this would be {count}")


def bits_of(properties: BucketProperties, regions: Sequence[str]) -> int:
    """Which `regions` keep a bucket: a bit for each, or `ALL`."""
    if len(regions) == 1:
        return ALL
    named = properties.region_names
    bits = [1 << place for place, region in enumerate(regions) if region in named]
    if not properties.serialised:
        return sum(bits)
    return sum(bits) | TOGETHER if len(bits) > 1 else bits[0] if bits else 1


def deciding_bits(properties: BucketProperties, side: Collection[str], regions: Sequence[str]) -> int:
    """Which `regions` decide a conflicts=none bucket on one side of a plan. `side`: its regions, in its own order."""
    if len(regions) == 1:
        return ALL
    named = properties.region_names
    deciding = [region for region in side if region in named] or [next(iter(side))]
    return sum(1 << regions.index(region) for region in deciding) | (TOGETHER if len(deciding) > 1 else 0)


def with_first(side: Side, region: str) -> Side:
    """The same members and owners, with `region` as the first region."""
    owners = owners_by_region(side)
    return Side(side.members, owners.pop(region), owners)


def regions_keeping(sizes: Mapping[str, int], regions: Sequence[str], n: int, bits: int = ALL) -> list[str]:
    """The regions that keep the buckets with `n` and these regions, in order; there is always one.

    `sizes`: of one side, as `sizes_of` gives them; `regions`: all by which the bits go.
    """
    here = [region for region in sizes if region in regions]
    if len(here) == 1:
        return here
    named = [region for region in here if bits >> regions.index(region) & 1]
    wanted = named or here
    large = [region for region in wanted if sizes[region] >= n]
    return large or wanted[:1]


class ListsTogether:
    """The preference lists of several regions as one, the same for all their clients: the first replica of each region,
    then the second of each …"""

    def __init__(self, lists: Sequence[PreferenceLists]) -> None:
        self._lists = lists

    def of(self, partition: int, n: int) -> PreferenceList:
        """As `PreferenceLists.of`, for `n` replicas in each region."""
        fallbacks = [number for lists in self._lists for number in lists.of(partition, n).fallbacks]
        return PreferenceList(self.replicas(partition, n), tuple(fallbacks))

    def replicas(self, partition: int, n: int) -> tuple[int, ...]:
        rows = zip_longest(*(lists.replicas(partition, n) for lists in self._lists))
        return tuple([number for row in rows for number in row if number is not None])


class RegionalLists:
    """The preference lists of one side of a ring: those of each region, made when they are first asked for."""

    def __init__(self, ring: Ring, regions: Sequence[str]) -> None:
        """`regions`: as `regions_of` gives them, maybe with some that are not on this side."""
        self._ring = ring
        self._regions = regions
        self._sizes = sizes_of(ring)
        self._lists: dict[str, PreferenceLists] = {}
        self._keeping: dict[tuple[int, int], list[str]] = {}

    def of(self, region: str) -> PreferenceLists:
        """The lists of a region that is on this side."""
        found = self._lists.get(region)
        if found is None:
            found = self._lists[region] = PreferenceLists(in_region(self._ring, region))
        return found

    def has(self, region: str) -> bool:
        """Are there members of it on this side?"""
        return region in self._sizes

    def keeping(self, n: int, bits: int = ALL) -> list[str]:
        """See `regions_keeping`. It is asked again for each partition."""
        found = self._keeping.get((n, bits))
        if found is None:
            found = self._keeping[n, bits] = regions_keeping(self._sizes, self._regions, n, bits)
        return found

    def copying(self, n: int, bits: int) -> list[str]:
        """The regions with room for non-voting copies of the buckets that the regions `bits` decide."""
        deciding = self.keeping(n, bits)
        return [region for region, size in self._sizes.items() if size >= n and region not in deciding]

    def serving(self, region: str, n: int, bits: int = ALL) -> PreferenceLists | ListsTogether:
        """The lists by which the clients of `region` are served: its own, if it keeps the bucket."""
        keeping = self.keeping(n, bits)
        if bits & TOGETHER:
            return ListsTogether([self.of(one) for one in keeping])
        return self.of(region if region in keeping else keeping[0])


def shown_region(region: str) -> str:
    """How sentences call it."""
    return region or "the region without a name"
