"""Rows of `quorate status`: one for a single node, or one for all workers of a host.

A host's row sums the shares, rates and sizes of its workers. For health it shows the worst worker, so that one that is
behind stays visible. Quantiles cannot be added, so the row shows the highest, which is an upper bound.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rich.text import Text

from quorate.cli.output.hosts import addresses_text
from quorate.cli.output.tables import coloured_state, duration_text
from quorate.node.membership.workers import by_host

Document = dict[str, Any]
COLUMNS = (
    *("node", "state", "seen as", "free", "hints", "failed", "get p99", "put p99"),
    *("owns", "gets", "puts", "in flight", "compared", "uptime", "background", "clients"),
)
"""The columns of `quorate status`, in order of importance. A narrow screen leaves out the last ones."""


def hosts_of(members: list[Document], each: bool) -> list[tuple[str, list[Document]]]:
    """Group `members` into rows of a name and its nodes. A host's workers share a row, unless `each` is set."""
    if each:
        return [(member["name"], [member]) for member in members]
    return by_host(members, lambda member: (member["name"], member["host"]))


def is_healthy(members: list[Document], opinions: Mapping[str, Document]) -> bool:
    """True if all `members` report that they are up, and the answering node also sees them as up."""
    seen = [opinions[member["name"]] for member in members if member["name"] in opinions]
    return all(each["state"] == "up" for each in [*seen, *(member["report"] for member in members)])


def status_row(
    name: str, members: list[Document], opinions: Mapping[str, Document], partitions: int
) -> list[str | Text]:
    """Build the row for `members` from their own reports, and from the answering node's view of them in `opinions`."""
    reports = [member["report"] for member in members]
    rates = _told(reports, "background_rate_per_s")
    hints = [sum(replica["hints"] for replica in kept["homes"].values()) for kept in _told(reports, "hints")]
    free = _told(reports, "disk_free_fraction")
    uptimes = _told(reports, "uptime_s")
    gets, puts = (_requests(reports, kind) for kind in ("get", "put"))
    return [
        name,
        _state(reports),
        _seen_as([opinions.get(member["name"]) for member in members]),
        f"{min(free):.0%}" if free else "–",
        str(sum(hints)) if hints else "–",
        "–" if gets is None or puts is None else str(gets[1] + puts[1]),
        _slowest(reports, "get"),
        _slowest(reports, "put"),
        f"{sum(member['tokens'] for member in members) / partitions:.1%}",
        "–" if gets is None else str(gets[0]),
        "–" if puts is None else str(puts[0]),
        _in_flight(reports),
        _compared(_told(reports, "anti_entropy")),
        duration_text(min(uptimes)) if uptimes else "–",
        f"{sum(rates)}/s" if rates else "–",
        addresses_text([member["client_address"] for member in members]),
    ]


def _requests(reports: list[Document], kind: str) -> tuple[int, int] | None:
    """Return how many requests of this `kind` succeeded and failed in `reports`, or None if there are no figures."""
    results = [found[kind] for found in _told(reports, "requests")]
    if not results:
        return None
    done = sum(found.get(result, 0) for found in results for result in ("ok", "siblings", "not_found"))
    return done, sum(sum(found.values()) for found in results) - done


def _slowest(reports: list[Document], kind: str) -> str:
    """Format the highest 99th-percentile latency of this `kind` of request in `reports`."""
    found = [latency[kind]["p99"] for latency in _told(reports, "latency_ms")]
    return f"{max(known):.3g}" if (known := [each for each in found if each is not None]) else "–"


def _told(reports: list[Document], field: str) -> list[Any]:
    """The values of `field` in the reports that have it."""
    return [report[field] for report in reports if report.get(field) is not None]


def _state(reports: list[Document]) -> Text:
    if len(reports) == 1:
        return coloured_state(reports[0]["state"])
    other = [report["state"] for report in reports if report["state"] != "up"]
    up = len(reports) - len(other)
    if not other:
        return coloured_state("up") + f" ({up} of {up})"
    return coloured_state(other[0]) + f" ({up} of {len(reports)} up)"


def _seen_as(opinions: list[Document | None]) -> Text:
    """Format the worst state and the highest latency that the answering node has observed for these nodes."""
    others = [opinion for opinion in opinions if opinion is not None]
    itself = ["itself"] if len(others) < len(opinions) else []
    if not others:
        return Text("itself")
    state = next((opinion["state"] for opinion in others if opinion["state"] != "up"), "up")
    latency_ms = max(opinion["latency_ms"] for opinion in others)
    latency = [f"{latency_ms:.1f} ms"] if latency_ms and state != "down" else []
    return Text(", ").join([*map(Text, itself), coloured_state(state), *map(Text, latency)])


def _in_flight(reports: list[Document]) -> str:
    running, limits = _told(reports, "in_flight_requests"), _told(reports, "requests_in_flight_max")
    if not running:
        return "–"
    return f"{sum(running)} of {sum(limits)}" if len(limits) == len(running) else str(sum(running))


def _compared(found: list[Document]) -> str:
    """Format the anti-entropy progress of these nodes: the partitions compared, and the time of a full round."""
    if not found:
        return "–"
    oldest = [one["all_compared_within_s"] for one in found]
    if None in oldest:
        return f"{sum(one['compared'] for one in found)} of {sum(one['partitions'] for one in found)}"
    return f"all within {duration_text(max(oldest))}"
