"""A TLS client that closes only its sending side, like socat, gets all its replies."""

import re
import socket
import ssl
from contextlib import contextmanager

import pytest

from quorate.base.admission.limit import ABANDONED
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports
from tests.support.protocols.resp_session import command
from tests.support.protocols.tls_client import HALF_CLOSES, TlsClient

HOST = "127.0.0.1"
ATTEMPTS_MAX = 4
LARGE = bytes(range(256)) * 20_000

pytestmark = [
    pytest.mark.parametrize("way", HALF_CLOSES),
    pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"]),
]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    path = tmp_path_factory.mktemp("half-close")
    cluster = Cluster(plan_on_free_ports(path / "data", nodes=1, partitions=16), patient=True)
    authority = Authority(path / "ca.pem")
    authority.issue(path / "node.pem", HOST)
    cluster.node(1).command += ["--tls-certificate", str(path / "node.pem"), "--tls-optional"]
    try:
        cluster.start()
        yield {"redis": cluster.address(1), "http": cluster.members[0].http_address}, authority
        assert "Traceback" not in cluster.logs()
    finally:
        cluster.close()


@pytest.fixture
def connect(node, version):
    addresses, authority = node

    @contextmanager
    def connected(protocol):
        context = authority.context()
        context.maximum_version = version
        with socket.create_connection((HOST, int(addresses[protocol].rpartition(":")[2])), EVENT_TIMEOUT_S) as client:
            yield TlsClient(client, context)

    return connected


@pytest.fixture
def exchange(connect, way):
    def send_and_read(protocol, request):
        """If busy cores hold up either side for 40 ms, the node must assume that the client has timed out."""
        for _ in range(ATTEMPTS_MAX):
            with connect(protocol) as client:
                client.write(request)
                client.half_close(way)
                replies = client.read_all()
            if ABANDONED.message.encode() not in replies:
                break
        return replies

    return send_and_read


def http_request(method, key, body=b""):
    head = f"{method} /v1/buckets/carts/keys/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def statuses(responses):
    return [int(status) for status in re.findall(rb"HTTP/1\.1 (\d{3}) ", responses)]


def test_a_redis_pipeline_is_answered(exchange):
    replies = exchange("redis", command("SET", "counts:n", "0") + command("INCR", "counts:n") * 2_000)
    assert replies == b"+OK\r\n" + b"".join(b":%d\r\n" % number for number in range(1, 2_001))


def test_an_http_pipeline_is_answered(exchange):
    assert statuses(exchange("http", http_request("PUT", "ann", b"milk"))) == [204]
    assert statuses(exchange("http", http_request("GET", "ann") * 70)) == [200] * 70


def test_a_large_value_is_stored_and_returned_whole(exchange):
    assert statuses(exchange("http", http_request("PUT", "large", LARGE))) == [204]
    assert exchange("http", http_request("GET", "large")).endswith(b"\r\n\r\n" + LARGE)
    assert exchange("redis", command("GET", "carts:large")).endswith(b"\r\n" + LARGE + b"\r\n")


def test_a_request_that_is_cut_short_stores_nothing(exchange):
    assert statuses(exchange("http", http_request("PUT", "cut", b"milk")[:-1])) == []
    assert exchange("redis", command("SET", "carts:cut", "milk")[:-3]) == b""
    assert statuses(exchange("http", http_request("GET", "cut"))) == [404]
