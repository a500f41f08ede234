"""`join`, `leave`, `replace`, `weight`, `relocate`, `align` and `abort`: change the members of the cluster.

A command shows the plan, and commits it when the operator confirms. The nodes then carry it out. The command only
follows the progress, through other members if its node goes away.

Changes run one at a time. A command waits for a change in progress before it plans, and plans again if the ring changes
before the confirmation. So concurrent commands all finish. When a plan has ended, the member list shows whether it was
completed or aborted.
"""

import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Literal

import click
from msgspec.structs import replace

from quorate.base.errors import CallerError, OutcomeUnknown, Unavailable
from quorate.cli.common.options import (
    check_can_confirm,
    confirm,
    even_if_running_option,
    remedy_options,
    stack_decorators,
    yes_option,
)
from quorate.cli.connections import cluster_link
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.membership.transfers import has_taken_effect, plan_text, print_transfers, summary_text, watch_plan
from quorate.cli.option_advice import advice_on_options
from quorate.cli.output.tables import (
    printable_document,
    show_document,
    show_json,
    show_line,
    show_message,
    show_table,
    size_text,
)
from quorate.interface.calls.members import AbortChange, CommitChange, ListMembers, PlanChange, ShowTransfers
from quorate.interface.membership import FIXED_REGION_MESSAGE, NO_REMEDY, ChangeRequest, Remedy
from quorate.interface.reports.documents import Flow, PlanDocument, PlannedShare, TransfersDocument
from quorate.metadata.workers import by_host

PLANS_MAX = 20
"""The most times that a command makes a plan. It needs a new one whenever the ring changes before the commit."""

CHANGE_SEEN_WITHIN_S = 3.0
FLOWS_SHOWN_MAX = 20


_change_options = stack_decorators(
    click.option("--plan-only", is_flag=True, help="Show the plan without starting it."),
    yes_option,
    node_options,
)


_stopped_options = stack_decorators(
    click.option(
        "--stopped",
        is_flag=True,
        help="NODE will not come back: do not wait for it, and give up writes that only it has.",
    ),
    even_if_running_option,
    remedy_options,
)


_region_option = click.option("--region", help="Instead of NODE: all nodes in this region.")


def _target_argument(kind: Literal["join", "leave"], name: str | None, region: str | None) -> ChangeRequest:
    if name is not None and region is not None:
        raise click.UsageError("name a node or a region, not both")
    if region is not None:
        return ChangeRequest(kind, region=region)
    if name is None:
        raise click.UsageError("Missing argument 'NODE'.")
    return ChangeRequest(kind, name)


def _for_each_node(names: tuple[str, ...], change: Callable[[str | None], int]) -> int:
    """Run `change` for each node in `names`, or once with None if `names` is empty. Stop at the first failure, and
    return its exit code."""
    return next(filter(None, map(change, names or [None])), OK)


@click.command("join", epilog="\b\nExamples:\n  quorate join n4\n  quorate join n4 n5 --yes")
@click.argument("names", metavar="NODE…", nargs=-1)
@_region_option
@_change_options
def join_command(names: tuple[str, ...], region: str | None, **how: Any) -> int:
    """Add NODE, a host or one of its workers, to the cluster. Several join one after the other.

    First start it with `quorate start --name NODE --join HOST:PEERPORT`. `quorate members` then lists it as a
    candidate. Reads and writes continue during the change.

    To add all workers of a host, use the host's name: n4 for n4.1 and n4.2. `leave`, `replace`, `weight` and `force`
    accept it too.
    """
    return _for_each_node(names, lambda name: _run_change(_target_argument("join", name, region), **how))


@click.command("leave", epilog="\b\nExamples:\n  quorate leave n4\n  quorate leave n4 --stopped")
@click.argument("names", metavar="NODE…", nargs=-1)
@_region_option
@_stopped_options
@_change_options
def leave_command(names: tuple[str, ...], region: str | None, **how: Any) -> int:
    """Remove NODE, a host or one of its workers: it hands over its data, and exits. Several leave in sequence.

    If NODE is down and will not come back, add --stopped. The command is refused if fewer nodes or hosts would remain
    than a bucket's n. A dead node can then be removed with `quorate replace`, or with `quorate force` if you have no
    new node.

    A node that has left cannot rejoin. To use the machine again, join a new node with an empty data directory.
    """
    return _for_each_node(names, lambda name: _run_removal(_target_argument("leave", name, region), **how))


