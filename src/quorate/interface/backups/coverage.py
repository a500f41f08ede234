"""Decides whether a backup holds every acknowledged write, although some members' stores are missing from it.

Without fallbacks (in strict buckets, or if every member is a replica), a write is on W replicas of its partition. So
the backup may omit at most W − 1 of them.

With fallbacks, a write may be a hint on any member, and may end up on fewer than W nodes. A slow replica and its
fallback can both acknowledge it, and then the fallback drops its hint. So only min(W // 2 + 1, N − 1) nodes are sure to
keep a write, and the backup must omit fewer members than that. If those nodes are sure to be on different hosts, all
members of a host count as one.

A bootstrapping member counts as missing, because it has lost its hints too. So does a member that is receiving hints: a
hint may arrive after the receiver is backed up, and be deleted from the sender before the sender is backed up.

Each region acknowledges writes on its own, so these rules apply to each region. While partitions move, they apply to
the old replicas, which receive every write until the move ends.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from quorate.base.feature_level import LEVEL_0_12
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Quorum
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.placement.regions import members_by_region, region_of, regions_of


def uncovered_partitions(
    metadata: ClusterMetadata,
    copies: Mapping[int, Collection[int]],
    receiving: Collection[int] = (),
    regions: Collection[str] = (),
) -> int:
    """The number of partitions in which a backup may lack an acknowledged write.

    `copies` maps each member in the backup to the partitions that it was still bootstrapping. `receiving` lists the
    members that were receiving hints. If `regions` is given, only writes acknowledged in those regions count.
    """
    found = [
        _uncovered_in_region(metadata, region, copies, receiving) for region in regions or regions_of(metadata.ring)
    ]
    return sum(map(any, zip(*found, strict=True)))


def _uncovered_in_region(
    metadata: ClusterMetadata, region: str, copies: Mapping[int, Collection[int]], receiving: Collection[int]
) -> list[bool]:
    """For each partition, whether the backup may lack a write that was acknowledged in `region`."""
    ring, everything = metadata.ring, range(metadata.ring.partitions)
    placements = JointPlacements(ring, region)
    members = {name: [one.number for one in found] for name, found in members_by_region(ring.members).items()}
    properties = metadata.buckets.all_properties()
    replicated: dict[Quorum, None] = {}
    for bucket, quorum in metadata.quorums().items():
        near = members[region_of(ring, placements.of(0, quorum.scheme).sides[0][0])]
        incomplete = [number for number in near if number in receiving or copies.get(number, everything)]
        if properties.get(bucket, properties[DEFAULTS]).strict or len(near) <= quorum.before.n:
            replicated[quorum] = None
        elif _most_copies_held_by(incomplete, near, quorum, metadata) >= _guaranteed_copies(quorum.before):
            return [True] * ring.partitions

    def covered(partition: int) -> bool:
        for quorum in replicated:
            replicas = placements.of(partition, quorum.scheme).sides[0]
            w = quorum.before.w
            # A region with fewer than n replicas acknowledges a write once a majority has it, even if w is higher.
            if len(replicas) < quorum.before.n:
                w = min(w, len(replicas) // 2 + 1)
            if sum(partition in copies.get(number, everything) for number in replicas) >= w:
                return False
        return True

    return [not covered(partition) for partition in everything]


def _most_copies_held_by(members: list[int], near: list[int], quorum: Quorum, metadata: ClusterMetadata) -> int:
    """Return the most copies of one write that `members` can hold. `near` lists all members of their region."""
    hosts = {member.number: member.host for member in metadata.ring.members}
    has_enough_hosts = len({hosts[number] for number in near}) >= quorum.before.n
    # Earlier releases choose fallbacks on any host, and a host that is still joining has no old replicas.
    if has_enough_hosts and metadata.level >= LEVEL_0_12 and metadata.ring.transition is None:
        return len({hosts[number] for number in members})
    return len(members)


def _guaranteed_copies(quorum: Quorum) -> int:
    """The fewest nodes that are sure to keep an acknowledged write, in a bucket that uses fallbacks."""
    return max(1, min(quorum.w // 2 + 1, quorum.n - 1))


def straddles_conversion(parts: Collection[ClusterMetadata]) -> bool:
    """True if a bucket changed from `conflicts=none` to another mode during the backup. `parts` has each copied
    member's metadata.

    Such a backup is unsafe: an undecided Paxos proposal in an early copy would be merged with later writes, and could
    win.
    """
    newest = max(parts, key=lambda part: part.ring.version)
    after = newest.read_table()
    return any(
        before.properties(name).serialised and not after.properties(name).serialised
        for before in [part.read_table() for part in parts if part.ring.version != newest.ring.version]
        for name in [DEFAULTS, *before.buckets, *after.buckets]
    )
