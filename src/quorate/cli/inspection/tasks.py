"""`tasks`: the background tasks of all nodes."""

import click

from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.output.jobs import print_jobs
from quorate.cli.output.tables import coloured_state, duration_text, names_text, show_document, show_line, show_table
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.reports.documents import TasksDocument, tasks_document


@click.command("tasks", epilog="\b\nExample:\n  quorate tasks --json | jq .nodes.n1")
@click.option("--all", "with_idle", is_flag=True, help="Show idle tasks too.")
@node_options
def tasks_command(cluster: Cluster, as_json: bool, with_idle: bool) -> int:
    """Show each node's background tasks, with their last error, and the progress of long jobs.

    A task is running, scheduled, idle (it has no work), failing (it is retried automatically) or stopped. Exits with 1
    if a task is failing.
    """
    document = tasks_document(cluster.call(ShowStatus()))
    show_document(document, as_json, lambda found: _print_tasks(found, with_idle))
    return ERROR if any(task.state == "failing" for tasks in document.nodes.values() for task in tasks) else OK


def _print_tasks(document: TasksDocument, with_idle: bool) -> None:
    """Print a table in which nodes with the same state and progress share a line, and then the errors."""
    alike: dict[tuple[str, str, str], list[str]] = {}
    notes = [f"{node} is not shown: {reason}" for node, reason in document.missing.items()]
    for node, tasks in document.nodes.items():
        for task in tasks:
            if with_idle or task.state != "idle" or task.errors:
                alike.setdefault((task.name, task.state, task.progress), []).append(node)
            if task.errors:
                when = f"{duration_text(task.last_error_s_ago or 0)} ago ({task.errors:,} in total)"
                notes.append(f"Last error of {task.name} on {node}, {when}: {task.last_error}")
    rows = [
        (name, names_text(nodes), coloured_state(state), progress or None)
        for (name, state, progress), nodes in sorted(alike.items(), key=lambda row: (row[0][0], row[1]))
    ]
    if rows:
        show_table(("task", "nodes", "state", "progress"), rows)
    print_jobs(document.jobs)
    for note in notes:
        show_line(note)
