"""The warnings of `quorate status`: one line for each problem in the cluster's reports."""

from __future__ import annotations

import time
from typing import Any

from quorate.cli.output.regions import regions_behind, small_region_warnings
from quorate.cli.output.tables import duration_text, names_text

BACKLOG_SHOWN_MIN = 1_000
"""A backlog of fewer tombstones than this is not reported, because it is normal whenever replicas differ."""
BACKUP_OVERDUE_S = 26 * 3_600
"""A daily backup is overdue at this age. The alert in deploy/alerts.yaml has the same limit."""
DISK_LOW_FRACTION = 0.1
COMPARISON_OVERDUE_S = 3_600
Document = dict[str, Any]


def problems_of(document: Document) -> list[str]:
    """Return one line for each problem in a KV.STATUS document. Nodes with the same problem share a line."""
    seen_by = document["seen_by"]
    reports = {member["name"]: member["report"] for member in document["members"]}
    opinions = reports[seen_by].get("peers", {})
    newest = max(report.get("ring_version", 0) for report in reports.values())
    states: dict[tuple[str, str], list[str]] = {}
    seen: dict[tuple[str, str], list[str]] = {}
    others = []
    for name, report in reports.items():
        opinion = opinions.get(name)
        if report.get("reason"):
            states.setdefault((report["state"], report["reason"]), []).append(name)
        if opinion is not None and opinion["state"] != "up":
            seen.setdefault((opinion["state"], opinion["reason"]), []).append(name)
        others += _store_problems(name, report)
        if fault := report.get("certificate_fault"):
            others.append(f"TLS clients refuse {name}: {fault}.")
        if report.get("partial_transactions") and report["partial_transactions"] not in others:
            others.append(report["partial_transactions"])
        if report.get("partitions_being_filled"):
            others.append(_bootstrap_text(name, report))
        if report.get("ring_version", newest) < newest:
            others.append(f"{name} uses ring version {report['ring_version']}; the newest is {newest}")
        if apart := _unconnected_peers(name, reports):
            others.append(f"{name} is not connected to {names_text(apart)}")
    lines = state_lines(states)
    if document.get("secret_rotating"):
        lines.append("The old cluster secret is still valid. To finish its change, run `quorate secret rotate`.")
    supported = min(report.get("feature_level_max", 0) for report in reports.values())
    if supported > document.get("feature_level", supported):
        lines.append(f"All nodes support feature level {supported}. To finish the upgrade, run `quorate level raise`.")
    if (age_s := backup_age_s(document) or 0) > BACKUP_OVERDUE_S:
        lines.append(f"The last good backup is {duration_text(age_s)} old. Check the job that runs `quorate backup`.")
    lines += [f"{seen_by} sees {names_text(names)} as {state}: {reason}" for (state, reason), names in seen.items()]
    regions = small_region_warnings(document) + regions_behind(document)
    return (
        lines
        + others
        + _failing_task_lines(reports)
        + regions
        + _tombstone_backlog_lines(reports)
        + _tombstone_delay_lines(document)
    )


def backup_age_s(document: Document) -> float | None:
    """Return the time since the last good backup began, or None if no node has recorded one."""
    began_s = max(member["report"].get("last_backup_s", 0) for member in document["members"])
    return max(0.0, time.time() - began_s) if began_s else None


def state_lines(states: dict[tuple[str, str], list[str]]) -> list[str]:
    """Return one line for each pair of state and reason, which names the nodes that have it."""
    return [
        f"{names_text(names)} {'is' if len(names) == 1 else 'are'} {state}: {reason}"
        for (state, reason), names in states.items()
    ]


def warning_text(warning: Document) -> str:
    """Describe a warning about a bucket: the risk, and the command that removes it."""
    bucket = "buckets with the defaults" if warning["bucket"] is None else warning["bucket"]
    what = (
        "reads and writes are refused in" if is_refused(warning) else "losing one host can lose acknowledged writes in"
    )
    return f"{what} {bucket}: {warning['text']}. {warning['remedy']}"


def is_refused(warning: Document) -> bool:
    """True if the warning means that the bucket refuses all requests until an operator acts."""
    return bool(warning.get("refused"))


def _store_problems(name: str, report: Document) -> list[str]:
    lines = [f"{name}: {report['store_damage']}"] if report.get("store_damage") else []
    if damaged := report.get("trees", {}).get("damaged_records"):
        lines.append(f"{name} has damaged records that are not restored yet: {damaged:,}. Run `quorate repair`.")
    if (free := report.get("disk_free_fraction", 1)) < DISK_LOW_FRACTION and report.get("state") == "up":
        lines.append(f"The disk of {name} has {free:.0%} free. Free some space, or add a node.")
    if (age_s := report.get("anti_entropy", {}).get("all_compared_within_s") or 0) > COMPARISON_OVERDUE_S:
        lines.append(f"Some replicas on {name} were not compared for {duration_text(age_s)}. Run `quorate repair`.")
    return lines


def _failing_task_lines(reports: dict[str, Document]) -> list[str]:
    return [
        f"{name} has failing background tasks: {names_text(failing)}. `quorate tasks` shows the errors."
        for name, report in reports.items()
        if (failing := [task["name"] for task in report.get("tasks", []) if task["state"] == "failing"])
    ]


def _tombstone_backlog_lines(reports: dict[str, Document]) -> list[str]:
    backlogs = {name: count for name, report in reports.items() if (count := report.get("sweep", {}).get("backlog"))}
    total = sum(backlogs.values())
    if total < BACKLOG_SHOWN_MIN:
        return []
    return [f"About {total:,} deleted or expired keys are overdue for removal on {names_text(list(backlogs))}."]


def _tombstone_delay_lines(document: Document) -> list[str]:
    """Return lines that explain which nodes delay the removal of tombstones, and what to do if they are gone for
    good."""
    reports = [member["report"] for member in document["members"]]
    awaited = sorted({name for report in reports for name in report.get("sweep", {}).get("waits_for", [])})
    lines = [f"Deleted and expired data keeps its space until {names_text(awaited)} can be reached."] if awaited else []
    if lost := document.get("awaited"):
        lines.append(f"If {names_text(lost['members'])} will not come back, {lost['remedy']}")
    return lines


def _bootstrap_text(name: str, report: Document) -> str:
    """Describe the progress of a node that is bootstrapping, and the nodes that it is waiting for."""
    text = f"{name} is being filled from the other replicas: {report['partitions_being_filled']} partitions not ready"
    awaited = report.get("filling_waits_for")
    if not awaited:
        return text
    return f"{text}, waiting for {names_text(awaited)}. Until then, reads of keys that do not exist may be unavailable."


def _unconnected_peers(name: str, reports: dict[str, Document]) -> list[str]:
    """Return the running nodes to which the node `name` reports no connection."""
    connected = reports[name].get("connected_to")
    if connected is None:
        return []
    return [other for other in reports if "connected_to" in reports[other] and other not in (name, *connected)]
