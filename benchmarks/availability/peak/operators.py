"""Checks that probes and operators reach the hosts during a peak, and that HAProxy keeps all of them."""

import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import NamedTuple

from tests.support.processes.haproxy import Server, configuration

from benchmarks.availability.peak.servers import Quorate
from benchmarks.other_stores import stores
from benchmarks.shared.local_nodes import free_base_port
from quorate.client.connections.tls import client_context
from quorate.net.address import split_address
from quorate.server.addresses import admin_address

PROBES, PROBE_INTERVAL_S, PROBE_S_MAX = 100, 0.1, 1.0
STATUS_RUNS, STATUS_S_MAX = 3, 2.0


class Visit(NamedTuple):
    """What the operators have seen during one peak."""

    summary: str
    misses: list[str]


class Operators:
    """Runs HAProxy with `deploy/haproxy.cfg` until `stack` closes. It becomes one more address for Redis clients."""

    def __init__(self, servers: Quorate, folder: Path, stack: ExitStack) -> None:
        if not shutil.which("haproxy"):
            raise SystemExit("Install HAProxy, which --operators needs.")
        self._servers = servers
        self._backups = folder / "backups"
        self._probed = [split_address(admin_address(address)) for address in servers.http_addresses]
        self._tls = client_context(servers.certificate) if servers.certificate else None
        self._log = folder / "haproxy.log"
        port = free_base_port(1) + 1
        address = f"127.0.0.1:{port}"
        hosts = [Server(main, probed[1]) for main, probed in zip(servers.addresses, self._probed, strict=True)]
        (folder / "haproxy.cfg").write_text(configuration(hosts, port, port + 100, servers.certificate or None))
        with self._log.open("wb") as log:
            process = subprocess.Popen(["haproxy", "-db", "-f", folder / "haproxy.cfg"], stdout=log, stderr=log)
        stack.enter_context(process)
        stack.callback(process.kill)
        stores.wait_until(lambda: stores.accepts_connections(address), [process], folder)
        servers.proxy_addresses.append(address)

    def visit(self) -> Visit:
        """Probe the hosts for ten seconds. Meanwhile, run `quorate status` several times, and then a backup."""
        with ThreadPoolExecutor(2) as pool:
            probes = pool.submit(self._probe_hosts)
            statuses = [self._run("status") for _ in range(STATUS_RUNS)]
            backup_s, backup_error = self._run("backup", str(self._backups))
        prompt = [seconds for seconds in probes.result() if seconds <= PROBE_S_MAX]
        status_s = max(seconds for seconds, _ in statuses)
        removals = sum("Server ready/" in line and " is DOWN" in line for line in self._log.read_text().splitlines())
        misses = [error for _, error in statuses if error] + [backup_error] * bool(backup_error)
        if len(prompt) < PROBES:
            misses.append(f"{PROBES - len(prompt)} of {PROBES} probes did not pass within {PROBE_S_MAX:g} s")
        if status_s > STATUS_S_MAX:
            misses.append(f"`status` took {status_s:.1f} s (aim: at most {STATUS_S_MAX:g})")
        if removals:
            misses.append(f"HAProxy has removed a host {removals} times so far")
        summary = (
            f"{len(prompt)} of {PROBES} probes passed, in at most {max(prompt, default=0):.2f} s; `status` took at "
            f"most {status_s:.1f} s, and a backup {backup_s:.1f} s; HAProxy has removed {removals} hosts"
        )
        return Visit(summary, misses)

    def _run(self, *words: str) -> tuple[float, str]:
        """Return how long a command took, and its error, if any."""
        began_s, error = time.monotonic(), ""
        try:
            self._servers.command(*words)
        except SystemExit as failure:
            error = str(failure)
        return time.monotonic() - began_s, error

    def _probe_hosts(self) -> list[float]:
        with ThreadPoolExecutor(round(PROBE_S_MAX / PROBE_INTERVAL_S) + 1) as pool:
            probes = []
            for number in range(PROBES):
                probes.append(pool.submit(self._probe, number))
                time.sleep(PROBE_INTERVAL_S)
        return [probe.result() for probe in probes]

    def _probe(self, number: int) -> float:
        """Return how long a health check on a new connection took, or infinity if it has failed."""
        address, began_s = self._probed[number % len(self._probed)], time.monotonic()
        plain = HTTPConnection(*address, timeout=PROBE_S_MAX)
        secure = HTTPSConnection(*address, timeout=PROBE_S_MAX, context=self._tls) if self._tls else None
        with closing(secure or plain) as connection:
            try:
                connection.request("GET", "/readyz" if number % 2 else "/healthz")
                has_passed = connection.getresponse().status == HTTPStatus.OK
            except OSError, HTTPException:
                has_passed = False
        return time.monotonic() - began_s if has_passed else float("inf")
