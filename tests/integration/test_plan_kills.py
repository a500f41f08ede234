"""If any process is killed during a membership change, the plan finishes or is aborted, and no acknowledged write is
lost.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest

import quorate
from tests.integration.newcomers import Newcomer
from tests.support.processes.cluster import ENVIRONMENT, PATIENT_TIMEOUT_MS, QUORATE, Cluster, MakeCluster, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

KEYS = 250
VALUE_BYTES = 2_000
PLAN_TIMEOUT_S = 90.0


class Writer:
    """Puts numbers under keys, and remembers which were acknowledged."""

    def __init__(self, seeds: list[str]) -> None:
        self._client = quorate.connect(seeds, timeout_ms=PATIENT_TIMEOUT_MS)
        self._bucket = self._client.bucket("counted")
        self.acknowledged_by_key: dict[str, int] = {}
        self._write_count = 0

    def put(self, key: str) -> None:
        self._write_count += 1
        value = str(self._write_count).rjust(VALUE_BYTES).encode()
        got = self._bucket.get(key)
        self._bucket.put(key, value, context=got.context or None)
        self.acknowledged_by_key[key] = self._write_count

    def check(self) -> None:
        """Check that every acknowledged write is readable once the absent or slow nodes have their hints."""
        eventually("every acknowledged write is there", lambda: self._missing() == [])

    def _missing(self) -> list[str]:
        """Return the keys whose value is older than the last acknowledged write."""
        return [key for key, number in self.acknowledged_by_key.items() if self._newest(key) < number]

    def _newest(self, key: str) -> int:
        return max((int(sibling.data) for sibling in self._bucket.get(key).siblings), default=0)

    def close(self) -> None:
        self._client.close()


@pytest.fixture
def joining(make_cluster: MakeCluster) -> Iterator[tuple[Cluster, Newcomer, Writer]]:
    """Three nodes with data, and a fourth that waits to be joined."""
    cluster = make_cluster(3, patient=True)
    node = Newcomer(cluster, 4)
    writer = Writer([member.client_address for member in cluster.members])
    try:
        for number in range(KEYS):
            writer.put(f"key{number}")
        node.start(*node.flags, *cluster.options).wait_for("waiting")
        yield cluster, node, writer
    finally:
        writer.close()
        node.process.close()


def start_join_command(cluster: Cluster, node: int) -> subprocess.Popen[bytes]:
    """Start `quorate join n4`, without waiting for its end."""
    address = cluster.members[node - 1].client_address
    command = [*QUORATE, "join", "n4", "--yes", "--json", "--node", address]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=ENVIRONMENT)


def fetch_transfer_report(cluster: Cluster, node: int) -> dict[str, Any]:
    done = run_cli("transfers", "--json", "--node", cluster.members[node - 1].client_address)
    assert done.returncode == 0, done.stderr
    document: dict[str, Any] = json.loads(done.stdout)
    return document


def begin_stalled_join(cluster: Cluster, newcomer: Newcomer, seen_by: int) -> subprocess.Popen[bytes]:
    """Have n1 begin the join while the newcomer is stopped. Otherwise the plan could end before it is seen."""
    newcomer.process.stop()  # The members know the candidate, but it no longer receives any message.
    command = start_join_command(cluster, 1)
    eventually("the plan has begun", lambda: fetch_transfer_report(cluster, seen_by)["plan"] is not None)
    return command


def wait_for_plan_end(cluster: Cluster, node: int) -> None:
    eventually("the plan ends", lambda: fetch_transfer_report(cluster, node)["plan"] is None)


def member_names(cluster: Cluster, node: int) -> list[str]:
    """Return the members according to a node, or none if it does not answer."""
    done = run_cli("members", "--json", "--node", cluster.members[node - 1].client_address)
    return [member["name"] for member in json.loads(done.stdout)["members"]] if done.returncode == 0 else []


def test_a_killed_newcomer_resumes_its_join(joining: tuple[Cluster, Newcomer, Writer]) -> None:
    cluster, node, writer = joining
    command = begin_stalled_join(cluster, node, 2)
    node.process.cont()
    node.process.wait_for("ready")
    node.process.kill()
    for number in range(20):
        writer.put(f"key{number}")
    waits = fetch_transfer_report(cluster, 2)
    if waits["plan"] is not None and waits["stage"] == "read old":
        assert any("n4" in text for text in waits["waiting"]), waits
    node.start()
    wait_for_plan_end(cluster, 2)
    assert command.wait() == 0
    assert member_names(cluster, 3) == ["n1", "n2", "n3", "n4"]
    writer.check()


def test_the_join_of_a_dead_newcomer_is_aborted_and_can_be_repeated(joining: tuple[Cluster, Newcomer, Writer]) -> None:
    cluster, node, writer = joining
    command = begin_stalled_join(cluster, node, 2)
    node.process.kill()
    for number in range(20):
        writer.put(f"key{number}")
    document = fetch_transfer_report(cluster, 2)
    assert document["stage"] == "connect"
    assert any("n4" in text for text in document["waiting"]), document
    aborted = cluster.cli("abort", "--json", node=2)
    assert aborted.returncode == 0, aborted.stderr
    assert command.wait() != 0, "the join was not done, and says so"
    assert member_names(cluster, 1) == ["n1", "n2", "n3"]
    node.start(*node.flags, *cluster.options).wait_for("waiting")
    assert start_join_command(cluster, 3).wait() == 0
    assert member_names(cluster, 1) == ["n1", "n2", "n3", "n4"]
    writer.check()


@pytest.mark.parametrize("victim", [pytest.param(1, marks=pytest.mark.slow), 2])
def test_a_plan_survives_the_death_of_its_proposer_or_of_a_data_source(
    joining: tuple[Cluster, Newcomer, Writer], victim: int
) -> None:
    """n1 received the `join` command, and n2 is one of the nodes that send data to the newcomer."""
    cluster, node, writer = joining
    begin_stalled_join(cluster, node, 3)
    node.process.cont()
    cluster.node(victim).kill()
    for number in range(20):
        writer.put(f"key{number}")
    cluster.node(victim).start()
    wait_for_plan_end(cluster, 3)
    eventually("all go by the same ring", lambda: member_names(cluster, victim) == ["n1", "n2", "n3", "n4"])
    writer.check()


@pytest.mark.slow
def test_a_plan_survives_the_death_of_a_node_between_its_stages(joining: tuple[Cluster, Newcomer, Writer]) -> None:
    cluster, node, writer = joining
    begin_stalled_join(cluster, node, 3)
    node.process.cont()
    deadline = time.monotonic() + PLAN_TIMEOUT_S
    while time.monotonic() < deadline and fetch_transfer_report(cluster, 3).get("stage") in ("connect", "read old"):
        pass
    cluster.node(1).kill()
    for number in range(20):
        writer.put(f"key{number}")
    wait_for_plan_end(cluster, 3)
    cluster.node(1).start()
    eventually("it has learned of it", lambda: member_names(cluster, 1) == ["n1", "n2", "n3", "n4"])
    writer.check()
