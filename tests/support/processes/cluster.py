"""Clusters of real processes for the tests that need them, which are always stopped afterwards.

Each node is started as `quorate up` would start it. Tests wait for its events, and never sleep. If a test fails, the
nodes' logs are shown.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, BinaryIO, Protocol

from quorate._process import environment_without_settings, quorate_command
from quorate.base.errors import StartupError
from quorate.base.members import Member
from quorate.cli.nodes.local_cluster import LocalCluster, plan_cluster
from quorate_testing import processes
from tests.support.processes.forked import Forked, run_forked
from tests.support.processes.free_ports import BLOCKS_MAX, locked_blocks

# A parallel run passes its terminal's width to the workers. Drop it, so that it does not affect commands' output.
os.environ.pop("COLUMNS", None)
# AWS clients would otherwise look for credentials and a region on the network.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

EVENT_TIMEOUT_S = processes.WAIT_S
PATIENT_TIMEOUT_MS = 10_000
_COMMANDS_THAT_ANNOUNCE_LOSSES = ("bucket set", "bucket load", "bucket rollback", "restore", "maxmemory")
QUORATE = quorate_command()
ENVIRONMENT = environment_without_settings()
"""The environment of processes under test, without the developer's settings for other clusters."""


class NodeProcess(processes.NodeProcess):
    """One node of a cluster under test. It is forked if its command allows that."""

    def __init__(self, command: list[str], log_path: Path) -> None:
        super().__init__(command, log_path, ENVIRONMENT)

    def _spawn(self, stdin: int, stdout: int, stderr: int) -> processes.Child:
        if self.command[: len(QUORATE)] == QUORATE:
            return Forked(self.command[len(QUORATE) :], ENVIRONMENT, (stdin, stdout, stderr), daemon=True)
        return super()._spawn(stdin, stdout, stderr)

    def set_cut_off(self, is_cut_off: bool) -> None:
        """Cut or restore the peer connections of a node that runs with `--supervised`."""
        os.write(self._stdin.fileno(), b'{"do": "%b"}\n' % (b"cut" if is_cut_off else b"heal"))

    def memory_bytes(self) -> int:
        """Return the resident set size of the process."""
        if not Path("/proc/self").exists():
            return 1024 * int(subprocess.check_output(["ps", "-o", "rss=", "-p", str(self.pid)]))
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")


class Cluster(processes.ProcessCluster):
    """A cluster of real processes on loopback. Nodes are numbered from 1.

    `patient` lengthens the request timeout, to survive a stalled test machine. Set it unless timeouts are under test.
    `adapt_command` takes a member and its usual start command, and returns the command to run.
    """

    def __init__(
        self,
        plan: LocalCluster,
        patient: bool = False,
        adapt_command: Callable[[Member, list[str]], list[str]] = lambda member, command: command,
    ) -> None:
        self.plan = plan
        self.options: list[str] = []
        """Options of `quorate start` that give an additional node the same time limit as these nodes."""
        if patient:
            config = plan.path.with_suffix(".toml")
            config.write_text(f"request_timeout_ms = {PATIENT_TIMEOUT_MS}\n")
            self.options = ["--config", str(config)]

        def make_process(member: Member) -> NodeProcess:
            command = adapt_command(member, [*plan.start_command(member), *self.options])
            return NodeProcess(command, plan.path / f"{member.name}.log")

        super().__init__(plan.cluster.ring.members, make_process)

    def port(self, number: int = 1) -> int:
        """The client port of node `number`."""
        return int(self.address(number).rpartition(":")[2])

    def wait_ready(self, *numbers: int) -> None:
        """Wait until the nodes just started are ready and connected with each other."""
        for number in numbers:
            self.node(number).wait_for("ready")
        self.wait_connected(*numbers)

    def cli(self, *arguments: str, node: int = 1, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Run a command of the CLI against node `node`, and agree to any loss that it announces."""
        yes = ["--yes"] if " ".join(map(str, arguments[:2])).startswith(_COMMANDS_THAT_ANNOUNCE_LOSSES) else []
        return run_cli(*arguments, *yes, "--node", self.address(node), stdin=stdin)

    def output(self, *arguments: str, node: int = 1, code: int = 0) -> bytes:
        """The stdout of a command of the CLI, which must exit with `code`."""
        done = self.cli(*arguments, node=node)
        assert done.returncode == code, done.stderr.decode()
        return done.stdout

    def document(self, *arguments: str, node: int = 1, code: int = 0) -> Any:
        """The decoded output of a command with `--json`."""
        return json.loads(self.output(*arguments, "--json", node=node, code=code))

    def close(self) -> None:
        super().close()
        if self.plan.path in _port_locks:
            _port_locks.pop(self.plan.path).close()


class MakeCluster(Protocol):
    """The type of the fixture `make_cluster`."""

    def __call__(
        self, nodes: int = 3, engine: str = "rocksdb", password: str | None = None, patient: bool = False
    ) -> Cluster: ...


def run_cli(*arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    """Run a command of the CLI."""
    return run_forked(arguments, ENVIRONMENT, stdin, EVENT_TIMEOUT_S)


_port_locks: dict[Path, BinaryIO] = {}
"""The lock on each cluster's ports, by its directory. It is held until the cluster is closed, or this process ends."""
_base_port_locks: list[BinaryIO] = []


def plan_on_free_ports(path: Path, **options: Any) -> LocalCluster:
    """Return the layout of a new cluster, on free ports that are locked against other test processes.

    Without the lock, another process could take the ports before the nodes bind them, or while they restart.
    """
    for base, lock in locked_blocks():
        try:
            plan = plan_cluster(path, port=base, **options)
        except StartupError as error:
            lock.close()
            if "is in use" not in str(error):
                raise
        else:
            _port_locks[path] = lock
            return plan
    raise AssertionError("no free ports")


def free_base_port() -> int:
    """Return a free base port for `quorate up`. Its ports stay locked until `BLOCKS_MAX` later calls have been made."""
    with tempfile.TemporaryDirectory() as folder:
        plan = plan_on_free_ports(Path(folder) / "x", nodes=3, partitions=16)
    _base_port_locks.append(_port_locks.pop(plan.path))
    if len(_base_port_locks) > BLOCKS_MAX:
        _base_port_locks.pop(0).close()
    return int(plan.cluster.ring.members[0].client_address.rpartition(":")[2]) - 1


def clusters(path: Path) -> Iterator[MakeCluster]:
    """Yield a function that starts clusters under `path`, and close all of them on exit."""
    made: list[Cluster] = []

    def make(nodes: int = 3, engine: str = "rocksdb", password: str | None = None, patient: bool = False) -> Cluster:
        folder = path / f"cluster{len(made)}"
        plan = plan_on_free_ports(folder, nodes=nodes, engine=engine, partitions=64, password=password)
        cluster = Cluster(plan, patient)
        made.append(cluster)
        cluster.start()
        return cluster

    try:
        yield make
    finally:
        for cluster in made:
            cluster.close()
            sys.stderr.write(cluster.logs())
