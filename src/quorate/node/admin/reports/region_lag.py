"""Reports how far other regions are behind this one.

Each node reports how long its writes take to reach each other region, and the hints that it holds for nodes there. The
delay is the time until a region confirms a write, minus the confirmation's return trip (half the shortest round trip).
It is at least the age of the oldest unconfirmed write, so it keeps growing when confirmations stop.
"""

from __future__ import annotations

from typing import Any

from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.metadata.placement.regions import members_by_region
from quorate.node.common.context import NodeContext

Document = dict[str, Any]
DELAY_VALID_MS = 10_000.0
"""An older measurement may stem from a backlog that has drained, so the round trip replaces it."""


def region_lags(node: NodeContext) -> dict[str, Document]:
    """Return the lag of each other region: how long a write takes to reach it (`delay_ms`, None if unknown), how many
    `hints` this node holds for it, and the age of the oldest hint (`hints_s`).
    """
    return {region: _region_lag(node, region) for region in node.view.regions if region != node.view.region}


def _region_lag(node: NodeContext, region: str) -> Document:
    members = [number for number, name in node.view.region_of.items() if name == region]
    now_ms = node.ports.clock.monotonic_ms()
    distance_ms = node.peers.detector.distance_ms
    hints = node.storage.hints.backlog_by_replica
    kept = [hints[number] for number in members if number in hints]
    measured = {one: delay for one, delay in node.cross_region.sender.delays.items() if one in members}
    delays = [
        (delay.average_ms if now_ms - delay.measured_ms < DELAY_VALID_MS else distance_ms(one)) - distance_ms(one) / 2
        for one, delay in measured.items()
        if node.peers.usable(one)
    ]
    if backlog := node.cross_region.backlogs.current().get(region):
        delays.append(now_ms - backlog.since_ms - max(map(distance_ms, members)) / 2)
    return {
        "delay_ms": _longest(delays),
        "hints": sum(count.hints for count in kept),
        "hints_s": round((now_ms - min(count.since_ms for count in kept)) / 1000, 1) if kept else 0.0,
    }


def _longest(delays_ms: list[float]) -> float | None:
    return round(max(0.0, *delays_ms), 1) if delays_ms else None


def regions_document(members: list[Member], reports: dict[str, Document], defaults: BucketProperties) -> list[Document]:
    """Summarise the members' reports by region: nodes, nodes that are up, and lag. Empty if there is one region.

    A region that is too small to store buckets with the `defaults` also gets the field `nodes_needed`.
    """
    regions = members_by_region(members)
    if len(regions) == 1:
        return []
    wanted = defaults.regions.split(",") if defaults.regions else list(regions)
    large = [region for region in wanted if len(regions.get(region, ())) >= defaults.n]
    return [
        {
            "region": region,
            "nodes": len(found),
            "up": sum(reports[member.name]["state"] == "up" for member in found),
            **({"nodes_needed": defaults.n} if large and region in wanted and region not in large else {}),
            "behind": {
                other: _combine_reports([reports[member.name].get("regions", {}).get(region) for member in senders])
                for other, senders in regions.items()
                if other != region
            },
        }
        for region, found in regions.items()
    ]


def _combine_reports(found: list[Document | None]) -> Document:
    """Combine what the nodes of one region report about another region."""
    told = [each for each in found if each is not None]
    delays = [each["delay_ms"] for each in told if each["delay_ms"] is not None]
    return {
        "delay_ms": _longest(delays),
        "hints": sum(each["hints"] for each in told),
        "hints_s": max([each["hints_s"] for each in told], default=0.0),
    }
