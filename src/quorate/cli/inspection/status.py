"""`status`, `where` and `hints`: show the cluster's state, a key's replicas, and the writes that await delivery."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click
from rich.text import Text

from quorate.base.feature_level import FIRST_LEVEL
from quorate.base.keyspace import canonical_name
from quorate.cli.common.options import bucket_bytes, key_bytes
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.inspection.problems import backup_age_s, is_refused, problems_of, warning_text
from quorate.cli.inspection.staleness import staleness_text
from quorate.cli.membership.transfers import plan_text
from quorate.cli.output.hosts import addresses_text
from quorate.cli.output.jobs import print_jobs
from quorate.cli.output.json_values import iso_time
from quorate.cli.output.regions import column, print_regions, region_cell
from quorate.cli.output.tables import (
    coloured_state,
    duration_text,
    names_text,
    show_document,
    show_line,
    show_table,
    size_text,
)
from quorate.interface.reports.documents import hints_document, jobs_in_status
from quorate.metadata.plans.risks import balance_warnings
from quorate.metadata.workers import by_host

PROBLEMS_SHOWN_MAX = 20
Document = dict[str, Any]
COLUMNS = (
    *("node", "state", "seen as", "free", "hints", "failed", "get p99", "put p99"),
    *("live", "dead", "owns", "gets", "puts", "in flight", "compared", "uptime", "background", "clients"),
)
"""The columns of `quorate status`, in order of importance. A narrow screen leaves out the last ones."""


@click.command("status", epilog="\b\nExample:\n  quorate status --json | jq '.members[].report.state'")
@click.option("--workers", "each", is_flag=True, help="Show each worker instead of each host.")
@node_options
def status_command(cluster: Cluster, as_json: bool, each: bool) -> int:
    """Show the state of every node, and warnings with the command that helps.

    \b
    seen as     state and latency, as measured by the node that answers this command:
                up, down, or suspected (fallbacks take its writes)
    free        disk space
    hints       writes that the node keeps for unreachable replicas
    gets, puts  requests that the node has coordinated since it started
    failed      how many of them failed
    p99         latency in the last few seconds, in ms
    live, dead  bytes of the node's live keys, and of deleted and expired ones, uncompressed
    in flight   current requests, and the limit above which the node sheds load
    compared    partitions that were compared with another replica since the start,
                and the time in which all of them were
    background  current rate limit of hints and other background work

    Problems come first. In a narrow window, the last columns are left out, and so is the domain that all host names
    share.

    The workers of a host share one line, with their sums, or the worst value for uptime, comparisons, free disk and
    latencies. --workers shows them separately. --json has more detail, and includes the output of `quorate transfers`
    and `quorate staleness`.

    Exits with 1 if a node is not up, or if a bucket refuses requests because too few nodes are left.
    """
    with cluster.link() as link:
        document = link.document("KV.STATUS")
        document["transfers"] = link.document("KV.TRANSFERS")
        document["staleness"] = link.document("KV.STALENESS")
    healthy = all(member["report"]["state"] == "up" for member in document["members"])
    healthy = healthy and not any(map(is_refused, document.get("warnings", [])))
    show_document(document, as_json, lambda found: _print_status(found, each))
    return OK if healthy else ERROR


@click.command("where", epilog="\b\nExample:\n  quorate where carts alice")
@click.argument("bucket")
@click.argument("key")
@node_options
def where_command(bucket: str, key: str, cluster: Cluster, as_json: bool) -> None:
    """Show the replicas of KEY, and what each has stored."""
    document = cluster.document("KV.WHERE", canonical_name(bucket_bytes(bucket), key_bytes(key)))
    show_document(document, as_json, print_replicas)


def print_replicas(document: dict[str, Any]) -> None:
    click.echo(f"slot {document['slot']}, partition {document['partition']}")
    click.echo(f"preference list: {', '.join(document['preference_list'])}")
    click.echo(f"fallbacks, in this order: {', '.join(document['fallbacks']) or 'none'}")
    region = column(document["replicas"])
    rows = [row for replica in document["replicas"] for row in _replica_rows(replica, region)]
    show_table(("node", *region, "state", "digest", "version", "value", "type", "written", "clock"), rows)
    digests = {replica.get("digest") for replica in document["replicas"] if "digest" in replica}
    if len(digests) > 1:
        click.echo("The replicas differ. The next read of the key, or anti-entropy, repairs them.")


def _print_status(document: dict[str, Any], each: bool) -> None:
    seen_by, members, transfers = document["seen_by"], document["members"], document["transfers"]
    level = document.get("feature_level", FIRST_LEVEL)
    show_line(f"cluster {document['cluster_id']}, ring version {document['ring_version']}, feature level {level}")
    show_line(f"{document['partitions']} partitions, as {seen_by} sees it{_versions_in_use(document)}")
    if (age_s := backup_age_s(document)) is not None:
        show_line(f"last good backup: {duration_text(age_s)} ago")
    else:
        show_line("no good backup recorded; see `quorate backup --help`")
    if transfers["plan"] is not None:
        show_line(f"{plan_text(transfers)}; `quorate transfers` shows its progress")
    warnings = document.get("warnings", [])
    _print_lines([*transfers.get("blocked", []), *problems_of(document)])
    for warning in warnings:
        show_line(warning_text(warning), mark="warning: ")
    for line in balance_warnings(document["partitions"], len(members)):
        show_line(line, mark="warning: ")
    reports = {member["name"]: member["report"] for member in members}
    opinions = reports[seen_by].get("peers", {})
    hosts = sorted(group_by_host(members, each), key=lambda host: is_healthy(host[1], opinions))
    show_table(COLUMNS, [status_row(*host, opinions, document["partitions"]) for host in hosts], by_importance=True)
    print_jobs(jobs_in_status(document))
    if led := {
        name: len(one["groups"]["leading"]) for name, one in reports.items() if one.get("groups", {}).get("leading")
    }:
        show_line("leaders of conflicts=none keys: " + ", ".join(f"{name} ({count})" for name, count in led.items()))
    print_regions(document)
    if reports[seen_by]["state"] == "up" and not any(map(is_refused, warnings)):
        show_line(f"freshness, as {seen_by} has measured it: {staleness_text(document['staleness'])}")


def _print_lines(lines: list[str]) -> None:
    for line in lines[:PROBLEMS_SHOWN_MAX]:
        show_line(line)
    if len(lines) > PROBLEMS_SHOWN_MAX:
        click.echo(f"and {len(lines) - PROBLEMS_SHOWN_MAX} more problems; --json has all")


def _versions_in_use(document: dict[str, Any]) -> str:
    """Describe the software versions that the nodes run. There are several during a rolling upgrade."""
    running: dict[str, list[str]] = {}
    for member in document["members"]:
        if version := member["report"].get("version"):
            running.setdefault(version, []).append(member["name"])
    if len(running) < 2:
        return "".join(f"; version {version}" for version in running)
    return "; " + "; ".join(f"version {version} on {names_text(names)}" for version, names in running.items())


def _replica_rows(replica: dict[str, Any], region: tuple[str, ...]) -> list[tuple[object, ...]]:
    clock = ", ".join(f"{actor}:{counter}" for actor, counter in replica.get("clock", {}).items())
    first = (replica["node"], *region_cell(replica, region), replica["state"], replica.get("digest", "–"))
    held = [*map(_sibling_cells, replica.get("siblings", [])), *map(_collection_cells, replica.get("cells", []))]
    one, *others = held or [("–",) * 4]
    return [(*first, *one, clock or "–"), *((*[""] * len(first), *other, "") for other in others)]


def _sibling_cells(sibling: dict[str, Any]) -> tuple[str, str, str, str]:
    value = "tombstone" if sibling["tombstone"] else f"{sibling['value_bytes']} bytes"
    return (
        sibling["dot"],
        value + _expiry_text(sibling),
        sibling["content_type"] or "bytes",
        iso_time(sibling["unix_ms"]),
    )


def _collection_cells(cells: dict[str, Any]) -> tuple[str, str, str, str]:
    return "–", f"{cells['count']} cells{_expiry_text(cells)}", cells["type"], iso_time(cells["unix_ms"])


def _expiry_text(held: dict[str, Any]) -> str:
    return f", expires {iso_time(held['expiry_ms'])}" if held["expiry_ms"] else ""


def group_by_host(members: list[Document], each: bool) -> list[tuple[str, list[Document]]]:
    """Group `members` into (row name, nodes) pairs. A host's workers share a row, unless `each` is set."""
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
    """Build the row for `members` from their own reports, and from the answering node's view of them in `opinions`.

    It sums the workers' shares, rates and sizes. For health it shows the worst worker, so that a lagging worker stays
    visible. Quantiles cannot be added, so it shows the highest, which is an upper bound.
    """
    reports = [member["report"] for member in members]
    rates = _reported_values(reports, "background_rate_per_s")
    hints = [sum(replica["hints"] for replica in kept["homes"].values()) for kept in _reported_values(reports, "hints")]
    free = _reported_values(reports, "disk_free_fraction")
    uptimes = _reported_values(reports, "uptime_s")
    sizes = [_reported_values(reports, name) for name in ("live_bytes", "dead_bytes")]
    gets, puts = (_request_counts(reports, kind) for kind in ("get", "put"))
    return [
        name,
        _reported_state_text(reports),
        _worst_state_text([opinions.get(member["name"]) for member in members]),
        f"{min(free):.0%}" if free else "–",
        str(sum(hints)) if hints else "–",
        "–" if gets is None or puts is None else str(gets[1] + puts[1]),
        _slowest_latency_text(reports, "get"),
        _slowest_latency_text(reports, "put"),
        *[size_text(sum(found)) if found else "–" for found in sizes],
        f"{sum(member['tokens'] for member in members) / partitions:.1%}",
        "–" if gets is None else str(gets[0]),
        "–" if puts is None else str(puts[0]),
        _in_flight_text(reports),
        _anti_entropy_text(_reported_values(reports, "anti_entropy")),
        duration_text(min(uptimes)) if uptimes else "–",
        f"{sum(rates)}/s" if rates else "–",
        addresses_text([member["client_address"] for member in members]),
    ]


