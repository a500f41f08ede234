"""Three hosts with eight workers each found a cluster, are backed up, and restart in turn without losing a write.

With `-s`, the test prints how long each step took. Each host has an address of its own on the loopback network.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from quorate_testing.processes import NodeProcess
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, QUORATE, free_base_port, run_cli
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.slow]

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
WORKERS = 8
START_LIMIT_S = 180
WRITE_INTERVAL_S = 0.05
BUCKETS = ("together", "spread")


class Host:
    """`quorate start --workers` at `address`. Its first worker has the client port `port`."""

    def __init__(self, path: Path, address: str, port: int) -> None:
        self.address = address
        self.port = port
        self.takes_clients = True
        command = [*QUORATE, "start", "--as-redis", f"--workers={WORKERS}", f"--data={path}", f"--name={path.name}"]
        command += [f"--host={path.name}", "--peers", ",".join(f"{host}:{port + 200}" for host in HOSTS)]
        for kind, offset in (("client", 0), ("http", 100), ("peer", 200)):
            command.append(f"--{kind}-listen={address}:{port + offset}")
        environment = {**ENVIRONMENT, "QUORATE_SECRET": "a secret that all nodes share"}
        self.process = NodeProcess(command, path.with_suffix(".log"), environment, START_LIMIT_S)

    def wait_ready(self) -> None:
        self.process.wait_ready()
        eventually("all workers are ready", lambda: all(map(self._is_ready, range(WORKERS))))

    def connect(self, worker: int) -> redis.Redis:
        return redis.Redis(
            self.address, self.port + worker, socket_timeout=EVENT_TIMEOUT_S, retry=Retry(NoBackoff(), 0)
        )

    def _is_ready(self, worker: int) -> bool:
        with closing(HTTPConnection(self.address, self.port + 100 + worker, timeout=EVENT_TIMEOUT_S)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200


class Writer:
    """Writes new keys through all workers in turn, except those of a host that is restarting."""

    def __init__(self, hosts: list[Host]) -> None:
        self._hosts = hosts
        self.acknowledged: list[bytes] = []
        self.errors: Counter[str] = Counter()
        self.stopping = threading.Event()

    def run(self) -> None:
        for number in count():
            if self.stopping.wait(WRITE_INTERVAL_S):
                return
            host = self._hosts[number % len(HOSTS)]
            if host.takes_clients:
                for bucket in BUCKETS:
                    self._write(host, number % WORKERS, f"{bucket}:{number}".encode())

    def wait_for_more(self) -> None:
        wanted = len(self.acknowledged) + len(BUCKETS) * len(HOSTS) * WORKERS
        eventually("further writes are acknowledged", lambda: len(self.acknowledged) >= wanted)

    def _write(self, host: Host, worker: int, key: bytes) -> None:
        try:
            with host.connect(worker) as client:
                client.set(key, key)
            self.acknowledged.append(key)
        except redis.RedisError as error:
            self.errors[str(error)] += 1


@contextmanager
def timed(step: str) -> Iterator[None]:
    began_s = time.monotonic()
    yield
    print(f"{step}: {time.monotonic() - began_s:.0f} s")


def succeed(*words: str) -> None:
    done = run_cli(*words)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[list[Host]]:
    port = free_base_port() + 1
    made = [Host(tmp_path / f"h{number}", address, port) for number, address in enumerate(HOSTS, 1)]
    with ExitStack() as stack:
        with timed("founding"):
            for host in made:
                stack.callback(host.process.close)
                host.process.start()
            for host in made:
                host.wait_ready()
        yield made


@pytest.mark.timeout(900)
def test_24_workers_keep_every_write_through_a_backup_and_a_rolling_restart(hosts: list[Host], tmp_path: Path) -> None:
    node = f"--node={hosts[0].address}:{hosts[0].port}"
    succeed("bucket", "set", "spread", "conflicts=lww", "placement=spread", node)
    writer = Writer(hosts)
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(pool.submit(writer.run).result)
        stack.callback(writer.stopping.set)
        writer.wait_for_more()
        with timed("backup"):
            succeed("backup", str(tmp_path / "backups"), node)
        for host in hosts:
            with timed(f"restart of {host.address}"):
                host.takes_clients = False
                assert host.process.terminate() == 0
                writer.wait_for_more()
                host.process.start()
                host.wait_ready()
                host.takes_clients = True
        writer.wait_for_more()
    print(f"{len(writer.acknowledged)} writes were acknowledged; errors: {dict(writer.errors)}")
    with hosts[-1].connect(WORKERS - 1) as client:
        assert [key for key in writer.acknowledged if client.get(key) != key] == []
    assert writer.errors.total() < len(writer.acknowledged) / 20
    succeed("backup", "verify", str(tmp_path / "backups"))
