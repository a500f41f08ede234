"""Coverage: do the copies of some members together have every acknowledged write?

A write is acknowledged when W nodes hold it. How many of them may be missing depends on which nodes they can be.

*Without fallbacks*, in strict buckets and where every member is a replica, they are W of the partition's replicas. So
where fewer than W of its replicas are missing, one of the others has the write.

*With fallbacks* they may be any members: a fallback holds the write as a hint, in a partition that is not its own. And
there may be fewer of them later. A slow replica and its fallback count as two, until the hint is delivered to the node
that has the write already: so of W copies, W // 2 + 1 are sure to stay. If a replica stays away, its hints go to the
other N − 1. All copies are needed but one less than the smaller of these numbers.

Members whose copy is incomplete count as missing. A store that is being filled after its disk was lost has lost its
hints as well, of whichever partition. A replica that is receiving hints may have been copied before one arrived, and
the fallback after it had deleted the hint.

Each region acknowledges writes by itself, so this holds for every region. Whatever one has acknowledged reaches the
others a moment later, and the copies of one region are enough for a backup if that moment may be missing.

While members or buckets change, this holds for the replicas before the change: until it has ended, they get every
write.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Quorum
from quorate.node.membership.joint import JointPlacements
from quorate.node.membership.metadata import ClusterMetadata
from quorate.node.membership.regions import members_by_region, region_of, regions_of


def uncovered_partitions(
    metadata: ClusterMetadata,
    copies: Mapping[int, Collection[int]],
    receiving: Collection[int] = (),
    regions: Collection[str] = (),
) -> int:
    """The number of partitions of which these copies may lack an acknowledged write of some bucket.

    `copies`: member → the partitions that do not count in its copy, because it was being filled. `receiving`: members
    that were receiving hints. `regions`: only what these have acknowledged counts; empty: what any has.
    """
    found = [_uncovered(metadata, region, copies, receiving) for region in regions or regions_of(metadata.ring)]
    return sum(map(any, zip(*found, strict=True)))


def _uncovered(
    metadata: ClusterMetadata, region: str, copies: Mapping[int, Collection[int]], receiving: Collection[int]
) -> list[bool]:
    """Of each partition: may these copies lack a write that was acknowledged in `region`?"""
    ring, everything = metadata.ring, range(metadata.ring.partitions)
    placements = JointPlacements(ring, region)
    members = {name: [one.number for one in found] for name, found in members_by_region(ring.members).items()}
    properties = metadata.buckets.all_properties()
    replicated: dict[Quorum, None] = {}
    for bucket, quorum in metadata.quorums().items():
        near = members[region_of(ring, placements.of(0, quorum.scheme).sides[0][0])]
        incomplete = sum(number in receiving or bool(copies.get(number, everything)) for number in near)
        if properties.get(bucket, properties[DEFAULTS]).strict or len(near) <= quorum.before.n:
            replicated[quorum] = None
        elif incomplete >= _copies_that_stay(quorum.before):
            return [True] * ring.partitions

    def covered(partition: int) -> bool:
        for quorum in replicated:
            replicas = placements.of(partition, quorum.scheme).sides[0]
            w = quorum.before.w
            if len(replicas) < quorum.before.n:  # In a small region, a majority of its replicas decides.
                w = min(w, len(replicas) // 2 + 1)
            if sum(partition in copies.get(number, everything) for number in replicas) >= w:
                return False
        return True

    return [not covered(partition) for partition in everything]


def _copies_that_stay(quorum: Quorum) -> int:
    """On how many nodes, at least, is an acknowledged write of a bucket with fallbacks?"""
    return max(1, min(quorum.w // 2 + 1, quorum.n - 1))


def straddles_conversion(parts: Collection[ClusterMetadata]) -> bool:
    """True if a bucket left `conflicts=none` between the copies that were made under these rings.

    A lost proposal in an earlier copy would then be merged with later writes, and could win.
    """
    newest = max(parts, key=lambda part: part.ring.version)
    after = newest.read_table()
    return any(
        before.properties(name).serialised and not after.properties(name).serialised
        for before in [part.read_table() for part in parts if part.ring.version != newest.ring.version]
        for name in [DEFAULTS, *before.buckets, *after.buckets]
    )
