"""`members` and `ring`: the nodes of the cluster, those that are waiting to join, and their shares of the ring."""

import json
from collections import Counter
from collections.abc import Iterable, Sequence

import click
from msgspec import UNSET

from quorate.base.members import Member
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.inspection.problems import state_lines
from quorate.cli.inspection.status_table import host_state_text
from quorate.cli.output import regions
from quorate.cli.output.hosts import addresses_text, names_by_host, rows_by_host
from quorate.cli.output.tables import duration_text, show_document, show_line, show_table
from quorate.dynamo.ring.transition import side_of
from quorate.interface.calls.members import ListMembers
from quorate.interface.calls.reports import RingReply, ShowRing
from quorate.interface.reports.documents import CandidateDocument, MembersDocument
from quorate.metadata.placement.regions import format_region
from quorate.metadata.workers import by_host

_MEMBER_COLUMNS = ("partitions", "weight", "ring version", "software", "zone", "host", "clients", "peers")
_CANDIDATE_COLUMNS = ("host", "zone", "weight", "clients", "peers")
_RING_COLUMNS = ("zone", "host", "number", "id")
_STAGE_DESCRIPTIONS = {
    0: "waiting for the new members to connect; nothing has changed yet",
    1: "writes go to the old and new replicas, reads to the old",
    2: "writes go to the old and new replicas, reads to the new",
}
_workers_option = click.option("--workers", "all_workers", is_flag=True, help="Show every worker below its host.")


@click.command("members", epilog="\b\nExamples:\n  quorate members\n  quorate members --json | jq '.candidates[].name'")
@_workers_option
@node_options
def members_command(cluster: Cluster, as_json: bool, all_workers: bool) -> None:
    """List the hosts of the cluster, and those that are waiting for `quorate join`.

    "state" is the member's state as the node that answers sees it. While members change, "change" shows who joins or
    leaves.
    """
    show_document(cluster.call(ListMembers()), as_json, lambda found: _print_members(found, all_workers))


def _print_members(document: MembersDocument, all_workers: bool) -> None:
    click.echo(f"ring version {document.ring_version}")
    if document.deciding_region is not UNSET:
        show_line(f"deciding region: {format_region(document.deciding_region)}")
    region = regions.column([*(one.region for one in document.members), *(one.region for one in document.candidates)])
    members = sorted(document.members, key=lambda member: member.state == "up")
    reasons: dict[tuple[str, str], list[str]] = {}
    for member in members:
        if member.reason:
            reasons.setdefault((member.state, member.reason), []).append(member.name)
    everybody = [one.name for one in members]
    for line in state_lines({reason: names_by_host(names, everybody) for reason, names in reasons.items()}):
        show_line(line)
    is_changing = any(one.side != "stays" for one in members)
    columns = ("change", *_MEMBER_COLUMNS) if is_changing else _MEMBER_COLUMNS
    rows: list[tuple[object, ...]] = [
        (
            name,
            host_state_text([one.state for one in nodes]),
            *regions.region_cell(nodes[0].region, region),
            *[_cell(one.side for one in nodes)] * is_changing,
            sum(one.owns for one in nodes),
            *map(
                _cell,
                zip(*((one.weight, one.confirmed, one.software, one.zone, one.host) for one in nodes), strict=True),
            ),
            *_address_cells(nodes),
        )
        for name, nodes in rows_by_host(members, all_workers)
    ]
    show_table(("node", "state", *region, *columns), rows, by_importance=True)
    if document.candidates:
        click.echo("waiting for `quorate join NODE`:")
        rows = [
            (
                name,
                *regions.region_cell(nodes[0].region, region),
                *map(_cell, zip(*((one.host, one.zone, one.weight) for one in nodes), strict=True)),
                *_address_cells(nodes),
                _format_time_ago(max(one.heard_s_ago for one in nodes)),
            )
            for name, nodes in rows_by_host(document.candidates, all_workers)
        ]
        show_table(("node", *region, *_CANDIDATE_COLUMNS, "heard of"), rows, by_importance=True)
    if spares := [one for one in document.candidates if one.spare]:
        hosts = ", ".join(host for host, _ in by_host(spares, lambda one: (one.name, one.host)))
        show_line(f"spares for `quorate auto-replace`, which need no join: {hosts}")
    if departed := len(document.departed):
        click.echo(f"members that have left: {departed}; --json lists their ids")


