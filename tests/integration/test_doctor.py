"""`quorate doctor` on a host that is to join a running cluster, and on one whose node runs."""

import json
from pathlib import Path
from typing import Any

import pytest

from quorate.adapters.transport.tls import make_tls
from quorate.server.doctor import ask_peers
from tests.support.processes.cluster import Cluster, run_cli

pytestmark = pytest.mark.integration


def run_doctor(*options: str) -> tuple[int, dict[str, dict[str, Any]]]:
    done = run_cli("doctor", "--json", *options)
    assert done.returncode in (0, 1), done.stderr
    return done.returncode, {finding["check"]: finding for finding in json.loads(done.stdout)}


def test_the_doctor_checks_a_host_before_it_joins(shared_cluster: Cluster, tmp_path: Path) -> None:
    member, founding = shared_cluster.members[0], shared_cluster.plan.path / "cluster.json"
    port = int(member.client_address.rpartition(":")[2]) + 50
    code, found = run_doctor(
        *("--name", "n4", "--data", str(tmp_path / "n4"), "--cluster", str(founding), "--join", member.peer_address),
        *("--client-listen", f"127.0.0.1:{port}", "--peer-listen", f"127.0.0.1:{port + 1}"),
    )
    assert code == 0, found
    assert found["peers"]["text"] == "3 of 3 respond"
    assert list(tmp_path.iterdir()) == []
    waiting = json.loads(shared_cluster.cli("members", "--json").stdout)
    assert "n4" not in json.dumps(waiting)


def test_the_doctor_checks_a_host_while_its_node_runs(shared_cluster: Cluster) -> None:
    code, found = run_doctor("--data", str(shared_cluster.plan.path / "n1"))
    assert code == 0, found
    assert found["node"]["text"] == f"n1 runs as process {shared_cluster.node(1).pid}"
    assert found["peers"]["text"] == "2 of 2 respond"
    assert "ports" not in found


def test_nodes_report_their_clock_time_to_the_doctor(shared_cluster: Cluster) -> None:
    addresses = [member.peer_address for member in shared_cluster.members]
    peers = ask_peers(addresses, dict(zip(addresses, addresses, strict=True)), make_tls())
    assert [peer.fault for peer in peers] == ["", "", ""]
    assert max(abs(peer.offset_ms) for peer in peers) < 10_000
