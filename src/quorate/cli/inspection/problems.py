"""The warnings of `quorate status`: one line for each problem in the cluster's reports."""

import re
from collections.abc import Iterable

from quorate.cli.inspection.history import history_problems, seconds_since
from quorate.cli.inspection.links import network_lines, unstable_lines
from quorate.cli.inspection.overload import overload_lines
from quorate.cli.output.regions import regions_behind, small_region_warnings
from quorate.cli.output.tables import duration_text, names_text
from quorate.interface.reports.documents import ClusterDocument, MemberStatus
from quorate.interface.reports.node_report import BEING_FILLED, NodeReport
from quorate.interface.reports.restores import describe_with_remedies
from quorate.metadata.plans.risks import Risk

BACKLOG_SHOWN_MIN = 1_000
"""A backlog of fewer tombstones than this is not reported, because it is normal whenever replicas differ."""
BACKUP_OVERDUE_S = 26 * 3_600
"""A daily backup is overdue at this age. The alert in deploy/alerts.yaml has the same limit."""
DISK_LOW_FRACTION = 0.1
COMPARISON_OVERDUE_S = 3_600


def problems_of(status: ClusterDocument) -> list[str]:
    """Return one line for each problem in `status`. Nodes with the same problem share a line."""
    return [
        *map(describe_with_remedies, status.restores),
        *network_lines(status),
        *_unhealthy_node_lines(status),
        *_single_copy_lines(status),
        *overload_lines(status),
        *_cluster_problems(status),
        *history_problems(status),
        *(line for host, workers in status.hosts for line in _host_problems(status, host, workers)),
        *unstable_lines(status),
        *small_region_warnings(status),
        *regions_behind(status),
        *_tombstone_backlog_lines(status),
        *_tombstone_delay_lines(status),
    ]


def troubled_nodes(status: ClusterDocument) -> set[str]:
    """Return the names of the nodes that are not up, or have another problem of their own."""
    names = {name for name, health in status.peer_health.items() if health.state != "up"}
    names |= {member.name for member in status.members if member.report.overload.is_overloaded}
    for member in status.members:
        report = member.report
        if report.state != "up" or report.reason or _host_problems(status, member.name, [member]):
            names.add(member.name)
    return names


def backup_age_s(status: ClusterDocument) -> float | None:
    """Return the time since the last good backup began, or None if no node has recorded one."""
    began_s = max(member.report.last_backup_s or 0 for member in status.members)
    return seconds_since(status, began_s) if began_s else None


def state_lines(states: dict[tuple[str, str], list[str]]) -> list[str]:
    """Return one line for each pair of state and reason, which names the nodes that have it."""
    return [
        f"{names_text(names)} {'is' if len(names) == 1 else 'are'} {state}: {reason}"
        for (state, reason), names in states.items()
    ]


def warning_text(warning: Risk) -> str:
    """Describe a warning about a bucket: the risk, and the command that removes it."""
    bucket = "buckets with the defaults" if warning.bucket is None else warning.bucket
    what = "reads and writes are refused in" if warning.refused else "losing one host can lose acknowledged writes in"
    return f"{what} {bucket}: {warning.text}. {warning.remedy}"


def _nodes_text(status: ClusterDocument, names: Iterable[str]) -> str:
    return names_text(status.shorten(names))


def _unhealthy_node_lines(status: ClusterDocument) -> list[str]:
    states: dict[tuple[str, str], list[str]] = {}
    explained = {name for fault in status.network.faults for name in fault.nodes}
    for member in status.members:
        if member.report.reason and (member.report.has_answered or member.name not in explained):
            states.setdefault((member.report.state, member.report.reason), []).append(member.name)
    seen: dict[tuple[str, str], list[str]] = {}
    for name, health in status.peer_health.items():
        if health.state != "up" and name not in explained:
            seen.setdefault((health.state, health.reason), []).append(name)
    return state_lines({state: status.shorten(names) for state, names in states.items()}) + [
        f"{status.seen_by} sees {_nodes_text(status, names)} as {state}: {reason}"
        for (state, reason), names in seen.items()
    ]


def _single_copy_lines(status: ClusterDocument) -> list[str]:
    counts = {host: sum(one.report.single_copy_writes or 0 for one in workers) for host, workers in status.hosts}
    return [
        f"{host} has the only copy of {count} write{'s' * (count > 1)}. Keep its disk until it reaches another host."
        for host, count in counts.items()
        if count
    ]


def _cluster_problems(status: ClusterDocument) -> list[str]:
    reports = [member.report for member in status.members]
    lines = [report.partial_transactions for report in reports if report.partial_transactions]
    lines += [_full_limit_text(error) for report in reports for error in report.full_limits or []]
    if status.secret_rotating:
        lines.append("The old cluster secret is still valid. To finish its change, run `quorate secret rotate`.")
    supported = min(report.feature_level_max for report in reports)
    if supported > status.feature_level:
        lines.append(f"All nodes support feature level {supported}. To finish the upgrade, run `quorate level raise`.")
    if (age_s := backup_age_s(status) or 0) > BACKUP_OVERDUE_S:
        lines.append(f"The last good backup is {duration_text(age_s)} old. Check the job that runs `quorate backup`.")
    return list(dict.fromkeys(lines))


