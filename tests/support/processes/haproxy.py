"""Runs HAProxy with deploy/haproxy.cfg, changed only as its comments tell an operator to."""

import re
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from quorate.net.address import split_address
from tests.support.processes.free_ports import free_ports
from tests.support.processes.settled import eventually

CONFIG_PATH = Path(__file__).parents[3] / "deploy" / "haproxy.cfg"


class Server(NamedTuple):
    """A host behind the balancer. Its HTTP port must be 100 above its Redis port, as by default."""

    redis_address: str
    check_port: int = 0
    """0 for the port in the file."""


class Balancer(NamedTuple):
    redis_port: int
    http_port: int
    log: Path


def configuration(servers: Sequence[Server], redis_port: int, http_port: int, ca: Path | str | None = None) -> str:
    """Return the file for these hosts, listening on loopback. With `ca`, return its TLS form."""

    def list_servers(lines: re.Match[str]) -> str:
        first = lines[0].splitlines(keepends=True)[0]
        listed = ""
        for number, (address, check_port) in enumerate(servers, 1):
            host, port = split_address(address)
            if "track" in first:
                place = host if port == 7400 else f"{host}:{port - 7400:+}"
            else:
                place = f"{host} port {check_port}" if check_port else host
            listed += re.sub(r"(server \S+) h1", rf"\1 {place}", first).replace("h1", f"h{number}")
        return listed

    text = re.sub(r"( +server h1.*\n)( +server h[23].*\n)+", list_servers, CONFIG_PATH.read_text())
    if ca is not None:
        text = re.sub(r"# With TLS, add `(.*) \S+`\.\n(.*)", rf"\2 \1 {ca}", text)
        assert "With TLS" not in text
    return text.replace("bind :6379", f"bind 127.0.0.1:{redis_port}").replace(":8000", f"127.0.0.1:{http_port}")


@contextmanager
def running_haproxy(servers: Sequence[Server], folder: Path, ca: Path | None = None) -> Iterator[Balancer]:
    balancer = Balancer(*free_ports(2), log=folder / "haproxy.log")
    file = folder / "haproxy.cfg"
    file.write_text(configuration(servers, balancer.redis_port, balancer.http_port, ca))
    with balancer.log.open("w") as log, subprocess.Popen(["haproxy", "-db", "-f", file], stderr=log) as process:
        try:
            eventually("HAProxy listens", lambda: _is_listening(balancer.redis_port) or process.poll() is not None)
            assert process.poll() is None, balancer.log.read_text()
            yield balancer
        finally:
            process.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex(("127.0.0.1", port))
