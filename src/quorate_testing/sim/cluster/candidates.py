"""Nodes that are waiting to join a simulated cluster. They have no process, only a description."""

from collections.abc import Callable, Iterable, Mapping

from quorate.dynamo.versions.record import VersionVector
from quorate.interface.membership import Join, Leave, Region
from quorate.metadata.messages import Candidacy
from quorate.metadata.placement.regions import members_by_region
from quorate.node.node import Node
from quorate_testing.sim.base.layout import REGIONS, Layout, make_member
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.cluster.cluster import Cluster

REGION_NODES_MAX = 3
MEMBERS_LEFT_MIN = 3
"""A region may leave only if this many members remain."""


class Candidates:
    """The waiting nodes, by name."""

    def __init__(self, layout: Layout) -> None:
        self._regions = REGIONS[: len(layout.regions)] or ("",)
        self._regions_by_name: dict[str, str] = {}

    def create_candidate(self, region: str | None = None) -> str:
        """Create a candidate in `region`, or in any region, and return its name."""
        number = len(self._regions_by_name) + 1
        self._regions_by_name[f"c{number}"] = self._regions[number % len(self._regions)] if region is None else region
        return f"c{number}"

    def create_replacement(self, region: str) -> str:
        """Create a candidate for a lost member of `region`. Repeated calls try each of the cluster's first regions,
        unless `region` has joined later."""
        return self.create_candidate(None if region in self._regions else region)

    def introduce(self, node: Node, names: Iterable[str]) -> None:
        """Announce the named candidates to `node`."""
        for name in names:
            own = make_member(int(name[1:]) + 100, self._regions_by_name[name])
            fields = {field: getattr(own, field) for field in Candidacy.__struct_fields__ if hasattr(own, field)}
            node.on_candidacy(Candidacy(**{**fields, "name": name, "software": "", "engine": ""}), lambda reply: None)


def region_plan(
    rng: SeededRng, cluster: Cluster, candidates: Candidates, promised: Callable[[], Mapping[bytes, VersionVector]]
) -> tuple[Join | Leave, list[int], list[str]] | None:
    """Plan for a whole region to join or leave, and return (the change, leaving members, joining nodes).

    Returns None if too few members would remain, or if they lack acknowledged writes of the leaving region. `promised`
    returns the acknowledged clock of each key.
    """
    regions = members_by_region(cluster.ring.members)
    missing = [region for region in REGIONS if region not in regions]
    size, region, joins = 1 + rng.below(REGION_NODES_MAX), rng.choice(list(regions)), rng.chance(0.6)
    if missing and (joins or len(regions) == 1):
        names = [candidates.create_candidate(missing[0]) for _ in range(size)]
        return Join(Region(missing[0])), [], names
    leaving = [member.number for member in regions[region]]
    others = [member.number for member in cluster.ring.members if member.number not in leaving]
    if len(others) < MEMBERS_LEFT_MIN or not cluster.copies.hold_all_acknowledged(promised(), others):
        return None
    return Leave(Region(region)), leaving, []
