"""Starts the servers that get a peak, and measures their processor time and memory from outside."""

import json
import os
import secrets
import signal
import subprocess
import time
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

import redis

from benchmarks.availability.peak.cores import Cores
from benchmarks.large_data.soak_probes import resident_bytes
from benchmarks.other_stores import stores
from benchmarks.shared.local_nodes import free_base_port
from quorate.client.connections.tls import client_context
from quorate.net.address import split_address
from quorate_testing.processes import NodeProcess

HOSTS = 3
WAIT_S = 120.0
AUTO_REPLACE_DELAY = "5s"
PASSWORD = "only-for-this-benchmark"
CERTIFICATE_COMMAND = """openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1
    -subj /CN=benchmark -addext subjectAltName=IP:127.0.0.1"""


class Layout(NamedTuple):
    """The shape of a Quorate cluster."""

    bucket: str
    """The `conflicts` of the default bucket, or `as-redis`."""
    workers: int
    tls: bool
    has_spare: bool


class Servers:
    """The running processes of one store."""

    def __init__(self, store: str, title: str, addresses: list[str], pids: list[int]) -> None:
        self.store = store
        self.title = title
        self.addresses = addresses
        self.http_addresses = addresses
        self.proxy_addresses: list[str] = []
        """Further addresses for Redis clients."""
        self.certificate: str | None = None
        self._pids = pids
        self._cpu_s: dict[int, float] = {}

    def pids(self) -> list[int]:
        return self._pids

    def cpu_s(self) -> float:
        """Return the processor time that the servers have used, including those that were killed."""
        for pid in self.pids():
            with suppress(OSError):
                self._cpu_s[pid] = time.clock_gettime(~pid << 3 | 2)  # This is Linux's clock_getcpuclockid(pid).
        return sum(self._cpu_s.values())

    def resident_mib(self) -> dict[int, int]:
        sizes = {}
        for pid in self.pids():
            with suppress(OSError, StopIteration):
                sizes[pid] = resident_bytes(pid) >> 20
        return sizes

    def connect(self, host: int = 0, user: str | None = None) -> redis.Redis:
        """Return a Redis client that never retries, and waits for as long as the benchmark can."""
        address, port = split_address(self.addresses[host])
        settings: dict[str, Any] = {"socket_timeout": WAIT_S, "socket_connect_timeout": WAIT_S, "retry": None}
        if self.certificate:
            settings |= {"ssl": True, "ssl_ca_certs": self.certificate}
        return redis.Redis(address, port, username=user, password=user and PASSWORD, protocol=2, **settings)

    def post(self, path: str, document: object, headers: dict[str, str] | None = None) -> Any:
        url = f"{'https' if self.certificate else 'http'}://{self.http_addresses[0]}{path}"
        context = client_context(self.certificate) if self.certificate else None
        request = urllib.request.Request(url, json.dumps(document).encode(), headers or {})
        with urllib.request.urlopen(request, timeout=WAIT_S, context=context) as response:
            return json.load(response)


