"""Creates a cluster's first ring, and assigns partitions region by region.

Every later ring is derived from its predecessor. The cluster's id and its number of partitions never change.
"""

from collections.abc import Collection, Mapping, Sequence

from quorate.base.members import Member
from quorate.dynamo.ring.buckets import DEFAULT_N_MAX
from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import Side
from quorate.dynamo.ring.validation import check_members, check_partitions, check_replicas
from quorate.metadata.placement.alignment import first_owners, is_mixed, next_owners, realigned_owners, with_kept_tokens
from quorate.metadata.placement.regions import check_region_count, in_region, members_by_region, owners_by_region
from quorate.metadata.workers import named_hosts


def create_ring(cluster_id: str, members: Sequence[Member], partitions: int, n: int = 3) -> Ring:
    """Return version 1 of a ring with this many `partitions`, laid out for `n` replicas.

    Raises `CallerError` if the members cannot form a valid ring.
    """
    side = claim_regions(None, members, partitions, n)
    return Ring(cluster_id, 1, side.members, side.owners, side.further)


def claim_regions(
    previous: Side | None, members: Sequence[Member], partitions: int, n: int, kept: Collection[int] = ()
) -> Side:
    """Choose the owner of each partition among `members`, separately for each region.

    `previous` holds the owners so far, of which few change. It is None for a new cluster. The partitions `kept` keep
    their replicas if possible.
    """
    check_replicas(n)
    check_members(members)
    check_region_count(members)
    found = members_by_region(members)
    owned = {} if previous is None else _regions_after_rename(previous, found)
    owners = {
        region: _claim_region(owned.get(region), found[region], partitions, n, kept)
        for region in [*(region for region in owned if region in found), *(one for one in found if one not in owned)]
    }
    first = next(iter(owners))
    return Side(list(members), owners.pop(first), owners)


def align_regions(side: Side, n: int) -> Side:
    """Return `side` with the workers of each region aligned."""
    owners = owners_by_region(side)
    for region, members in members_by_region(side.members).items():
        if _has_workers(members):
            owners[region] = realigned_owners(in_region(side, region), n)
    return Side(side.members, owners.pop(next(iter(owners))), owners)


def has_lanes(side: Side) -> bool:
    """True if some region has aligned workers."""
    return not all(map(is_mixed, _regions_with_workers(side)))


def has_mixed_workers(side: Side) -> bool:
    """True if some region has workers that are not aligned."""
    return any(map(is_mixed, _regions_with_workers(side)))


def _regions_with_workers(side: Side) -> list[Side]:
    regions = [in_region(side, region) for region in owners_by_region(side)]
    return [one for one in regions if _has_workers(one.members)]


def _has_workers(members: Sequence[Member]) -> bool:
    """True if some members share a host. Nodes that stand in for hosts, as in a local cluster, do not count."""
    hosts = len({member.host for member in members})
    host_name_count = len(named_hosts(members))
    return min(DEFAULT_N_MAX, host_name_count) <= hosts < len(members)


def _claim_region(
    previous: Side | None, members: Sequence[Member], partitions: int, n: int, kept: Collection[int]
) -> list[int]:
    """Keep a region's workers aligned. Mixed ones stay mixed, because aligning them copies most of their data."""
    check_partitions(partitions, len(members))
    if previous is None:
        return first_owners(members, partitions, n) if _has_workers(members) else claim(None, members, partitions, n)
    tokens = _tokens_of_replicas(previous, kept, n)
    loses_workers = _has_workers(previous.members) and len({member.host for member in members}) == len(members)
    if (_has_workers(members) or loses_workers) and not is_mixed(previous):
        return next_owners(previous, members, n, tokens)
    return with_kept_tokens(previous, Side(list(members), claim(previous.owners, members, partitions, n)), n, tokens)


def _tokens_of_replicas(side: Side, partitions: Collection[int], n: int) -> set[int]:
    """Return the tokens that a walk from any of the `partitions` passes until it has met its replicas."""
    lists = PreferenceLists(side)
    size = len(side.owners)
    tokens = set()
    for partition in partitions:
        unmet = set(lists.replicas(partition, n))
        for place in range(partition, partition + size):
            tokens.add(place % size)
            unmet.discard(side.owners[place % size])
            if not unmet:
                break
    return tokens


def _regions_after_rename(previous: Side, members: Mapping[str, Sequence[Member]]) -> dict[str, Side]:
    """Return each region of `previous`, listing a renamed region under its name in `members`."""
    owned = owners_by_region(previous)
    region_before = {member.number: member.region for member in previous.members}
    names: dict[str, str] = {}
    for region, found in members.items():
        before = list(dict.fromkeys(region_before.get(member.number) for member in found))
        former = before[0] if len(before) == 1 else None
        if region not in owned and former is not None and former not in members:
            names[former] = region
    return {names.get(region, region): in_region(previous, region) for region in owned}