def _request_counts(reports: list[Document], kind: str) -> tuple[int, int] | None:
    """Return the numbers of successful and failed requests of this `kind`, or None if no report has them."""
    results = [found[kind] for found in _reported_values(reports, "requests")]
    if not results:
        return None
    done = sum(found.get(result, 0) for found in results for result in ("ok", "siblings", "not_found"))
    return done, sum(sum(found.values()) for found in results) - done


def _slowest_latency_text(reports: list[Document], kind: str) -> str:
    """Format the highest 99th-percentile latency of this `kind` of request in `reports`."""
    found = [latency[kind]["p99"] for latency in _reported_values(reports, "latency_ms")]
    return f"{max(known):.3g}" if (known := [each for each in found if each is not None]) else "–"


def _reported_values(reports: list[Document], field: str) -> list[Any]:
    return [report[field] for report in reports if report.get(field) is not None]


def _reported_state_text(reports: list[Document]) -> Text:
    if len(reports) == 1:
        return coloured_state(reports[0]["state"])
    other = [report["state"] for report in reports if report["state"] != "up"]
    up = len(reports) - len(other)
    if not other:
        return coloured_state("up") + f" ({up} of {up})"
    return coloured_state(other[0]) + f" ({up} of {len(reports)} up)"


def _worst_state_text(opinions: list[Document | None]) -> Text:
    """Format the worst state and the highest latency that the answering node has observed for these nodes."""
    others = [opinion for opinion in opinions if opinion is not None]
    itself = ["itself"] if len(others) < len(opinions) else []
    if not others:
        return Text("itself")
    state = next((opinion["state"] for opinion in others if opinion["state"] != "up"), "up")
    latency_ms = max(opinion["latency_ms"] for opinion in others)
    latency = [f"{latency_ms:.1f} ms"] if latency_ms and state != "down" else []
    return Text(", ").join([*map(Text, itself), coloured_state(state), *map(Text, latency)])


