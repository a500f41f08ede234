"""Asks the nodes for their long jobs, and waits for them."""

from __future__ import annotations

from typing import Any

from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Link
from quorate.cli.output.jobs import job_bar, slowest_progress
from quorate.interface.reports.documents import jobs_in_status


def fetch_jobs(link: Link) -> list[dict[str, Any]]:
    return jobs_in_status(link.document("KV.STATUS"))


def watch_jobs(link: ClusterLink, name: str | None = None) -> None:
    """Show the progress of the jobs called `name`, or of all, until no reachable node runs one."""
    version = link.learn_members()["ring_version"]
    with job_bar() as show:

        def have_ended(status: dict[str, Any]) -> bool:
            if jobs := [job for job in jobs_in_status(status) if name in (None, job["name"])]:
                show(*slowest_progress(jobs))
            # A busy node may have missed this question, and one with an older ring has yet to begin.
            reports = [member["report"] for member in status["members"]]
            return not jobs and all(
                one["state"] != "silent" and one.get("ring_version", version) >= version for one in reports
            )

        link.until(have_ended, "KV.STATUS", version)
        show(1.0, "done")
