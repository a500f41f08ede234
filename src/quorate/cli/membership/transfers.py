"""`transfers`: the change of members or buckets in progress, and what it is waiting for.

`following` shows the progress bar for all commands that follow a change: on stderr, and only on a terminal. Ctrl-C ends
the command, and the nodes continue with the plan.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import click

from quorate.cli.common.options import node_options
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.membership.descriptions import (
    PlanProgress,
    plan_text,
    rate_text,
    stage_text,
    waits_of,
)
from quorate.cli.output.tables import (
    duration_text,
    progress_bar,
    show_document,
    show_line,
    show_table,
    shown,
    size_text,
    table_of,
)

WAITS_SHOWN_MAX = 20

OnProgress = Callable[[dict[str, Any]], None]


@click.command(
    "transfers", epilog="\b\nExamples:\n  quorate transfers --watch\n  quorate transfers --json | jq .waiting"
)
@click.option("--watch", is_flag=True, help="Show progress until the change is complete.")
@node_options
def transfers_command(watch: bool, node: str, password: str | None, as_json: bool) -> None:
    """Show the change of members or buckets that is in progress: its stage, and what it waits for.

    With --watch, --json prints one result, when the change has ended.
    """
    with ClusterLink(node, password) as link:
        document = link.ask("KV.TRANSFERS")
        if watch and document["plan"] is not None:
            document = watch_plan(link, document)
    show_document(document, as_json, print_transfers)


def watch_plan(link: ClusterLink, document: dict[str, Any]) -> dict[str, Any]:
    """Show progress until the plan of `document` has ended; returns the final document.

    On Ctrl-C it reports that the plan continues, and raises `KeyboardInterrupt`.
    """
    plan = document["plan"]
    shown: dict[str, bool] = {}
    _warn(document, shown)
    try:
        link.learn_members()
        with following(plan_text(document)) as on_progress:

            def ended(found: dict[str, Any]) -> bool:
                if found["plan"] == plan:
                    _warn(found, shown)
                    on_progress(found)
                return bool(found["plan"] != plan)

            return link.until(ended, "KV.TRANSFERS", document["ring_version"])
    except KeyboardInterrupt:
        click.echo(
            f"plan {plan} goes on without you: `quorate transfers --watch` shows it, `quorate abort` takes it back",
            err=True,
        )
        raise


def _warn(document: dict[str, Any], shown: dict[str, bool]) -> None:
    """Report each unreachable node that the plan needs, once."""
    for obstacle in document.get("blocked", []):
        if obstacle not in shown:
            shown[obstacle] = True
            click.secho(obstacle, fg="yellow", err=True)


@contextlib.contextmanager
def following(title: str) -> Iterator[OnProgress]:
    """Show a progress bar with `title` if stderr is a terminal, and yield the function that updates it."""
    if sys.stderr.isatty():
        click.echo(title, err=True)
    with progress_bar(1.0, width=20) as show:
        progress = PlanProgress()
        yield lambda document: show(*progress.told(document, time.monotonic()))


def print_transfers(document: dict[str, Any]) -> None:
    """Print a KV.TRANSFERS document as text."""
    show_line(plan_text(document))
    if document["plan"] is None:
        return
    show_line(stage_text(document))
    for obstacle in document.get("blocked", []):
        show_line(obstacle)
    table = table_of("node", "filled", "partitions left", "time left", "rate", "received", "ring version")
    for member in sorted(document["members"], key=lambda member: member["filled"] is not False):
        table.add_row(*_row(member))
    show_table(table, by_importance=True)
    waits = waits_of(document)
    for wait in waits[:WAITS_SHOWN_MAX]:
        show_line(f"waiting: {wait}" if wait in document["waiting"] else wait)
    if len(waits) > WAITS_SHOWN_MAX:
        click.echo(f"and {len(waits) - WAITS_SHOWN_MAX} more; --json shows all")


def _row(member: dict[str, Any]) -> list[str]:
    name, version = member["name"], shown(member["confirmed"])
    if member["filled"] is None:
        return [name, "need not be", *("–",) * 4, version]
    received = f"{member['received_records']} records, {size_text(member['received_bytes'])}"
    if member["filled"]:
        return [name, "yes", f"0 of {member['partitions']}", "–", "–", received, version]
    left = f"{member['partitions_left']} of {member['partitions']}"
    seconds = member["seconds_left"]
    time_left = "unknown" if seconds is None else f"about {duration_text(seconds)}"
    return [name, "not yet", left, time_left, rate_text(member["bytes_per_s"]), received, version]
