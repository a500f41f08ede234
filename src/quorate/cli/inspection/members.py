"""`members`: the members, the nodes that are waiting to join, and the number that have left."""

from __future__ import annotations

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
