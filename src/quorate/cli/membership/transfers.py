"""`transfers`: the change of members or buckets in progress, and what it is waiting for.

`watch_plan` shows the progress for all commands that follow a change, on stderr. Ctrl-C ends the command, and the
nodes continue with the plan.
"""

import sys
from contextlib import suppress

import click
from msgspec import UNSET
from msgspec.structs import asdict

from quorate.base.errors import Unavailable
from quorate.base.members import Member
from quorate.base.plain_text import printable, printable_line
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.running_jobs import fetch_jobs, watch_jobs
from quorate.cli.output.hosts import names_by_host
from quorate.cli.output.jobs import job_bar, print_jobs, slowest_progress
from quorate.cli.output.tables import duration_text, show_document, show_line, show_message, show_table, size_text
from quorate.interface.calls.members import ShowTransfers
from quorate.interface.membership import ChangeRequest
from quorate.interface.reports.buckets import QuorumDocument
from quorate.interface.reports.documents import (
    BucketChange,
    MembersDocument,
    MemberTransfer,
    NamedNode,
    PlanDocument,
    TransfersDocument,
)
from quorate.metadata.workers import split_worker_name

WAITS_SHOWN_MAX = 20
RANGES_LENGTH_MAX = 40
BUCKETS_SHOWN_MAX = 3
_PLAN_JOBS = ("rebalance", "bucket-conversion", "merkle-trees")
"""The jobs that a plan waits for. It cannot compare a partition whose trees are being rebuilt."""
_STAGE_DESCRIPTIONS = {
    "connect": "new members connect; reads and writes still use the old replicas",
    "read old": "stage 1 of 2: writes go to the old and new replicas, reads to the old; new replicas are filled",
    "read new": "stage 2 of 2: writes go to the old and new replicas, reads to the new",
}


@click.command(
    "transfers", epilog="\b\nExamples:\n  quorate transfers --watch\n  quorate transfers --json | jq .waiting"
)
@click.option("--watch", is_flag=True, help="Show progress until the change is complete.")
@node_options
def transfers_command(watch: bool, cluster: Cluster, as_json: bool) -> None:
    """Show the change of members or buckets that is in progress: its stage, and what it waits for.

    It also lists long jobs, such as the refill of a lost disk. If no change is in progress, --watch follows those on a
    terminal. With --watch, --json prints one result, when the change has ended.
    """
    with ClusterLink(*cluster) as link:
        document = link.call(ShowTransfers())
        if watch and document.plan is not None:
            document = watch_plan(link, document)
        elif watch and sys.stderr.isatty() and not as_json and fetch_jobs(link):
            watch_jobs(link)
        if document.plan is None:
            with suppress(Unavailable):  # The node may just have left the cluster.
                document = document.amended(jobs=fetch_jobs(link))
    show_document(document, as_json, print_transfers)


def watch_plan(link: ClusterLink, document: TransfersDocument) -> TransfersDocument:
    """Show the progress of the plan in `document` until it ends. Return the last reply.

    On Ctrl-C it reports that the plan continues, and raises `KeyboardInterrupt`.
    """
    plan = document.plan
    reported: set[str] = set()

    def warn_of_obstacles(found: TransfersDocument) -> None:
        for obstacle in found.blocked:
            if obstacle not in reported:
                reported.add(obstacle)
                click.secho(printable(obstacle), fg="yellow", err=True)

    warn_of_obstacles(document)
    try:
        link.learn_members()
        if sys.stderr.isatty():
            show_message(plan_text(document), err=True)
        with job_bar() as show_bar:

            def ended(found: TransfersDocument) -> bool:
                if found.plan == plan:
                    warn_of_obstacles(found)
                    show_bar(*plan_progress(found))
                else:
                    show_bar(1.0, "the change has ended")
                return found.plan != plan

            return link.until(ended, ShowTransfers(), document.ring_version)
    except KeyboardInterrupt:
        click.echo(
            f"plan {plan} continues in the background: `quorate transfers --watch` shows it, and `quorate abort` "
            "undoes it",
            err=True,
        )
        raise


