"""`ring`: each node's share of the ring, and during a membership change its share before and after."""

from __future__ import annotations

import json
from collections import Counter
from typing import TYPE_CHECKING, Any

import click

from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output import regions
from quorate.cli.output.tables import show_document, show_line, show_table, table_of

if TYPE_CHECKING:
    from rich.table import Table

_STAGES = {
    0: "new members have to connect first, and everything is as before",
    1: "writes go to the old and new replicas, reads to the old",
    2: "writes go to the old and new replicas, reads to the new",
}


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
    """Print a KV.RING document as a table."""
    transition = ring.get("transition")
    before = transition["before"] if transition else ring
    after = transition["after"] if transition else ring
    show_line(f"cluster {ring['cluster_id']}, ring version {ring['version']}, {len(ring['owners'])} partitions")
    if transition:
        show_line(f"plan {transition['plan']} is under way: {_STAGES.get(transition['stage'], 'an unknown stage')}")
    show_table(_table(ring["members"], before, after), by_importance=True)


def _table(members: list[dict[str, Any]], before: dict[str, Any], after: dict[str, Any]) -> Table:
    """Build a table of `members` before and after a change. Shares are those after the change, within each region."""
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
    return table


def _changed(before: int | None, after: int | None) -> str:
    """Format one figure, or "before → after" if they differ. None means that the node is not a member at that time."""
    if before == after:
        return str(after)
    return f"{'–' if before is None else before} → {'–' if after is None else after}"
