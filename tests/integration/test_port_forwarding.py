"""A real node that advertises an address that clients cannot reach, as behind `docker -p` or `kubectl port-forward`."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
import quorate.aio
from tests.integration.newcomers import start_node
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, NodeProcess, run_cli
from tests.support.processes.free_ports import free_ports

pytestmark = pytest.mark.integration


@pytest.fixture
def forwarded(tmp_path: Path) -> Iterator[str]:
    """The address by which the node can be reached."""
    client, peer, http, nowhere = (f"127.0.0.1:{port}" for port in free_ports(4))
    flags = ["--name", "n1", "--client-listen", client, "--peer-listen", peer, "--http-listen", http]
    node: NodeProcess = start_node(tmp_path / "n1", tmp_path / "n1.log", *flags, "--client-advertise", nowhere)
    try:
        node.wait_for("ready")
        yield client
    finally:
        node.close()


def test_clients_and_commands_work_through_a_forwarded_seed_port(forwarded: str, tmp_path: Path) -> None:
    async def asynchronous() -> None:
        async with quorate.aio.connect(forwarded, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            await asyncio.gather(*(db.bucket("b").put(f"k{number}", number) for number in range(500)))

    asyncio.run(asynchronous())
    with quorate.connect(forwarded, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        assert [db.bucket("b").get(f"k{number}").value for number in range(500)] == list(range(500))
    path = tmp_path / "b.jsonl"
    for command in (["export", "b", str(path)], ["import", "c", str(path)], ["members"], ["transfers", "--watch"]):
        done = run_cli(*command, "--node", forwarded)
        assert done.returncode == 0, done.stderr.decode()
    assert json.loads(run_cli("get", "c", "k499", "--node", forwarded).stdout) == 499
