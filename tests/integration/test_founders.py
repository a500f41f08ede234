"""Five hosts, each started with the same `--peers` list: they found one cluster, which survives lost disks and new
addresses.

Each host is an address of its own on the loopback network.
"""

import json
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.integration.newcomers import run_refused_start
from tests.support.processes.cluster import QUORATE, NodeProcess, run_cli
from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

HOST_NUMBERS = [1, 2, 3, 4, 5]
SECRET = "a secret that all nodes share"


class Hosts:
    """Five hosts, each with its own ports, data directory and node process."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.config_path = path / "quorate.toml"
        self.config_path.touch(0o600)
        self.config_path.write_text(f'secret = "{SECRET}"\n')
        self._processes: dict[int, NodeProcess] = {}
        self._ports: dict[int, list[int]] = {}
        self.move()

    def move(self) -> None:
        """Give all hosts new ports."""
        self._ports = {host: free_ports(3) for host in HOST_NUMBERS}

    def peer(self, host: int) -> str:
        return f"127.0.0.{host}:{self._ports[host][0]}"

    def client(self, host: int) -> str:
        return f"127.0.0.{host}:{self._ports[host][1]}"

    def start(self, host: int) -> NodeProcess:
        (self._path / f"h{host}").mkdir(exist_ok=True)  # A mounted volume exists before the start, and is empty.
        command = [*QUORATE, "start", "--attached", *self.options(host)]
        process = self._processes[host] = NodeProcess(command, self._path / f"h{host}.log")
        process.start()
        return process

    def options(self, host: int) -> list[str]:
        flags = {
            "--config": str(self.config_path),
            "--data": str(self._path / f"h{host}"),
            "--peers": ",".join(self.peer(other) for other in HOST_NUMBERS),
            "--name": f"h{host}",
            "--peer-listen": self.peer(host),
            "--client-listen": self.client(host),
            "--http-listen": f"127.0.0.{host}:{self._ports[host][2]}",
        }
        return [text for flag in flags.items() for text in flag]

    def process(self, host: int) -> NodeProcess:
        return self._processes[host]

    def lose_disk(self, host: int) -> None:
        self.process(host).kill()
        shutil.rmtree(self._path / f"h{host}")

    def wait_connected(self, *hosts: int) -> None:
        for host in hosts:
            self.process(host).wait_connected({f"h{other}" for other in HOST_NUMBERS if other != host})

    def members(self, host: int) -> dict[str, Any]:
        done = run_cli("members", "--json", "--node", self.client(host))
        assert done.returncode == 0, done.stderr
        document: dict[str, Any] = json.loads(done.stdout)
        return document

    def close(self) -> None:
        for process in self._processes.values():
            process.close()


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    made = Hosts(tmp_path)
    try:
        yield made
    finally:
        made.close()


def test_five_hosts_form_one_cluster_that_survives_lost_disks_and_new_addresses(hosts: Hosts) -> None:
    clusters = {host: hosts.start(host) for host in HOST_NUMBERS}
    found = {process.wait_for("ready")["cluster_id"] for process in clusters.values()}
    assert len(found) == 1
    hosts.wait_connected(*HOST_NUMBERS)
    members = hosts.members(3)["members"]
    assert [member["name"] for member in members] == ["h1", "h2", "h3", "h4", "h5"]
    assert run_cli("put", "carts", "alice", "milk", "--node", hosts.client(1)).returncode == 0

    # The founder's disk is lost. With the same command it is the same member again.
    for host in (1, 4):
        before = members[host - 1]["id"]
        hosts.lose_disk(host)
        ready = hosts.start(host).wait_for("ready")
        assert (ready["cluster_id"], ready["node_id"]) == (*found, before)
        hosts.wait_connected(host)
        assert run_cli("get", "carts", "alice", "--node", hosts.client(host)).stdout == b"milk"
        eventually("all copies are whole again", partial(is_filled, hosts, host))

    # All hosts move at the same time.
    for host in HOST_NUMBERS:
        assert hosts.process(host).terminate() == 0
    hosts.move()
    for process in [hosts.start(host) for host in HOST_NUMBERS]:
        assert process.wait_for("ready")["cluster_id"] in found
    hosts.wait_connected(*HOST_NUMBERS)
    eventually(
        "the ring has the new addresses", lambda: peer_addresses(hosts) == [hosts.peer(host) for host in HOST_NUMBERS]
    )
    assert run_cli("get", "carts", "alice", "--node", hosts.client(2)).stdout == b"milk"


def test_a_running_members_identity_cannot_be_taken_by_another_host(hosts: Hosts, tmp_path: Path) -> None:
    for host in HOST_NUMBERS:
        hosts.start(host)
    hosts.wait_connected(*HOST_NUMBERS)
    listen = [f"127.0.0.9:{port}" for port in free_ports(3)]
    flags = ["--peer-listen", listen[0], "--client-listen", listen[1], "--http-listen", listen[2]]
    said = run_refused_start(
        tmp_path / "h9", "--name", "h5", "--join", hosts.peer(2), "--config", str(hosts.config_path), *flags
    )
    assert f"a member named 'h5' is running at {hosts.peer(5)}" in said


def is_filled(hosts: Hosts, host: int) -> bool:
    done = run_cli("status", "--json", "--node", hosts.client(host))
    reports = [member["report"] for member in json.loads(done.stdout)["members"] if member["name"] == f"h{host}"]
    return bool(reports) and reports[0]["partitions_being_filled"] == 0


def peer_addresses(hosts: Hosts) -> list[str]:
    return [member["peer_address"] for member in hosts.members(1)["members"]]


def test_the_doctor_command_checks_a_host_while_the_other_founders_wait_for_it(hosts: Hosts) -> None:
    def findings() -> dict[str, dict[str, str]]:
        done = run_cli("doctor", "--json", *hosts.options(1))
        assert done.returncode == 0, done.stdout + done.stderr
        return {finding["check"]: finding for finding in json.loads(done.stdout)}

    hosts.start(2)
    hosts.start(3)
    eventually("h2 and h3 answer", lambda: findings()["peers"]["text"].startswith("2 of 4 do not respond"))
    assert "127.0.0" not in findings()["clock"]["text"], "the clocks agree"