def _address_cells(nodes: Sequence[Member | CandidateDocument]) -> tuple[str, str]:
    return addresses_text([one.client_address for one in nodes]), addresses_text([one.peer_address for one in nodes])


def _cell(values: Iterable[object]) -> str | None:
    """Combine the `values` of a host's workers."""
    return ", ".join(str(one) for one in dict.fromkeys(values) if one not in ("", None)) or None


def _format_time_ago(seconds: float) -> str:
    return f"{duration_text(seconds)} ago"


@click.command("ring", epilog="\b\nExample:\n  quorate ring --json | jq .owners")
@_workers_option
@node_options
def ring_command(cluster: Cluster, as_json: bool, all_workers: bool) -> None:
    """Show the share of the ring that each host owns.

    While a change of membership is in progress, partitions and weights are shown as before → after. --json prints the
    whole ring, with the change under "transition".
    """
    ring = cluster.call(ShowRing())
    if as_json:
        click.echo(json.dumps(ring.document))
        return
    show_document(ring, as_json, lambda found: print_ring(found, all_workers))


def print_ring(ring: RingReply, all_workers: bool = False) -> None:
    """Print the ring as a table. Each node's share is relative to its region. If a change is in progress, the
    table shows the shares after it."""
    transition = ring.transition
    before = transition.before if transition else side_of(ring)
    after = transition.after if transition else side_of(ring)
    show_line(f"cluster {ring.cluster_id}, ring version {ring.version}, {len(ring.owners)} partitions")
    if transition:
        show_line(
            f"plan {transition.plan} is in progress: {_STAGE_DESCRIPTIONS.get(transition.stage, 'an unknown stage')}"
        )
    members = ring.members
    region = regions.column(one.region for one in members)
    owned = [
        Counter(number for owners in (side.owners, *side.further.values()) for number in owners)
        for side in (before, after)
    ]
    weights = [{member.number: member.weight for member in side.members} for side in (before, after)]
    partitions, total = len(after.owners), Counter[str]()
    for member in after.members:
        total[member.region] += member.weight
    rows = []
    for name, nodes in rows_by_host(members, all_workers):
        numbers = [one.number for one in nodes]
        tokens_before, tokens = (sum(side[number] for number in numbers) for side in owned)
        host_weight = sum(weights[1].get(number, 0) for number in numbers)
        fair = partitions * host_weight / max(1, total[nodes[0].region])
        of_fair = f"{tokens / fair:.1%}" if fair else None
        shares = _before_and_after(tokens_before, tokens), f"{tokens / partitions:.1%}", of_fair
        weight = _cell([_before_and_after(weights[0].get(one), weights[1].get(one)) for one in numbers])
        place = _cell(one.zone for one in nodes), _cell(one.host for one in nodes)
        identity = (nodes[0].number, nodes[0].id) if len(nodes) == 1 else (None, None)
        rows.append((name, *regions.region_cell(nodes[0].region, region), *shares, weight, *place, *identity))
    titles = ("node", *region, "partitions", "share", "of its fair share", "weight", *_RING_COLUMNS)
    show_table(titles, rows, by_importance=True)


def _before_and_after(before: int | None, after: int | None) -> str:
    """Format one figure, or "before → after" if they differ. None means that the node is not a member at that time."""
    if before == after:
        return str(after)
    return f"{'–' if before is None else before} → {'–' if after is None else after}"
