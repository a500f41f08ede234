"""Three nodes with a large store (`large_tables.py`), on a disk whose reads can be delayed."""

import ctypes
import mmap
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from benchmarks.large_data.large_tables import copy_directory, ingest_tables, write_tables
from benchmarks.shared.local_nodes import FIRST_PORT, cpu_s, say
from quorate.adapters.storage.rocksdb_space import size_or_zero
from quorate.base.errors import QuorateError
from quorate.base.limits import MIB
from quorate.cli.connections.link import Link

FOUNDERS = (1, 2, 3)
CACHE_BYTES = 24 * MIB
FREE_FRACTION_MIN = 0.04
"""A run stops when less of the disk is free. Nodes refuse writes at about 3%."""


class Disk(ctypes.Structure):
    """The read delay and counters of the simulated disk (`slow_disk.c`), in memory that all nodes share."""

    _fields_ = [(name, ctypes.c_int64) for name in ("delay_us", "reads", "bytes", "loop_reads")]


class LargeCluster:
    """Runs the nodes in `path` with the installation of Quorate that belongs to `python`.

    With `cache_bytes` 0, they have the default settings. `disk` has no effect unless `delays_reads`.
    """

    def __init__(self, python: str, path: Path, cache_bytes: int = CACHE_BYTES, delays_reads: bool = False) -> None:
        self._quorate_command = [python, "-m", "quorate.cli.main"]
        self.path = path
        self.directories = {number: path / f"n{number}" for number in (*FOUNDERS, 4)}
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self._command_processes: list[subprocess.Popen[bytes]] = []
        self._environment = {**os.environ, "QUORATE_SECRET": "a secret for this benchmark only"}
        if delays_reads:
            source = Path(__file__).with_name("slow_disk.c")
            subprocess.run(["cc", "-shared", "-fPIC", source, "-o", path / "slow_disk.so"], check=True)
            self._environment |= {"LD_PRELOAD": str(path / "slow_disk.so"), "SLOW_DISK": str(path / "disk")}
        (path / "node.toml").write_text(f"cache_bytes_max = {cache_bytes}\n")
        (path / "disk").write_bytes(bytes(Disk()))
        with (path / "disk").open("r+b") as file:
            self.disk = Disk.from_buffer(mmap.mmap(file.fileno(), 0))

    def set_transfer_percent(self, percent: int) -> None:
        with (self.path / "node.toml").open("a") as file:
            file.write(f"transfer_percent = {percent}\n")
        for process in self.nodes.values():
            process.send_signal(signal.SIGHUP)

    def launch(self, number: int) -> None:
        peers = ",".join(node_address(one, 200) for one in FOUNDERS)
        command = [*self._quorate_command, "start", "--config", str(self.path / "node.toml"), "--name", f"n{number}"]
        command += ["--host", f"h{number}", "--data", str(self.directories[number])]
        command += ["--peers", peers] if number in FOUNDERS else ["--join", node_address(1, 200)]
        for kind, offset in ("client", 0), ("http", 100), ("peer", 200):
            command += [f"--{kind}-listen", node_address(number, offset)]
        with (self.path / "log").open("ab") as log:
            self.nodes[number] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._environment
            )

    def await_port(self, number: int) -> None:
        """Return as soon as a launched node listens for its peers."""
        while self.nodes[number].poll() is None:
            with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", FIRST_PORT + 200 + number)):
                return
            time.sleep(0.002)

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.launch(number)
        if not self.wait(self.is_ready, 3_600):
            raise SystemExit("the nodes did not become ready")

    def stop(self, *numbers: int, kill: bool = False) -> None:
        processes = [self.nodes.pop(number) for number in numbers]
        for process in processes:
            (process.kill if kill else process.terminate)()
        for process in processes:
            process.wait()

    def close(self) -> None:
        for command in self._command_processes:
            command.kill()
            command.wait()
        self.stop(*self.nodes, kill=True)

    def command(self, *arguments: str) -> Callable[[], bool]:
        """Start a `quorate` command. Return a function that is true once the command has succeeded."""
        with (self.path / "log").open("ab") as log:
            process = subprocess.Popen(
                [*self._quorate_command, *arguments, "--node", node_address(1)], stdout=log, stderr=log
            )
        self._command_processes.append(process)
        return lambda: process.poll() == 0

    def wait(self, is_done: Callable[[], object], limit_s: float) -> bool:
        """Wait until `is_done()` is true. Return False if that takes longer than `limit_s`."""
        ends = time.monotonic() + limit_s
        while time.monotonic() < ends:
            if any(process.poll() for process in [*self.nodes.values(), *self._command_processes]):
                raise SystemExit(f"a process has failed:\n{(self.path / 'log').read_text()[-2_000:]}")
            if self.free_fraction() < FREE_FRACTION_MIN:
                raise SystemExit(f"stopped, because less than {FREE_FRACTION_MIN:.0%} of the disk is free")
            with suppress(QuorateError):
                if is_done():
                    return True
            time.sleep(0.25)
        return False

    def free_fraction(self) -> float:
        usage = shutil.disk_usage(self.path)
        return usage.free / usage.total

    def table_bytes(self) -> int:
        """The size of all nodes' table files, as if they shared none."""
        return sum(map(size_or_zero, self.path.glob("n?/store/rocksdb/*.sst")))

    def document(self, command: str) -> Any:
        """Run `command` on the first node, and return its JSON reply."""
        with Link(node_address(1)) as link:
            return link.document(command)

    def member_reports(self) -> list[dict[str, Any]]:
        return [member["report"] for member in self.document("KV.STATUS")["members"]]

    def is_ready(self) -> bool:
        """True if all nodes serve, have all their data, and have their hash trees."""
        return all(
            "trees" in one
            and one["trees"]["ready"] == one["trees"]["partitions"]
            and not (one["not_ready_because"] or one["partitions_being_filled"])
            for one in self.member_reports()
        )

    def has_opened_tables(self) -> bool:
        """True once the nodes have opened nearly all their table files, which they do in the background."""
        return all(
            len(list(Path(f"/proc/{process.pid}/fd").iterdir())) >= len(list(self.directories[number].rglob("*.sst")))
            for number, process in self.nodes.items()
        )

    def sum_counter(self, event: str) -> int:
        return sum(one.get("counters", {}).get(event, 0) for one in self.member_reports())

    def cpu_s(self) -> float:
        return sum(cpu_s(process.pid) for process in self.nodes.values())

    def peak_mib(self) -> int:
        """The most memory that any node has used."""
        states = [Path(f"/proc/{process.pid}/status").read_text() for process in self.nodes.values()]
        return max(int(state.split("VmHWM:")[1].split()[0]) for state in states) // 1024


