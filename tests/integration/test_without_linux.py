"""Real nodes and commands in processes that lack Linux's calls and files (`tests/without_linux`)."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from quorate.base.errors import Unavailable
from quorate.cli.connections.link import Link
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, QUORATE, free_base_port
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

KEYS = ("plain:k", "synced:k", "decided:k")


def use_system(system: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(ENVIRONMENT, "PYTHONPATH", str(Path(__file__).parents[1] / "without_linux"))
    monkeypatch.setitem(ENVIRONMENT, "WITHOUT_LINUX", system)
    monkeypatch.setitem(ENVIRONMENT, "DRIVE_FLUSHES", str(tmp_path / "flushes"))


def run_quorate(*arguments: str) -> str:
    done = subprocess.run(
        [*QUORATE, *arguments], env=ENVIRONMENT, capture_output=True, text=True, timeout=EVENT_TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def running_cluster(data: Path, port: int, nodes: int) -> Iterator[UpProcess]:
    cluster = UpProcess(data, port, "--nodes", str(nodes))
    try:
        cluster.wait_for("ready")
        yield cluster
    finally:
        cluster.end(signal.SIGTERM)
    assert "Traceback" not in cluster.log()


def has_values(node: str) -> bool:
    """False while the node cannot read them: after a crash, replicas vote only when they are repaired."""
    with suppress(Unavailable), Link(node) as link:
        assert [link.command("GET", key) for key in KEYS] == [b"value"] * len(KEYS)
        return True
    return False


@pytest.mark.slow
@pytest.mark.parametrize("system", ["macos", "bare"])
def test_a_cluster_serves_restarts_and_restores_without_linux_only_calls(
    system: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_system(system, tmp_path, monkeypatch)
    port = free_base_port()
    node, data, backup = f"127.0.0.1:{port + 1}", tmp_path / "data", str(tmp_path / "backup")
    with running_cluster(data, port, 3) as cluster, Link(node) as link, Link(node) as subscriber:
        run_quorate("bucket", "set", "synced", "durability=fsync", "--node", node)
        run_quorate("bucket", "set", "decided", "conflicts=none", "--node", node)
        for key in KEYS:
            link.command("SET", key, "value")
        assert subscriber.command("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
        run_quorate("bench", "--node", node, "--processes", "2", "--keys", "20", "--seconds", "0.1", "--warm-up", "0")
        run_quorate("backup", backup, "--node", node)
        findings = {
            found["check"]: found for found in json.loads(run_quorate("doctor", "--json", "--data", f"{data}/n1"))
        }
        assert findings["peers"]["state"] == "ok"
        assert findings["open files"]["state"] == "warning", "the kernel allows fewer than it reports"
        os.kill(cluster.pids["n3"], signal.SIGKILL)
        assert has_values(node)
    with running_cluster(data, port, 3):
        eventually("n3 serves again", lambda: has_values(f"127.0.0.1:{port + 3}"))
    with running_cluster(tmp_path / "restored", port, 1):
        run_quorate("restore", backup, "--node", node)
        assert has_values(node)


def test_on_macos_a_synced_write_flushes_the_drive_before_its_reply(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_system("macos", tmp_path, monkeypatch)
    port = free_base_port()
    node = f"127.0.0.1:{port + 1}"
    with running_cluster(tmp_path / "data", port, 1), Link(node) as link, (tmp_path / "flushes").open() as flushes:
        run_quorate("bucket", "set", "synced", "durability=fsync", "--node", node)
        for number in range(20):
            flushes.read()
            link.command("SET", "synced:k", number)
            assert flushes.read()
