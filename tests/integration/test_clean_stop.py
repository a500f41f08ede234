"""A stopping node neither uses its store nor logs after it has logged "stopped".

Each case stops a node in the middle of another kind of background work, all of which has timers and unfinished
protocols by then (`node_stopped_during_work`).
"""

import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from quorate.cli.connections.link import Link
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.reports.documents import hints_document
from tests.support.processes.cluster import Cluster, NodeProcess
from tests.support.processes.patience import retry_until_answered
from tests.support.processes.settled import eventually, wait_until_all_connected

pytestmark = pytest.mark.integration

RECORD_COUNT = 300


def _wait_with_hints(cluster: Cluster, begin: Callable[[], None]) -> None:
    begin()
    with Link(cluster.address(2)) as link:
        wait_until_all_connected(link, names=("n1", "n2", "n3"))
        cluster.node(3).kill()
        write_through_n2(cluster)
        eventually("n2 keeps hints", lambda: bool(hints_document(link.call(ShowStatus())).nodes["n2"].homes))


def _deliver_hints(cluster: Cluster, begin: Callable[[], None]) -> None:
    _wait_with_hints(cluster, begin)
    cluster.node(3).start()


def _provoke_exchange(cluster: Cluster, begin: Callable[[], None]) -> None:
    write_through_n2(cluster)
    cluster.node(2).close()
    shutil.rmtree(cluster.plan.data_path(cluster.members[1]))
    begin()


def _provoke_sweep(cluster: Cluster, begin: Callable[[], None]) -> None:
    write_through_n2(cluster)
    begin()
    assert cluster.cli("bucket", "set", "b", "conflicts=lww").returncode == 0


@pytest.mark.parametrize(
    ("part", "work"),
    [
        pytest.param("", _wait_with_hints, id="hints wait"),
        pytest.param("handoff.py", _deliver_hints, id="hints are delivered"),
        pytest.param("leaf_scan.py", _provoke_exchange, id="an exchange is under way"),
        pytest.param("sweep.py", _provoke_sweep, id="a sweep is under way"),
    ],
)
def test_a_node_does_nothing_after_it_logs_stopped(
    cluster: Cluster, part: str, work: Callable[[Cluster, Callable[[], None]], None]
) -> None:
    member = cluster.members[1]
    data, founding = cluster.plan.data_path(member), cluster.plan.cluster_path
    # The watched node subclasses the clock, which works only without the compiled modules.
    command = ["env", "QUORATE_PURE=1", sys.executable, "-m", "tests.integration.node_stopped_during_work", part]
    watched = NodeProcess(
        [*command, "--name", member.name, "--data", str(data), "--cluster", str(founding)], Path(f"{data}-watched.log")
    )

    def begin() -> None:
        cluster.node(2).close()
        watched.start()
        if part != "leaf_scan.py":
            watched.wait_for("ready")

    try:
        work(cluster, begin)
        if not part:
            watched.terminate()
        watched.wait_for("stopped")
        assert watched.wait_until_gone() == 0
    finally:
        watched.close()
    lines = watched.log().splitlines()
    assert ("stopped at work" in lines) == bool(part)
    assert lines[-1].endswith(" stopped"), "\n".join(lines[-10:])


def write_through_n2(cluster: Cluster) -> None:
    """Write through n2, because the coordinator keeps the hints. A client would prefer the fastest node."""
    with Link(cluster.address(2), patience_ms=30_000) as link:
        for number in range(RECORD_COUNT):
            retry_until_answered(partial(link.command, "KV.PUT", f"b:k{number}", "v", write=True))
