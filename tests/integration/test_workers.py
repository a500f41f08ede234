"""The worker processes of a host start, join and appear in `quorate status` as one unit."""

import json
import os
import signal
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from quorate.cli.nodes.local_cluster import base_port
from quorate_testing.processes import wait_until_gone
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import EVENT_TIMEOUT_S, QUORATE, MakeCluster, NodeProcess, free_base_port, run_cli
from tests.support.processes.patience import make_patient, run_patiently
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


class Host:
    """`quorate start --workers`, with its data in a folder and its log beside it."""

    def __init__(self, data: Path, *flags: str) -> None:
        self.process = NodeProcess([*QUORATE, "start", "--data", str(data), *flags], data.with_suffix(".log"))
        self.process.start()

    def wait_for(self, name: str) -> dict[str, Any]:
        return self.process.wait_for(name)

    def wait_ready(self) -> dict[str, str]:
        """Return each worker's client address, once all are connected."""
        return self.wait_for("ready")["nodes"]

    def interrupt(self) -> int:
        os.kill(self.process.pid, signal.SIGINT)
        return self.process.wait_until_gone()

    def log(self) -> str:
        return self.process.log()


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Callable[..., Host]]:
    """A function that runs `quorate start` in the folder `host`. Its processes are stopped at the end of the test."""
    started: list[Host] = []

    def start(*flags: str) -> Host:
        started.append(Host(tmp_path / "host", *flags))
        return started[-1]

    yield start
    for each in started:
        each.process.close()


def listen_options(port: int) -> list[str]:
    flags = []
    for kind, offset in (("client", 1), ("http", 101), ("peer", 201)):
        flags += [f"--{kind}-listen", f"127.0.0.1:{port + offset}"]
    return flags


def get(address: str, key: str) -> bytes:
    return run_patiently("get", "b", key, "--node", address).stdout


def put(address: str, key: str, value: str) -> int:
    return run_patiently("put", "b", key, value, "--node", address).returncode


def host_lines(address: str) -> list[list[str]]:
    """The words of each host's line in `quorate status`."""
    lines = run_cli("status", "--wide", "--node", address).stdout.decode().splitlines()
    return [line.split() for line in lines if line.startswith(" n") and "127.0.0.1" in line]


def test_the_workers_of_a_host_start_stop_and_resume_together(host: Callable[..., Host]) -> None:
    port = free_base_port()
    first = host("--name", "n7", "--workers", "3", "--new-cluster", "--partitions", "16", *listen_options(port))
    addresses = first.wait_ready()
    assert addresses == {f"n7.{i}": f"127.0.0.1:{port + i}" for i in (1, 2, 3)}
    make_patient([port + 1])
    assert put(addresses["n7.1"], "k", "kept") == 0
    assert get(addresses["n7.3"], "k") == b"kept"

    os.kill(first.process.pids["n7.2"], signal.SIGKILL)
    ended = first.process.wait_for("exited")
    assert (ended["name"], ended["exit_code"]) == ("n7.2", -signal.SIGKILL)
    assert first.wait_for("node")["name"] == "n7.2"
    eventually("it serves again", lambda: put(addresses["n7.2"], "later", "too") == 0)
    assert get(addresses["n7.2"], "k") == b"kept"

    assert first.interrupt() == 0
    for pid in first.process.pids.values():
        wait_until_gone(pid)
    log = first.log()
    assert "n7.1 │ " in log and "n7.3 │ " in log
    assert "n7.2 ended (killed by SIGKILL)" in log

    again = host()
    assert again.wait_ready() == addresses
    assert get(addresses["n7.2"], "later") == b"too"
    assert again.process.terminate() == 0
    assert "Stopped cleanly." in again.log()


def test_workers_do_not_outlive_the_process_that_started_them(host: Callable[..., Host]) -> None:
    running = host("--workers", "2", "--new-cluster", "--partitions", "16", *listen_options(free_base_port()))
    running.wait_ready()
    running.process.kill()
    for pid in running.process.pids.values():
        wait_until_gone(pid)


