"""A cluster of real processes that a benchmark can load, kill, pause, slow down and restart."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from quorate.base.errors import QuorateError
from quorate.base.members import Member
from quorate.cli.connections.link import Link
from quorate.cli.nodes.local_cluster import plan_cluster
from quorate.interface.reports.documents import hints_document
from quorate_testing.processes import NodeProcess, ProcessCluster, first_free_base_port

QUORATE_COMMAND = [sys.executable, "-m", "quorate.cli.main"]
FIRST_PORT = int(os.environ.get("BENCHMARK_PORT", "20000"))
"""Where the search for free ports begins."""
WAIT_S = 600.0
"""The time limit for a node to start or exit, with a large store and under load."""


class Nodes(ProcessCluster):
    """The processes of a local cluster, numbered from 1, which listen on loopback. `count` is the number of hosts."""

    def __init__(self, path: Path, count: int, engine: Any, grace_s: int | None = None, **settings: Any) -> None:
        port = free_base_port(count * settings.get("workers", 1))
        self.plan = plan_cluster(path, count, port, engine, grace_s=grace_s, **settings)
        super().__init__(self.plan.cluster.ring.members, self._make_process)

    def _make_process(self, member: Member) -> NodeProcess:
        return NodeProcess(self.plan.start_command(member), self.plan.path / f"{member.name}.log", wait_s=WAIT_S)

    def slow_down(self, number: int, seconds: float, run_ms: float, stop_ms: float) -> None:
        """Slow a node down for `seconds`, by repeatedly pausing it for `stop_ms` and running it for `run_ms`."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.node(number).stop()
            time.sleep(stop_ms / 1000)
            self.node(number).cont()
            time.sleep(run_ms / 1000)

    def pid(self, number: int) -> int:
        return self.node(number).pid

    def status(self, number: int = 1) -> dict[str, Any]:
        with Link(self.address(number)) as link:
            document: dict[str, Any] = link.document("KV.STATUS")
            return document

    def hints(self, number: int = 1) -> int:
        """Count the hints on all nodes that respond."""
        total: int = hints_document(self.status(number))["hints"]
        return total

    def differing(self, bucket: str, keys: list[bytes], number: int = 1) -> int:
        """Count the `keys` whose replicas differ."""
        with Link(self.address(number)) as link:
            documents = [link.document("KV.WHERE", bucket.encode() + b":" + key) for key in keys]
        return sum(
            len({(replica["state"], replica.get("digest")) for replica in document["replicas"]}) != 1
            for document in documents
        )


def free_base_port(nodes: int = 3) -> int:
    """Return a base port whose client, HTTP and peer ports for `nodes` nodes are free now."""
    return first_free_base_port(range(FIRST_PORT, min(FIRST_PORT + 10_000, 65_000), 300), nodes)


@contextmanager
def running_cluster(
    path: Path, count: int = 5, engine: str = "rocksdb", grace_s: int | None = None, **settings: Any
) -> Iterator[Nodes]:
    """Run a cluster, and stop it at the end. `settings` go to `plan_cluster`."""
    nodes = Nodes(path, count, engine, grace_s, **settings)
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.close()


class Load:
    """Runs `quorate bench` in the background, and collects its output."""

    def __init__(self, address: str, *options: str) -> None:
        command = [*QUORATE_COMMAND, "bench", "--json", "--node", address, *options]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=os.environ)

    @property
    def pid(self) -> int:
        return self._process.pid

    def finish(self) -> tuple[dict[str, Any], list[dict[str, Any]]]:
        """Wait until the load generator exits. Return its overall results, and those of each time window."""
        out, err = self._process.communicate()
        if self._process.returncode != 0:
            raise SystemExit(f"the load failed: {err.decode()}")
        lines = [json.loads(line) for line in out.splitlines()]
        return lines[-1], lines[:-1]


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def check_target(what: str, measured: object, wanted: str, met: bool) -> None:
    say(f"{'ok  ' if met else 'MISS'} {what}: {measured} (required: {wanted})")


def say_table(headings: list[str], rows: Iterable[list[str]]) -> None:
    """Print a table as Markdown."""
    first, *others = ("| " + " | ".join(cells) + " |" for cells in (headings, *rows))
    say("\n".join(["", first, "|---" * len(headings) + "|", *others, ""]))


def wait_for_no_hints(nodes: Nodes, timeout_s: float, interval_s: float = 0.1) -> float:
    """Return the seconds until no hints are left, or infinity if that takes longer than `timeout_s`."""
    began = time.monotonic()
    while (waited_s := time.monotonic() - began) < timeout_s:
        with suppress(QuorateError):
            if nodes.hints() == 0:
                return waited_s
        time.sleep(interval_s)
    return float("inf")


def cpu_s(pid: int) -> float:
    """CPU time that a process has used, with all its threads."""
    try:
        after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError:
        raise SystemExit(f"process {pid} has ended under load") from None
    return (int(after_name[11]) + int(after_name[12])) / os.sysconf("SC_CLK_TCK")
