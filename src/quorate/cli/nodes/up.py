"""`up`: run a whole cluster on this machine, with one process for each node or worker."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import click

from quorate.base.limits import WORKERS_MAX
from quorate.cli.common.options import Duration, LocalPath, cluster_password_option
from quorate.cli.nodes.local_cluster import NODES_MAX, PROCESSES_MAX, LocalCluster, plan_cluster
from quorate.cli.nodes.supervisor import Child, RunOptions, Supervisor, program_name
from quorate.cli.output.hosts import host_lines
from quorate.node.membership.workers import by_host
from quorate.server.cluster.cluster_file import mark_served
from quorate.server.directory.data_directory import close_to_others, keep_private

_KEPT_FROM_NODES = frozenset({"QUORATE_PASSWORD", "QUORATE_SECRET"})
"""Environment variables that the nodes do not inherit, because they read both values from the cluster file."""


@click.command(
    "up",
    epilog="\b\nExamples:\n  quorate up\n  quorate up --as-redis\n"
    "  quorate up --nodes 5 --port 8400 --data /tmp/five --engine memory\n"
    "  quorate up --nodes 3 --workers 2 --data /tmp/six",
)
@click.option("--nodes", type=click.IntRange(1, NODES_MAX), help="Number of nodes.  [default: 3]")
@click.option(
    "--workers",
    type=click.IntRange(1, WORKERS_MAX),
    help=f"Processes for each node, for several cores; at most {PROCESSES_MAX} in all.  [default: 1]",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65_000),
    help="Base port: node i, or the i-th process, serves clients on port+i.  [default: 7400]",
)
@click.option(
    "--data",
    default="quorate-data",
    show_default=True,
    type=LocalPath(file_okay=False),
    help="Data directory of the cluster, with a directory for each node.",
)
@click.option("--engine", type=click.Choice(["rocksdb", "memory"]), help="Storage engine.  [default: rocksdb]")
@click.option("--partitions", type=int, help="Partitions of a new cluster, a power of two.  [default: 1024]")
@click.option(
    "--grace", "grace_s", type=Duration(),
    help="Minimum time to keep tombstones of deleted keys.  [default: 1d]",
)  # fmt: skip
@click.option(
    "--conflicts", type=click.Choice(["siblings", "lww", "none"]),
    help="Default kind of bucket in a new cluster.  [default: siblings]",
)  # fmt: skip
@click.option(
    "--as-redis", is_flag=True, default=None,
    help="Look like one Redis server. In a new cluster, locks, lists and scripts then work in every bucket, and every "
    "request needs a majority of its replicas.",
)  # fmt: skip
@cluster_password_option
@click.option("--json", "as_json", is_flag=True, help="Print events as JSON lines on stdout, for programs.")
def up_command(data: Path, as_json: bool, **layout: Any) -> int:
    """Run a whole cluster on this machine until Ctrl-C.

    Run it again with the same --data to resume the same cluster.
    """
    keep_private()
    plan = plan_cluster(data, **layout)
    close_to_others(plan.path)
    environment = {name: value for name, value in os.environ.items() if name not in _KEPT_FROM_NODES}
    options = RunOptions("node", environment, as_events=as_json, controlled=True)

    def serves(children: list[Child]) -> None:
        mark_served(plan.cluster_path)
        if not as_json:
            _announce(plan, children)

    return asyncio.run(Supervisor(plan.specs(), options, serves).run())


def _announce(plan: LocalCluster, children: list[Child]) -> None:
    """Print the cluster's addresses, and commands to try."""
    verb = "created" if plan.created else "resumed"
    members = {member.name: member for member in plan.cluster.ring.members}
    hosts = by_host(children, lambda child: (child.spec.name, members[child.spec.name].host))
    workers = max(len(those) for _, those in hosts)
    count = f"{len(hosts)} nodes" + (f" of {workers} workers" if workers > 1 else "")
    lines = ["", click.style(f"Cluster {verb}: {count}, data in {plan.path}", bold=True)]
    lines += [f"  {line}" for line in host_lines([(name, [child.listen for child in those]) for name, those in hosts])]
    lines += ["", f"Dashboard: http://{children[0].listen['http']}/ui/"]
    suggestions = _suggestions(children[0].listen["client"], bool(plan.cluster.password))
    lines += ["", "Try in another terminal:", *(f"  {line}" for line in suggestions)]
    lines += ["", "Ctrl-C stops the cluster; the same command resumes it.", ""]
    click.echo("\n".join(lines))


def _suggestions(client_address: str, has_password: bool) -> list[str]:
    node = "" if client_address == "127.0.0.1:7401" else f" --node {client_address}"
    password = " --password …" if has_password else ""
    port = client_address.rpartition(":")[2]
    program = program_name()
    return [
        f"{program} put carts alice '{{\"milk\": 1}}' --type application/json{node}{password}",
        f"{program} get carts alice{node}{password}",
        f"{program} status{node}{password}",
        f"redis-cli -p {port}{' --askpass' if has_password else ''} set carts:bob hello",
    ]
