"""Replica counts on real processes: they follow the number of hosts, and a bucket's n, r and w change under load."""

import json
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.integration.newcomers import Newcomer
from tests.support.processes.cluster import ENVIRONMENT, QUORATE, Cluster, MakeCluster, run_cli

pytestmark = pytest.mark.integration

BENCH_OPTIONS = ["--workload", "mixed", "--check", "--json", "--rate", "300", "--keys", "1000", "--seconds", "12"]
BENCH_OPTIONS += ["--windows", "1", "--timeout-ms", "10000"]


@pytest.fixture
def newcomers(make_cluster: MakeCluster) -> Iterator[Callable[[Cluster, int], Newcomer]]:
    started: list[Newcomer] = []

    def make(cluster: Cluster, number: int) -> Newcomer:
        started.append(Newcomer(cluster, number))
        return started[-1]

    yield make
    for node in started:
        node.process.close()


def show_bucket(cluster: Cluster, bucket: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(cluster.cli("bucket", "show", bucket, "--json").stdout)
    return document


def test_a_cluster_that_grew_from_one_node_survives_the_loss_of_any_node(
    make_cluster: MakeCluster, newcomers: Callable[[Cluster, int], Newcomer]
) -> None:
    """The first node, which had all the data, is lost."""
    cluster = make_cluster(1)
    assert show_bucket(cluster, "carts")["n"] == 1
    assert cluster.cli("put", "carts", "before", "milk").returncode == 0
    nodes = [newcomers(cluster, number) for number in (2, 3)]
    for node in nodes:
        node.start(*node.flags).wait_for("waiting")
        assert cluster.cli("join", node.name, "--yes").returncode == 0
    assert [show_bucket(cluster, "carts")[name] for name in ("n", "r", "w")] == [3, 2, 2]
    assert cluster.cli("put", "carts", "after", "milk").returncode == 0
    cluster.node(1).kill()
    for key in ("before", "after"):
        for node in nodes:
            found = run_cli("get", "carts", key, "--node", node.client)
            assert (found.returncode, found.stdout.strip()) == (0, b"milk"), found.stderr


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("n=1", "n=3"),
        pytest.param("n=3", "n=1", marks=pytest.mark.slow),
        pytest.param("r=1", "r=2", marks=pytest.mark.slow),
    ],
)
def test_no_read_misses_a_write_while_a_bucket_changes_under_load(
    make_cluster: MakeCluster, before: str, after: str
) -> None:
    cluster = make_cluster(3)
    assert cluster.cli("bucket", "set", "bench", before, "w=3" if before == "r=1" else "ttl=0").returncode == 0
    command = [*QUORATE, "bench", "run", *BENCH_OPTIONS, "--node", cluster.address(2)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=ENVIRONMENT) as load:
        assert load.stdout is not None
        for _ in range(3):
            load.stdout.readline()  # Three seconds of load.
        changed = cluster.cli("bucket", "set", "bench", after, *(["w=2"] if before == "r=1" else []))
        assert changed.returncode == 0, changed.stderr
        lines = [json.loads(line) for line in load.stdout.read().splitlines()]
        assert load.wait() == 0, (lines[-2:], load.stderr and load.stderr.read())
    assert (lines[-1]["lost"], lines[-1]["unread"]) == (0, 0)
    assert lines[-2]["errors"] == {}
    assert show_bucket(cluster, "bench")[after[0]] == int(after[2])
