"""The lines of `status` about the history, from which `restore --to` loads any second."""

import time

from quorate.base.plain_text import printable
from quorate.cli.output.tables import duration_text, names_text
from quorate.interface.backups.coverage import buckets_text
from quorate.interface.backups.history import OVERDUE_S, SEGMENT_S, utc_text
from quorate.interface.reports.documents import ClusterDocument


def seconds_since(status: ClusterDocument, second: int) -> float:
    """Measure by the cluster's clock, because that of this machine may be wrong."""
    return max(0.0, (status.unix_ms / 1000 or time.time()) - second)


def _latest_second(status: ClusterDocument) -> int:
    return max((one.report.history.latest_s or 0 for one in status.members if one.report.history), default=0)


def _exception(status: ClusterDocument) -> tuple[str, int]:
    """Return the buckets that the latest second does not cover, or "", and the latest second that covers them."""
    reports = [one.report.history for one in status.members if one.report.history]
    complete_s = max((one.latest_complete_s for one in reports), default=0)
    newest = max(reports, key=lambda one: one.latest_s or 0, default=None)
    if newest is None or not newest.incomplete_buckets or complete_s == newest.latest_s:
        return "", complete_s
    return buckets_text(newest.incomplete_buckets), complete_s


def history_lines(status: ClusterDocument) -> list[str]:
    history = next((member.report.history for member in status.members if member.report.history), None)
    if history is None:
        return []
    where = f"history in {printable(history.destination.encode())}"
    if not (latest_s := _latest_second(status)):
        return [f"{where}: the nodes know no second that can be restored"]
    age = duration_text(seconds_since(status, latest_s))
    buckets, _ = _exception(status)
    return [f"{where}: can restore up to {utc_text(latest_s)}, {age} ago" + (buckets and f", except {buckets}")]


def history_problems(status: ClusterDocument) -> list[str]:
    nodes_by_problem: dict[str, list[str]] = {}
    for member in status.members:
        if member.report.history and member.report.history.problem:
            nodes_by_problem.setdefault(member.report.history.problem, []).append(member.name)
    lines = [
        f"The history of {names_text(status.shorten(names))} is interrupted: {problem}."
        for problem, names in nodes_by_problem.items()
    ]
    latest_s = _latest_second(status)
    if latest_s and (age_s := seconds_since(status, latest_s)) > OVERDUE_S:
        lines.append(f"The history ends {duration_text(age_s)} ago. If all hosts are lost, so are the writes since.")
    buckets, complete_s = _exception(status)
    # The nodes upload at slightly different times, which briefly leaves these buckets one segment behind.
    if buckets and latest_s - complete_s > SEGMENT_S:
        since = f" after {utc_text(complete_s)}" if complete_s else ""
        lines.append(
            f"The history may lack writes of {buckets}{since}: the quorum tolerates no lost host. "
            "Bring back or replace the missing node."
        )
    return lines