def node_address(number: int, offset: int = 0) -> str:
    return f"127.0.0.1:{FIRST_PORT + offset + number}"


@contextmanager
def large_cluster(
    python: str, folder: Path, keys: int, value_bytes: int, cache_bytes: int = CACHE_BYTES, delays_reads: bool = False
) -> Iterator[LargeCluster]:
    """Run a copy of the cluster that is kept in `folder`. The first run builds it."""
    version = subprocess.check_output([python, "-c", "import quorate; print(quorate.__version__)"], text=True).strip()
    kept = folder / f"{keys}-keys-of-{value_bytes}" / f"{version}-port-{FIRST_PORT}"
    if not kept.exists():
        say(f"building {kept}")
        _build_kept_cluster(python, kept, keys, value_bytes)
    with tempfile.TemporaryDirectory(dir=folder) as path:
        copy_directory(kept, Path(path))
        with closing(LargeCluster(python, Path(path), cache_bytes, delays_reads)) as cluster:
            cluster.start(*FOUNDERS)
            cluster.wait(cluster.has_opened_tables, 120)
            yield cluster


def _build_kept_cluster(python: str, kept: Path, keys: int, value_bytes: int) -> None:
    tables = kept.with_name("tables")
    kept.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=kept.parent) as path, closing(LargeCluster(python, Path(path))) as cluster:
        cluster.start(*FOUNDERS)
        partitions = cluster.member_reports()[0]["trees"]["partitions"]
        cluster.stop(*FOUNDERS)
        if not tables.exists():
            write_tables(Path(path, "tables"), keys, value_bytes, partitions)
            Path(path, "tables").rename(tables)
        for number in FOUNDERS:
            ingest_tables(cluster.directories[number], tables, partitions)
        cluster.start(*FOUNDERS)
        cluster.stop(*FOUNDERS)
        Path(path).rename(kept)
