"""Creates a cluster's first ring, and assigns partitions region by region.

Every later ring is derived from its predecessor. The cluster's id and its number of partitions never change.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from quorate.base.members import Member
from quorate.dynamo.ring.claim import claim
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import Side
from quorate.dynamo.ring.validation import check_members
from quorate.metadata.placement.regions import check_region_count, members_by_region, owners_by_region


def create_ring(cluster_id: str, members: Sequence[Member], partitions: int, n: int = 3) -> Ring:
    """Return version 1 of a ring with this many `partitions`, laid out for `n` replicas.

    Raises `CallerError` if the members cannot form a valid ring.
    """
    side = claim_regions(None, members, partitions, n)
    return Ring(cluster_id, 1, side.members, side.owners, side.further)


def claim_regions(previous: Side | None, members: Sequence[Member], partitions: int, n: int) -> Side:
    """Choose the owner of each partition among `members`, separately for each region.

    `previous` holds the owners so far, of which `claim` changes as few as it can. It is None for a new cluster.
    """
    check_members(members)
    check_region_count(members)
    found = members_by_region(members)
    owned = {} if previous is None else _owners_after_rename(previous, found)
    owners = {
        region: claim(owned.get(region), found[region], partitions, n)
        for region in [*(region for region in owned if region in found), *(one for one in found if one not in owned)]
    }
    first = next(iter(owners))
    return Side(list(members), owners.pop(first), owners)


def _owners_after_rename(previous: Side, members: Mapping[str, Sequence[Member]]) -> dict[str, list[int]]:
    """Return the partition owners in `previous` by region, listing a renamed region under its name in `members`."""
    owned = owners_by_region(previous)
    region_before = {member.number: member.region for member in previous.members}
    names: dict[str, str] = {}
    for region, found in members.items():
        before = list(dict.fromkeys(region_before.get(member.number) for member in found))
        former = before[0] if len(before) == 1 else None
        if region not in owned and former is not None and former not in members:
            names[former] = region
    return {names.get(region, region): owners for region, owners in owned.items()}
