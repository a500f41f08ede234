"""Probes and operators reach a host whose main ports are full, through its admin ports."""

import json
import resource
import socket
import ssl
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPSConnection

import pytest

from quorate.base.limits import ADMIN_CONNECTIONS_MIN
from quorate.net.address import split_address
from quorate.server.addresses import admin_address
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, free_base_port, run_cli
from tests.support.processes.free_ports import ADMIN_PORTS_SHIFT
from tests.support.processes.hosts import PASSWORD, ServiceHost
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration
OPEN_FILES = 256
"""So few open files lower a node's limits to 128 Redis and 32 HTTP connections."""
LOGINS = {
    0: f"AUTH {PASSWORD}\r\nPING\r\n",
    100: f"GET /v1/buckets HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {PASSWORD}\r\n\r\n",
}
"""A request that authenticates, by the offset of its port."""


def admin_of(port: int) -> tuple[str, int]:
    return split_address(admin_address(f"127.0.0.1:{port}"))


def get(host: ServiceHost, path: str, password: str = "") -> int:
    address = admin_of(host.port + 100)
    plain = HTTPConnection(*address, timeout=EVENT_TIMEOUT_S)
    with closing(HTTPSConnection(*address, timeout=EVENT_TIMEOUT_S, context=host.tls) if host.tls else plain) as client:
        client.request("GET", path, headers={"Authorization": f"Bearer {password}"} if password else {})
        return client.getresponse().status


def fill(host: ServiceHost, offset: int, stack: ExitStack) -> None:
    """Log in on new connections, until several in a row are refused."""
    refused = 0
    while refused < 4:
        client = stack.enter_context(socket.create_connection(("127.0.0.1", host.port + offset), EVENT_TIMEOUT_S))
        try:
            if host.tls:
                client = stack.enter_context(host.tls.wrap_socket(client, server_hostname="127.0.0.1"))
            client.sendall(LOGINS[offset].encode())
            is_admitted = client.recv(12).startswith((b"+OK", b"HTTP/1.1 200"))
        except ConnectionError, ssl.SSLError:
            is_admitted = False
        refused = 0 if is_admitted else refused + 1


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_an_admin_port_that_is_taken_at_the_start_opens_once_it_is_free(tmp_path, workers):
    host = ServiceHost(tmp_path, "h1", free_base_port() + ADMIN_PORTS_SHIFT, workers=workers, partitions=16)
    with closing(host):
        with socket.create_server(admin_of(host.port + 100)):
            host.process.start()
            host.wait_ready()

        def is_ready() -> bool:
            with suppress(ConnectionRefusedError):
                return get(host, "/readyz") == 200
            return False

        eventually("the admin port answers", is_ready)


@pytest.mark.parametrize(
    ("workers", "has_tls"),
    [pytest.param(1, False, marks=pytest.mark.extended), pytest.param(2, True, marks=pytest.mark.slow)],
)
def test_probes_and_commands_work_while_clients_hold_every_connection(tmp_path, workers, has_tls):
    resource.setrlimit(resource.RLIMIT_NOFILE, (4_096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    host = ServiceHost(tmp_path, "h1", free_base_port() + ADMIN_PORTS_SHIFT, workers=workers, partitions=16)
    host.process.command[:0] = ["sh", "-c", f'ulimit -n {OPEN_FILES} && exec "$@"', "sh"]
    options = ["--node", f"127.0.0.1:{host.port}"]
    if has_tls:
        authority = Authority(tmp_path / "ca.pem")
        authority.issue(tmp_path / "node.pem", "127.0.0.1")
        host.configure(tls_certificate=str(tmp_path / "node.pem"))
        host.tls = authority.context()
        options += ["--ca", str(authority.path)]
    with closing(host), ExitStack() as stack:
        host.process.start()
        host.wait_ready()
        eventually(
            "the shared port is open", lambda: not run_cli("members", *options, "--password", PASSWORD).returncode
        )
        for offset in LOGINS:
            fill(host, offset, stack)
        assert host.get("/healthz")[0] != 200

        # Connections that never log in cannot lock the others out.
        for _ in range(0 if has_tls else ADMIN_CONNECTIONS_MIN + 1):
            stack.enter_context(socket.create_connection(admin_of(host.port + 100), EVENT_TIMEOUT_S))
        assert [get(host, path) for path in ("/healthz", "/readyz", "/metrics")] == [200, 200, 401]
        assert get(host, "/metrics", PASSWORD) == 200
        assert run_cli("members", *options, "--password", "wrong").returncode == 1
        members = run_cli("members", "--json", *options, "--password", PASSWORD)
        assert len(json.loads(members.stdout)["members"]) == workers
        backup = run_cli("backup", str(tmp_path / "backups"), *options, "--password", PASSWORD)
        assert backup.returncode == 0, backup.stderr.decode()
