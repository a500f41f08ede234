"""Availability on real processes: with five nodes, N=3 and R=W=2, no write fails.

Each test injects a fault under load and heals it. It then checks that no request failed or got a wrong answer, that
every acknowledged write exists, and that all replicas agree without read repair. Speed is measured by
`benchmarks/availability/failures.py`, and by the simulated cluster of `tests/guarantees/test_availability.py`. Here
requests are patient, and a fault lasts until enough of them have succeeded.
"""

import json
import time
from collections.abc import Iterator
from itertools import count

import pytest

from quorate.cli.connections.link import Link
from tests.support.processes.background_load import BackgroundClients, run_during_fault
from tests.support.processes.cluster import Cluster, clusters
from tests.support.processes.settled import differing_keys, eventually, wait_until_hints_are_delivered

pytestmark = pytest.mark.integration

PAUSE_S = 10.0
SLOW_NODE_PAUSES = 40


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster of five nodes. Every test must leave all of them running."""
    for make in clusters(tmp_path_factory.mktemp("five")):
        yield make(5, patient=True)


def test_writes_succeed_with_two_killed_nodes(five: Cluster) -> None:
    """Some keys keep only one of their three replicas, and two fallbacks replace the others."""

    def trouble(users: BackgroundClients) -> None:
        five.node(3).kill()
        five.node(5).kill()
        users.wait_for(300)
        five.restart(3)
        five.restart(5)

    run_during_fault(five, "two-killed", trouble)


@pytest.mark.slow
def test_writes_succeed_with_a_paused_node(five: Cluster) -> None:
    """The node's connections stay open but unanswered, so no closed connection reveals the failure."""

    def trouble(users: BackgroundClients) -> None:
        five.node(4).stop()
        time.sleep(PAUSE_S)  # The length of this pause is what the test is about.
        users.wait_for(100)
        five.node(4).cont()

    run_during_fault(five, "paused", trouble)


@pytest.mark.slow
def test_writes_succeed_with_a_very_slow_node(five: Cluster) -> None:
    """The node runs a few milliseconds in every hundred, so it answers everything far too late."""

    def trouble(users: BackgroundClients) -> None:
        turns, enough = count(), len(users.written) + 100
        while not users.failures and (next(turns) < SLOW_NODE_PAUSES or len(users.written) < enough):
            five.node(2).stop()
            time.sleep(0.1)
            five.node(2).cont()
            time.sleep(0.004)
        users.wait_for(100)

    run_during_fault(five, "crawled", trouble)


@pytest.mark.slow
def test_a_cluster_serves_clients_again_and_converges_after_a_flood_of_requests(five: Cluster) -> None:
    """An open-loop load far above capacity is followed by the usual users.

    A write that timed out may or may not be applied, but its replicas must converge.
    """
    flood = ["--workload", "mixed", "--rate", "100000", "--seconds", "4", "--warm-up", "0", "--keys", "300", "--json"]
    done = five.cli("bench", *flood)
    assert done.returncode == 0, done.stderr.decode()
    report = json.loads(done.stdout.splitlines()[-1])
    assert report["success"] < 1, "it was no flood"

    attempts = count()

    def users_are_served() -> bool:
        with BackgroundClients(five.addresses, f"after-{next(attempts)}") as users:
            return users.served(100)

    eventually("users are served as before", users_are_served)
    with Link(five.address(1)) as link:
        wait_until_hints_are_delivered(link)
        assert differing_keys(link, [f"bench:user{number:012}" for number in range(300)]) == []
    assert "this is a bug" not in five.logs()


def test_hints_survive_a_restart_of_their_fallbacks(five: Cluster) -> None:
    """The replica is killed, every holder of its hints restarts, and the replica returns. No client reads meanwhile."""

    def trouble(users: BackgroundClients) -> None:
        five.node(5).kill()
        users.wait_for(300)

    with BackgroundClients(five.addresses, "kept") as users:
        trouble(users)
    with Link(five.address(1)) as link:
        kept = sum(
            member["report"]["hints"]["homes"]["n5"]["hints"]
            for member in link.document("KV.STATUS")["members"]
            if "n5" in member["report"].get("hints", {"homes": {}})["homes"]
        )
    assert kept > 0
    for number in range(1, 5):
        five.node(number).kill()
    for number in range(1, 5):
        five.node(number).start()
    five.wait_ready(1, 2, 3, 4)
    five.restart(5)
    with Link(five.address(1)) as link:
        wait_until_hints_are_delivered(link)
        assert differing_keys(link, [f"kept:{key}" for key in users.written]) == []
