"""What commands report when nodes are missing or need a password. tests/smoke has them on a healthy cluster."""

import json
from pathlib import Path

import pytest

from tests.support.processes.cluster import QUORATE, Cluster, MakeCluster, NodeProcess, free_base_port, run_cli
from tests.support.processes.free_ports import free_ports
from tests.support.processes.patience import retry_until_success
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def test_a_command_that_reaches_no_node_exits_with_5_and_gives_advice() -> None:
    done = run_cli("get", "b", "k", "--node", "127.0.0.1:1")
    assert done.returncode == 5
    assert b"no node answers at 127.0.0.1:1 (connection refused). Start the node, or name" in done.stderr
    done = run_cli("get", "b", "k", "--node", "127.0.0.1:1", "--json")
    assert json.loads(done.stderr)["kind"] == "Unavailable"


def test_status_names_the_hosts_that_a_new_cluster_waits_for(tmp_path: Path) -> None:
    """The error must not advise starting a cluster, which would create a second one."""
    client = free_base_port() + 1
    (peer,) = free_ports(1)
    flags = ["--peers", f"127.0.0.1:{peer},127.0.0.2:{peer}", "--peer-listen", f"127.0.0.1:{peer}"]
    flags += ["--client-listen", f"127.0.0.1:{client}", "--data", str(tmp_path / "n1")]
    (tmp_path / "quorate.toml").touch(0o600)
    (tmp_path / "quorate.toml").write_text('secret = "a secret that all nodes share"\n')
    flags += ["--config", str(tmp_path / "quorate.toml")]
    process = NodeProcess([*QUORATE, "start", "--attached", *flags], tmp_path / "log")
    process.start()
    try:
        eventually("the node is asked", lambda: f"waiting for 127.0.0.2:{peer} to start" in process.log())
        done = run_cli("status", "--node", f"127.0.0.1:{client}")
    finally:
        process.close()
    assert done.returncode == 5
    assert f"waiting for 127.0.0.2:{peer} to start. Then 127.0.0.1:{peer} creates" in done.stderr.decode()


def test_connecting_to_the_wrong_port_gives_an_error_that_names_the_client_port(make_cluster: MakeCluster) -> None:
    port = make_cluster(nodes=1, engine="memory").port()
    done = run_cli("status", "--node", f"127.0.0.9:{port}")
    assert b"is running, so its client port has another address. Name that with --node" in done.stderr


def test_cli_commands_tolerate_one_dead_node_and_report_two(cluster: Cluster) -> None:
    cluster.output("put", "b", "k", "v")
    cluster.node(3).kill()
    assert cluster.output("get", "b", "k") == b"v"
    cluster.output("put", "b", "other", "v")
    assert cluster.document("status", code=1)["members"][2]["report"]["state"] == "unreachable"
    cluster.node(2).kill()
    done = cluster.cli("get", "b", "k")
    assert done.returncode == 5, done.stderr
    assert done.stderr == b"error: only 1 of the 2 required replicas answered the read (no answer from n2, n3)\n"
    assert cluster.cli("put", "b", "k", "w").returncode in (5, 6)
    cluster.restart(2)
    assert (
        retry_until_success(cluster, "get", "b", "other").stdout == b"v"
    )  # n1 may count n2 as connected a moment later.


def test_commands_ask_for_a_missing_password(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=1, engine="memory", password="open sesame")
    done = cluster.cli("get", "b", "k")
    assert done.returncode == 1
    assert b"this cluster needs a password; give it with --password" in done.stderr
    assert b"the password is wrong" in cluster.cli("get", "b", "k", "--password", "open").stderr
    assert cluster.cli("put", "b", "k", "v", "--password", "open sesame").returncode == 0


def test_an_idle_node_uses_little_memory(cluster: Cluster) -> None:
    """An idle node stays under 130 MB of resident memory."""
    bytes_max = 130_000_000
    assert cluster.cli("status").returncode == 0
    assert max(cluster.node(number).memory_bytes() for number in (1, 2, 3)) < bytes_max
