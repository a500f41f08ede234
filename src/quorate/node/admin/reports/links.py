"""Reports the links' backlogs, and the pairs of nodes whose connection keeps breaking."""

from quorate.interface.reports.documents import LinkStatus, MemberStatus, UnstablePair
from quorate.interface.reports.node_report import LinkReport
from quorate.node.common.context import NodeContext
from quorate.node.common.links.service import Destination
from quorate.node.common.regions.backlogs import Backlog

BEHIND_S = 2.0
"""A link with a smaller lag is keeping up."""
UNSTABLE_LOSSES_MIN = 3


def link_reports(node: NodeContext) -> list[LinkReport]:
    """Describe this node's link to each other region, and to each near peer for which it has hints."""
    backlogs = node.cross_region.backlogs.current()
    regions: list[Destination] = [region for region in node.view.regions if region != node.view.region]
    return [_link_report(node, one, backlogs.get(one, Backlog())) for one in dict.fromkeys([*regions, *backlogs])]


def _link_report(node: NodeContext, destination: Destination, backlog: Backlog) -> LinkReport:
    sent_per_s, drained_per_s = node.cross_region.backlogs.rates(destination)
    members = [one for one in node.view.other_numbers if node.cross_region.links.destination_of(one) == destination]
    return LinkReport(
        target=destination if isinstance(destination, str) else node.peers.names([destination])[0],
        between_regions=isinstance(destination, str),
        connected=any(map(node.peers.connected, members)),
        writes=backlog.writes,
        bytes=backlog.size_bytes,
        lag_s=round(max(0.0, node.ports.clock.monotonic_ms() - backlog.since_ms) / 1000, 1),
        bytes_per_s=round(sent_per_s),
        drained_bytes_per_s=round(drained_per_s),
        needs_repair=backlog.needs_repair,
        sends_collections=backlog.writes > 0 and node.cross_region.backlogs.sends_collections(destination),
    )


def combine_links(members: list[MemberStatus]) -> list[LinkStatus]:
    """Sum the reports of each region's nodes. A link within a region is listed only while it is up and behind."""
    grouped: dict[tuple[bool, str, str], list[LinkReport]] = {}
    for member in members:
        for link in member.report.links or ():
            grouped.setdefault((not link.between_regions, member.region, link.target), []).append(link)
    links = [_combined(source, reports) for (_, source, _), reports in sorted(grouped.items())]
    return [one for one in links if one.between_regions or (one.connected and one.lag_s >= BEHIND_S)]


def _combined(source: str, reports: list[LinkReport]) -> LinkStatus:
    size_bytes = sum(one.bytes for one in reports)
    drained_per_s = sum(one.drained_bytes_per_s for one in reports)
    lag_s = max(one.lag_s for one in reports)
    connected = any(one.connected for one in reports)
    needs_repair = any(one.needs_repair for one in reports)
    sends_collections = lag_s >= BEHIND_S and any(one.sends_collections for one in reports)
    catch_up_s = None
    if connected and not (needs_repair or sends_collections):
        if lag_s < BEHIND_S:
            catch_up_s = 0
        elif drained_per_s > 0:
            catch_up_s = 1 + size_bytes // drained_per_s
    return LinkStatus(
        source=source,
        target=reports[0].target,
        between_regions=reports[0].between_regions,
        connected=connected,
        writes=sum(one.writes for one in reports),
        bytes=size_bytes,
        lag_s=lag_s,
        bytes_per_s=sum(one.bytes_per_s for one in reports),
        drained_bytes_per_s=drained_per_s,
        needs_repair=needs_repair,
        sends_collections=sends_collections,
        catch_up_s=catch_up_s,
    )


def unstable_pairs(members: list[MemberStatus]) -> list[UnstablePair]:
    """The pairs that keep losing their connection. A node that has restarted remembers no losses, which clears its
    pairs: the network was not at fault. One that does not answer may have crashed, so it is left out too."""
    losses = {one.name: one.report.lost_connections or {} for one in members if one.report.has_answered}
    counts = {
        (min(name, other), max(name, other)): min(count, losses[other].get(name, 0))
        for name, by_peer in losses.items()
        for other, count in by_peer.items()
        if other in losses
    }
    return [UnstablePair(pair, count) for pair, count in sorted(counts.items()) if count >= UNSTABLE_LOSSES_MIN]
