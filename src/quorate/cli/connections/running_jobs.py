"""Asks the nodes for their long jobs, and waits for them."""

from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Link
from quorate.cli.output.jobs import job_bar, slowest_progress
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.reports.documents import ClusterDocument, NodeJob


def fetch_jobs(link: Link) -> list[NodeJob]:
    return link.call(ShowStatus()).jobs


def watch_jobs(link: ClusterLink, name: str | None = None) -> None:
    """Show the progress of the jobs called `name`, or of all, until no reachable node runs one."""
    version = link.learn_members().ring_version
    with job_bar() as show:

        def have_ended(status: ClusterDocument) -> bool:
            if jobs := [job for job in status.jobs if name in (None, job.name)]:
                show(*slowest_progress(jobs))
            # A busy node may have missed this question, and one with an older ring has yet to begin.
            reports = [member.report for member in status.members]
            return not jobs and all(
                one.state != "silent" and (one.ring_version >= version or not one.has_answered) for one in reports
            )

        link.until(have_ended, ShowStatus(), version)
        show(1.0, "done")
