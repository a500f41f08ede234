"""`status` and `hints`: show the cluster's state, and the writes that await delivery."""

import click

from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.other_sides import ask_other_sides
from quorate.cli.connections.undos import fetch_undos, print_undos
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.inspection.echoed_options import fetch_echoed_options, print_echoed_options
from quorate.cli.inspection.history import history_lines
from quorate.cli.inspection.links import print_links
from quorate.cli.inspection.problems import backup_age_s, problems_of, troubled_nodes, warning_text
from quorate.cli.inspection.staleness import staleness_text
from quorate.cli.inspection.status_table import print_status_table
from quorate.cli.membership.auto_replace import print_auto_replace
from quorate.cli.membership.transfers import plan_text
from quorate.cli.output.jobs import print_jobs
from quorate.cli.output.regions import print_regions
from quorate.cli.output.tables import (
    duration_text,
    names_text,
    show_document,
    show_json,
    show_line,
    show_table,
    show_text,
    size_text,
    width_without_terminal,
)
from quorate.interface.calls.members import ShowTransfers
from quorate.interface.calls.reports import EstimateStaleness, ShowStatus, TablesByOption
from quorate.interface.reports.documents import (
    ClusterDocument,
    HintsDocument,
    StalenessDocument,
    TransfersDocument,
    hints_document,
)
from quorate.interface.reports.network import join_sides
from quorate.interface.undo import UndoDocument
from quorate.metadata.plans.risks import balance_warnings

PROBLEMS_SHOWN_MAX = 20
STATUS_WIDTH = 100


@click.command("status", epilog="\b\nExample:\n  quorate status --json | jq '.members[].report.state'")
@click.option("--workers", "all_workers", is_flag=True, help="Show every worker below its host.")
@click.option("--wide", is_flag=True, help="Show more columns, and wrap no lines in a file or pipe.")
@node_options
def status_command(cluster: Cluster, as_json: bool, all_workers: bool, wide: bool) -> int:
    """Show the state of every host, and warnings with the command that helps.

    \b
    seen as     state and latency, as measured by the node that answers this command:
                up, down, or suspected (fallbacks take its writes)
    live        size of the live keys that the node stores, uncompressed
    free        disk space
    hints       writes that the node keeps for unreachable replicas
    failed      requests that have failed since the node started
    p99         latency in the last few seconds, in ms

    \b
    With --wide:
    dead        size of the deleted and expired keys that are still stored
    gets, puts  requests that the node has coordinated since it started
    in flight   current requests, and their limit, which is lower while clients wait
    compared    partitions that were compared with another replica since the start,
                and the time in which all of them were
    background  current rate limit of hints and other background work

    Links are listed between regions, and to any node that is behind. The backlog is what the other end has not
    confirmed. "not at this rate" means that clients write faster than the link drains, and "after repair" that hints
    ran out of space.

    Problems come first. If a member does not answer, the command also tries its client port, to tell a partition from a
    dead host. It then says which requests still work on each side.

    In a narrow window, the last columns are left out, and so is the domain that all host names
    share.

    The workers of a host share one line, with their sums, or the worst value for uptime, comparisons, free disk and
    latencies. A worker in trouble also gets its own line. --json has more detail, and includes the output of
    `quorate transfers` and `quorate staleness`.

    Exits with 1 if a node is down, is not ready, cannot vote, has a slow or faulty disk or a closed admin port, if a
    bucket refuses requests because too few nodes are left, or if a restore is unfinished. Overload and a far host do
    not change the exit code.
    """
    with cluster.link() as link:
        status = link.call(ShowStatus())
        transfers = link.call(ShowTransfers())
        # The estimate takes longer than all other calls together.
        staleness = link.call(EstimateStaleness()) if as_json or wide or not status.quorums_overlap else None
        undos, echoed = fetch_undos(link), fetch_echoed_options(link)
    if away := [one for one in status.members if not one.report.has_answered]:
        other_sides = ask_other_sides(cluster, status.cluster_id, away, ShowStatus())
        joined = join_sides(status, other_sides)
        status = status.amended(network=joined.network, awaited=joined.awaited)
    if as_json:
        show_json(status, transfers=transfers, staleness=staleness, undo=undos, echoed_options=echoed)
    else:
        with width_without_terminal(None if wide else STATUS_WIDTH):
            show_text(
                (status, transfers, staleness, undos, echoed), lambda found: _print_status(*found, all_workers, wide)
            )
    reports = [member.report for member in status.members]
    are_all_ready = all(one.state == "up" and not (one.not_ready_because or one.cannot_vote_because) for one in reports)
    are_disks_healthy = all(one.disk_state == "healthy" for one in reports)
    are_buckets_complete = not status.restores and not any(warning.refused for warning in status.warnings)
    are_ports_open = not any(one.admin_port_fault for one in reports)
    return OK if are_all_ready and are_disks_healthy and are_ports_open and are_buckets_complete else ERROR


