"""`members` and `ring`: the nodes of the cluster, those that are waiting to join, and their shares of the ring."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

import click

from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.inspection.problems import state_lines
from quorate.cli.output import regions
from quorate.cli.output.tables import (
    coloured_state,
    duration_text,
    show_document,
    show_line,
    show_table,
    shown,
    table_of,
)

_STAGES = {
    0: "new members have to connect first, and everything is as before",
    1: "writes go to the old and new replicas, reads to the old",
    2: "writes go to the old and new replicas, reads to the new",
}


@click.command("members", epilog="\b\nExamples:\n  quorate members\n  quorate members --json | jq '.candidates[].name'")
@node_options
def members_command(cluster: Cluster, as_json: bool) -> None:
    """List the members, and the nodes that are waiting for `quorate join`.

    "state" is the member's state as the node that answers sees it; "ring" is the ring version that the member uses.
    """
    document = cluster.document("KV.MEMBERS")
    show_document(document, as_json, _print)


def _print(document: dict[str, Any]) -> None:
    click.echo(f"ring version {document['ring_version']}")
    region = regions.column([*document["members"], *document["candidates"]])
    table = table_of(
        *("node", "state", *region, "side", "owns", "weight", "ring", "software", "zone", "host", "clients", "peers"),
        "number",
    )
    reasons: dict[tuple[str, str], list[str]] = {}
    for member in sorted(document["members"], key=lambda member: member["state"] == "up"):
        table.add_row(
            member["name"],
            coloured_state(member["state"]),
            *regions.cell(member, region),
            member["side"],
            str(member["owns"]),
            str(member["weight"]),
            shown(member["confirmed"]),
            shown(member["software"]),
            shown(member["zone"]),
            member["host"],
            member["client_address"],
            member["peer_address"],
            str(member["number"]),
        )
        if member["reason"]:
            reasons.setdefault((member["state"], member["reason"]), []).append(member["name"])
    for line in state_lines(reasons):
        show_line(line)
    show_table(table, by_importance=True)
    _print_candidates(document["candidates"], document["members"])
    if document["departed"]:
        click.echo(f"{len(document['departed'])} members have left for good; --json tells their ids")


def _print_candidates(candidates: list[dict[str, Any]], members: list[dict[str, Any]]) -> None:
    if not candidates:
        return
    click.echo("waiting for `quorate join NODE`:")
    region = regions.column([*members, *candidates])
    table = table_of("node", *region, "host", "zone", "weight", "clients", "peers", "heard of")
    for candidate in candidates:
        table.add_row(
            candidate["name"],
            *regions.cell(candidate, region),
            candidate["host"],
            shown(candidate["zone"]),
            str(candidate["weight"]),
            candidate["client_address"],
            candidate["peer_address"],
            f"{duration_text(candidate['heard_s_ago'])} ago",
        )
    show_table(table, by_importance=True)


@click.command("ring", epilog="\b\nExample:\n  quorate ring --json | jq .owners")
@node_options
def ring_command(cluster: Cluster, as_json: bool) -> None:
    """Show the share of the ring that each node owns.

    While a change of membership is under way, partitions and weights are shown as before → after. --json prints the
    whole ring, with the change under "transition".
    """
    ring = cluster.document("KV.RING")
    if as_json:
        click.echo(json.dumps(ring))
        return
    show_document(ring, as_json, print_ring)


def print_ring(ring: dict[str, Any]) -> None:
    """Print a KV.RING document as a table. Shares are those after a change in progress, within each region."""
    transition = ring.get("transition")
    before = transition["before"] if transition else ring
    after = transition["after"] if transition else ring
    show_line(f"cluster {ring['cluster_id']}, ring version {ring['version']}, {len(ring['owners'])} partitions")
    if transition:
        show_line(f"plan {transition['plan']} is under way: {_STAGES.get(transition['stage'], 'an unknown stage')}")
    members = ring["members"]
    region = regions.column(members)
    table = table_of(
        "node", *region, "partitions", "share", "of its fair share", "weight", "zone", "host", "number", "id"
    )
    owned = [
        Counter(number for owners in (side["owners"], *side.get("further", {}).values()) for number in owners)
        for side in (before, after)
    ]
    weights = [{member["number"]: member["weight"] for member in side["members"]} for side in (before, after)]
    partitions, total = len(after["owners"]), Counter[str]()
    for member in after["members"]:
        total[member.get("region", "")] += member["weight"]
    for member in members:
        number = member["number"]
        tokens = owned[1][number]
        fair = partitions * weights[1].get(number, 0) / max(1, total[member.get("region", "")])
        table.add_row(
            member["name"],
            *regions.cell(member, region),
            _changed(owned[0][number], tokens),
            f"{tokens / partitions:.1%}",
            f"{tokens / fair:.1%}" if fair else "–",
            _changed(weights[0].get(number), weights[1].get(number)),
            member["zone"] or "–",
            member["host"],
            str(number),
            member["id"],
        )
    show_table(table, by_importance=True)


def _changed(before: int | None, after: int | None) -> str:
    """Format one figure, or "before → after" if they differ. None means that the node is not a member at that time."""
    if before == after:
        return str(after)
    return f"{'–' if before is None else before} → {'–' if after is None else after}"
