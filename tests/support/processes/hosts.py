"""Hosts with workers on loopback, each run from a configuration file as a service would be."""

import json
import os
import signal
import ssl
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, NodeProcess, free_base_port, run_cli
from tests.support.processes.settled import eventually

PASSWORD = "hosts-password"


class ServiceHost:
    """Shares the ports `port` and `port` + 100. Its workers have the following ones, and those after `port` + 200."""

    def __init__(self, folder: Path, name: str, port: int, **settings: Any) -> None:
        self.name = name
        self.port = port
        self.data = folder / name
        self.file = folder / f"{name}.toml"
        self.tls: ssl.SSLContext | None = None
        self._settings = {"name": name, "host": name, "secret": "ab" * 16, "password": PASSWORD}
        offsets = {"shared_client": 0, "client": 1, "shared_http": 100, "http": 101, "peer": 201}
        self.configure(**{f"{kind}_listen": f"127.0.0.1:{port + at}" for kind, at in offsets.items()} | settings)
        command = [
            str(Path(sys.executable).with_name("quorate")),
            "start",
            "--data",
            str(self.data),
            "--config",
            str(self.file),
        ]
        self.process = NodeProcess(command, folder / f"{name}.log")

    def configure(self, **settings: Any) -> None:
        self._settings |= settings
        self.file.touch(0o600)
        self.file.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in self._settings.items()))

    def set_workers(self, workers: int) -> None:
        self.configure(workers=workers)
        self.process.send_signal(signal.SIGHUP)

    def signal_worker(self, index: int, number: int) -> None:
        os.kill(self.process.pids[f"{self.name}.{index}"], number)

    def redis(self, worker: int = 0, password: str = PASSWORD, **options: Any) -> Redis:
        """A client of one worker, or of the shared port. It does not retry."""
        return Redis(
            "127.0.0.1",
            self.port + worker,
            password=password,
            socket_timeout=30,
            retry=Retry(NoBackoff(), 0),
            **options,
        )

    def get(self, path: str, worker: int = 0, password: str = PASSWORD) -> tuple[int, str]:
        """The status and body of a response, or 0 and the error."""
        address = ("127.0.0.1", self.port + 100 + worker)
        plain = HTTPConnection(*address, timeout=30)
        with closing(HTTPSConnection(*address, timeout=30, context=self.tls) if self.tls else plain) as connection:
            try:
                connection.request("GET", path, headers={"Authorization": f"Bearer {password}"})
                response = connection.getresponse()
                return response.status, response.read().decode()
            except OSError as error:
                return 0, str(error)

    def metric(self, name: str, **labels: str) -> dict[str, float]:
        """Each worker's value in one scrape of the shared port."""
        status, text = self.get("/metrics")
        assert status == 200, text
        samples = [one for family in text_string_to_metric_families(text) for one in family.samples if one.name == name]
        return {one.labels["worker"]: one.value for one in samples if labels.items() <= one.labels.items()}

    def wait_ready(self, workers: int = 0) -> None:
        eventually(f"{self.name} is ready", lambda: self.get("/readyz")[0] == 200 or not self.process.running)
        assert self.process.running, self.process.log()
        if workers:
            eventually("all workers are", lambda: list(self.metric("quorate_ready").values()) == [1] * workers)

    def cli(self, *arguments: str) -> str:
        done = run_cli(*arguments, "--node", f"127.0.0.1:{self.port}", "--password", PASSWORD)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode()

    def names(self, kind: str) -> list[str]:
        """The names of the cluster's `members` or `candidates`."""
        return sorted(node["name"] for node in json.loads(self.cli("members", "--json"))[kind])

    def close(self) -> None:
        try:
            if self.process.running:
                self.process.terminate()
        finally:
            self.process.close()
        assert "Traceback" not in self.process.log(), self.process.log()


@contextmanager
def running_hosts(
    folder: Path, shape: Sequence[int], program: Path | None = None, **settings: Any
) -> Iterator[list[ServiceHost]]:
    """Run a cluster of the hosts h1, h2, … with these numbers of workers. `program` is another release's."""
    ports = [free_base_port() for _ in shape]
    peers = [f"127.0.0.1:{port + 201}" for port in ports]
    settings = {"peers": peers, "partitions": 64, "request_timeout_ms": PATIENT_TIMEOUT_MS, **settings}
    with ExitStack() as stack:
        hosts = [
            stack.enter_context(closing(ServiceHost(folder, f"h{number}", port, workers=workers, **settings)))
            for number, (port, workers) in enumerate(zip(ports, shape, strict=True), 1)
        ]
        for host in hosts:
            host.process.command[0] = str(program or host.process.command[0])
            host.process.start()
        for host in hosts:
            host.wait_ready()
        yield hosts
