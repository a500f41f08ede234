"""The life cycle of a member's process: waiting, joining, moving, leaving, and being refused when it returns.

Other tests cover the effect of ring changes on data.
"""

import http.client
import json
import re
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from quorate.cli.nodes.local_cluster import base_port
from quorate.server.cluster.identity import http_default
from tests.integration.newcomers import Newcomer, members_by_name, run_refused_start, start_node
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, MakeCluster, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def send_probe(address: str, path: str) -> tuple[int, dict[str, Any]]:
    """Return the status and document of a GET from a probe that knows the node by another name."""
    connection = http.client.HTTPConnection(address, timeout=EVENT_TIMEOUT_S)
    connection.request("GET", path, headers={"Host": "n4.example.org"})
    response = connection.getresponse()
    document = json.load(response)
    connection.close()
    return response.status, document


def accepts_writes(cluster: Cluster, node: int) -> bool:
    return cluster.cli("put", "carts", "bob", "bread", node=node).returncode == 0


@pytest.fixture
def newcomer(make_cluster: MakeCluster) -> Iterator[tuple[Cluster, Newcomer]]:
    cluster = make_cluster(3, patient=True)
    node = Newcomer(cluster, 4)
    try:
        yield cluster, node
    finally:
        node.process.close()


def test_a_node_that_waits_to_join_is_alive_but_not_ready(newcomer: tuple[Cluster, Newcomer]) -> None:
    cluster, node = newcomer
    process = node.start(*node.flags)
    process.wait_for("waiting")
    address = http_default(node.client)
    for path, status in (("/healthz", 200), ("/readyz", 503), ("/v1/buckets/b/keys/k", 503), ("/", 503)):
        answered = send_probe(address, path)
        assert answered[0] == status
        assert status == 200 or "not yet a member" in answered[1]["detail"]
    status_code = r"(?<![\w.,:/-])503\b"  # The pattern must not match the milliseconds of a time, or a part of an id.
    assert not re.search(status_code, process.log()), "probes are not worth a line of the log"
    advice = run_cli("status", "--node", node.client).stderr.decode()
    assert f"run `quorate join n4 --node {cluster.members[0].client_address}`" in advice
    assert cluster.cli("join", node.name, "--yes").returncode == 0
    process.wait_for("ready")
    eventually("it is ready", lambda: send_probe(address, "/readyz")[0] == 200)


def test_a_node_can_join_serve_and_leave_but_cannot_rejoin(newcomer: tuple[Cluster, Newcomer]) -> None:
    cluster, node = newcomer
    assert cluster.cli("put", "carts", "alice", "milk").returncode == 0

    waiting = node.start(*node.flags).wait_for("waiting")
    assert waiting["cluster_id"] == cluster.plan.cluster.cluster_id
    assert node.process.terminate() == 0, "whoever waits can be stopped"
    assert not (node.data / "identity.json").exists()
    assert "is still waiting to join" in run_refused_start(node.data)
    again = node.start(*node.flags).wait_for("waiting")
    assert again["node_id"] == waiting["node_id"]

    joined = cluster.cli("join", "n4", "--yes", "--json", node=2)
    assert joined.returncode == 0, joined.stderr
    ready = node.process.wait_for("ready")
    assert (ready["node_id"], ready["client"]) == (waiting["node_id"], node.client)
    node.process.wait_connected({"n1", "n2", "n3"})
    assert run_cli("get", "carts", "alice", "--node", node.client).stdout == b"milk"
    assert members_by_name(cluster)["n4"]["number"] == 4

    assert node.process.terminate() == 0
    node.start("--join", cluster.members[0].peer_address).wait_for("ready")
    assert "already a member" in node.process.log()

    left = cluster.cli("leave", "n4", "--yes", "--json")
    assert left.returncode == 0, left.stderr
    node.process.wait_for("retired")
    node.process.wait_for("stopped")
    node.process.wait_until_gone()  # The process locks its directory until it exits.
    assert json.loads((node.data / "retired.json").read_text())["name"] == "n4"
    for flags in ((), tuple(node.flags)):
        assert "has left cluster" in run_refused_start(node.data, *flags)
    assert "n4" not in members_by_name(cluster)


def test_a_node_that_was_removed_while_it_was_down_retires_and_exits_when_it_returns(make_cluster: MakeCluster) -> None:
    """The node is n1, which the others would normally dial, but no longer do."""
    cluster = make_cluster(4, "rocksdb")
    # A node serves once it has asked all others whether anything was decided; from then on it votes as well.
    for number in range(1, 5):
        eventually(f"n{number} serves", partial(accepts_writes, cluster, number))
    cluster.node(1).kill()
    left = cluster.cli("leave", "n1", "--stopped", "--yes", "--json", node=2)
    assert left.returncode == 0, left.stderr
    data = cluster.plan.data_path(cluster.members[0])
    returned = start_node(data, cluster.plan.path / "n1-again.log")
    returned.wait_for("retired")
    returned.wait_for("stopped")
    returned.wait_until_gone()
    assert "has left cluster" in run_refused_start(data)


def test_peers_find_a_member_that_restarts_at_a_new_address(make_cluster: MakeCluster) -> None:
    """The node has the lowest number, so the others would dial it, but they do not have its new address."""
    cluster = make_cluster(3, patient=True)
    assert cluster.node(1).terminate() == 0
    port = base_port(cluster.plan.cluster)
    client, peer = f"127.0.0.1:{port + 11}", f"127.0.0.1:{port + 211}"
    data, log_path = cluster.plan.data_path(cluster.members[0]), cluster.plan.path / "n1-moved.log"
    moved = start_node(data, log_path, "--client-listen", client, "--peer-listen", peer)
    try:
        moved.wait_for("ready")
        moved.wait_connected({"n2", "n3"})
        assert run_cli("put", "carts", "alice", "milk", "--node", client).returncode == 0
        eventually("n2 knows where n1 is", lambda: members_by_name(cluster, node=2)["n1"]["peer_address"] == peer)
        cluster.node(3).kill()
        cluster.node(3).start()
        cluster.node(3).wait_connected({"n1", "n2"})
        assert moved.terminate() == 0
        moved = start_node(data, log_path)
        assert moved.wait_for("ready")["peer"] == peer, "it remembers"
        moved.wait_connected({"n2", "n3"})
    finally:
        moved.close()
