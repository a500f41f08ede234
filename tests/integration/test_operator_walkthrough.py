"""The commands in docs/operate take a cluster from its first start to the replacement of a lost host.

Each command is one of the page that is named, word for word. Here, all hosts are one machine, so h1 is 127.0.0.1. Each
host is also given a name, its addresses and a number of workers, and commands get --yes where a person would type "y".
"""

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

import quorate
from tests.support.processes.cluster import (
    ENVIRONMENT,
    EVENT_TIMEOUT_S,
    PATIENT_TIMEOUT_MS,
    QUORATE,
    NodeProcess,
    free_base_port,
    run_cli,
)
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900)]

DOCS: Final = Path(__file__).parents[2] / "docs" / "operate"
KIND_BY_PORT_PREFIX: Final = {"74": "client", "75": "http", "76": "peer"}
SECRET: Final = "a secret that all nodes share"
COMMANDS_THAT_PROMPT: Final = ("join", "leave", "replace", "weight", "relocate", "force")
WORKERS_BY_HOST: Final = {1: 1, 2: 2, 3: 4, 4: 2, 5: 2}
COMMAND_TIMEOUT_S: Final = 3 * EVENT_TIMEOUT_S
"""Nine members share this machine, and all work during a backup."""


class Hosts:
    """Runs the manual's commands on the hosts h1 to h5."""

    def __init__(self, path: Path) -> None:
        self._path = path
        base = free_base_port()
        self._ports = {"client": base + 1, "http": base + 101, "peer": base + 201}
        self.nodes: dict[int, NodeProcess] = {}
        (path / "quorate.toml").touch(0o600)
        (path / "quorate.toml").write_text(f'secret = "{SECRET}"\nrequest_timeout_ms = {PATIENT_TIMEOUT_MS}\n')

    def start(self, host: int, page: str, command: str) -> NodeProcess:
        """Start a node with a command of a page."""
        options = ["--config", str(self._path / "quorate.toml"), "--name", f"h{host}", "--host", f"h{host}"]
        options += ["--partitions", "64"] if "--peers" in command else []
        for kind in KIND_BY_PORT_PREFIX.values():
            options += [f"--{kind}-listen", self.address(host, kind)]
        here = command.replace("--workers auto", f"--workers {WORKERS_BY_HOST[host]}")
        words = self._words(page, here.replace("/var/lib/quorate", str(self._path / f"data{host}")), command)
        program = str(Path(sys.executable).with_name("quorate"))
        node = self.nodes[host] = NodeProcess([program, *words, *options], self._path / f"h{host}.log")
        node.start()
        return node

    def run(self, page: str, command: str, *options: str, **replaced: str) -> str:
        """Run a command of a page, which must succeed, and return its output. `replaced` maps its names to those used
        here."""
        here = command
        for name, other in replaced.items():
            here = re.sub(rf"\b{name}\b", other, here)
        words = self._words(page, here.replace("/backups", str(self._path / "backups")), command)
        done = subprocess.run(
            [*QUORATE, *words, *options, *(["--yes"] if words[0] in COMMANDS_THAT_PROMPT else [])],
            env={**ENVIRONMENT, "QUORATE_NODE": ",".join(self.address(host, "client") for host in (1, 2))},
            cwd=self._path, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False,
        )  # fmt: skip
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait_healthy(self) -> None:
        eventually("all are ready", lambda: run_cli("status", "--node", self.address(1, "client")).returncode == 0)

    def wait_for_advice(self, host: int, command: str) -> None:
        eventually(f"all workers log {command}", lambda: self.nodes[host].log().count(command) >= WORKERS_BY_HOST[host])

    def address(self, host: int, kind: str) -> str:
        return f"127.0.0.{host}:{self._ports[kind]}"

    def _words(self, page: str, here: str, command: str) -> list[str]:
        lines = [line.strip().removeprefix("$ ") for line in (DOCS / page).read_text(encoding="utf-8").splitlines()]
        assert any(line.startswith(command) for line in lines), f"{page} has no {command}"
        here = re.sub(
            r"\bh(\d):(7[456])0[01]\b", lambda found: self.address(int(found[1]), KIND_BY_PORT_PREFIX[found[2]]), here
        )
        return shlex.split(here)[1:]


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    made = Hosts(tmp_path)
    try:
        yield made
    finally:
        for node in made.nodes.values():
            node.close()


def test_the_manuals_commands_take_a_cluster_from_its_start_to_replacing_a_host(hosts: Hosts, tmp_path: Path) -> None:
    for host in (1, 2, 3):
        hosts.start(
            host, "hosts.md", "quorate start --data /var/lib/quorate --workers auto --peers h1:7601,h2:7601,h3:7601"
        )
    hosts.wait_healthy()
    hosts.run("hosts.md", "quorate status")

    hosts.start(4, "scale.md", "quorate start --data /var/lib/quorate --workers auto --join h1:7601,h2:7601")
    hosts.wait_for_advice(4, "`quorate join h4 ")
    hosts.run("scale.md", "quorate join h4 --node h1:7400")
    hosts.run("scale.md", "quorate weight h2 2")
    hosts.run("scale.md", "quorate relocate h2 --zone b")
    hosts.wait_healthy()

    with quorate.connect(hosts.address(1, "client"), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        db.bucket("carts").put("alice", {"milk": 1})
    hosts.run("backup.md", "quorate backup /backups --keep 7")
    hosts.run("backup.md", "quorate backup verify /backups")
    (made,) = (tmp_path / "backups").glob("*Z")
    restore = "quorate restore /backups --id 20261223T161500Z --bucket carts --as carts-before"
    hosts.run("restore.md", restore, **{"20261223T161500Z": made.name})
    assert json.loads(hosts.run("restore.md", "quorate get carts-before alice")) == {"milk": 1}

    hosts.run("scale.md", "quorate leave h4")
    hosts.nodes[3].terminate()
    hosts.start(5, "scale.md", "quorate start --data /var/lib/quorate --workers auto --join h1:7601,h2:7601")
    hosts.wait_for_advice(5, "`quorate replace h3 --by h5 --stopped ")
    assert "may be lost" not in hosts.run("scale.md", "quorate replace h3 --by h5", "--stopped")
    hosts.wait_healthy()
    assert "h3" not in hosts.run("hosts.md", "quorate status")

    for host in (2, 5):
        hosts.nodes[host].terminate()
    hosts.run("data-loss.md", "quorate force --lost h2 --lost h3", h3="h5")
    assert [one["name"] for one in json.loads(hosts.run("upgrades.md", "quorate members", "--json"))["members"]] == [
        "h1"
    ]
