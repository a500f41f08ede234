"""Starts nodes beside the members of a cluster under test."""

import json
from pathlib import Path
from typing import Any

from quorate.cli.nodes.local_cluster import base_port
from tests.support.processes.cluster import QUORATE, Cluster, NodeProcess, run_cli


class Newcomer:
    """A node n<number> beside the members of a cluster, on the ports that belong to its number."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        port = base_port(cluster.plan.cluster)
        self.name = f"n{number}"
        self.data = cluster.plan.path / self.name
        """The node's data directory."""
        self.client = f"127.0.0.1:{port + number}"
        self.log_path = cluster.plan.path / f"{self.name}.log"
        self.flags = ["--name", self.name, "--cluster", str(cluster.plan.cluster_path)]
        self.flags += ["--join", cluster.members[0].peer_address, "--client-listen", self.client]
        self.flags += ["--peer-listen", f"127.0.0.1:{port + 200 + number}"]
        self.process = NodeProcess([], self.log_path)

    def start(self, *flags: str) -> NodeProcess:
        self.process = start_node(self.data, self.log_path, *flags)
        return self.process


def start_node(data: Path, log_path: Path, *flags: str) -> NodeProcess:
    process = NodeProcess([*QUORATE, "start", "--data", str(data), "--attached", *flags], log_path)
    process.start()
    return process


def run_refused_start(data: Path, *flags: str) -> str:
    """Return the output of a start that is refused, or that exits with code 1."""
    ended = run_cli("start", "--data", str(data), *flags)
    assert ended.returncode == 1, ended
    return ended.stderr.decode()


def members_by_name(cluster: Cluster, node: int = 1) -> dict[str, Any]:
    """Map each name to its member, according to `quorate members`."""
    done = cluster.cli("members", "--json", node=node)
    assert done.returncode == 0, done.stderr
    return {member["name"]: member for member in json.loads(done.stdout)["members"]}