@pytest.mark.slow
def test_a_host_joins_in_one_plan_and_exits_after_it_has_left(
    make_cluster: MakeCluster, host: Callable[..., Host]
) -> None:
    cluster = make_cluster(patient=True)
    assert cluster.cli("put", "b", "k", "v").returncode == 0
    port = base_port(cluster.plan.cluster) + 50
    joining = host(
        *("--name", "n4", "--workers", "2", "--cluster", str(cluster.plan.cluster_path)),
        *("--join", cluster.members[0].peer_address, *listen_options(port), *cluster.options),
    )
    assert {joining.wait_for("waiting")["name"] for _ in range(2)} == {"n4.1", "n4.2"}
    joined = cluster.cli("join", "n4", "--yes")
    assert joined.returncode == 0, joined.stderr
    assert b"done: n4 (n4.1, n4.2) joins (ring version 5)" in joined.stdout
    addresses = joining.wait_ready()
    assert get(addresses["n4.2"], "k") == b"v"
    assert "to add them all to the cluster in one step, run: quorate join n4 --node" in joining.log()
    left = cluster.cli("leave", "n4", "--yes")
    assert left.returncode == 0, left.stderr
    assert b"done: n4 (n4.1, n4.2) leaves (ring version 8)" in left.stdout
    assert joining.process.wait_until_gone() == 0, "it ends by itself"
    assert cluster.cli("get", "b", "k").stdout == b"v"


@pytest.mark.slow
def test_each_node_of_quorate_up_is_a_host_with_its_own_workers(up: Callable[..., UpProcess]) -> None:
    port = free_base_port()
    running = up(port, "--nodes", "3", "--workers", "2")
    nodes = running.wait_for("ready")["nodes"]
    names = ["n1.1", "n1.2", "n2.1", "n2.2", "n3.1", "n3.2"]
    assert nodes == {name: f"127.0.0.1:{port + i}" for i, name in enumerate(names, start=1)}
    make_patient(range(port + 1, port + 7))
    for key in ("a", "b", "c", "d"):
        assert put(nodes["n1.1"], key, "v") == 0
        where = json.loads(run_cli("where", "b", key, "--json", "--node", nodes["n2.2"]).stdout)
        assert sorted(name[:2] for name in where["preference_list"]) == ["n1", "n2", "n3"]

    # After a stall, a worker counts as slow for a while.
    healthy = ["n1 up (2 of 2) up,", "n2 up (2 of 2) up,", "n3 up (2 of 2) up,"]
    eventually("each host has a line", lambda: [" ".join(line[:6]) for line in host_lines(nodes["n1.1"])] == healthy)
    assert f"127.0.0.1:{port + 1}-{port + 2}" in host_lines(nodes["n1.1"])[0]
    each = run_cli("status", "--workers", "--node", nodes["n1.1"]).stdout.decode()
    assert all(f" {name} " in each for name in names)

    def act(node: str, action: str) -> int:
        address, number = nodes["n1.1"].split(":")
        connection = HTTPConnection(address, int(number) + 100, timeout=EVENT_TIMEOUT_S)
        connection.request("POST", f"/v1/local/{node}/{action}", b"{}", {"Content-Type": "application/json"})
        status = connection.getresponse().status
        connection.close()
        return status

    assert act("n1.2", "kill") == 200, "each process by itself"
    assert running.wait_for("exited")["name"] == "n1.2"
    assert put(nodes["n1.1"], "later", "too") == 0
    assert act("n1.2", "start") == 200
    eventually("it serves again", lambda: get(nodes["n1.2"], "later") == b"too")
    assert running.end() == 0
    resumed = up(None, "--nodes", "3", "--workers", "2")
    assert resumed.wait_for("ready")["nodes"] == nodes
    assert get(nodes["n3.2"], "later") == b"too"


def test_a_single_host_keeps_one_copy_by_default_and_puts_extra_copies_on_different_workers(
    up: Callable[..., UpProcess],
) -> None:
    port = free_base_port()
    nodes = up(port, "--nodes", "1", "--workers", "3").wait_for("ready")["nodes"]
    make_patient(range(port + 1, port + 4))
    assert put(nodes["n1.1"], "k", "v") == 0

    def replicas() -> list[str]:
        where = json.loads(run_cli("where", "b", "k", "--json", "--node", nodes["n1.1"]).stdout)
        return sorted(where["preference_list"])

    assert len(replicas()) == 1, "the workers share a disk"
    assert run_cli("bucket", "set", "b", "n=3", "--node", nodes["n1.2"]).returncode == 0
    eventually("the copies are made", lambda: replicas() == ["n1.1", "n1.2", "n1.3"])
    assert get(nodes["n1.3"], "k") == b"v"
