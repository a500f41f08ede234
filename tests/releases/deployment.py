"""A cluster on loopback whose nodes can each run any release, driven only through commands that all releases have."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from pathlib import Path

import redis

from tests.conftest import ENVIRONMENT, PATIENT_TIMEOUT_MS, free_base_port
from tests.releases.installed import Release
from tests.settled import eventually

PASSWORD = "the-password-of-the-cluster"
COMMAND_TIMEOUT_S = 120


def patient_variables(release: Release) -> dict[str, str]:
    """For the environment of nodes: gives requests the time limit of a patient `Cluster`, if no setting can."""
    if release.has_timeout_setting:
        return {}
    return {"PYTHONPATH": str(Path(__file__).with_name("patient")), "PATIENT_TIMEOUT_MS": str(PATIENT_TIMEOUT_MS)}


class Deployment:
    """Nodes are numbered from 1. Their requests outlast a stall of the machine."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.port = free_base_port()
        self.environment = {**ENVIRONMENT, "QUORATE_PASSWORD": PASSWORD}
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        path.mkdir()

    @property
    def running(self) -> list[int]:
        return list(self._running)

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self.port + node}"

    def data(self, node: int) -> Path:
        return self.path / "data" / f"n{node}"

    def log(self, node: int) -> str:
        return (self.path / f"n{node}.log").read_text(errors="replace")

    def found(self, release: Release, nodes: int) -> None:
        """Create a cluster with `quorate up`, and then run its nodes one by one."""
        numbers = range(1, nodes + 1)
        self._spawn(0, release, "up", "--nodes", nodes, "--port", self.port, "--partitions", 16, "--data", "data")
        self.wait_ready(*numbers)
        self.stop(0)
        self.start(release, *numbers)

    def join(self, release: Release, node: int) -> None:
        self.launch_candidate(release, node)
        eventually(f"n{node} asks to join", lambda: self.document(release, "members")["candidates"])
        self.run(release, "join", f"n{node}", "--yes")
        self.wait_ready(node)

    def launch_candidate(self, release: Release, node: int) -> None:
        secret = json.loads((self.data(1) / "cluster.json").read_text())["secret"]
        self.launch(release, node, "--join", f"127.0.0.1:{self.port + 201}", settings=f'secret = "{secret}"')

    def launch(self, release: Release, node: int, *arguments: str, settings: str = "") -> subprocess.Popen[bytes]:
        """Start a node's process, without waiting for it."""
        if release.has_timeout_setting:
            settings += f"\nrequest_timeout_ms = {PATIENT_TIMEOUT_MS}"
        configuration = self.path / f"n{node}.toml"
        configuration.write_text(
            f'name = "n{node}"\ndata = "{self.data(node)}"\npassword = "{PASSWORD}"\n{settings}\n'
            f'client_listen = "{self.address(node)}"\npeer_listen = "127.0.0.1:{self.port + 200 + node}"\n'
        )
        return self._spawn(node, release, "start", "--config", configuration, *arguments)

    def start(self, release: Release, *nodes: int) -> None:
        for node in nodes:
            self.launch(release, node)
        self.wait_ready(*nodes)

    def wait_ready(self, *nodes: int) -> None:
        def ready() -> bool:
            for node, process in self._running.items():
                assert process.poll() is None, f"n{node} has ended:\n{self.log(node)}"
            return all(self._is_ready(node) for node in nodes)

        eventually(f"nodes {nodes} are ready", ready)

    def stop(self, *nodes: int, kill: bool = False) -> None:
        """Without `nodes`, all."""
        ending = [self._running.pop(node) for node in nodes or list(self._running)]
        for process in ending:
            process.kill() if kill else process.terminate()
        for process in ending:
            process.wait(COMMAND_TIMEOUT_S)

    def close(self) -> None:
        self.stop(kill=0 not in self._running)  # `quorate up` has to stop its nodes.

    def attempt(self, release: Release, *arguments: object, node: int = 1, **variables: str):
        """Run a command of `release` against `node`."""
        return subprocess.run(
            [release.bin / "quorate", *map(str, arguments)],
            env={**self.environment, "QUORATE_NODE": self.address(node), **variables},
            cwd=self.path, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False,
        )  # fmt: skip

    def run(self, release: Release, *arguments: object, node: int = 1, **variables: str) -> str:
        """The same, for a command that must succeed; returns its output."""
        done = self.attempt(release, *arguments, node=node, **variables)
        assert done.returncode == 0, f"quorate {arguments} of {release}: {done.stderr}{done.stdout}"
        return done.stdout

    def document(self, release: Release, *arguments: object, node: int = 1):
        done = self.attempt(release, *arguments, "--json", node=node)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def level(self, release: Release) -> int:
        return self.document(release, "status").get("feature_level", 1)

    def redis(self, node: int, user: str | None = None, password: str = PASSWORD) -> redis.Redis:
        """A client that never retries, so that each reply is that of one attempt."""
        once = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
        limits = {"socket_timeout": COMMAND_TIMEOUT_S, "socket_connect_timeout": COMMAND_TIMEOUT_S, "retry": once}
        return redis.Redis("127.0.0.1", self.port + node, username=user, password=password, protocol=2, **limits)

    def _spawn(self, node: int, release: Release, *arguments: object) -> subprocess.Popen[bytes]:
        environment = self.environment | patient_variables(release)
        with (self.path / f"n{node}.log").open("ab") as log:
            command = [release.bin / "quorate", *map(str, arguments)]
            self._running[node] = subprocess.Popen(command, stdout=log, stderr=log, env=environment, cwd=self.path)
        return self._running[node]

    def _is_ready(self, node: int) -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{self.port + 100 + node}/readyz", timeout=5):
                return True
        except OSError:
            return False
