"""A cluster on loopback whose nodes can each run any release, driven only through commands that all releases have."""

import json
import subprocess
import urllib.request
from pathlib import Path

import redis

from quorate.base.feature_level import LEVEL_0_18
from quorate.interface.reports.documents import ClusterDocument, hints_document
from tests.releases.installed import CURRENT, Release
from tests.support.processes import cluster
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, free_base_port
from tests.support.processes.settled import eventually
from tests.support.protocols.partial_replies import typed

PASSWORD = "the-password-of-the-cluster"
COMMAND_TIMEOUT_S = 120
ENVIRONMENT = {name: value for name, value in cluster.ENVIRONMENT.items() if name != "PYTHONDONTWRITEBYTECODE"}
"""The environment of the nodes. It allows bytecode files, or each process would compile its release again."""


def patient_variables(release: Release) -> dict[str, str]:
    """Return the environment variables that lengthen the request timeout, for a release that has no setting for it."""
    if release.has_timeout_setting:
        return {}
    return {"PYTHONPATH": str(Path(__file__).with_name("patient")), "PATIENT_TIMEOUT_MS": str(PATIENT_TIMEOUT_MS)}


class Deployment:
    """A cluster whose nodes, numbered from 1, can each run any release. Requests outlast a stall of the machine."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.port = free_base_port()
        self.environment = {**ENVIRONMENT, "QUORATE_PASSWORD": PASSWORD}
        self.founder: Release | None = None
        """The release with which `found` created the cluster."""
        self._process_by_node: dict[int, subprocess.Popen[bytes]] = {}
        path.mkdir()

    @property
    def running(self) -> list[int]:
        return list(self._process_by_node)

    @property
    def password(self) -> str | None:
        """For a cluster without a password, remove it from `environment` before the first start."""
        return self.environment.get("QUORATE_PASSWORD")

    def address(self, node: int) -> str:
        return f"127.0.0.1:{self.port + node}"

    def data(self, node: int) -> Path:
        return self.path / "data" / f"n{node}"

    def log(self, node: int) -> str:
        return (self.path / f"n{node}.log").read_text(errors="replace")

    def files(self, node: int) -> dict[Path, bytes]:
        """The content of a node's directory."""
        return {
            path: path.read_bytes() for path in self.data(node).rglob("*") if path.is_file() and path.name != "lock"
        }

    def up(self, release: Release, processes: int, *options: object) -> None:
        """Run `quorate up`, and wait for its nodes. Its own process is tracked under the number 0."""
        self._spawn(0, release, "up", *options, "--port", self.port, "--partitions", 16, "--data", "data")
        self.wait_ready(*range(1, processes + 1))

    def found(self, release: Release, nodes: int, founder: Release | None = None) -> None:
        """Create a cluster with `founder` (None: `release`), and then run each node as a separate process of
        `release`."""
        self.founder = founder or release
        if nodes > 1:
            self.up(founder or release, nodes, "--nodes", nodes)
        else:
            self.launch(founder or release, 1, "--partitions", "16")
            self.wait_ready(1)
        if nodes > 1 or founder not in (None, release):
            self.stop()
            self.start(release, *range(1, nodes + 1))

    def join(self, release: Release, node: int, settings: str = "") -> None:
        self.launch_candidate(release, node, settings)
        eventually(f"n{node} asks to join", lambda: self.ask("KV.MEMBERS")["candidates"])
        self.run(release, "join", f"n{node}", "--yes")
        self.wait_ready(node)

    def launch_candidate(self, release: Release, node: int, settings: str = "") -> subprocess.Popen[bytes]:
        secret = json.loads((self.data(1) / "cluster.json").read_text())["secret"]
        member = f"127.0.0.1:{self.port + 201}"
        return self.launch(release, node, "--join", member, settings=f'secret = "{secret}"\n{settings}')

    def end_of(self, release: Release, node: int) -> int:
        """Launch a node whose start is expected to fail, and return its exit code."""
        code = self.launch(release, node).wait(COMMAND_TIMEOUT_S)
        del self._process_by_node[node]
        return code

    def launch(self, release: Release, node: int, *arguments: object, settings: str = "") -> subprocess.Popen[bytes]:
        """Start a node's process, without waiting for it."""
        if release.has_timeout_setting:
            settings += f"\nrequest_timeout_ms = {PATIENT_TIMEOUT_MS}"
        if self.password:
            settings = f'password = "{self.password}"\n{settings}'
        configuration = self.path / f"n{node}.toml"
        configuration.touch(0o600)
        configuration.write_text(
            f'name = "n{node}"\ndata = "{self.data(node)}"\n{settings}\n'
            f'client_listen = "{self.address(node)}"\npeer_listen = "127.0.0.1:{self.port + 200 + node}"\n'
            f'http_listen = "127.0.0.1:{self.port + 100 + node}"\n'
        )
        return self._spawn(node, release, "start", "--config", configuration, *arguments)

    def start(self, release: Release, *nodes: int) -> None:
        for node in nodes:
            self.launch(release, node)
        self.wait_ready(*nodes)

    def wait_ready(self, *nodes: int) -> None:
        def ready() -> bool:
            for node, process in self._process_by_node.items():
                assert process.poll() is None, f"n{node} has ended:\n{self.log(node)}"
            return all(self.answers(node, "/readyz") for node in nodes)

        eventually(f"nodes {nodes} are ready", ready)

    def stop(self, *nodes: int, kill: bool = False) -> None:
        """Stop these nodes, or all nodes if none are given."""
        ending = [self._process_by_node.pop(node) for node in nodes or list(self._process_by_node)]
        for process in ending:
            process.kill() if kill else process.terminate()
        for process in ending:
            process.wait(COMMAND_TIMEOUT_S)

    def close(self) -> None:
        self.stop(kill=0 not in self._process_by_node)  # Never kill `quorate up`: it must stop its nodes.

    def attempt(self, release: Release, *arguments: object, node: int = 1, **variables: str):
        """Run a command of `release` against `node`."""
        return subprocess.run(
            [release.bin / "quorate", *map(str, arguments)],
            env={**self.environment, "QUORATE_NODE": self.address(node), **variables},
            cwd=self.path, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False,
        )  # fmt: skip

    def run(self, release: Release, *arguments: object, node: int = 1, **variables: str) -> str:
        """Run a command of `release` that must succeed, and return its output."""
        done = self.attempt(release, *arguments, node=node, **variables)
        assert done.returncode == 0, f"quorate {arguments} of {release}: {done.stderr}{done.stdout}"
        return done.stdout

    def document(self, release: Release, *arguments: object, node: int = 1):
        done = self.attempt(release, *arguments, "--json", node=node)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def ask(self, *command: object, node: int = 1):
        """Send `command` to a node, and return its JSON reply. This is far cheaper than running the CLI."""
        with self.redis(node) as db:
            return json.loads(db.execute_command(*command))

    def level(self) -> int:
        return self.ask("KV.STATUS").get("feature_level", 1)

    def restore_copy(self, release: Release, *arguments: object) -> None:
        """Restore into an empty bucket. Until the feature level is raised, this version needs `--replace` for that."""
        is_held_back = release == CURRENT and self.level() < LEVEL_0_18
        self.run(release, "restore", *arguments, *(("--replace", "--yes") if is_held_back else ()))

    def hints(self) -> int:
        return hints_document(typed(ClusterDocument, self.ask("KV.STATUS"))).hints

    def redis(self, node: int, user: str | None = None, password: str | None = None) -> redis.Redis:
        """A client that never retries, so that each reply is that of one attempt."""
        once = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
        limits = {"socket_timeout": COMMAND_TIMEOUT_S, "socket_connect_timeout": COMMAND_TIMEOUT_S, "retry": once}
        password = password or self.password
        return redis.Redis("127.0.0.1", self.port + node, username=user, password=password, protocol=2, **limits)

    def _spawn(self, node: int, release: Release, *arguments: object) -> subprocess.Popen[bytes]:
        environment = self.environment | patient_variables(release)
        with (self.path / f"n{node}.log").open("ab") as log:
            command = [release.bin / "quorate", *map(str, arguments)]
            self._process_by_node[node] = subprocess.Popen(
                command, stdout=log, stderr=log, env=environment, cwd=self.path
            )
        return self._process_by_node[node]

    def answers(self, node: int, path: str) -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{self.port + 100 + node}{path}", timeout=5):
                return True
        except OSError:
            return False
