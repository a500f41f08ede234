"""TLS on the ports for clients, with real nodes: our clients and others, and certificates that change under load."""

import asyncio
import http.client
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.cluster import RedisCluster

import quorate
import quorate.aio
from quorate.base.errors import CallerError
from tests.integration.configured_node import ConfiguredNode
from tests.integration.containerfile import health_check
from tests.integration.other_clients import output_of, provide_ioredis
from tests.support.processes.background_load import RepeatedCalls
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, Cluster, plan_on_free_ports, run_cli
from tests.support.processes.settled import eventually
from tests.support.project.documents import issue_certificates

pytestmark = pytest.mark.integration

HOST = "127.0.0.1"
PATIENCE_MS = 20_000
"""The client timeout in tests that are not about time."""


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls") / "ca.pem")


def certificate_path(authority: Authority) -> Path:
    """Return the file of the certificate that the nodes of `cluster` share."""
    return authority.path.with_name("node.pem")


def seeds_of(cluster: Cluster) -> str:
    return f"quorates://{cluster.address(1)}"


@pytest.fixture(scope="module")
def cluster(authority: Authority) -> Iterator[Cluster]:
    """Three nodes with one certificate."""
    certificate = certificate_path(authority)
    authority.issue(certificate, HOST)
    plan = plan_on_free_ports(certificate.with_name("data"), nodes=3, partitions=64, engine="memory")
    options = ["--tls-certificate", str(certificate)]
    made = Cluster(plan, patient=True, adapt_command=lambda member, command: [*command, *options])
    try:
        made.start()
        yield made
    finally:
        made.close()
        print(made.logs())


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ConfiguredNode]:
    """One node with a configuration file, which is not started."""
    made = ConfiguredNode(tmp_path)
    yield made
    made.process.close()


def serial_at(address: str, context: ssl.SSLContext) -> int:
    """The serial number of the certificate that a new connection gets to see."""
    host, _, port = address.rpartition(":")
    plain = socket.create_connection((host, int(port)), EVENT_TIMEOUT_S)
    with context.wrap_socket(plain, server_hostname=host) as encrypted:
        found: Any = encrypted.getpeercert()
        return int(found["serialNumber"], 16)


