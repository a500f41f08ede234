"""`up`: run a whole cluster on this machine, with one process for each node or worker.

With the base port 7400, process i has the client port 7400+i, the HTTP port 7500+i and the peer port 7600+i. Workers
are numbered in the order n1.1, n1.2, …, n2.1, …

A node without workers has this machine's name as its host. A node with several workers gets a host name of its own, so
that a key never has two replicas among the same node's workers.

The layout is stored in DIR/cluster.json when the cluster is created. Later options that contradict it are refused.
"""

import asyncio
import os
import socket
import sys
from functools import partial
from pathlib import Path
from typing import Any

import click
import msgspec

from quorate._process import quorate_command
from quorate.base.errors import StartupError
from quorate.base.limits import WORKERS_MAX
from quorate.base.members import Member
from quorate.base.plain_text import printable, quote_shell_word
from quorate.cli.common.options import Duration, LocalPath, cluster_password_option, new_cluster_options
from quorate.cli.nodes.added_nodes import AddedNodes
from quorate.cli.nodes.converting_supervisor import ConvertingSupervisor
from quorate.cli.nodes.supervisor import Child, NodeSpec, Supervisor, program_name
from quorate.cli.output.hosts import host_lines
from quorate.dynamo.ring.buckets import Conflicts
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.redis_settings import SENTINEL_NAME
from quorate.metadata.workers import by_host, named_hosts, worker_name
from quorate.net.address import join_address, split_address
from quorate.server.addresses import LOOPBACK
from quorate.server.cluster.cluster_file import (
    ClusterFile,
    found_cluster,
    mark_served,
    read_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.identity import HTTP_PORT_OFFSET
from quorate.server.configuration import EngineName, NodeConfiguration, check_grace, check_partitions
from quorate.server.directory.data_directory import (
    WORKERS_FILE,
    new_id,
    refuse_newer,
    restrict_to_owner,
    set_private_umask,
)
from quorate.server.network.client_ports import check_addresses_free

NODES_DEFAULT = 3
NODES_MAX = 50
PORT_DEFAULT = 7400
PEER_PORT_OFFSET = 200
PROCESSES_MAX = 99
"""The most processes in a local cluster. The three blocks of ports are 100 apart, and must not overlap."""
assert PROCESSES_MAX < HTTP_PORT_OFFSET <= PEER_PORT_OFFSET - HTTP_PORT_OFFSET
_VARIABLES_NOT_INHERITED = frozenset({"QUORATE_PASSWORD", "QUORATE_SECRET"})
"""Environment variables that the nodes do not inherit, because they read both values from the cluster file."""


class LocalCluster(msgspec.Struct, frozen=True):
    """The nodes that `quorate up` runs."""

    path: Path
    cluster: ClusterFile
    created: bool

    @property
    def cluster_path(self) -> Path:
        return self.path / "cluster.json"

    def data_path(self, member: Member) -> Path:
        return self.path / member.name

    def is_as_redis(self) -> bool:
        """True if the cluster was created with --as-redis, or its nodes have stored a conversion."""
        if self.cluster.as_redis:
            return True
        newest = max(
            (self.data_path(one) / "cluster.json" for one in self.cluster.ring.members), key=_read_ring_version
        )
        known = read_cluster_file(newest) if _read_ring_version(newest) else None
        if known is None or not known.decided:
            return False
        metadata = decode_ring_value(known.founding())
        return metadata.redis.as_redis and metadata.buckets.defaults.conflicts == "none"

    def specs(self) -> list[NodeSpec]:
        """Return a description of each node's process for the supervisor."""
        return [
            NodeSpec(member.name, self.start_command(member), self.data_path(member), self.restart_command(member))
            for member in self.cluster.ring.members
        ]

    def start_command(self, member: Member) -> list[str]:
        data, cluster = str(self.data_path(member)), str(self.cluster_path)
        options = ["--name", member.name, "--data", data, "--cluster", cluster, "--attached"]
        return quorate_command("start", *options)

    def restart_command(self, member: Member) -> str:
        """Return the shell command that restarts one node, even if its directory is lost."""
        membership = f"--name {member.name} --cluster {self.cluster_path}"
        return f"{program_name()} start --data {quote_shell_word(self.data_path(member))} {membership}"


def plan_cluster(
    path: Path,
    nodes: int | None = None,
    port: int | None = None,
    engine: EngineName | None = None,
    partitions: int | None = None,
    password: str | None = None,
    grace_s: int | None = None,
    workers: int | None = None,
    conflicts: Conflicts | None = None,
    as_redis: bool | None = None,
) -> LocalCluster:
    """Return the cluster in `path`, or create one there. An option that is None keeps its stored or default value.

    Raises `StartupError` if the options contradict the existing cluster, or the ports of a new one are in use.
    """
    refuse_newer(path)
    start = f"quorate start --data {quote_shell_word(path)}"
    if (path / "identity.json").exists():
        raise StartupError(f"{path} is the data directory of one node; start it with: {start}")
    if (path / WORKERS_FILE).exists():
        raise StartupError(f"{path} holds the workers of one host; start them with: {start}")
    cluster_path = path / "cluster.json"
    known = read_cluster_file(cluster_path)
    if known is None:
        _refuse_orphaned_data(path)
        members = _make_members(nodes or NODES_DEFAULT, workers or 1, port or PORT_DEFAULT)
        kind = {"engine": engine, "conflicts": conflicts, "as_redis": as_redis}
        cluster = _make_cluster_file(members, partitions=partitions, password=password, grace_s=grace_s, **kind)
        write_cluster_file(cluster_path, cluster)
        return LocalCluster(path, cluster, created=True)
    hosts = [len(workers_there) for _, workers_there in named_hosts(known.ring.members)]
    has = {
        "--nodes": (nodes, len(hosts)),
        "--workers": (workers, hosts[0]),
        "--port": (port, base_port(known)),
        "--engine": (engine, known.engine),
        "--partitions": (partitions, known.ring.partitions),
        "--conflicts": (conflicts, known.conflicts or "siblings"),
    }
    if grace_s not in (None, known.grace_s):
        raise StartupError(
            f"the cluster in {os.path.relpath(path)} was created with --grace {known.grace_s}: leave --grace out to "
            f"resume it, and run `quorate bucket set --defaults grace={grace_s}`"
        )
    for option, (asked, is_now) in has.items():
        if asked is not None and asked != is_now:
            raise StartupError(
                f"the cluster in {os.path.relpath(path)} was created with {option} {is_now}, which cannot be changed: "
                f"leave {option} out to resume it, or give another --data for a new cluster"
            )
    if password is not None and password != known.password:
        known = msgspec.structs.replace(known, password=password)
        write_cluster_file(cluster_path, known)
    return LocalCluster(path, known, created=False)


def base_port(cluster: ClusterFile) -> int:
    return split_address(cluster.ring.members[0].client_address)[1] - 1


def _make_cluster_file(members: list[Member], **options: Any) -> ClusterFile:
    """Return the file of a new cluster. `options` are fields of `NodeConfiguration`, and None means the default."""
    if options["partitions"] is not None:
        check_partitions(options["partitions"])
    if options["grace_s"] is not None:
        check_grace(options["grace_s"])
    for member in members:
        check_addresses_free(
            {"client": member.client_address, "http": member.http_address, "peer": member.peer_address}
        )
    return found_cluster(new_id(), members, NodeConfiguration(**{name: one for name, one in options.items() if one}))


def _make_members(nodes: int, workers: int, port: int) -> list[Member]:
    """Return the members of a new local cluster. Raises `StartupError` if there are too many."""
    if nodes * workers > PROCESSES_MAX:
        raise StartupError(
            f"{nodes} nodes of {workers} workers each are {nodes * workers} processes, and `up` runs at most "
            f"{PROCESSES_MAX} on one machine: use fewer nodes or workers"
        )
    hosts = [f"n{node}" for node in range(1, nodes + 1) for _ in range(workers)]
    return [
        Member(
            number=number,
            id=new_id(),
            name=host if workers == 1 else worker_name(host, (number - 1) % workers + 1),
            host=socket.gethostname() if workers == 1 else host,
            zone="",
            weight=1,
            peer_address=join_address(LOOPBACK, port + PEER_PORT_OFFSET + number),
            client_address=join_address(LOOPBACK, port + number),
            http_address=join_address(LOOPBACK, port + HTTP_PORT_OFFSET + number),
        )
        for number, host in enumerate(hosts, 1)
    ]


def _refuse_orphaned_data(path: Path) -> None:
    """Refuse to create a cluster in a folder that has nodes' directories but no cluster file."""
    if path.is_dir():
        orphans = sorted(entry.name for entry in path.iterdir() if (entry / "identity.json").exists())
        if orphans:
            newest = max((path / name / "cluster.json" for name in orphans), key=_read_ring_version)
            raise StartupError(
                f"{path} holds the data of {', '.join(orphans)} but no cluster.json; "
                f"copy it back from {newest}, or give another --data"
            )


def _read_ring_version(cluster_path: Path) -> int:
    try:
        cluster = read_cluster_file(cluster_path)
    except StartupError:
        return 0
    return 0 if cluster is None else cluster.ring.version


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
@new_cluster_options
@click.option(
    "--grace", "grace_s", type=Duration(),
    help="Minimum time to keep tombstones of deleted keys.  [default: 1d; 20m with --as-redis]",
)  # fmt: skip
@cluster_password_option
@click.option("--json", "as_json", is_flag=True, help="Print events as JSON lines on stdout, for programs.")
@click.option("--yes", is_flag=True, help="With --as-redis, convert an existing cluster without asking.")
def up_command(data: Path, as_json: bool, yes: bool, **layout: Any) -> int:
    """Run a whole cluster on this machine until Ctrl-C.

    Run it again with the same --data to resume the same cluster. If you add --as-redis then, it offers to convert the
    cluster, as `quorate as-redis` does.
    """
    set_private_umask()
    plan = plan_cluster(data, **layout)
    restrict_to_owner(plan.path)
    converts = bool(layout["as_redis"]) and not plan.is_as_redis()
    if converts and not yes and (as_json or not sys.stdin.isatty()):
        raise StartupError(
            f"the cluster in {plan.path} was created without --as-redis. Add --yes to convert it. For a preview, start "
            f"it without --as-redis, and run `{program_name()} as-redis`"
        )
    environment = {name: value for name, value in os.environ.items() if name not in _VARIABLES_NOT_INHERITED}

    def serves(children: list[Child]) -> None:
        mark_served(plan.cluster_path)
        if not as_json:
            _print_cluster_ready(plan, children, converts or plan.is_as_redis())

    added = AddedNodes(plan.path, plan.cluster.ring.members, PROCESSES_MAX)
    specs = [*plan.specs(), *added.members()]
    make = partial(ConvertingSupervisor, password=plan.cluster.password, yes=yes) if converts else Supervisor
    supervisor = make(specs, "node", environment, serves, as_events=as_json, controlled=True, new_node=added.add)
    return asyncio.run(supervisor.run())


def _print_cluster_ready(plan: LocalCluster, children: list[Child], is_as_redis: bool) -> None:
    verb = "created" if plan.created else "resumed"
    host_of = {member.name: member.host for member in plan.cluster.ring.members}
    hosts = by_host(children, lambda child: (child.spec.name, host_of.get(child.spec.name, "")))
    workers = max(len(those) for _, those in hosts)
    count = ("1 node" if len(hosts) == 1 else f"{len(hosts)} nodes") + (f" of {workers} workers" if workers > 1 else "")
    lines = ["", click.style(f"Cluster {verb}: {count}, data in {printable(str(plan.path))}", bold=True)]
    lines += [f"  {line}" for line in host_lines([(name, [child.listen for child in those]) for name, those in hosts])]
    lines += ["", f"Dashboard: http://{children[0].listen['http']}/ui/"]
    if is_as_redis:
        sentinels = ",".join([those[0].listen["client"] for _, those in hosts])
        password = " (they need the password too)" if plan.cluster.password else ""
        lines += ["", "Redis clients switch nodes with these Sentinel settings:"]
        lines += [f"  master name: {SENTINEL_NAME}", f"  sentinels:   {sentinels}{password}"]
    else:
        lines += ["", "For Celery, BullMQ and other software that needs one Redis server, restart with --as-redis."]
    suggestions = _example_commands(children[0].listen["client"], bool(plan.cluster.password))
    lines += ["", "Try in another terminal:", *(f"  {line}" for line in suggestions)]
    lines += ["", "Ctrl-C stops the cluster; the same command resumes it.", ""]
    click.echo("\n".join(lines))


def _example_commands(client_address: str, has_password: bool) -> list[str]:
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
