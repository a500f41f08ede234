"""The placement of a simulated cluster's members on hosts, zones and regions, and the latency between regions."""

from typing import Final

import msgspec

from quorate.base.members import Member
from quorate.dynamo.ring.ring import Ring
from quorate.metadata.placement.create import create_ring
from quorate.metadata.workers import worker_name
from quorate_testing.sim.base.random_streams import Streams

CLUSTER_ID = "5" * 32
REGIONS: Final = ("eu", "us", "ap")
WORKERS_SHARE: Final = 0.35
"""Share of seeds in which hosts have several workers."""
LARGE_HOST_WORKERS_MAX: Final = 5


class Layout(msgspec.Struct, frozen=True):
    """The partitions of a cluster's ring, and the placement of its founding members."""

    partitions: int = 32
    workers: tuple[int, ...] = ()
    """Number of members on each founding host. Empty if each has one."""
    zones: int = 1
    regions: tuple[int, ...] = ()
    """Number of founding hosts in each region. Empty if the cluster has no regions."""
    distances_ms: tuple[float, ...] = (0.0, 0.0, 0.0)
    """One-way latency between regions 1 and 2, 1 and 3, and 2 and 3."""

    @property
    def has_workers(self) -> bool:
        return any(count > 1 for count in self.workers)

    def region_of(self, host: int) -> str:
        """The region of a founding host."""
        places = [place for place, size in enumerate(self.regions) for _ in range(size)]
        return REGIONS[places[host - 1]] if places else ""

    def distance_ms(self, one: str, other: str) -> float:
        """Return the minimum latency from one region to another."""
        if one == other:
            return 0.0
        return self.distances_ms[REGIONS.index(one) + REGIONS.index(other) - 1]


def draw_workers(
    streams: Streams, nodes: int, *, is_fixed: bool = False, has_regions: bool = False, share: float = WORKERS_SHARE
) -> tuple[int, ...]:
    """Draw `Layout.workers` for a cluster that would otherwise have `nodes` hosts with one member each.

    Most clusters with workers have hosts of uneven sizes. If `is_fixed`, the members still add up to `nodes`. A cluster
    that `has_regions` keeps its number of hosts.
    """
    rng = streams.stream("options", "workers")
    if not rng.chance(share):
        return (1,) * nodes
    hosts = nodes if has_regions else min(nodes, rng.choice((3, 3, 4)))
    members = nodes if is_fixed else max(nodes, hosts + rng.choice((1, 2, 3, 3)))
    if members % hosts == 0 and rng.chance(0.7):
        return (members // hosts,) * hosts
    extra = [rng.below(hosts) for _ in range(members - hosts)]
    return tuple(1 + extra.count(host) for host in range(hosts))


def draw_unequal_workers(streams: Streams, hosts: int) -> tuple[int, ...]:
    """Draw `Layout.workers` in which one host has more workers than all others together, up to a limit."""
    rng = streams.stream("options", "workers")
    small = [rng.choice((1, 1, 1, 2)) for _ in range(hosts - 1)]
    return tuple(rng.sample([*small, min(sum(small) + 1, LARGE_HOST_WORKERS_MAX)], hosts))


def make_members(nodes: int, layout: Layout) -> tuple[Member, ...]:
    """Return `nodes` members, placed as `layout` describes."""
    members: list[Member] = []
    for host, workers in enumerate(layout.workers or (1,) * nodes, 1):
        for index in range(1, workers + 1):
            own = make_member(len(members) + 1, layout.region_of(host))
            name = worker_name(f"host{host}", index) if workers > 1 else own.name
            members.append(
                msgspec.structs.replace(own, name=name, host=f"host{host}", zone=f"zone{host % layout.zones}")
            )
    assert len(members) == nodes, "the hosts' workers add up to `nodes`"
    return tuple(members)


def make_ring(nodes: int, n: int, layout: Layout) -> Ring:
    """Create a ring of `nodes` members, placed as `layout` describes."""
    return create_ring(CLUSTER_ID, make_members(nodes, layout), layout.partitions, n)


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
