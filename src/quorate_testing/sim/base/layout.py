"""The placement of a simulated cluster's members on hosts, zones and regions, and the latency between regions."""

from __future__ import annotations

from typing import Final

import msgspec

from quorate.base.members import Member
from quorate.dynamo.ring.ring import Ring
from quorate.metadata.placement.create import create_ring

CLUSTER_ID = "5" * 32
REGIONS: Final = ("eu", "us", "ap")


class Layout(msgspec.Struct, frozen=True):
    """The partitions of a cluster's ring, and the placement of its founding members."""

    partitions: int = 32
    members_on_host: int = 1
    zones: int = 1
    regions: tuple[int, ...] = ()
    """Number of founding members in each region. Empty if the cluster has no regions."""
    distances_ms: tuple[float, ...] = (0.0, 0.0, 0.0)
    """One-way latency between regions 1 and 2, 1 and 3, and 2 and 3."""

    def region_of(self, number: int) -> str:
        """The region of a founding member."""
        places = [place for place, size in enumerate(self.regions) for _ in range(size)]
        return REGIONS[places[number - 1]] if places else ""

    def distance_ms(self, one: str, other: str) -> float:
        """Return the minimum latency from one region to another."""
        if one == other:
            return 0.0
        return self.distances_ms[REGIONS.index(one) + REGIONS.index(other) - 1]


def make_ring(nodes: int, n: int, layout: Layout) -> Ring:
    """Create a ring of `nodes` members, placed as `layout` describes."""
    members = []
    for number in range(1, nodes + 1):
        host = (number + layout.members_on_host - 1) // layout.members_on_host
        own = make_member(number, layout.region_of(number))
        members.append(msgspec.structs.replace(own, host=f"host{host}", zone=f"zone{host % layout.zones}"))
    return create_ring(CLUSTER_ID, members, layout.partitions, n)


def make_member(number: int, region: str = "") -> Member:
    """Return the description of a member that has a host to itself."""
    return Member(
        number=number,
        id=f"{number:032x}",
        name=f"n{number}",
        host=f"host{number}",
        zone="zone0",
        weight=1,
        peer_address=f"127.0.0.1:{7600 + number}",
        client_address=f"127.0.0.1:{7400 + number}",
        http_address=f"127.0.0.1:{7500 + number}",
        region=region,
    )