def _in_flight_text(reports: list[Document]) -> str:
    running, limits = (
        _reported_values(reports, "in_flight_requests"),
        _reported_values(reports, "requests_in_flight_max"),
    )
    if not running:
        return "–"
    return f"{sum(running)} of {sum(limits)}" if len(limits) == len(running) else str(sum(running))


def _anti_entropy_text(found: list[Document]) -> str:
    """Format the anti-entropy progress of these nodes: the partitions compared, and the time of a full round."""
    if not found:
        return "–"
    oldest = [one["all_compared_within_s"] for one in found]
    if None in oldest:
        return f"{sum(one['compared'] for one in found)} of {sum(one['partitions'] for one in found)}"
    return f"all within {duration_text(max(oldest))}"


@click.command("hints", epilog="\b\nExamples:\n  quorate hints\n  quorate hints --json | jq .hints")
@node_options
def hints_command(cluster: Cluster, as_json: bool) -> None:
    """Show hints: writes that nodes store for others that are unreachable.

    Hints are delivered automatically when the node is back. In --json, `hints` and `bytes` are totals, `nodes` has the
    hints on each node (null if it did not answer), and `homes` has the hints for each replica.
    """
    # A node that does not respond is shown as unknown, not as having no hints.
    show_document(hints_document(cluster.document("KV.STATUS")), as_json, _print_hints)


def _print_hints(document: dict[str, Any]) -> None:
    rows: list[tuple[object, ...]] = []
    for name, kept in document["nodes"].items():
        if kept is None:
            rows.append((name, "no answer", "?", "?", "?"))
            continue
        share = f"{kept['bytes'] / kept['bytes_max']:.1%} of {size_text(kept['bytes_max'])}"
        if not kept["homes"]:
            rows.append((name, "none", 0, size_text(0), share))
        for at, (replica, count) in enumerate(kept["homes"].items()):
            rows.append(("" if at else name, replica, count["hints"], size_text(count["bytes"]), "" if at else share))
    show_table(("node", "for replica", "hints", "size", "of its limit"), rows)
    if document["hints"]:
        each = ", ".join(f"{replica} {count['hints']}" for replica, count in document["homes"].items())
        click.echo(f"{document['hints']} hints are waiting for their replicas: {each}")
