"""`status` and `where`: the state of the cluster and the replicas of a key, as one node sees them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from quorate.base.keyspace import canonical_name
from quorate.cli.common.options import bucket_bytes, key_bytes, node_options
from quorate.cli.connections.link import Link
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.inspection.problems import backup_age_s, is_refused, names_text, problems_of, warning_text
from quorate.cli.inspection.staleness import staleness_text
from quorate.cli.inspection.status_rows import COLUMNS, hosts_of, is_healthy, status_row
from quorate.cli.membership.descriptions import plan_text
from quorate.cli.output.json_values import iso_time
from quorate.cli.output.regions import cell, column, print_regions
from quorate.cli.output.tables import duration_text, show_document, show_line, show_table, table_of
from quorate.compat.levels import FIRST_LEVEL

if TYPE_CHECKING:
    from rich.table import Table

PROBLEMS_SHOWN_MAX = 20


@click.command("status", epilog="\b\nExample:\n  quorate status --json | jq '.members[].report.state'")
@click.option("--workers", "each", is_flag=True, help="Show each worker instead of each host.")
@node_options
def status_command(node: str, password: str | None, as_json: bool, each: bool) -> int:
    """Show the state of every node, and warnings with the command that helps.

    \b
    seen as     state and latency, as measured by the node that answers this command:
                up, down, or suspected (fallbacks take its writes)
    free        disk space
    hints       writes that the node keeps for unreachable replicas
    gets, puts  requests that the node has coordinated since it started
    failed      how many of them failed
    p99         latency in the last few seconds, in ms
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
    with Link(node, password) as link:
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
def where_command(bucket: str, key: str, node: str, password: str | None, as_json: bool) -> None:
    """Show the replicas of KEY, and what each has stored."""
    with Link(node, password) as link:
        document = link.document("KV.WHERE", canonical_name(bucket_bytes(bucket), key_bytes(key)))
    show_document(document, as_json, print_replicas)


def print_replicas(document: dict[str, Any]) -> None:
    """Print a KV.WHERE document as a table of the key's replicas."""
    click.echo(f"slot {document['slot']}, partition {document['partition']}")
    click.echo(f"preference list: {', '.join(document['preference_list'])}")
    click.echo(f"fallbacks, in this order: {', '.join(document['fallbacks']) or 'none'}")
    region = column(document["replicas"])
    table = table_of("node", *region, "state", "digest", "version", "value", "type", "written", "clock")
    for replica in document["replicas"]:
        _add_replica(table, replica, region)
    show_table(table)
    digests = {replica.get("digest") for replica in document["replicas"] if "digest" in replica}
    if len(digests) > 1:
        click.echo("The replicas differ. The next read of the key, or anti-entropy, repairs them.")


def _print_status(document: dict[str, Any], each: bool) -> None:
    """Print the cluster's problems, and then a line for each node, with unhealthy nodes first."""
    seen_by, members, transfers = document["seen_by"], document["members"], document["transfers"]
    level = document.get("feature_level", FIRST_LEVEL)
    show_line(f"cluster {document['cluster_id']}, ring version {document['ring_version']}, feature level {level}")
    show_line(f"{document['partitions']} partitions, as {seen_by} sees it{_versions_in_use(document)}")
    if (age_s := backup_age_s(document)) is not None:
        show_line(f"last good backup: {duration_text(age_s)} ago")
    if transfers["plan"] is not None:
        show_line(f"{plan_text(transfers)}; `quorate transfers` shows its progress")
    warnings = document.get("warnings", [])
    _print_lines([*transfers.get("blocked", []), *problems_of(document)])
    for warning in warnings:
        show_line(warning_text(warning), mark="warning: ")
    reports = {member["name"]: member["report"] for member in members}
    opinions = reports[seen_by].get("peers", {})
    table = table_of(*COLUMNS)
    for name, workers in sorted(hosts_of(members, each), key=lambda host: is_healthy(host[1], opinions)):
        table.add_row(*status_row(name, workers, opinions, document["partitions"]))
    show_table(table, by_importance=True)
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


def _add_replica(table: Table, replica: dict[str, Any], region: tuple[str, ...]) -> None:
    clock = ", ".join(f"{actor}:{counter}" for actor, counter in replica.get("clock", {}).items())
    first = (replica["node"], *cell(replica, region), replica["state"], replica.get("digest", "–"))
    held = [*map(_sibling_cells, replica.get("siblings", [])), *map(_typed_cells, replica.get("cells", []))]
    for index, (dot, value, kind, written) in enumerate(held or [("–",) * 4]):
        table.add_row(
            *(("",) * len(first) if index else first), dot, value, kind, written, "" if index else clock or "–"
        )


def _sibling_cells(sibling: dict[str, Any]) -> tuple[str, str, str, str]:
    """Return the table columns for one sibling: its dot, size, content type and timestamp."""
    value = "tombstone" if sibling["tombstone"] else f"{sibling['value_bytes']} bytes"
    return sibling["dot"], value + _expiry(sibling), sibling["content_type"] or "bytes", iso_time(sibling["unix_ms"])


def _typed_cells(cells: dict[str, Any]) -> tuple[str, str, str, str]:
    return "–", f"{cells['count']} cells{_expiry(cells)}", cells["type"], iso_time(cells["unix_ms"])


def _expiry(held: dict[str, Any]) -> str:
    return f", expires {iso_time(held['expiry_ms'])}" if held["expiry_ms"] else ""
