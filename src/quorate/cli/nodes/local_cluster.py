"""The layout of a cluster that `quorate up` runs on one machine: its nodes, ports and directories.

With the base port 7400, process i has the client port 7400+i, the HTTP port 7500+i and the peer port 7600+i. Workers
are numbered in the order n1.1, n1.2, …, n2.1, …

Single nodes have this machine as their host label. A node with several workers gets its own label instead, so that two
replicas of a key are never on two of its workers.

The layout is stored in DIR/cluster.json when the cluster is created. Later options that contradict it are refused.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from quorate.base.errors import StartupError
from quorate.base.members import Member
from quorate.base.plain_text import shell_word
from quorate.cli.nodes.supervisor import NodeSpec, program_name
from quorate.dynamo.ring.buckets import Conflicts
from quorate.net.address import join_address, split_address
from quorate.node.membership.workers import by_host, worker_name
from quorate.server.cluster.cluster_file import ClusterFile, found_cluster, read_cluster_file, write_cluster_file
from quorate.server.cluster.identity import HTTP_OFFSET
from quorate.server.configuration import EngineName, NodeConfiguration, check_grace, check_partitions
from quorate.server.directory.data_directory import WORKERS_FILE, new_id, refuse_newer
from quorate.server.network.client_ports import bind
from quorate.server.settings.addresses import LOOPBACK

NODES_DEFAULT = 3
NODES_MAX = 50
PORT_DEFAULT = 7400
PEER_OFFSET = 200
PROCESSES_MAX = 99
"""The most processes in a local cluster. The three blocks of ports are 100 apart, and must not overlap."""
assert PROCESSES_MAX < HTTP_OFFSET <= PEER_OFFSET - HTTP_OFFSET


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

    def specs(self) -> list[NodeSpec]:
        """Return a description of each node's process for the supervisor."""
        return [
            NodeSpec(member.name, self.start_command(member), self.data_path(member), self.restart_command(member))
            for member in self.cluster.ring.members
        ]

    def start_command(self, member: Member) -> list[str]:
        data, cluster = str(self.data_path(member)), str(self.cluster_path)
        options = ["--name", member.name, "--data", data, "--cluster", cluster, "--attached"]
        return [sys.executable, "-m", "quorate.cli.main", "start", *options]

    def restart_command(self, member: Member) -> str:
        """Return the shell command that restarts one node, even if its directory is lost."""
        membership = f"--name {member.name} --cluster {self.cluster_path}"
        return f"{program_name()} start --data {shell_word(self.data_path(member))} {membership}"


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
    if (path / "identity.json").exists():
        raise StartupError(
            f"{path} is the data directory of one node; start it with: quorate start --data {shell_word(path)}"
        )
    if (path / WORKERS_FILE).exists():
        raise StartupError(
            f"{path} holds the workers of one host; start them with: quorate start --data {shell_word(path)}"
        )
    cluster_path = path / "cluster.json"
    known = read_cluster_file(cluster_path)
    if known is None:
        _refuse_orphans(path)
        members = _members(nodes or NODES_DEFAULT, workers or 1, port or PORT_DEFAULT)
        kind = {"engine": engine, "conflicts": conflicts, "as_redis": as_redis}
        cluster = _create(members, partitions=partitions, password=password, grace_s=grace_s, **kind)
        write_cluster_file(cluster_path, cluster)
        return LocalCluster(path, cluster, created=True)
    hosts = [len(workers_there) for _, workers_there in by_host(known.ring.members, lambda one: (one.name, one.host))]
    has = {
        "--nodes": (nodes, len(hosts)),
        "--workers": (workers, hosts[0]),
        "--port": (port, base_port(known)),
        "--engine": (engine, known.engine),
        "--partitions": (partitions, known.ring.partitions),
        "--grace": (grace_s, known.grace_s),
        "--conflicts": (conflicts, known.conflicts or "siblings"),
    }
    _refuse_changes(path, has)
    if as_redis and not known.as_redis:
        raise StartupError(f"the cluster in {path} was created without --as-redis. Leave it out, or use another --data")
    if password is not None and password != known.password:
        known = msgspec.structs.replace(known, password=password)
        write_cluster_file(cluster_path, known)
    return LocalCluster(path, known, created=False)


def base_port(cluster: ClusterFile) -> int:
    """Return the --port with which the cluster was created."""
    return split_address(cluster.ring.members[0].client_address)[1] - 1


def _create(members: list[Member], **options: Any) -> ClusterFile:
    """Return the file of a new cluster. `options` are fields of `NodeConfiguration`, and None means the default."""
    if options["partitions"] is not None:
        check_partitions(options["partitions"])
    if options["grace_s"] is not None:
        check_grace(options["grace_s"])
    for member in members:
        bind(member.client_address, "client").close()
        bind(member.http_address, "HTTP client").close()
        bind(member.peer_address, "peer").close()
    return found_cluster(new_id(), members, NodeConfiguration(**{name: one for name, one in options.items() if one}))


def _members(nodes: int, workers: int, port: int) -> list[Member]:
    """Return the members of a new local cluster. Raises `StartupError` if there are too many."""
    if nodes * workers > PROCESSES_MAX:
        raise StartupError(
            f"{nodes} nodes of {workers} workers each are {nodes * workers} processes, and `up` runs at most "
            f"{PROCESSES_MAX} on one machine: take fewer nodes, or fewer workers"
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
            peer_address=join_address(LOOPBACK, port + PEER_OFFSET + number),
            client_address=join_address(LOOPBACK, port + number),
            http_address=join_address(LOOPBACK, port + HTTP_OFFSET + number),
        )
        for number, host in enumerate(hosts, 1)
    ]


def _refuse_orphans(path: Path) -> None:
    """Refuse to create a cluster in a folder that has nodes' directories but no cluster file."""
    if path.is_dir():
        orphans = sorted(entry.name for entry in path.iterdir() if (entry / "identity.json").exists())
        if orphans:
            newest = max((path / name / "cluster.json" for name in orphans), key=_ring_version)
            raise StartupError(
                f"{path} holds the data of {', '.join(orphans)} but no cluster.json; "
                f"copy it back from {newest}, or give another --data"
            )


def _ring_version(cluster_path: Path) -> int:
    try:
        cluster = read_cluster_file(cluster_path)
    except StartupError:
        return 0
    return 0 if cluster is None else cluster.ring.version


def _refuse_changes(path: Path, has: Mapping[str, tuple[object, object]]) -> None:
    """Refuse options that contradict the existing cluster. `has` maps each to its requested and its current value."""
    for option, (asked, is_now) in has.items():
        if asked is not None and asked != is_now:
            raise StartupError(
                f"the cluster in {os.path.relpath(path)} was created with {option} {is_now}, which cannot be changed "
                f"here: leave {option} out to resume it, or give another --data for a new cluster"
            )