def _full_limit_text(error: str) -> str:
    """Describe a full bucket. The command that ends its `error` gets backquotes, which keep it on one line."""
    return "Writes are refused: " + re.sub(": (quorate .*)$", r": `\1`", error)


def _host_problems(status: ClusterDocument, host: str, workers: list[MemberStatus]) -> list[str]:
    """Return the problems of a host's workers. One that they all have, such as a full disk, names only the host."""
    running = [one for one in workers if one.report.has_answered]
    as_host = [_node_problems(status, host, one) for one in running]
    lines = []
    for worker, host_lines in zip(running, as_host, strict=True):
        for host_line, own_line in zip(host_lines, _node_problems(status, worker.name, worker), strict=True):
            lines.append(host_line if all(host_line in other for other in as_host) else own_line)
    if filling := [one for one in running if one.report.partitions_being_filled]:
        name = host if len(filling) > 1 else filling[0].name
        lines.append(_bootstrap_text(status, name, [one.report for one in filling]))
    return list(dict.fromkeys(lines))


def _node_problems(status: ClusterDocument, name: str, member: MemberStatus) -> list[str]:
    """Return the problems of `member`, calling it `name`."""
    report = member.report
    lines = [*_readiness_problems(name, report), *_store_problems(name, report)]
    if report.certificate_fault:
        lines.append(f"TLS clients refuse {name}: {report.certificate_fault}.")
    if report.admin_port_fault:
        lines.append(f"An admin port of {name} is closed, so health checks there fail: {report.admin_port_fault}.")
    newest = max(one.report.ring_version for one in status.members)
    if report.ring_version < newest:
        lines.append(f"{name} uses ring version {report.ring_version}; the newest is {newest}")
    connected = {member.name, *report.connected_to}
    apart = [one.name for one in status.members if one.report.has_answered and one.name not in connected]
    if apart and not status.network.faults:
        lines.append(f"{name} is not connected to {_nodes_text(status, apart)}")
    if failing := [task.name for task in report.tasks if task.state == "failing"]:
        lines.append(f"{name} has failing background tasks: {names_text(failing)}. `quorate tasks` shows the errors.")
    return lines


def _readiness_problems(name: str, report: NodeReport) -> list[str]:
    lines = []
    has_own_line = report.not_ready_because in report.reason or report.not_ready_because.endswith(BEING_FILLED)
    if report.not_ready_because and not has_own_line:
        lines.append(f"{name} is not ready: {report.not_ready_because}.")
    if report.cannot_vote_because:
        lines.append(f"{name} cannot vote: {report.cannot_vote_because}.")
    return lines


def _store_problems(name: str, report: NodeReport) -> list[str]:
    lines = [f"{name}: {report.store_damage}"] if report.store_damage else []
    if damaged := report.trees.damaged_records:
        lines.append(f"{name} has damaged records that are not restored yet: {damaged:,}. Run `quorate repair`.")
    if (free := report.disk_free_fraction) < DISK_LOW_FRACTION and report.state == "up":
        lines.append(f"The disk of {name} has {free:.0%} free. Free some space, or add a node.")
    if free < DISK_LOW_FRACTION and report.spreading_advice:
        lines.append(f"On {name}, {report.spreading_advice}.")
    if (age_s := report.anti_entropy.all_compared_within_s or 0) > COMPARISON_OVERDUE_S:
        lines.append(f"Some replicas on {name} were not compared for {duration_text(age_s)}. Run `quorate repair`.")
    return lines


def _tombstone_backlog_lines(status: ClusterDocument) -> list[str]:
    backlogs = {one.name: one.report.sweep.backlog for one in status.members if one.report.sweep.backlog}
    total = sum(backlogs.values())
    if total < BACKLOG_SHOWN_MIN:
        return []
    return [f"About {total:,} deleted or expired keys are overdue for removal on {_nodes_text(status, backlogs)}."]


def _tombstone_delay_lines(status: ClusterDocument) -> list[str]:
    """Return lines that explain which nodes delay the removal of tombstones, and what to do if they are gone for
    good."""
    lines = []
    if awaited := sorted({name for one in status.members for name in one.report.sweep.waits_for}):
        lines.append(f"Deleted and expired data keeps its space until {_nodes_text(status, awaited)} can be reached.")
    if lost := status.awaited:
        lines.append(f"If {_nodes_text(status, lost.members)} will not come back, {lost.remedy}")
    return lines


def _bootstrap_text(status: ClusterDocument, name: str, reports: list[NodeReport]) -> str:
    """Describe the progress of a node or host that is bootstrapping, and the nodes that it is waiting for."""
    partitions = sum(report.partitions_being_filled for report in reports)
    text = f"{name} is being filled from the other replicas: {partitions} partitions not ready"
    awaited = _nodes_text(status, (other for report in reports for other in report.filling_waits_for))
    if not awaited:
        return text
    return f"{text}, waiting for {awaited}. Until then, reads of keys that do not exist may be unavailable."
