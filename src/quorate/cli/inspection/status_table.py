"""The table of `quorate status`: a row for each host, and below it the workers that are in trouble.

A host's row adds up its workers' rates and sizes. For health it shows the worst worker, so that a lagging one stays
visible. Quantiles cannot be added, so it shows the highest, which is an upper bound.
"""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import UNSET, UnsetType
from rich.text import Text

from quorate.cli.output.hosts import addresses_text
from quorate.cli.output.tables import coloured_state, duration_text, show_table, size_text
from quorate.interface.reports.documents import ClusterDocument, MemberStatus
from quorate.interface.reports.node_report import NodeReport, PeerHealth

COLUMNS: Final = ("node", "state", "seen as", "live", "free", "hints", "failed", "get p99", "put p99")
"""In order of importance. A narrow screen leaves out the last ones."""
WIDE_COLUMNS: Final = (*COLUMNS, "dead", "uptime", "gets", "puts", "in flight", "compared", "background", "clients")
_SUCCESSES: Final = ("ok", "siblings", "not_found")

Row = dict[str, object]
"""The cells of a row, by column. An unknown figure is missing or None."""


def print_status_table(status: ClusterDocument, troubled: Collection[str], all_workers: bool, wide: bool) -> None:
    """Print the table. `troubled` has the names of the nodes that have a problem; their hosts come first."""
    rows = []
    for host, workers in sorted(status.hosts, key=lambda host: not any(one.name in troubled for one in host[1])):
        rows.append(status_row(host, workers, status.peer_health))
        shown = [one for one in workers if all_workers or one.name in troubled]
        are_alike = len(shown) == len(workers) and len({one.report.state for one in workers}) == 1
        if len(workers) > 1 and (all_workers or not are_alike):
            rows += [status_row(f"  {one.name}", [one], status.peer_health) for one in shown]
    columns = WIDE_COLUMNS if wide else COLUMNS
    show_table(columns, [[row.get(column) for column in columns] for row in rows], by_importance=True)


def status_row(name: str, members: list[MemberStatus], health: Mapping[str, PeerHealth]) -> Row:
    """Build the row for `members` from their own reports, and from the answering node's view of their `health`."""
    reports = [member.report for member in members]
    row: Row = {
        "node": name,
        "state": host_state_text([one.state for one in reports]),
        "seen as": _worst_health_text([health[member.name] for member in members if member.name in health]),
        "live": _total_size_text([one.live_bytes for one in reports]),
        "dead": _total_size_text([one.dead_bytes for one in reports]),
        "clients": addresses_text([member.client_address for member in members]),
    }
    answered = [one for one in reports if one.has_answered]
    return row | _figures(answered) if answered else row


def _figures(reports: list[NodeReport]) -> Row:
    gets = _successes(reports, "get")
    puts = _successes(reports, "put")
    in_flight = sum(one.in_flight_requests for one in reports)
    return {
        "free": f"{min(one.disk_free_fraction for one in reports):.0%}",
        "hints": sum(replica.hints for one in reports for replica in one.hints.homes.values()),
        "failed": sum(sum(results.values()) for one in reports for results in one.requests.values()) - gets - puts,
        "get p99": _slowest_latency_text(reports, "get"),
        "put p99": _slowest_latency_text(reports, "put"),
        "uptime": duration_text(min(one.uptime_s for one in reports)),
        "gets": gets,
        "puts": puts,
        "in flight": f"{in_flight} of {sum(one.requests_in_flight_max for one in reports)}",
        "compared": _anti_entropy_text(reports),
        "background": f"{sum(one.background_rate_per_s for one in reports)}/s",
    }


def _successes(reports: list[NodeReport], kind: str) -> int:
    return sum(one.requests.get(kind, {}).get(result, 0) for one in reports for result in _SUCCESSES)


def _total_size_text(sizes: list[int | UnsetType]) -> str | None:
    """Format the sum of `sizes`, as a lower bound if some are unknown."""
    known = [size for size in sizes if size is not UNSET]
    if not known:
        return None
    return ("≥" if len(known) < len(sizes) else "") + size_text(sum(known))


def _slowest_latency_text(reports: list[NodeReport], kind: str) -> str | None:
    found = [one.latency_ms[kind].p99 for one in reports if kind in one.latency_ms]
    slowest_ms = max((p99 for p99 in found if p99 is not None), default=None)
    if slowest_ms is None:
        return None
    return f"{slowest_ms:.3g}" if slowest_ms < 100 else f"{slowest_ms:.0f}"


def host_state_text(states: list[str]) -> Text:
    if len(states) == 1:
        return coloured_state(states[0])
    other = [one for one in states if one != "up"]
    up = len(states) - len(other)
    if not other:
        return coloured_state("up") + f" ({up} of {up})"
    return coloured_state("degraded" if up else other[0]) + f" ({up} of {len(states)} up)"


def _worst_health_text(peers: list[PeerHealth]) -> Text:
    if not peers:
        return Text("itself")
    state = next((one.state for one in peers if one.state != "up"), "up")
    if (count := sum(one.state == state for one in peers)) < len(peers):
        return Text(f"{count} ") + coloured_state(state)
    latency_ms = max(one.latency_ms for one in peers)
    return coloured_state(state) + (f", {latency_ms:.1f} ms" if latency_ms and state == "up" else "")


def _anti_entropy_text(reports: list[NodeReport]) -> str | None:
    """Format the partitions that were compared, or the time in which all of them were."""
    found = [one.anti_entropy for one in reports if one.anti_entropy.partitions]
    ages_s = [one.all_compared_within_s for one in found if one.all_compared_within_s is not None]
    if len(ages_s) < len(found):
        return f"{sum(one.compared for one in found)} of {sum(one.partitions for one in found)}"
    return f"all within {duration_text(max(ages_s))}" if ages_s else None