def print_transfers(document: TransfersDocument) -> None:
    show_line(plan_text(document))
    if document.plan is not None:
        _print_plan(document)
    print_jobs(document.jobs)


def _print_plan(document: TransfersDocument) -> None:
    show_line(stage_text(document))
    for obstacle in document.blocked:
        show_line(obstacle)
    members = sorted(document.members, key=lambda member: member.filled is not False)
    titles = ("node", "filled", "partitions left", "time left", "rate", "received", "ring version")
    show_table(titles, map(_member_progress_row, members), by_importance=True)
    waits = describe_waits(document)
    for wait in waits[:WAITS_SHOWN_MAX]:
        show_line(f"waiting: {wait}" if wait in document.waiting else wait)
    if len(waits) > WAITS_SHOWN_MAX:
        click.echo(f"and {len(waits) - WAITS_SHOWN_MAX} more; --json shows all")


def _member_progress_row(member: MemberTransfer) -> list[object]:
    name, version = member.name, member.confirmed
    if member.filled is None:
        return [name, "need not be", *("–",) * 4, version]
    received = f"{member.received_records} records, {size_text(member.received_bytes)}"
    if member.filled:
        return [name, "yes", f"0 of {member.partitions}", "–", "–", received, version]
    left = f"{member.partitions_left} of {member.partitions}"
    seconds = member.seconds_left
    time_left = "unknown" if seconds is None else f"about {duration_text(seconds)}"
    return [name, "not yet", left, time_left, rate_text(member.bytes_per_s), received, version]


def change_text(document: TransfersDocument) -> str:
    """Describe the members or buckets that a plan changes, such as "n4 joins, n1 leaves"."""
    members = [one.name for one in document.members]
    parts = [f"{name} joins" for name in names_by_host(document.joining, members)]
    parts += [f"{name} leaves" for name in names_by_host(document.leaving, members)]
    buckets = document.buckets
    changed = [change for change in buckets if not _only_moves(change)]
    parts += map(bucket_text, changed[:BUCKETS_SHOWN_MAX])
    if len(changed) > BUCKETS_SHOWN_MAX:
        parts.append("more buckets change")
    return ", ".join(parts) or ("databases or buckets move" if buckets else "weights, hosts or zones change")


def _only_moves(change: BucketChange) -> bool:
    """True if a bucket that is kept together gets another pin, and keeps its settings."""
    return change.before == change.after and change.after.placement is not UNSET


def bucket_text(change: BucketChange) -> str:
    """Describe a change of a bucket: "carts changes from n=1 r=1 w=1 to n=3 r=2 w=2"."""
    what = "the default" if change.bucket is None else printable_line(change.bucket)
    return f"{what} changes from {quorum_text(change.before)} to {quorum_text(change.after)}"


def quorum_text(quorum: QuorumDocument) -> str:
    """Format a quorum as "n=3 r=2 w=2", with the bucket's regions and conflicts if `quorum` has them."""
    return " ".join(f"{name}={value}" for name, value in asdict(quorum).items() if value is not UNSET)


def plan_text(document: TransfersDocument) -> str:
    """A summary of the KV.TRANSFERS document in one line."""
    version = f"ring version {document.ring_version}" + (", forced" if document.forced else "")
    if document.plan is None:
        return f"no change in progress ({version})"
    return f"plan {document.plan} is in progress: {change_text(document)} ({version})"


def stage_text(document: TransfersDocument) -> str:
    return _STAGE_DESCRIPTIONS.get(document.stage, f"stage: {document.stage}")


def plan_progress(document: TransfersDocument) -> tuple[float, str]:
    """The finished fraction and a description of a plan, from a KV.TRANSFERS reply."""
    if document.stage != "read old":
        return float(document.stage == "read new"), _stage_and_wait_text(document)
    if jobs := [job for job in document.jobs if job.name in _PLAN_JOBS]:
        return slowest_progress(jobs)
    # There are no jobs in a plan's first second.
    total = sum(member.partitions for member in document.members)
    left = sum(member.partitions_left for member in document.members)
    return 1 - left / total if total else 0.0, _stage_and_wait_text(document)


