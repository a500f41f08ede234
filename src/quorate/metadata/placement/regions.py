"""Regions: distant data centres within one cluster.

Each region is a ring of its own, with its own owner for every partition. So a node that joins or leaves moves data only
within its region. A cluster whose members name no region has exactly one.

A region stores a bucket only if it has at least n nodes, since with fewer, one failure would stop its writes. The
clients of a smaller region use the first region that stores the bucket. A bucket that names its regions is stored only
there.

Each write to a `conflicts=none` bucket is *decided* by a majority of the replicas in the regions that the bucket names.
If it names none, the first region decides, and the others keep non-voting copies.

A *side* is the ring before or after a change (a *plan*). Each side orders its regions itself, so the two sides may have
different first regions.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import zip_longest

import msgspec

from quorate.base.errors import CallerError
from quorate.base.limits import REGIONS_MAX
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.preference import PreferenceList, PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.schemes import ALL, TOGETHER
from quorate.dynamo.ring.transition import Side, StagedRing


def members_by_region(members: Sequence[Member]) -> dict[str, list[Member]]:
    found: dict[str, list[Member]] = {}
    for member in members:
        found.setdefault(member.region, []).append(member)
    return found


def member_counts_by_region(side: Ring | Side) -> dict[str, int]:
    members = members_by_region(side.members)
    return {region: len(members[region]) for region in {**owners_by_region(side), **members} if region in members}


def owners_by_region(side: Ring | Side) -> dict[str, list[int]]:
    """Return the owners of the partitions in each region, starting with the first region."""
    if not side.further:
        return {side.members[0].region: side.owners}
    first = next(member.region for member in side.members if member.number == side.owners[0])
    return {first: side.owners, **side.further}


def regions_of(ring: Ring) -> list[str]:
    """Return the names of all regions. Sets of regions are stored as bits, and bit i stands for item i of this list."""
    transition = ring.transition if isinstance(ring, StagedRing) else None
    if transition is None:
        return list(owners_by_region(ring))
    return list({**owners_by_region(transition.before), **owners_by_region(transition.after)})


def region_of(ring: Ring, number: int) -> str:
    found = next((member.region for member in ring.members if member.number == number), None)
    return regions_of(ring)[0] if found is None else found


def in_region[RingT: Ring | Side](ring: RingT, region: str) -> RingT:
    """Return `ring` reduced to the members and owners of one region."""
    if not ring.further:
        return ring
    members = [member for member in ring.members if member.region == region]
    return msgspec.structs.replace(ring, members=members, owners=owners_by_region(ring)[region], further={})


def tokens_by_member(side: Ring | Side) -> Counter[int]:
    """Count the partitions that each member owns."""
    found: Counter[int] = Counter()
    for owners in owners_by_region(side).values():
        found.update(owners)
    return found


def largest_region_size(members: Sequence[Member]) -> int:
    return max(map(len, members_by_region(members).values()))


def check_region_count(members: Sequence[Member]) -> None:
    count = len(members_by_region(members))
    if count > REGIONS_MAX:
        raise CallerError(f"a cluster can have at most {REGIONS_MAX} regions, but this change would make {count}")


def region_bits_of(properties: BucketProperties, regions: Sequence[str]) -> int:
    """Return the `regions` that a bucket's properties select, as a bit set. `ALL` means every region.

    For a `conflicts=none` bucket, these are the deciding regions. If there are several, the flag `TOGETHER` is set.
    """
    if len(regions) == 1:
        return ALL
    named = properties.region_names
    bits = [1 << place for place, region in enumerate(regions) if region in named]
    if not properties.uses_consensus:
        return sum(bits)
    return sum(bits) | TOGETHER if len(bits) > 1 else bits[0] if bits else 1


def deciding_bits(properties: BucketProperties, side: Collection[str], regions: Sequence[str]) -> int:
    """Return the bit set of the regions whose replicas vote on the writes of a `conflicts=none` bucket.

    `side` lists the regions before or after a plan, in order. If the bucket names none of them, only the first votes.
    """
    if len(regions) == 1:
        return ALL
    named = properties.region_names
    deciding = [region for region in side if region in named] or [next(iter(side))]
    return sum(1 << regions.index(region) for region in deciding) | (TOGETHER if len(deciding) > 1 else 0)


def with_first_region(side: Side, region: str) -> Side:
    owners = owners_by_region(side)
    return Side(side.members, owners.pop(region), owners)


def regions_storing(sizes: Mapping[str, int], regions: Sequence[str], n: int, bits: int = ALL) -> list[str]:
    """Return the regions that store a bucket with `n` replicas whose properties select the regions in `bits`.

    These are the selected regions with at least `n` members, or else the first selected one. `sizes` comes from
    `member_counts_by_region`, and `regions` from `regions_of`.
    """
    here = [region for region in sizes if region in regions]
    if len(here) == 1:
        return here
    named = [region for region in here if bits >> regions.index(region) & 1]
    wanted = named or here
    large = [region for region in wanted if sizes[region] >= n]
    return large or wanted[:1]


class CombinedLists:
    """The preference lists of several regions that vote as one group, interleaved.

    The order is the first replica of every region, then the second replica of every region, and so on.
    """

    def __init__(self, lists: Sequence[PreferenceLists]) -> None:
        self._lists_by_region = lists

    def of(self, partition: int, n: int) -> PreferenceList:
        """Return the preference list of `partition`, with `n` replicas in each region."""
        fallbacks = [number for lists in self._lists_by_region for number in lists.of(partition, n).fallbacks]
        return PreferenceList(self.replicas(partition, n), tuple(fallbacks))

    def replicas(self, partition: int, n: int) -> tuple[int, ...]:
        rows = zip_longest(*(lists.replicas(partition, n) for lists in self._lists_by_region))
        return tuple([number for row in rows for number in row if number is not None])


class RegionalLists:
    """The preference lists of each region, either before or after a ring change. They are built on first use."""

    def __init__(self, ring: Ring | Side, regions: Sequence[str]) -> None:
        """`regions` comes from `regions_of`. During a ring change, it may include regions that `ring` lacks."""
        self._ring = ring
        self._regions = regions
        self._member_counts = member_counts_by_region(ring)
        self._lists_by_region: dict[str, PreferenceLists] = {}
        self._storing_cache: dict[tuple[int, int], list[str]] = {}

    def of(self, region: str) -> PreferenceLists:
        """Return the preference lists of `region`, which must have members in this ring."""
        found = self._lists_by_region.get(region)
        if found is None:
            found = self._lists_by_region[region] = PreferenceLists(in_region(self._ring, region))
        return found

    def has(self, region: str) -> bool:
        """True if `region` has members in this ring."""
        return region in self._member_counts

    def storing_regions(self, n: int, bits: int = ALL) -> list[str]:
        """Return the regions that store a bucket with `n` replicas and the region set `bits` (`regions_storing`)."""
        found = self._storing_cache.get((n, bits))
        if found is None:
            found = self._storing_cache[n, bits] = regions_storing(self._member_counts, self._regions, n, bits)
        return found

    def copy_regions(self, n: int, bits: int) -> list[str]:
        """Return the regions that keep non-voting copies of a `conflicts=none` bucket: all that do not vote on it and
        have at least `n` members."""
        deciding = self.storing_regions(n, bits)
        return [region for region, size in self._member_counts.items() if size >= n and region not in deciding]

    def serving_lists(self, region: str, n: int, bits: int = ALL) -> PreferenceLists | CombinedLists:
        """Return the preference lists that the clients in `region` use for a bucket.

        These are the region's own if it stores the bucket, or else those of the first region that does. Regions that
        vote as one group share combined lists.
        """
        keeping = self.storing_regions(n, bits)
        if bits & TOGETHER:
            return CombinedLists([self.of(one) for one in keeping])
        return self.of(region if region in keeping else keeping[0])


def format_region(region: str) -> str:
    return region or "the region without a name"