def test_the_python_clients_connect_with_tls(cluster: Cluster, authority: Authority) -> None:
    context = authority.context()
    with quorate.connect(seeds_of(cluster), ssl=context, timeout_ms=PATIENCE_MS) as db:
        carts = db.bucket("carts")
        value = os.urandom(2_000_000)
        for number in range(50):
            carts.put(f"k{number}", number)
        carts.put("large", value)
        assert [carts.get(f"k{number}").value for number in range(50)] == list(range(50))
        assert carts.get("large").value == value
        child = os.fork()
        if not child:
            ok = carts.get("k1").value == 1
            os._exit(0 if ok else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert carts.get("k2").value == 2


def test_the_asynchronous_client_connects_with_tls(
    cluster: Cluster, authority: Authority, run: Callable[[Any], None]
) -> None:
    async def work() -> None:
        context = authority.context()
        async with quorate.aio.connect(cluster.address(2), ssl=context, timeout_ms=PATIENCE_MS) as db:
            bucket = db.bucket("async")
            value = os.urandom(2_000_000)
            await bucket.put("large", value)
            assert (await bucket.get("large")).value == value
            for number in range(200):
                await bucket.put(f"k{number}", number)
            assert len([key async for key in bucket.keys("k")]) == 200

    run(work())


async def use_asynchronously(seeds: str, context: ssl.SSLContext | None) -> None:
    async with quorate.aio.connect(seeds, ssl=context, timeout_ms=30_000):
        raise AssertionError("it should not connect")


def test_clients_explain_tls_errors(cluster: Cluster, authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path / "other.pem")
    node = cluster.address(1)
    began = time.monotonic()
    for seeds, context, reason in (
        (node, None, "accepts TLS connections only"),
        (node, other.context(), "the certificate of the node was refused: .*issuer"),
        (seeds_of(cluster), None, "the certificate of the node was refused: .*issuer"),
        (f"localhost:{node.rpartition(':')[2]}", authority.context(), "not valid for 'localhost'"),
    ):
        with pytest.raises(CallerError, match=reason):
            quorate.connect(seeds, ssl=context, timeout_ms=30_000)
        with pytest.raises(CallerError, match=reason):
            asyncio.run(use_asynchronously(seeds, context))
    assert time.monotonic() - began < 20, "to ask again is of no use"


def test_clients_without_tls_get_a_readable_error(cluster: Cluster) -> None:
    host, _, port = cluster.address(1).rpartition(":")
    with socket.create_connection((host, int(port)), EVENT_TIMEOUT_S) as plain:
        plain.sendall(b"PING\r\n")
        assert plain.makefile("rb").read() == b"-NOTLS this port accepts TLS connections only\r\n"
    web = http.client.HTTPConnection(cluster.members[0].http_address, timeout=EVENT_TIMEOUT_S)
    web.request("GET", "/healthz")
    answer = web.getresponse()
    assert answer.status == 400
    assert "Use https://" in json.loads(answer.read())["detail"]


def test_the_command_line_connects_with_tls(cluster: Cluster, authority: Authority) -> None:
    ca = ["--ca", str(authority.path)]
    assert cluster.cli("put", "carts", "alice", "milk", *ca).returncode == 0
    assert cluster.cli("get", "carts", "alice", *ca, node=3).stdout == b"milk"
    for command in (["status"], ["repair"], ["bench", "--seconds", "0.2", "--warm-up", "0", "--keys", "100"]):
        done = cluster.cli(*command, *ca)
        assert done.returncode == 0, done.stderr
    for command in ["status"], ["export", "carts"]:
        assert b"Use --tls" in cluster.cli(*command).stderr
    assert b"the certificate of the node was refused" in cluster.cli("status", "--tls").stderr


def test_redis_py_connects_with_tls(cluster: Cluster, authority: Authority) -> None:
    port = int(cluster.address(1).rpartition(":")[2])
    with RedisCluster(host=HOST, port=port, ssl=True, ssl_ca_certs=str(authority.path)) as client:
        for number in range(50):
            assert client.set(f"redis:{number}", number)
            assert client.get(f"redis:{number}") == str(number).encode()
    with redis.Redis(host=HOST, port=port, ssl=True, ssl_ca_certs=str(authority.path)) as client:
        assert client.get("redis:1") == b"1"


def test_the_containers_health_check_works_with_tls(cluster: Cluster) -> None:
    check = health_check().replace("127.0.0.1:64500", cluster.members[0].http_address)
    assert subprocess.run(["sh", "-c", check], check=False).returncode == 0
    assert subprocess.run(["sh", "-c", check.replace("readyz", "no")], check=False).returncode == 1


@pytest.mark.foreign
def test_curl_connects_with_tls(cluster: Cluster, authority: Authority) -> None:
    url = f"https://{cluster.members[0].http_address}/readyz"
    answer = output_of("curl", "-sS", "--noproxy", "*", "--cacert", str(authority.path), url)
    assert json.loads(answer) == {"status": "ok"}


@pytest.mark.foreign
def test_redis_cli_connects_with_tls(cluster: Cluster, authority: Authority) -> None:
    port = cluster.address(1).rpartition(":")[2]
    command = ["redis-cli", "-c", "-p", port, "--tls", "--cacert", str(authority.path)]
    for number in range(10):
        assert output_of(*command, "SET", f"cli:{number}", f"v{number}") == "OK\n"
        assert output_of(*command, "GET", f"cli:{number}") == f"v{number}\n"


NODE_SCRIPT = """
const Redis = require('ioredis');
const ca = require('fs').readFileSync(process.argv[3]);
(async () => {
  const client = new Redis.Cluster([{host: '127.0.0.1', port: Number(process.argv[2])}], {
    dnsLookup: (address, done) => done(null, address), redisOptions: {tls: {ca}}});
  for (let i = 0; i < 50; i++) await client.set('node:' + i, i);
  console.log(await client.get('node:49'));
  client.disconnect();
})().catch(error => { console.error(error); process.exit(1); });
"""


@pytest.mark.foreign
def test_ioredis_connects_with_tls(cluster: Cluster, authority: Authority, tmp_path: Path) -> None:
    provide_ioredis(tmp_path)
    script = tmp_path / "client.js"
    script.write_text(NODE_SCRIPT)
    port = cluster.address(1).rpartition(":")[2]
    assert output_of("node", str(script), port, str(authority.path)) == "49\n"


@pytest.mark.slow
def test_certificates_change_under_load_without_a_failed_request(
    cluster: Cluster, authority: Authority, tmp_path: Path
) -> None:
    """The new certificates may come from another CA, which clients trust before it is used."""
    successor = Authority(tmp_path / "successor.pem")
    both = tmp_path / "both.pem"
    both.write_bytes(authority.path.read_bytes() + successor.path.read_bytes())
    context = ssl.create_default_context(cafile=both)
    port = int(cluster.address(1).rpartition(":")[2])
    lasting = quorate.connect(seeds_of(cluster), ssl=context, timeout_ms=PATIENCE_MS)
    foreign = RedisCluster(host=HOST, port=port, ssl=True, ssl_ca_certs=str(both))

    def use_new_connections(number: int) -> None:
        with quorate.connect(seeds_of(cluster), ssl=context, timeout_ms=PATIENCE_MS) as db:
            db.bucket("new").put(f"k{number}", number)

    def use_redis_py(number: int) -> None:
        if number % 5 == 0:
            for node in foreign.get_nodes():
                foreign.get_redis_connection(node).connection_pool.disconnect()
        foreign.set(f"foreign:{number}", number)
        assert foreign.get(f"foreign:{number}") == str(number).encode()

    use_lasting_ones = lasting.bucket("lasting").put
    works = (lambda number: use_lasting_ones(f"k{number}", number), use_new_connections, use_redis_py)
    with lasting, foreign, RepeatedCalls(*works) as users:
        for issuer, with_signal in ((authority, True), (successor, True), (authority, False)):
            serial = issuer.issue(certificate_path(authority), HOST)
            for member in cluster.members if with_signal else ():
                os.kill(cluster.node(member.number).pid, signal.SIGHUP)
            for member in cluster.members:
                for address in (member.client_address, member.http_address):
                    eventually("new connections see it", lambda at=address, new=serial: serial_at(at, context) == new)
            users.go_on()
    assert users.failures == []


def test_clients_can_switch_to_tls_without_changing_the_port(node: ConfiguredNode, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(tmp_path / "n1.pem", HOST)
    tls = f'tls_certificate = "{tmp_path / "n1.pem"}"\n'
    node.write(tls + "tls_optional = true\n")
    node.process.start()
    node.process.wait_for("ready")
    context = authority.context()
    for choice in (None, context):
        with quorate.connect(node.client_address, ssl=choice, timeout_ms=PATIENT_TIMEOUT_MS) as db:
            db.bucket("b").put("k", 1)
    port = int(node.client_address.rpartition(":")[2])
    with redis.Redis(port=port) as client, pytest.raises(redis.ResponseError, match="cannot be changed"):
        client.config_set("tls_optional", "false")
    web = http.client.HTTPConnection(node.http_address, timeout=EVENT_TIMEOUT_S)

    def unencrypted() -> str:
        web.request("GET", "/metrics")
        return re.findall(r"^quorate_connections_unencrypted (.*)$", web.getresponse().read().decode(), re.MULTILINE)[0]

    with socket.create_connection((HOST, port), EVENT_TIMEOUT_S) as plain:
        plain.sendall(b"PING\r\n")
        assert plain.recv(100) == b"+PONG\r\n"
        eventually("two are counted", lambda: unencrypted() == "2.0")
        node.reload(tls, "changed tls_optional to False")
        assert plain.recv(100) == b"", "clients that are left are disconnected"
    with web.sock:
        assert web.sock.recv(100) == b""
    with pytest.raises(CallerError, match="accepts TLS connections only"):
        quorate.connect(node.client_address)
    assert node.put(10) == 400
    with quorate.connect(node.client_address, ssl=context, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        assert db.bucket("b").get("k")


def test_a_stopping_node_waits_for_pending_replies_but_not_for_idle_clients(
    node: ConfiguredNode, tmp_path: Path
) -> None:
    """An idle client never acknowledges the TLS shutdown, so the node must not wait for that."""
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(tmp_path / "n1.pem", HOST)
    node.write(f'tls_certificate = "{tmp_path / "n1.pem"}"\n')
    node.process.start()
    node.process.wait_for("ready")
    value = os.urandom(4_000_000)
    with quorate.connect(node.client_address, ssl=authority.context(), timeout_ms=PATIENCE_MS) as idle:
        idle.bucket("default").put("k", value)
        plain = socket.create_connection((HOST, int(node.client_address.rpartition(":")[2])), EVENT_TIMEOUT_S)
        with authority.context().wrap_socket(plain, server_hostname=HOST) as reader:
            reader.sendall(b"GET k\r\n")
            found = reader.recv(1)
            node.process.send_signal(signal.SIGTERM)
            eventually("the node is stopping", lambda: "stopping: 2 clients" in node.process.log())
            while data := reader.recv(65_536):
                found += data
    assert found == b"$%d\r\n%b\r\n" % (len(value), value)
    assert node.process.wait_until_gone() == 0
    assert "did not read their replies" not in node.process.log()


def test_a_tls_handshake_continues_after_its_call_times_out(node: ConfiguredNode, tmp_path: Path) -> None:
    """If each call began its own handshake, the node would work for calls that have timed out, and never complete
    one."""
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(tmp_path / "n1.pem", HOST)
    node.write(f'tls_certificate = "{tmp_path / "n1.pem"}"\n')
    node.process.start()
    node.process.wait_for("ready")
    with quorate.connect(node.client_address, ssl=authority.context(), timeout_ms=PATIENT_TIMEOUT_MS) as db:
        node.process.stop()
        for _ in range(4):
            with pytest.raises(quorate.QuorateError):
                db.bucket("b").put("k", 1, timeout_ms=200)
        node.process.cont()
        db.bucket("b").put("k", 2, timeout_ms=20_000)
        assert db.status()["members"][0]["report"]["counters"].get("client_handshakes_failed", 0) == 0


def test_an_expired_certificate_is_reported(node: ConfiguredNode, tmp_path: Path) -> None:
    """The node still starts, because it is needed as a replica."""
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(tmp_path / "n1.pem", HOST, expires_in_s=-1)
    node.write(f'tls_certificate = "{tmp_path / "n1.pem"}"\n')
    node.process.start()
    node.process.wait_for("ready")
    with pytest.raises(CallerError, match="certificate has expired"):
        quorate.connect(node.client_address, ssl=authority.context())
    assert "n1.pem expired on" in node.process.log()


def test_a_tls_client_reports_a_clear_error_if_the_port_does_not_use_tls(node: ConfiguredNode) -> None:
    node.process.start()
    node.process.wait_for("ready")
    with pytest.raises(CallerError, match="this port does not accept TLS"):
        quorate.connect(f"quorates://{node.client_address}", timeout_ms=5_000)
    done = run_cli("status", "--tls", "--node", node.client_address)
    assert b"this port does not accept TLS" in done.stderr


def test_clients_authenticate_with_certificates(node: ConfiguredNode, tmp_path: Path) -> None:
    """Health checks are the exception: they need no certificate."""
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(tmp_path / "n1.pem", HOST)
    authority.issue(tmp_path / "client.pem", "client")
    node.write(f'tls_certificate = "{tmp_path / "n1.pem"}"\ntls_client_ca = "{authority.path}"\n')
    node.process.start()
    node.process.wait_for("ready")
    stranger, known = authority.context(), authority.context()
    known.load_cert_chain(tmp_path / "client.pem")
    with quorate.connect(node.client_address, ssl=known, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        db.bucket("b").put("k", 1)
    with pytest.raises(CallerError, match="this cluster needs a client certificate"):
        quorate.connect(node.client_address, ssl=stranger)
    for context, path, status in (
        (stranger, "/healthz", 200),
        (stranger, "/metrics", 401),
        (known, "/metrics", 200),
    ):
        web = http.client.HTTPSConnection(node.http_address, timeout=EVENT_TIMEOUT_S, context=context)
        web.request("GET", path)
        assert web.getresponse().status == status
        web.close()
    options = ["--node", node.client_address, "--ca", str(authority.path)]
    assert run_cli("status", *options, "--certificate", str(tmp_path / "client.pem")).returncode == 0
    assert b"this cluster needs a client certificate" in run_cli("status", *options).stderr


def test_the_certificates_from_the_manual_work(node: ConfiguredNode, tmp_path: Path) -> None:
    """Clients with the strictest checks accept the manual's certificates."""
    issue_certificates(tmp_path)
    node.write(f'tls_certificate = "{tmp_path / "node.pem"}"\ntls_key = "{tmp_path / "node.key"}"\n')
    node.process.start()
    node.process.wait_for("ready")
    context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    with quorate.connect(node.client_address, ssl=context, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        assert db.status()
    assert "was issued for" not in node.process.log()


def test_a_node_that_cannot_use_its_certificate_does_not_start(node: ConfiguredNode, tmp_path: Path) -> None:
    node.write(f'tls_certificate = "{tmp_path / "n1.pem"}"\n')
    node.process.start()
    assert node.process.wait_until_gone() == 1
    assert "cannot read tls_certificate" in node.process.log()
