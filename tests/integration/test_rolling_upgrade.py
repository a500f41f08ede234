"""This version can be upgraded node by node to the next one. `tests/releases` upgrades earlier versions to this one.

The next version is this program with one more feature level, and one more field in a message.
"""

import json
import sys

import pytest

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from tests.support.processes.cluster import Cluster, MakeCluster, NodeProcess, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

NEXT_VERSION = """
import sys
from quorate.base import feature_level
feature_level.FEATURE_LEVEL_MAX += 1

from quorate.dynamo.quorum import messages

class Write(messages.Write, frozen=True, tag=1):
    added: str = "by the next version"

messages.Write = Write
from quorate.cli.main import main
sys.argv = ["quorate", *sys.argv[1:]]
main()
"""


def upgrade_node(cluster: Cluster, number: int) -> NodeProcess:
    """Stop a node, and start the next version on its data."""
    member = cluster.members[number - 1]
    assert cluster.node(number).terminate() == 0
    command = [sys.executable, "-c", NEXT_VERSION, "start", "--data", str(cluster.plan.data_path(member)), "--attached"]
    process = NodeProcess(command, cluster.plan.path / f"{member.name}-next.log")
    process.start()
    process.wait_for("ready")
    process.wait_connected({other.name for other in cluster.members} - {member.name})
    return process


def wire_versions(cluster: Cluster) -> dict[str, int]:
    done = run_cli("members", "--json", "--node", cluster.address())
    return {member["name"]: member["wire_version"] for member in json.loads(done.stdout)["members"]}


def test_a_cluster_can_be_upgraded_to_the_next_version_one_node_at_a_time(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3, "rocksdb")
    upgraded: list[NodeProcess] = []
    try:
        for number in (1, 2, 3):
            upgraded.append(upgrade_node(cluster, number))
            for through in (1, 2, 3):
                put = run_cli("put", "carts", "alice", f"by {number} and {through}", "--node", cluster.address(through))
                assert put.returncode == 0, put.stderr
            for through in (1, 2, 3):
                got = run_cli("get", "carts", "alice", "--r", "3", "--node", cluster.address(through))
                assert got.returncode in (0, 3), got.stderr
                assert f"by {number} and 3".encode() in got.stdout
            expected = {f"n{node}": FEATURE_LEVEL_MAX + (node <= number) for node in (1, 2, 3)}
            eventually("gossip tells of the versions", lambda expected=expected: wire_versions(cluster) == expected)  # type: ignore[misc]
        raised = run_cli("level", "raise", "--yes", "--json", "--node", cluster.address())
        assert json.loads(raised.stdout)["feature_level"] == FEATURE_LEVEL_MAX + 1
        assert upgraded[0].terminate() == 0
        back = run_cli("start", "--data", str(cluster.plan.data_path(cluster.members[0])))
        assert back.returncode == 1 and b"newer version" in back.stderr
    finally:
        for process in upgraded:
            process.close()
