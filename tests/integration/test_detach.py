"""`quorate detach`: copies of a running cluster's directories become a cluster of their own."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.cluster import QUORATE, Cluster, NodeProcess, run_cli
from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def copies_of(cluster: Cluster) -> list[Path]:
    """Copy all data directories while the nodes run."""
    found = []
    for member in cluster.members:
        directory = cluster.plan.data_path(member)
        cluster.node(member.number).stop()
        found.append(Path(shutil.copytree(directory, cluster.plan.path.with_name("staging") / member.name)))
        cluster.node(member.number).cont()
    return found


class Clones:
    """Copies of data directories, with a process and new addresses for each."""

    def __init__(self, copies: list[Path]) -> None:
        ports = iter(free_ports(3 * len(copies)))
        self.listen = {copy.name: [f"127.0.0.1:{next(ports)}" for _ in range(3)] for copy in copies}
        self.nodes = []
        for copy in copies:
            client, http, peer = self.listen[copy.name]
            listen = ["--client-listen", client, "--http-listen", http, "--peer-listen", peer]
            command = [*QUORATE, "start", "--data", str(copy), *listen]
            self.nodes.append(NodeProcess(command, copy.with_suffix(".log")))

    def peers(self) -> list[str]:
        return [part for name, listen in self.listen.items() for part in ("--peer", f"{name}={listen[2]}")]

    def start(self) -> None:
        for node in self.nodes:
            node.start()

    def cli(self, *arguments: str) -> str:
        done = run_cli(*arguments, "--node", self.listen["n1"][0])
        return done.stdout.decode() if done.returncode == 0 else ""


@pytest.fixture
def staging(cluster: Cluster) -> Iterator[Clones]:
    assert cluster.cli("put", "b", "k", "from production").returncode == 0
    made = Clones(copies_of(cluster))
    yield made
    for node in made.nodes:
        node.close()


def test_detached_clones_run_beside_their_originals_as_a_separate_cluster(
    cluster: Cluster, staging: Clones, tmp_path: Path
) -> None:
    ids = []
    for node in staging.nodes:
        copy = node.log_path.with_suffix("")
        for _ in range(2):  # Repeat the command, as an operator would after an interruption.
            done = run_cli("detach", "--data", str(copy), "--as", "staging", *staging.peers(), "--yes", "--json")
            assert done.returncode == 0, done.stderr.decode()
            ids.append(json.loads(done.stdout)["cluster_id"])
    assert len(set(ids)) == 1 and ids[0] != cluster.plan.cluster.cluster_id
    staging.start()
    # Each copy begins to serve, and later to vote, at a time of its own. Only a write with w=3 needs all of them.
    eventually("all copies serve", lambda: bool(staging.cli("put", "b", "k2", "from staging", "--w", "3")))
    assert "from production" in staging.cli("get", "b", "k", "--r", "3")
    eventually("they decide together", lambda: bool(staging.cli("bucket", "set", "c", "ttl=60")))
    assert cluster.cli("get", "b", "k2", "--r", "3").returncode == 4, "not found in production"
    assert cluster.cli("put", "b", "k3", "v", "--w", "3").returncode == 0
    members = json.loads(cluster.cli("status", "--json").stdout)["members"]
    assert [member["report"]["state"] for member in members] == ["up"] * 3


def test_clones_that_were_not_detached_are_refused(cluster: Cluster, staging: Clones) -> None:
    staging.start()
    for node in staging.nodes:
        assert node.wait_until_gone() == 1
        assert "is already running" in node.log() and "quorate detach" in node.log()
    assert cluster.cli("put", "b", "k", "v", "--w", "3").returncode == 0


def test_detach_refuses_invalid_directories_and_options(tmp_path: Path) -> None:
    def said(*arguments: str) -> str:
        done = run_cli("detach", "--data", str(tmp_path), "--as", "staging", *arguments)
        assert done.returncode != 0
        return done.stderr.decode()

    assert "Add --yes" in said()
    assert "holds no node" in said("--yes")
    assert "NODE=HOST:PORT" in said("--yes", "--peer", "n1")
