"""Checks and describes the effect of a ring change on regions: which regions join or leave, and which buckets would no
longer be stored in any."""

from collections.abc import Iterator, Sequence

from quorate.base.errors import CallerError
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULTS, USE_DEFAULT, BucketProperties, BucketTable
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import Side
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.regions import (
    RegionalLists,
    format_region,
    member_counts_by_region,
    members_by_region,
    region_bits_of,
    regions_of,
    with_first_region,
)
from quorate.metadata.plans.losses import bucket_argument, bucket_display_name, format_bucket_names

BUCKETS_NAMED_MAX = 3

BucketRegions = tuple[bytes, BucketProperties, list[str]]
"""A bucket's name and properties, and the regions that store it."""


def members_in(members: Sequence[Member], region: str) -> list[Member]:
    """Return the members of `region`. Raises `CallerError` if there are none."""
    regions = members_by_region(members)
    if region not in regions:
        known = ", ".join(map(format_region, regions))
        raise CallerError(f"no member is in region '{region}'. Regions: {known}")
    return regions[region]


def is_renaming(ring: Ring, after: Side) -> bool:
    """True if any member's region has another name in `after`, the ring that the change leads to."""
    before = {member.number: member.region for member in ring.members}
    return any(before.get(member.number, member.region) != member.region for member in after.members)


def with_deciding_region(metadata: ClusterMetadata, before: Side, after: Side) -> Side:
    """Return the ring `after`, with another region first if the current first region becomes too small.

    The first region decides the writes of `conflicts=none` buckets. It stays first unless it leaves, or shrinks below
    the n of those buckets. It is then replaced by the next region with enough nodes, or else by the largest.
    """
    counts = [found.n for found in metadata.buckets.all_properties().values() if found.uses_consensus]
    had, sizes = member_counts_by_region(before), member_counts_by_region(after)
    first = next(iter(had))
    if not counts or sizes.get(first, 0) >= had[first]:
        return after
    n = max(counts)
    return with_first_region(after, max(sizes, key=lambda region: min(n, sizes[region])))


def check_buckets_keep_a_region(
    present: ClusterMetadata, after: Side, table: BucketTable, stopped: bool = False
) -> None:
    """Raise `CallerError` if the change removes every region that stores some bucket. The error says what to do first.

    With `stopped`, those regions are permanently lost, and have no data left to move. The change is then allowed if a
    remaining region has n nodes.
    """
    lost = _buckets_without_region(present, after, table)
    if not lost:
        return
    name, properties, regions = lost[0]
    staying = members_by_region(after.members)
    text = f"only {' and '.join(map(format_region, regions))} stores {_format_names(lost)}"
    target, room = max(staying.items(), key=lambda found: len(found[1]))
    n = properties.n
    if len(room) < n:
        raise CallerError(
            f"{text}: n={n} needs {n} nodes in a region, and {format_region(target)} has {len(room)}. Add nodes"
            " there first"
        )
    if stopped:
        return
    raise CallerError(f"{text}. First run `quorate bucket set {bucket_argument(name)} regions={target or USE_DEFAULT}`")


def _buckets_without_region(present: ClusterMetadata, after: Side, table: BucketTable) -> list[BucketRegions]:
    """Return the buckets that are stored only in regions that have no members in `after`."""
    staying = members_by_region(after.members)
    if all(region in staying for region in members_by_region(present.ring.members)):
        return []
    return [
        kept for kept in _regions_by_bucket(present.ring, table, with_copies=True) if staying.keys().isdisjoint(kept[2])
    ]


def _format_names(lost: list[BucketRegions]) -> str:
    more = f" and {len(lost) - BUCKETS_NAMED_MAX} more" if len(lost) > BUCKETS_NAMED_MAX else ""
    return format_bucket_names([name for name, _, _ in lost[:BUCKETS_NAMED_MAX]]) + more


def check_no_bucket_names_region(region: str, table: BucketTable) -> None:
    """Raise `CallerError` if any bucket's `regions` property lists `region`. Checked before a region is renamed."""
    for name, properties in table.all_properties().items():
        if region in properties.region_names:
            raise CallerError(
                f"a bucket's `regions` setting includes {region}. First run `quorate bucket set "
                f"{bucket_argument(name)} regions={USE_DEFAULT}`, and name the region again afterwards"
            )


def buckets_not_in_region(ring: Ring, table: BucketTable, region: str) -> list[str]:
    """Return the names of the buckets that `region` does not store."""
    return [
        bucket_display_name(name) or "the defaults"
        for name, _, regions in _regions_by_bucket(ring, table)
        if region not in regions
    ]


def consequences(present: ClusterMetadata, after: Side, table: BucketTable) -> list[str]:
    """Return a note for the operator about each region that joins or leaves."""
    ring = present.ring
    before, then = members_by_region(ring.members), members_by_region(after.members)
    n = table.properties(DEFAULTS).n
    serving = format_region(RegionalLists(ring, [*before]).storing_regions(n)[0])
    keeping = RegionalLists(after, [*then]).storing_regions(n)
    found = []
    for region, members in then.items():
        name = format_region(region)
        if region in before:
            continue
        if region in keeping:
            found.append(
                f"{name} gets a copy of all data. Until it is complete, {serving} serves the clients in {name}"
            )
        else:
            found.append(
                f"{name} stores no data yet: n={n} needs {n} nodes in a region, and it has {len(members)}. "
                f"{format_region(keeping[0])} serves the clients in {name}"
            )
    gone = " and ".join(format_region(region) for region in before if region not in then)
    if gone:
        staying = " and ".join(map(format_region, then))
        lost = _buckets_without_region(present, after, table)
        if lost:
            found.append(f"Only {gone} had the data of {_format_names(lost)}. It is lost")
        data = "All other data" if lost else "All data"
        found.append(
            f"{data} stays in {staying}. Connect the clients in {gone} to another region before the nodes there stop"
        )
    return found


def _regions_by_bucket(ring: Ring, table: BucketTable, with_copies: bool = False) -> Iterator[BucketRegions]:
    """Yield the defaults and each bucket with settings of its own, with the regions that store them.

    With `with_copies`, regions that keep non-voting copies count too.
    """
    regions = regions_of(ring)
    lists = RegionalLists(ring, regions)
    for name, properties in table.all_properties().items():
        n, bits = properties.n, region_bits_of(properties, regions)
        copied = with_copies and properties.uses_consensus and not properties.regions
        yield name, properties, [*lists.storing_regions(n, bits), *(lists.copy_regions(n, bits) if copied else [])]
