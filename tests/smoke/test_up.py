"""`quorate up`, started as a user starts it. Other tests fork their nodes from a process that has imported them."""

import signal
from pathlib import Path

import pytest

from quorate_testing.processes import wait_until_gone
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import free_base_port
from tests.support.processes.patience import run_patiently

pytestmark = pytest.mark.integration


@pytest.mark.extended
def test_a_cluster_starts_serves_stops_and_resumes(tmp_path: Path) -> None:
    port = free_base_port()
    with UpProcess(tmp_path / "data", port) as first:
        ready = first.wait_for("ready")
        assert ready["nodes"] == {f"n{i}": f"127.0.0.1:{port + i}" for i in (1, 2, 3)}
        assert run_patiently("put", "b", "k", "kept", "--node", ready["nodes"]["n1"]).returncode == 0
        assert first.end(signal.SIGINT) == 0
    assert "Stopped cleanly." in first.log()
    for pid in first.pids.values():
        wait_until_gone(pid)
    with UpProcess(tmp_path / "data", None) as again:
        ready = again.wait_for("ready")
        assert run_patiently("get", "b", "k", "--node", ready["nodes"]["n3"]).stdout == b"kept"
        assert again.end(signal.SIGTERM) == 0
    assert "unclean" not in again.log()
