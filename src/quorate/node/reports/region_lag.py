"""Reports how far other regions are behind this one.

Each node reports how long its writes take to reach each other region, and the hints that it holds for nodes there. The
delay is the time until a region confirms a write, minus the confirmation's way back (half the shortest round trip).
"""

from __future__ import annotations

from typing import Any

from quorate.base.members import Member
from quorate.node.component import Component
from quorate.node.context import NodeContext
from quorate.node.membership.regions import members_by_region

Document = dict[str, Any]


class RegionLag(Component):
    """Measures the lag of each other region behind this node's writes."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._clock = node.ports.clock
        self._cross_region = node.cross_region
        self._hints = node.storage.hints

    def report(self) -> dict[str, Document]:
        """The lag of each other region: `delay_ms` for a write to reach it (null if unknown), the number of `hints`
        that this node holds for it, and the age of the oldest in `hints_s`."""
        own = self._view.region
        return {region: self._about(region) for region in self._view.regions if region != own}

    def _about(self, region: str) -> Document:
        members = [number for number, name in self._view.region_of.items() if name == region]
        delays = [found for number in members if (found := self._delay_ms(number)) is not None]
        kept = [self._hints.by_replica[number] for number in members if number in self._hints.by_replica]
        now_ms = self._clock.monotonic_ms()
        return {
            "delay_ms": _median(delays),
            "hints": sum(count.hints for count in kept),
            "hints_s": round((now_ms - min(count.since_ms for count in kept)) / 1000, 1) if kept else 0.0,
        }

    def _delay_ms(self, member: int) -> float | None:
        """How long a write sent to `member` takes to be stored in its region. None if unmeasured or unreachable."""
        delay_ms = self._cross_region.delays_ms.get(member)
        if delay_ms is None or not self._peers.usable(member):
            return None
        return max(0.0, delay_ms - self._peers.detector.distance_ms(member) / 2)


def _median(delays_ms: list[float]) -> float | None:
    return round(sorted(delays_ms)[len(delays_ms) // 2], 1) if delays_ms else None


def regions_document(members: list[Member], reports: dict[str, Document]) -> list[Document]:
    """Summarise the members' reports by region: nodes, nodes that are up, and lag. Empty if there is one region."""
    regions = members_by_region(members)
    if len(regions) == 1:
        return []
    return [
        {
            "region": region,
            "nodes": len(found),
            "up": sum(reports[member.name]["state"] == "up" for member in found),
            "behind": {
                other: _together([reports[member.name].get("regions", {}).get(region) for member in senders])
                for other, senders in regions.items()
                if other != region
            },
        }
        for region, found in regions.items()
    ]


def _together(found: list[Document | None]) -> Document:
    """Combine what the nodes of one region report about another region."""
    told = [each for each in found if each is not None]
    delays = [each["delay_ms"] for each in told if each["delay_ms"] is not None]
    return {
        "delay_ms": _median(delays),
        "hints": sum(each["hints"] for each in told),
        "hints_s": max([each["hints_s"] for each in told], default=0.0),
    }