def _print_status(
    status: ClusterDocument,
    transfers: TransfersDocument,
    staleness: StalenessDocument | None,
    undos: list[UndoDocument],
    echoed: TablesByOption | None,
    all_workers: bool,
    wide: bool,
) -> None:
    show_line(f"cluster {status.cluster_id}, ring version {status.ring_version}, feature level {status.feature_level}")
    show_line(f"{status.partitions} partitions, as {status.seen_by} sees it{_versions_in_use(status)}")
    if (age_s := backup_age_s(status)) is not None:
        show_line(f"last good backup: {duration_text(age_s)} ago")
    elif not _is_trial(status):
        show_line("no good backup recorded; see `quorate backup --help`")
    for line in history_lines(status):
        show_line(line)
    if transfers.plan is not None:
        show_line(f"{plan_text(transfers)}; `quorate transfers` shows its progress")
    problems = [*transfers.blocked, *problems_of(status)]
    warnings = [warning for warning in status.warnings if warning.refused or not _is_trial(status)]
    _print_lines(problems)
    if _is_trial(status) and not problems and not warnings:
        show_line("The cluster is healthy. It runs on one machine, which suits development.")
    if status.auto_replace.delay_s or status.auto_replace.spares:
        print_auto_replace(status.auto_replace)
    for warning in warnings:
        show_line(warning_text(warning), mark="warning: ")
    for line in balance_warnings(status.partitions, len(status.members)):
        show_line(line, mark="warning: ")
    if echoed:
        print_echoed_options(echoed)
    print_undos(undos)
    print_status_table(status, troubled_nodes(status), all_workers, wide)
    print_jobs(status.jobs)
    _print_leaders(status, all_workers)
    print_regions(status)
    print_links(status)
    is_up = any(member.name == status.seen_by and member.report.state == "up" for member in status.members)
    is_serving = is_up and not any(one.refused for one in warnings)
    if is_serving and staleness is not None and (wide or staleness.r + staleness.w <= staleness.n):
        show_line(f"freshness of reads with {staleness_text(staleness)}")


def _is_trial(status: ClusterDocument) -> bool:
    """True under `quorate up`, where one machine and the lack of backups are intended, and deserve no warning."""
    return status.is_local and len({member.peer_address.rpartition(":")[0] for member in status.members}) == 1


def _print_leaders(status: ClusterDocument, all_workers: bool) -> None:
    """Name the leader of each bucket that has only one. If there are other replica groups, count them by leader."""
    for member in status.members:
        if buckets := member.report.led_buckets:
            names = ["buckets with the defaults" if bucket is None else bucket for bucket in buckets]
            show_line(f"leader of {names_text(names)}: {member.name}")
    if all(len(one.report.groups.leading) == bool(one.report.led_buckets) for one in status.members):
        return
    counts: dict[str, int] = {}
    for host, workers in status.hosts:
        led = {one.name: len(one.report.groups.leading) for one in workers if one.report.groups.leading}
        counts |= led if all_workers or len(led) < 2 else {host: sum(led.values())}
    leaders = ", ".join(f"{name} ({count})" for name, count in counts.items())
    show_line(f"leaders of conflicts=none keys (replica groups): {leaders}")


def _print_lines(lines: list[str]) -> None:
    for line in lines[:PROBLEMS_SHOWN_MAX]:
        show_line(line)
    if len(lines) > PROBLEMS_SHOWN_MAX:
        click.echo(f"and {len(lines) - PROBLEMS_SHOWN_MAX} more problems; --json has all")


def _versions_in_use(status: ClusterDocument) -> str:
    """Describe the software versions that the nodes run. There are several during a rolling upgrade."""
    running: dict[str, list[str]] = {}
    for member in status.members:
        if version := member.report.version:
            running.setdefault(version, []).append(member.name)
    if len(running) < 2:
        return "".join(f"; version {version}" for version in running)
    return "; " + "; ".join(
        f"version {version} on {names_text(status.shorten(names))}" for version, names in running.items()
    )


@click.command("hints", epilog="\b\nExamples:\n  quorate hints\n  quorate hints --json | jq .hints")
@node_options
def hints_command(cluster: Cluster, as_json: bool) -> None:
    """Show hints: writes that nodes store for others that are unreachable.

    Hints are delivered automatically when the node is back. In --json, `hints` and `bytes` are totals, `nodes` has the
    hints on each node (null if it did not answer), and `homes` has the hints for each replica.
    """
    # A node that does not respond is shown as unknown, not as having no hints.
    show_document(hints_document(cluster.call(ShowStatus())), as_json, _print_hints)


def _print_hints(document: HintsDocument) -> None:
    rows: list[tuple[object, ...]] = []
    for name, kept in document.nodes.items():
        if kept is None:
            rows.append((name, "no answer", "?", "?", "?"))
            continue
        share = f"{kept.bytes / kept.bytes_max:.1%} of {size_text(kept.bytes_max)}"
        if not kept.homes:
            rows.append((name, "none", 0, size_text(0), share))
        for at, (replica, count) in enumerate(kept.homes.items()):
            rows.append(("" if at else name, replica, count.hints, size_text(count.bytes), "" if at else share))
    show_table(("node", "for replica", "hints", "size", "of its limit"), rows)
    if document.hints:
        each = ", ".join(f"{replica} {count.hints}" for replica, count in document.homes.items())
        click.echo(f"{document.hints} hints are waiting for their replicas: {each}")
