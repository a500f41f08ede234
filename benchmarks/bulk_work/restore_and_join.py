"""Measure the time of a restore and a join, and their effect on clients, optionally beside another release.

    python -m benchmarks.bulk_work.restore_and_join [--against PYTHON] [--sizes 100:120000,1000:100000]
        [--rate 2000] [--rounds 1]

PYTHON is the interpreter of an older release. That release writes one backup for each size of values,
and the two installations take turns with it: a new cluster of three nodes restores it, and then a fourth node joins.
Meanwhile, clients put and get other keys at a constant rate. Times are those of the whole commands. Megabytes count the
values: once for a restore, and the three quarters that the new node receives for a join. Processor time is that of the
nodes and of the command, and includes the clients' requests unless the rate is 0.
"""

from __future__ import annotations

import argparse
import json
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.shared.local_nodes import cpu_s, free_base_port, say

JOINED_SHARE = 3 / 4
PREPARATION_S = 2
"""The load generator starts, writes its keys and warms up before it measures."""


class Figures(NamedTuple):
    seconds: float
    mb_per_s: float
    cpu_ms_per_mb: float
    p99_ms: float
    failed: int

    def __str__(self) -> str:
        return (
            f"{self.seconds:5.1f} s  {self.mb_per_s:5.1f} MB/s  {self.cpu_ms_per_mb:4.0f} processor ms/MB  "
            f"clients: p99 {self.p99_ms:.1f} ms, {self.failed} failed"
        )


class Cluster:
    """Three nodes of one installation, run only through its command line."""

    def __init__(self, python: str, path: Path, stack: ExitStack) -> None:
        self._quorate = [python, "-m", "quorate.cli.main"]
        self._path = path
        self._stack = stack
        self._port = free_base_port(4)
        self._node = ["--node", f"127.0.0.1:{self._port + 1}", "--json"]
        self._pids: list[int] = []
        stack.callback(shutil.rmtree, path)
        self._start("up", "--data", str(path), "--port", str(self._port), "--json", until="ready")

    def _start(self, *arguments: str, until: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [*self._quorate, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        self._stack.callback(process.wait)
        self._stack.callback(process.terminate)
        assert process.stdout is not None
        for event in map(json.loads, process.stdout):
            if "pid" in event and event["pid"] not in self._pids:
                self._pids.append(event["pid"])
            if event["event"] == until:
                threading.Thread(target=process.stdout.read, daemon=True).start()
                return process
        raise SystemExit(f"`quorate {arguments[0]}` has ended; see the logs in {self._path}")

    def start_candidate(self) -> None:
        process = self._start(
            *("start", "--name", "n4", "--data", str(self._path / "n4"), "--attached"),
            *("--join", f"127.0.0.1:{self._port + 201}", "--cluster", str(self._path / "cluster.json")),
            *("--client-listen", f"127.0.0.1:{self._port + 4}", "--peer-listen", f"127.0.0.1:{self._port + 204}"),
            until="waiting",
        )
        self._pids = list({*self._pids, process.pid})

    def command(self, *arguments: str) -> None:
        done = subprocess.run([*self._quorate, *arguments, *self._node], capture_output=True, check=False)
        if done.returncode:
            raise SystemExit(f"`quorate {arguments[0]}` failed: {done.stderr.decode()}")

    def measure(self, rate: int, megabytes: float, *arguments: str) -> Figures:
        with self._clients(rate) as report:
            began, cpu_before_s = time.monotonic(), self._cpu_s()
            self.command(*arguments)
            seconds, used_s = time.monotonic() - began, self._cpu_s() - cpu_before_s
        failed = sum(report.get("errors", {}).values())
        return Figures(seconds, megabytes / seconds, 1000 * used_s / megabytes, report.get("p99_ms", 0), failed)

    def _cpu_s(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return commands.ru_utime + commands.ru_stime + sum(map(cpu_s, self._pids))

    @contextmanager
    def _clients(self, rate: int) -> Iterator[dict[str, Any]]:
        """A load during the block. Its report is filled in afterwards."""
        report: dict[str, Any] = {}
        if not rate:
            yield report
            return
        options = ["--workload", "mixed", "--rate", str(rate), "--seconds", "3600", "--warm-up", "1"]
        options += ["--keys", "2000", "--value-bytes", "100", "--bucket", "other", *self._node]
        with subprocess.Popen([*self._quorate, "bench", *options], stdout=subprocess.PIPE) as load:
            try:
                time.sleep(PREPARATION_S)
                yield report
            finally:
                load.terminate()
            lines = load.communicate()[0].splitlines()
        if not lines:
            raise SystemExit("the load generator had not begun to measure; use more keys")
        report.update(json.loads(lines[-1]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", metavar="PYTHON")
    parser.add_argument("--sizes", default="100:120000,1000:100000", help="bytes of a value:number of keys, …")
    parser.add_argument("--rate", type=int, default=2_000, help="of the clients' operations; 0: no clients")
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    sides = {"this": sys.executable, **({"other": options.against} if options.against else {})}
    for size in options.sizes.split(","):
        value_bytes, keys = map(int, size.split(":"))
        say(f"{keys} values of {value_bytes} bytes, {options.rate} operations a second")
        with tempfile.TemporaryDirectory(prefix="quorate-bulk-") as name:
            back_up(options.against or sys.executable, Path(name), value_bytes, keys)
            compare(sides, Path(name), value_bytes * keys / 1e6, options.rate, options.rounds)


def back_up(python: str, folder: Path, value_bytes: int, keys: int) -> None:
    with ExitStack() as stack:
        cluster = Cluster(python, folder / "cluster", stack)
        size = ["--keys", str(keys), "--value-bytes", str(value_bytes), "--concurrency", "256"]
        cluster.command("bench", "--workload", "get", "--seconds", "0.1", "--warm-up", "0", *size)
        cluster.command("backup", str(folder / "backups"))


def compare(sides: dict[str, str], folder: Path, megabytes: float, rate: int, rounds: int) -> None:
    seconds: dict[tuple[str, str], list[float]] = {}
    for number in range(rounds):
        for side in reversed(sides) if number % 2 else sides:
            with ExitStack() as stack:
                cluster = Cluster(sides[side], folder / "cluster", stack)
                restore = cluster.measure(rate, megabytes, "restore", str(folder / "backups"), "--bucket", "bench")
                cluster.start_candidate()
                join = cluster.measure(rate, megabytes * JOINED_SHARE, "join", "n4", "--yes")
            for step, figures in (("restore", restore), ("join", join)):
                say(f"  {side:5} {step:7} {figures}")
                seconds.setdefault((side, step), []).append(figures.seconds)
    for step in ("restore", "join") if "other" in sides else ():
        ratio = statistics.median(seconds["other", step]) / statistics.median(seconds["this", step])
        say(f"  {step}: {ratio:.1f} times as fast")


if __name__ == "__main__":
    main()