class Quorate(Servers):
    """Three hosts of the installation that belongs to `python`. Clients use the shared ports of hosts with workers."""

    def __init__(self, python: str, layout: Layout, folder: Path, stack: ExitStack, cores: Cores) -> None:
        self.python = python
        self._cores = cores
        base = free_base_port((HOSTS + 1) * (layout.workers + 1))
        shared_ports = [base + 1 + host * (layout.workers + 1) for host in range(HOSTS)]
        ports = [port + (layout.workers == 1) for port in shared_ports]
        super().__init__("quorate", "Quorate", [f"127.0.0.1:{port}" for port in ports], [])
        self.http_addresses = [f"127.0.0.1:{port + 100}" for port in ports]
        peers = ",".join(f"127.0.0.1:{port + 201}" for port in shared_ports)
        founder = [f"--peers={peers}", "--as-redis" if layout.bucket == "as-redis" else f"--conflicts={layout.bucket}"]
        roles = dict.fromkeys(shared_ports, founder)
        if layout.has_spare:
            roles[shared_ports[-1] + layout.workers + 1] = [f"--join={peers}", "--spare"]
        common = []
        if layout.tls:
            self.certificate, key = str(folder / "node.pem"), str(folder / "node.key")
            command = [*CERTIFICATE_COMMAND.split(), "-out", self.certificate, "-keyout", key]
            subprocess.run(command, capture_output=True, check=True)
            common += [f"--tls-certificate={self.certificate}", f"--tls-key={key}"]
        environment = {**os.environ, "QUORATE_SECRET": secrets.token_hex(32)}
        self._hosts = []
        for number, (port, role) in enumerate(roles.items(), 1):
            name = f"h{number}"
            options = [f"--name={name}", f"--host={name}", f"--data={folder / name}", *listeners(port, layout.workers)]
            command = [python, "-m", "quorate.cli.main", "start", *options, *role, *common]
            self._hosts.append(NodeProcess(command, folder / f"{name}.log", environment, WAIT_S))
        for host in range(len(self._hosts)):
            stack.callback(self.kill, host)
            self.start(host)
        for host in range(HOSTS):
            self._hosts[host].wait_ready()
        self.title = f"Quorate {self.wait_until_healthy()['members'][0]['report']['version']}"
        self.command("bucket", "set", "strict", "conflicts=none")
        if layout.has_spare:
            self._hosts[HOSTS].wait_for("waiting")
            self.command("auto-replace", AUTO_REPLACE_DELAY)

    def start(self, host: int) -> None:
        self._hosts[host].start()
        self._cores.confine([self._hosts[host].pid])

    def is_ready(self, host: int) -> bool:
        return "ready" in self._hosts[host].latest

    def kill(self, host: int) -> None:
        pids = self._pids_of(host)
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._hosts[host].close()
        ends_s = time.monotonic() + WAIT_S
        while any(map(has_threads, pids)) and time.monotonic() < ends_s:
            time.sleep(0.01)

    def pids(self) -> list[int]:
        return [pid for host in range(len(self._hosts)) for pid in self._pids_of(host)]

    def _pids_of(self, host: int) -> list[int]:
        process = self._hosts[host]
        if not process.running:
            return []
        return [process.pid, *map(int, Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split())]

    def command(self, *words: str) -> None:
        """Run a `quorate` command, and exit if it fails."""
        command = [self.python, "-m", "quorate.cli.main", *words, f"--node={self.addresses[0]}"]
        command += [f"--ca={self.certificate}"] if self.certificate else []
        environment = {**os.environ, "QUORATE_NEW_PASSWORD": PASSWORD}
        done = subprocess.run(command, capture_output=True, check=False, env=environment)
        if done.returncode:
            raise SystemExit(f"`quorate {words[0]}` failed: {(done.stderr or done.stdout).decode()}")

    def wait_until_healthy(self) -> dict[str, Any]:
        """Return the cluster's status once every member reports that it is up and connected."""
        ends_s = time.monotonic() + WAIT_S
        while time.monotonic() < ends_s:
            with suppress(redis.RedisError), self.connect() as client:
                status: dict[str, Any] = json.loads(client.execute_command("KV.STATUS"))
                reports = [member.get("report") for member in status["members"]]
                if all(
                    one and one["state"] == "up" and len(one["connected_to"]) == len(reports) - 1 for one in reports
                ):
                    return status
            time.sleep(0.2)
        logs = "\n".join(host.log_tail() for host in self._hosts)
        raise SystemExit(f"Not all members were up within {WAIT_S:.0f} s. The ends of the logs:\n{logs}")


def listeners(shared_port: int, workers: int) -> list[str]:
    """Return the options for a host whose first worker listens on the port after `shared_port`."""
    offsets = {"client": 1, "http": 101, "peer": 201} | (
        {"shared-client": 0, "shared-http": 100} if workers > 1 else {}
    )
    options = [f"--{name}-listen=127.0.0.1:{shared_port + offset}" for name, offset in offsets.items()]
    return [*options, f"--workers={workers}" if workers > 1 else "--attached"]


def has_threads(pid: int) -> bool:
    """Return whether a killed process may still hold its ports and files."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    return "State:\tZ" not in status or "Threads:\t1\n" not in status


def start_redis(program: Path, folder: Path, stack: ExitStack, cores: Cores) -> Servers:
    """Start one server, because Redis Cluster refuses an MGET of arbitrary keys. It syncs its log once a second."""
    port = free_base_port(1) + 1
    options = f"--port {port} --bind 127.0.0.1 --appendonly yes --maxclients 19000"
    process = stores.start_process([program, *options.split(), "--save", ""], folder, stack)
    cores.confine([process.pid])
    servers = Servers("redis", "Redis", [f"127.0.0.1:{port}"], [process.pid])
    stores.wait_until(lambda: stores.accepts_connections(servers.addresses[0]), [process], folder.parent)
    with servers.connect() as client:
        servers.title = f"Redis {client.info('server')['redis_version']}"
    return servers


def start_etcd(program: Path, folder: Path, stack: ExitStack, cores: Cores) -> Servers:
    cluster = stores.start_etcd(folder, stack, HOSTS, program)
    cores.confine(cluster.pids)
    servers = Servers("etcd", "etcd", cluster.addresses, cluster.pids)
    servers.title = f"etcd {servers.post('/v3/maintenance/status', {})['version']}"
    return servers