@click.command("replace", epilog="\b\nExamples:\n  quorate replace n2 --by n7\n  quorate replace n2 --by n7 --stopped")
@click.argument("name", metavar="NODE")
@click.option("--by", required=True, metavar="CANDIDATE", help="The new node, started with --join.")
@_stopped_options
@_change_options
def replace_command(name: str, by: str, **how: Any) -> int:
    """Replace NODE, a host or one of its workers, with a new one, in one change.

    If NODE is down and will not come back, add --stopped.
    """
    return _run_removal(ChangeRequest("replace", node=name, by=by), **how)


@click.command("weight", epilog="\b\nExample:\n  quorate weight n2 2")
@click.argument("name", metavar="NODE")
@click.argument("weight", type=click.IntRange(1))
@_change_options
def weight_command(name: str, weight: int, **how: Any) -> int:
    """Give NODE a share of the data that is WEIGHT times that of a node with weight 1."""
    return _run_change(ChangeRequest("weight", node=name, weight=weight), **how)


@click.command(
    "relocate",
    epilog="\b\nExamples:\n  quorate relocate n2 --zone b\n  quorate relocate --region eu\n"
    "  quorate relocate --deciding-region us",
)
@click.argument("name", metavar="NODE", required=False)
@click.option("--host", default="", help="The node's new host.")
@click.option("--zone", default="", help="The node's new zone.")
@click.option("--region", help="Instead of NODE: name the region of the nodes that have none yet.")
@click.option("--deciding-region", metavar="REGION", help="Instead of NODE: let this region decide writes.")
@_change_options
def relocate_command(
    name: str | None, host: str, zone: str, region: str | None, deciding_region: str | None, **how: Any
) -> int:
    """Change the host or zone of NODE, or switch the deciding region.

    Replicas of a key are placed on different hosts and in different zones, so this moves data. To change addresses,
    restart the node with the new ones instead.

    The deciding region orders the writes of tables and conflicts=none buckets, and the pops of other buckets. A switch
    needs both regions, and loses no write. Until the new region has caught up, those writes wait for both. A bucket
    whose `regions` leave out the new region stays where it is.
    """
    if deciding_region is not None:
        if name is not None or region is not None or host or zone:
            raise click.UsageError("--deciding-region takes no node, host, zone or --region")
        return _run_change(ChangeRequest("switch", region=deciding_region), **how)
    if region is not None and name is None and not host and not zone:
        # With only --region, assign that region to all nodes that have none yet.
        return _run_change(ChangeRequest("rename", region="", by=region), **how)
    if region is not None:
        raise click.UsageError(FIXED_REGION_MESSAGE)
    if name is None:
        raise click.UsageError("name the node")
    if not host and not zone:
        raise click.UsageError("add --host, --zone or both")
    return _run_change(ChangeRequest("relocate", node=name, host=host, zone=zone), **how)


@click.command("align", epilog="\b\nExample:\n  quorate align --plan-only")
@_change_options
def align_command(**how: Any) -> int:
    """Align the workers of all hosts, and balance the databases by their size.

    Run this when Redis databases, or other buckets with placement=together, have grown unevenly. It also spreads the
    databases of a cluster that keeps them all on the same nodes. The cluster keeps serving.

    An aligned worker shares its keys with one worker of each other host, so that more requests share a message. New
    clusters are aligned, and stay so. In a cluster that had workers before 0.14, the first run copies most of the data.
    """
    return _run_change(ChangeRequest("align"), **how)


