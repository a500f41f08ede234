"""A client's region, and its distances to the others. This matters only in clusters with several regions.

A client uses the region that its program names, or else the nearest. If no replica there responds, it uses the other
regions, nearest first, until its own region answers probes again. So a client's writes rarely alternate between
regions, which could let a later write overtake an earlier one.

To measure distances, a client connects to two nodes of each region. Clients choose different nodes, which spreads the
load when a region fails. A client changes its region only if another is much nearer, for example if its own was down at
the start.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Final, Protocol

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import NODE_SILENT_AFTER_MS, PROBE_TIMEOUT_MS, TLS_PATIENCE_MS
from quorate.client.wire.protocol import Command, Safety
from quorate.client.wire.ring_reply import Placement
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.schemes import TOGETHER
from quorate.metadata.placement.regions import region_bits_of


class Measured(Protocol):
    """The part of `routing.Node` that deals with distances."""

    measured: bool
    distance_ms: float
    abroad: int

    def estimate_distance(self, distance_ms: float) -> None: ...


_NODES_MEASURED_PER_REGION: Final = 2
_SWITCH_DISTANCE_RATIO: Final = 0.5
"""A client switches to another region only if its distance is below this fraction of the current region's."""
_SWITCH_MARGIN_MS: Final = 2
"""A further margin for switching regions, so that noise in very short distances does not cause a switch."""
_CONNECT_ROUND_TRIPS: Final = 3
"""How many round trips it takes to connect to a node and get its first reply."""
_UNMEASURED_DISTANCE_MS: Final = 300.0
"""The distance that is assumed for a region until it has been measured."""
_REGION_BITS_SHIFT: Final = 8
_PIN_SHIFT: Final = 16


class Regions[NodeT: Measured]:
    """The regions of the ring, their distances, and the one that the client uses."""

    def __init__(self, wanted: str | None = None) -> None:
        self.wanted = wanted
        """The region that the program has chosen, or None to use the nearest."""
        self.own = wanted or ""
        self.nodes: Mapping[str, Sequence[NodeT]] = {"": ()}
        self.next_ms = 0.0
        """The distance of the nearest other region, or 0 if there is none or it is unknown."""
        self.farthest_ms = 0.0

    def distance_ms(self, region: str) -> float:
        """Return the round-trip time to `region`, or infinity if the client has never connected to any of its nodes."""
        return min((node.distance_ms for node in self.nodes[region] if node.measured), default=inf)

    def settle(self) -> None:
        """Choose the client's region, and rank the others, by the distances measured so far."""
        if len(self.nodes) == 1:
            (self.own,) = self.nodes
            self.next_ms = self.farthest_ms = 0.0
            for node in self.nodes[self.own]:
                node.abroad = 0
            return
        distances = {region: self.distance_ms(region) for region in self.nodes}
        nearest = min(distances, key=distances.__getitem__)
        if self.wanted is not None and self.wanted in distances:
            self.own = self.wanted
        elif (
            self.own not in distances
            or distances[nearest] < distances[self.own] * _SWITCH_DISTANCE_RATIO - _SWITCH_MARGIN_MS
        ):
            self.own = nearest
        others = sorted((region for region in distances if region != self.own), key=distances.__getitem__)
        for rank, region in enumerate([self.own, *others]):
            for node in self.nodes[region]:
                node.abroad = rank
                if not node.measured and distances[region] < inf:
                    node.estimate_distance(distances[region])
        known_ms = [distances[region] for region in others if distances[region] < inf]
        self.next_ms = min(known_ms, default=0.0)
        self.farthest_ms = max(known_ms if len(known_ms) == len(others) else [*known_ms, _UNMEASURED_DISTANCE_MS])

    def to_measure(self, number: int) -> list[NodeT]:
        """Return two nodes to measure in each unmeasured region. `number` makes clients choose different nodes.

        Raises `CallerError` if the program has chosen a region that does not exist.
        """
        if self.wanted is not None and self.wanted not in self.nodes:
            known = ", ".join(sorted(filter(None, self.nodes))) or "none"
            raise CallerError(f"no node is in region '{self.wanted}'. The cluster has these regions: {known}")
        if len(self.nodes) == 1:
            return []
        found: list[NodeT] = []
        for region, nodes in self.nodes.items():
            if nodes and self.distance_ms(region) == inf:
                first = number % len(nodes)
                found += [*nodes[first:], *nodes[:first]][:_NODES_MEASURED_PER_REGION]
        return found

    def patience_ms(self, passed_ms: float) -> float:
        """Return how much longer to wait for distance measurements, or 0 if the nearest region is already certain.

        A region that has not answered in the time that the nearest one needs cannot be nearer.
        """
        if self.wanted is not None:
            return 0.0 if self.distance_ms(self.wanted) < inf else max(0.0, TLS_PATIENCE_MS - passed_ms)
        nearest_ms = min(map(self.distance_ms, self.nodes))
        limit_ms = PROBE_TIMEOUT_MS if nearest_ms == inf else _CONNECT_ROUND_TRIPS * nearest_ms + NODE_SILENT_AFTER_MS
        return max(0.0, limit_ms - passed_ms)


class Schemes:
    """Maps each bucket to its *scheme*: one integer that encodes its n, its regions and any partition it is pinned to.

    Buckets without properties use the scheme `default`.
    """

    def __init__(
        self, placement: Mapping[bytes, Placement], default_n: int, defaults: Placement, regions: Sequence[str]
    ) -> None:
        self.of_bucket = {name: _encode_scheme(one.n, one, regions) for name, one in placement.items()}
        self.default = _encode_scheme(default_n, defaults, regions)
        self.has_leaders = {name: one.conflicts == "none" for name, one in placement.items()}
        self.default_has_leaders = defaults.conflicts == "none"
        self._region_trips_by_bucket = {name: _count_region_trips(one, regions) for name, one in placement.items()}
        """For each bucket, the number of round trips between regions that a write takes."""
        self._default_region_trips = _count_region_trips(defaults, regions)

    def trips(self, bucket: bytes, command: Command) -> int:
        """Return how many round trips between regions the coordinator of `command` has to wait for."""
        # A command without a time limit changes a bucket, which needs consensus among the members of all regions.
        if not command.timed:
            return int(command.safety is Safety.ONCE)
        trips = self._region_trips_by_bucket.get(bucket, self._default_region_trips)
        return 0 if trips == 1 and command.safety is Safety.READ else trips


def _encode_scheme(n: int, placement: Placement, regions: Sequence[str]) -> int:
    pin = 0 if placement.pinned_to is None else placement.pinned_to + 1
    return n | _region_bits(placement, regions) << _REGION_BITS_SHIFT | pin << _PIN_SHIFT


def decode_scheme(scheme: int) -> tuple[int, int, int | None]:
    """Return a scheme's n, the bit mask of its regions, and the partition to which it is pinned."""
    pin, rest = divmod(scheme, 1 << _PIN_SHIFT)
    return rest % (1 << _REGION_BITS_SHIFT), rest >> _REGION_BITS_SHIFT, pin - 1 if pin else None


def _region_bits(placement: Placement, regions: Sequence[str]) -> int:
    properties = BucketProperties(conflicts="none" if placement.conflicts == "none" else "siblings")
    return region_bits_of(replace(properties, regions=placement.regions), regions)


def _count_region_trips(placement: Placement, regions: Sequence[str]) -> int:
    return 2 if _region_bits(placement, regions) & TOGETHER else int(placement.every_region)
