"""Runs a cluster with any installed release, through its command line, so that each release writes its own formats."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.shared.local_nodes import WAIT_S, free_base_port
from quorate_testing.processes import NodeProcess, wait_until_gone


class InstalledCluster:
    """Runs `quorate up` with the installation that belongs to `python`, until `stack` closes."""

    def __init__(self, python: str, path: Path, stack: ExitStack, nodes: int, *options: str) -> None:
        self.program = [python, "-m", "quorate.cli.main"]
        """The command line that runs this installation of `quorate`."""
        self._path = path
        self._stack = stack
        self._base_port = free_base_port(nodes + 1)
        self._pids: dict[str, int] = {}
        self.addresses = [f"127.0.0.1:{self._base_port + number}" for number in range(1, nodes + 1)]
        self._start("up", f"--data={path}", f"--port={self._base_port}", f"--nodes={nodes}", "--json", *options)
        self.command("bucket", "set", "--defaults", "durability=fsync")  # Earlier releases have another default.

    @property
    def pids(self) -> list[int]:
        return list(self._pids.values())

    def command(self, *arguments: str) -> None:
        """Run a `quorate` command against the first node, and exit if it fails."""
        command = [*self.program, *arguments, "--node", self.addresses[0], "--json"]
        done = subprocess.run(command, capture_output=True, check=False)
        if done.returncode:
            raise SystemExit(f"`quorate {arguments[0]}` failed: {done.stderr.decode()}")

    def start_candidate(self) -> str:
        """Start one more node, which waits to join. Return its name."""
        number = len(self.addresses) + 1
        listen = [
            f"--client-listen=127.0.0.1:{self._base_port + number}",
            f"--peer-listen={self._peer_address(number)}",
        ]
        self.start_node(f"n{number}", "--join", self._peer_address(1), *listen, until="waiting")
        return f"n{number}"

    def start_node(self, name: str, *options: str, until: str = "ready") -> None:
        files = ["--data", str(self._path / name), "--cluster", str(self._path / "cluster.json")]
        self._pids[name] = self._start("start", "--name", name, "--attached", *files, *options, until=until)

    def destroy_node(self, name: str) -> None:
        """Kill a node that `quorate up` has started, and delete its data."""
        pid = self._pids.pop(name)
        os.kill(pid, signal.SIGKILL)
        wait_until_gone(pid)
        shutil.rmtree(self._path / name)

    def _peer_address(self, number: int) -> str:
        return f"127.0.0.1:{self._base_port + 200 + number}"

    def _start(self, *arguments: str, until: str = "ready") -> int:
        """Start a process, wait until it reports the event `until`, and return its id."""
        process = NodeProcess([*self.program, *arguments], self._path.with_suffix(".log"), wait_s=WAIT_S)
        process.start()
        self._stack.callback(lambda: process.terminate() if process.running else process.close())
        process.wait_for(until)
        self._pids.update(process.pids)
        return process.pid


@contextmanager
def installed_cluster(python: str, nodes: int = 3, *options: str) -> Iterator[InstalledCluster]:
    """Run a new cluster in a temporary folder. `options` go to `quorate up`."""
    with tempfile.TemporaryDirectory(prefix="quorate-benchmark-") as folder, ExitStack() as stack:
        yield InstalledCluster(python, Path(folder) / "cluster", stack, nodes, *options)