@click.command("abort", epilog="\b\nExample:\n  quorate abort")
@node_options
def abort_command(cluster: Cluster, as_json: bool) -> None:
    """Abort the change of members or buckets that is in progress.

    This works until reads have moved to the new replicas (stage 2 in `quorate transfers`). After that, wait until the
    change is complete, and undo it with the opposite change.
    """
    with ClusterLink(*cluster) as link:
        before = link.call(ShowTransfers())
        document = link.call(AbortChange())
    if as_json:
        show_json(document)
        return
    if document.plan is None and before.plan is not None:
        click.echo(f"plan {before.plan} was aborted")
    print_transfers(printable_document(document))


def _run_change(change: ChangeRequest, cluster: Cluster, as_json: bool, yes: bool, plan_only: bool) -> int:
    """Plan, confirm, commit and follow a change. Return the exit code."""
    if not plan_only:
        check_can_confirm(yes, as_json)
    with ClusterLink(*cluster) as link:
        if plan_only:
            plan = link.ask_any_member(PlanChange(change))
            show_document(plan, as_json, lambda shown: print_plan(shown, summary_text(change, shown)))
            return OK
        link.learn_members()
        for _ in range(PLANS_MAX):
            _wait_for_other_changes(link)
            if committed := _plan_and_commit(link, change, yes, as_json):
                return _wait_for_plan(link, change, *committed, as_json)
            click.echo("the cluster has changed in the meantime: planning again", err=True)
    raise Unavailable(f"the cluster changed {PLANS_MAX} times before the plan could start; try again")


def _run_removal(
    change: ChangeRequest,
    stopped: bool,
    even_if_running: bool,
    delete_buckets: tuple[str, ...],
    accept_partial_transactions: bool,
    **how: Any,
) -> int:
    """Run a change that removes a node, adding the options of `_stopped_options` that the operator has set."""
    if even_if_running and not stopped:
        raise click.UsageError("--even-if-running needs --stopped")
    if (remedy := Remedy(delete_buckets, accept_partial_transactions)) != NO_REMEDY:
        change = replace(change, remedy=remedy)
    return _run_change(replace(change, stopped=stopped, even_if_running=even_if_running), **how)


def _wait_for_other_changes(link: ClusterLink) -> None:
    while (document := link.ask_any_member(ShowTransfers())).plan is not None:
        show_message(f"{plan_text(document)}; waiting for it to finish", err=True)
        watch_plan(link, document)


def _plan_and_commit(
    link: ClusterLink, change: ChangeRequest, yes: bool, as_json: bool
) -> tuple[PlanDocument, TransfersDocument] | None:
    """Plan a change, ask for confirmation, and commit it. Raises `Abort` if the operator declines.

    Return the plan and its progress after the commit, or None if the ring changed first.
    """
    plan: PlanDocument | None = None
    try:
        plan = link.ask_any_member(PlanChange(change))
        if plan.blocked:
            show_message(f"nothing was changed. {'; '.join([*plan.blocked, *advice_on_options(plan)])}", err=True)
            raise click.exceptions.Exit(ERROR)
        if not as_json:
            print_plan(printable_document(plan), summary_text(change, plan))
        if not yes:
            confirm("Begin it?")
        return plan, link.ask_any_member(CommitChange(plan.id, change))
    except CallerError:
        now = _find_concurrent_change(link, plan)
        if now is None:
            raise
        # The plan may be running despite the error: another operator committed the same plan, or our reply was lost.
        return (plan, now) if plan and now.plan == plan.id else None
    except (OutcomeUnknown, Unavailable) as error:
        if not plan:
            raise
        try:
            now = link.ask_any_member(ShowTransfers())
        except Unavailable:
            raise error from None  # Raise the commit's error, which matters more than the failure of this check.
        if now.plan != plan.id and now.ring_version <= plan.ring_version:
            raise
        return plan, now


def _find_concurrent_change(link: ClusterLink, plan: PlanDocument | None) -> TransfersDocument | None:
    """Return the transfers if a concurrent change explains why a node refused `plan`, or None if the
    request itself was wrong.

    It waits briefly, because a node can refuse a commit shortly before it adopts the new ring.
    """
    give_up_at = time.monotonic() + (CHANGE_SEEN_WITHIN_S if plan else 0.0)
    while True:
        now = link.ask_any_member(ShowTransfers())
        if now.plan is not None or (plan and now.ring_version > plan.ring_version):
            return now
        if time.monotonic() >= give_up_at:
            return None
        cluster_link.sleep_poll_interval()


