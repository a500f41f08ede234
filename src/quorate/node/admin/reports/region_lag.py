"""Reports how far other regions are behind this one.

Each node reports how long its writes take to reach each other region, and the hints that it holds for nodes there. The
delay is the time until a region confirms a write, minus the confirmation's return trip (half the shortest round trip).
It is at least the age of the oldest unconfirmed write, so it keeps growing when confirmations stop.
"""

from msgspec import UNSET

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.reports.documents import MemberStatus, RegionStatus
from quorate.interface.reports.node_report import NodeReport, RegionLag
from quorate.node.common.context import NodeContext

DELAY_VALID_MS = 10_000.0
"""An older measurement may stem from a backlog that has drained, so the round trip replaces it."""


def region_lags(node: NodeContext) -> dict[str, RegionLag]:
    """Return the lag of each other region behind this node."""
    return {region: _region_lag(node, region) for region in node.view.regions if region != node.view.region}


def _region_lag(node: NodeContext, region: str) -> RegionLag:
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
    oldest_s = round((now_ms - min(count.since_ms for count in kept)) / 1000, 1) if kept else 0.0
    return RegionLag(_longest(delays), sum(count.hints for count in kept), oldest_s)


def _longest(delays_ms: list[float]) -> float | None:
    return round(max(0.0, *delays_ms), 1) if delays_ms else None


def describe_regions(members: list[MemberStatus], defaults: BucketProperties, deciding: str) -> list[RegionStatus]:
    """Summarise the members' reports by region. Empty if there is one region."""
    reports: dict[str, list[NodeReport]] = {}
    for member in members:
        reports.setdefault(member.region, []).append(member.report)
    if len(reports) == 1:
        return []
    wanted = defaults.region_names or list(reports)
    large = [region for region in wanted if len(reports.get(region, ())) >= defaults.n]
    return [
        RegionStatus(
            region,
            len(found),
            sum(one.state == "up" for one in found),
            region == deciding,
            {other: _combined_lag(region, senders) for other, senders in reports.items() if other != region},
            defaults.n if large and region in wanted and region not in large else UNSET,
        )
        for region, found in reports.items()
    ]


def _combined_lag(region: str, reports: list[NodeReport]) -> RegionLag:
    """Combine what the nodes of another region report about `region`."""
    lags = [one.regions[region] for one in reports if one.regions and region in one.regions]
    delays = [one.delay_ms for one in lags if one.delay_ms is not None]
    return RegionLag(_longest(delays), sum(one.hints for one in lags), max([one.hints_s for one in lags], default=0.0))
