"""Drives a load generator: the Go program `crowd/main.go`, or `python_crowd.py`.

A generator takes its settings as a JSON argument. With `clients`, that many each send one request after another.
Otherwise it reads rates from stdin, one a line. It prints a `Tick` ten times a second. When stdin ends, it waits for
its requests, and prints how many increments of each key were acknowledged and attempted.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.availability.peak.servers import PASSWORD, Quorate, Servers
from benchmarks.availability.peak.workloads import WORKLOADS, Counters
from benchmarks.shared.local_nodes import cpu_s

TICKS_PER_S = 10
PROMPT_MS_MAX = 250
HERE = Path(__file__).parent


class Tick(NamedTuple):
    """A tenth of a second. The counts are for this tick alone, and the times are readings of clocks at its end."""

    due: int
    late: int
    """Due requests that were not sent, because the generator was behind its schedule."""
    crowded: int
    """Due requests that were not sent, because all connections were in use."""
    answered: int
    """Requests that succeeded within the timeout of either attempt."""
    failures: dict[str, int]
    """Failed attempts, by cause."""
    prompt: dict[str, int]
    """Requests whose first attempt succeeded promptly, by the number of the tick in which they were due."""
    at_s: float
    servers_cpu_s: float
    generator_cpu_s: float


def build_generator(folder: Path) -> Path:
    program = folder / "crowd"
    try:
        subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=HERE / "crowd", check=True)
    except FileNotFoundError:
        raise SystemExit("Install Go 1.27, which builds the load generator.") from None
    return program


class Run:
    """A running generator."""

    def __init__(self, process: subprocess.Popen[str], servers: Servers) -> None:
        assert process.stdin and process.stdout
        self._pid, self._stdin, self._stdout = process.pid, process.stdin, process.stdout
        self._servers = servers
        self.ticks: list[Tick] = []
        self.largest_mib: dict[int, int] = {}
        """The most memory that each server has had."""

    def set_rate(self, rate: float) -> None:
        print(rate, file=self._stdin, flush=True)

    def wait(self, seconds: float) -> list[Tick]:
        """Return the ticks of the next `seconds`, preceded by the last one before them if there is one."""
        first = max(0, len(self.ticks) - 1)
        for _ in range(round(seconds * TICKS_PER_S)):
            if not (line := self._stdout.readline()):
                raise SystemExit("the load generator has failed")
            clocks = {"at_s": time.monotonic(), "servers_cpu_s": self._servers.cpu_s()}
            self.ticks.append(Tick(**json.loads(line), **clocks, generator_cpu_s=cpu_s(self._pid)))
            for pid, size in self._servers.resident_mib().items():
                self.largest_mib[pid] = max(size, self.largest_mib.get(pid, 0))
        return self.ticks[first:]

    def finish(self, counters: Counters) -> None:
        self._stdin.close()
        *_, last = self._stdout
        counters.add(**json.loads(last))


class Crowd:
    """The impatient clients of one workload. Without a `user`, they do not log in."""

    def __init__(self, generator: Path, servers: Servers, name: str, connections: int, user: str) -> None:
        self.servers = servers
        self.name = name
        workload = WORKLOADS[name]
        self.counters = Counters(workload)
        self._command = [str(generator)]
        if workload.protocol == "python":
            assert isinstance(servers, Quorate)
            self._command = [servers.python, "-P", str(HERE / "python_crowd.py")]
        is_http = workload.protocol in ("http", "dynamodb")
        self._settings = {
            "store": servers.store,
            "workload": name,
            "addresses": servers.http_addresses if is_http else servers.addresses + servers.proxy_addresses,
            "keys": workload.keys,
            "connections": connections,
            "certificate": servers.certificate,
            "user": "" if workload.protocol == "dynamodb" else user,
            "password": PASSWORD,
        }

    @contextmanager
    def run(self, timeout_ms: int, clients: int = 0) -> Iterator[Run]:
        limits = {"timeout_ms": timeout_ms, "prompt_ms": min(timeout_ms, PROMPT_MS_MAX), "clients": clients}
        command = [*self._command, json.dumps(self._settings | limits)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                run = Run(process, self.servers)
                yield run
                run.finish(self.counters)
            finally:
                process.kill()