def _stage_and_wait_text(document: TransfersDocument) -> str:
    return ", ".join([stage_text(document).split(":", maxsplit=1)[0], *describe_waits(document)[:1]])


def rate_text(bytes_per_s: float) -> str:
    return f"{size_text(int(bytes_per_s))}/s"


def describe_waits(document: TransfersDocument) -> list[str]:
    """Return one line for each thing that the plan in `document` is waiting for."""
    found: list[str] = list(document.waiting)
    for member in document.members:
        for wait in member.waits_for:
            members = ", ".join(wait.members) or "nobody"
            what = f"partitions {_shorten_ranges(wait.partitions)} from {members}: " if wait.partitions else ""
            found.append(f"{member.name}: {what}{wait.reason}")
    return found


def _shorten_ranges(ranges: str) -> str:
    """Shorten a long list of partition ranges for the screen. The JSON output has the whole list."""
    if len(ranges) <= RANGES_LENGTH_MAX:
        return ranges
    return ranges[:RANGES_LENGTH_MAX].rsplit(" ", 1)[0] + " …"


def has_taken_effect(change: ChangeRequest, plan: PlanDocument, document: MembersDocument) -> bool:
    """True if `change` has taken effect, according to `document`, a KV.MEMBERS reply from after `plan` has ended.

    A node that is joining through a later plan does not count as a member.
    """
    if change.kind == "switch":
        return document.deciding_region == change.region
    there = [member for member in document.members if member.side != "joins"]
    if change.kind in ("weight", "relocate"):
        named = [member for member in there if _has_name(member, change.node)]
        return bool(named) and all(
            change.weight in (0, one.weight) and change.host in ("", one.host) and change.zone in ("", one.zone)
            for one in named
        )
    ids = {member.id for member in there}
    if change.kind == "join":
        return all(member.id in ids for member in plan.joining)
    return not any(member.id in ids for member in plan.leaving)


def _has_name(member: Member, name: str) -> bool:
    """True if `name` refers to `member`: as its full name, id or short name, or as the host whose worker it is."""
    host_name, _ = split_worker_name(member.name) or (member.name, 0)
    return name in (member.name, member.id, host_name) or host_name.startswith(f"{name}.")


def summary_text(change: ChangeRequest, plan: PlanDocument) -> str:
    """Describe a requested change: "n4 joins", or "n4 (n4.1, n4.2) joins" for a host with several workers."""
    gone = " (it has stopped permanently)" if change.stopped else ""
    if change.kind == "rename":
        return f"region {change.region or 'without a name'} is now called {change.by}"
    if change.kind == "switch":
        return f"{change.region} becomes the deciding region"
    if change.region is not None:
        names = ", ".join(member.name for member in [*plan.joining, *plan.leaving])
        what = "joins" if change.kind == "join" else "leaves"
        return f"region {change.region} {what}{gone}: {names}"
    match change.kind:
        case "join":
            return f"{_name_with_workers(change.node, plan.joining)} joins"
        case "leave":
            return f"{_name_with_workers(change.node, plan.leaving)} leaves{gone}"
        case "replace":
            by = _name_with_workers(change.by, plan.joining)
            return f"{by} takes the place of {_name_with_workers(change.node, plan.leaving)}{gone}"
        case "align":
            return "the workers of all hosts are aligned, and the databases are balanced"
        case "relocate":
            places = [f"{label} {name}" for label, name in (("host", change.host), ("zone", change.zone)) if name]
            return f"{change.node} is now in {' and '.join(places)}"
        case _:
            return f"{change.node} gets the weight {change.weight}"


def _name_with_workers(name: str, nodes: list[NamedNode]) -> str:
    names = [member.name for member in nodes]
    parts = [split_worker_name(each) for each in names]
    is_host = bool(parts) and all(part is not None and part[0] == name for part in parts)
    return f"{name} ({', '.join(names)})" if is_host else name