def _wait_for_plan(
    link: ClusterLink, change: ChangeRequest, plan: PlanDocument, begun: TransfersDocument, as_json: bool
) -> int:
    """Wait for the end of a committed plan, and report the outcome."""
    ended = begun
    if begun.plan == plan.id:
        ended = watch_plan(link, begun)
    members = link.until(lambda _: True, ListMembers(), ended.ring_version)
    if change.kind == "align":  # The members stay the same, so a new plan must show the outcome.
        _wait_for_other_changes(link)
        following = link.ask_any_member(PlanChange(change))
        # Databases may have grown enough meanwhile for another move.
        granted = not following.copies or following.layout_before == plan.layout_after
    else:
        granted = has_taken_effect(change, plan, members)
    if as_json:
        show_json(ended)
    elif granted:
        show_message(f"done: {summary_text(change, plan)} (ring version {ended.ring_version})")
    if not granted:
        text = "was aborted by an operator, or because a new member did not connect: nothing has changed"
        click.echo(f"plan {plan.id} {text}", err=True)
        return ERROR
    return OK


def print_plan(plan: PlanDocument, what: str) -> None:
    show_message(f"plan {plan.id}: {what} (made for ring version {plan.ring_version})")
    members = plan.members
    if members:
        _print_members(members)
    if plan.flows:
        _print_flows(plan.flows, members)
    size = "of unknown size" if plan.bytes_unknown else f"about {size_text(plan.bytes)}"
    owned = sum(member.owns_before for member in members)
    if members:
        click.echo(
            f"{plan.partitions_moved} of {owned} partitions get a new owner (the minimum is "
            f"{plan.fewest_moves}); {plan.copies} copies of partitions are made, {size}"
        )
    for sentence in plan.consequences:
        show_line(sentence)
    for warning in [*plan.blocked, *plan.warnings]:
        click.secho("warning: ", fg="red", bold=True, nl=False)
        show_message(warning)
    for advice in advice_on_options(plan):
        show_message(advice)


def _plan_hosts(members: list[PlannedShare]) -> list[tuple[str, list[PlannedShare]]]:
    """Group a plan's members by host. If there is only one host, its workers stay apart."""
    hosts = by_host(members, lambda member: (member.name, ""))
    return hosts if len(hosts) > 1 else [(member.name, [member]) for member in members]


def _print_members(members: list[PlannedShare]) -> None:
    owned = max(1, sum(member.owns_after for member in members))
    # Copies of partitions mislead: a database that is kept together counts in full, even if it is empty.
    has_sizes = any(one.bytes_after for one in members)

    rows = []
    for host, workers in _plan_hosts(members):
        weight = ", ".join(dict.fromkeys(str(one.weight) for one in workers))
        before, after = sum(one.owns_before for one in workers), sum(one.owns_after for one in workers)
        sizes = (sum(one.bytes_before for one in workers), sum(one.bytes_after for one in workers)) if has_sizes else ()
        rows.append((host, weight, before, after, f"{after / owned:.1%}", *map(size_text, sizes)))
    titles = ("node", "weight", "owns before", "after", "of all")
    show_table((*titles, "data before", "after") if has_sizes else titles, rows)


def _print_flows(node_flows: list[Flow], members: list[PlannedShare]) -> None:
    hosts = {one.name: host for host, workers in _plan_hosts(members) for one in workers}
    flows: Counter[tuple[str, ...]] = Counter()
    for flow in node_flows:
        flows[tuple(hosts.get(end, end) for end in (flow.source, flow.target))] += flow.partitions
    show_table(("from", "to", "partitions"), [(*ends, count) for ends, count in flows.items()][:FLOWS_SHOWN_MAX])
    if len(flows) > FLOWS_SHOWN_MAX:
        click.echo(f"and {len(flows) - FLOWS_SHOWN_MAX} more; --plan-only --json shows all")
