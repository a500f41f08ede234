"""A host restarts its workers, offers them at one address, and changes their number in place."""

import signal
import socket
import subprocess
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from quorate.api.resp.tracking import member_of_client
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import free_base_port
from tests.support.processes.hosts import PASSWORD, ServiceHost
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration
VALUES = {f"key{number}": b"%d" % number for number in range(40)}


@pytest.fixture
def host(tmp_path):
    with closing(ServiceHost(tmp_path, "h1", free_base_port(), workers=2, partitions=64, conflicts="none")) as host:
        yield host


def start_and_fill(host):
    host.process.start()
    host.wait_ready()
    with host.redis() as client:
        for key, value in VALUES.items():
            client.set(key, value)


def check_values(host):
    with host.redis() as client:
        assert {key: client.get(key) for key in VALUES} == VALUES


def members_reached(host, connections, **options):
    reached = Counter()
    for _ in range(connections):
        with host.redis(**options) as client:
            reached[member_of_client(client.client_id())] += 1
    return reached


def test_connections_to_different_workers_act_as_one_server(host):
    start_and_fill(host)
    assert members_reached(host, 10) == {1: 5, 2: 5}
    with host.redis(protocol=2) as one, host.redis(protocol=2) as other:
        assert member_of_client(one.client_id()) != member_of_client(other.client_id())
        cursor, keys = one.scan(0, count=5)
        while cursor:
            cursor, page = other.scan(cursor, count=5)
            keys += page
        assert sorted(key.decode() for key in keys) == sorted(VALUES)

        for number in range(50):
            assert other.evalsha(one.script_load(f"return {number}"), 0) == number
        digest = one.script_load("return 1")
        other.script_flush()
        assert one.script_exists(digest) == [False]

        one.client_tracking_on(other.client_id())
        with other.pubsub() as messages:
            messages.subscribe("__redis__:invalidate")
            assert messages.get_message(timeout=30)["type"] == "subscribe"
            one.get("key1")
            one.set("key1", "new")
            assert messages.get_message(timeout=30)["data"] == [b"key1"]
    assert [host.get("/ui/")[0] for _ in range(2)] == [200, 200]
    assert host.get("/metrics", password="wrong")[0] == 401
    assert host.metric("quorate_ready") == {"h1.1": 1, "h1.2": 1}
    assert 'worker="' not in host.get("/metrics", worker=2)[1]


@pytest.mark.slow
@pytest.mark.needs("promtool")
def test_the_shared_ports_serve_tls_and_a_valid_scrape(host, tmp_path):
    authority = Authority(tmp_path / "ca.pem")
    authority.issue(tmp_path / "node.pem", "127.0.0.1")
    host.configure(tls_certificate=str(tmp_path / "node.pem"))
    host.tls = authority.context()
    host.process.start()
    host.wait_ready()
    assert members_reached(host, 4, ssl=True, ssl_ca_certs=str(authority.path)) == {1: 2, 2: 2}
    subprocess.run(["promtool", "check", "metrics"], input=host.get("/metrics")[1], text=True, check=True)


@pytest.mark.slow
def test_a_hung_worker_loses_its_new_clients_to_the_others_and_is_restarted(host):
    start_and_fill(host)
    with host.redis(1) as client:
        digest = client.script_load("return 7")
    host.signal_worker(2, signal.SIGSTOP)
    assert members_reached(host, 6) == {1: 6}
    assert host.get("/readyz")[0] == 200
    assert host.metric("quorate_worker_up") == {"h1.1": 1, "h1.2": 0}
    host.wait_ready(workers=2)
    assert host.metric("quorate_worker_restarts_total") == {"h1.1": 0, "h1.2": 1}
    check_values(host)
    with host.redis(2) as client:
        assert client.evalsha(digest, 0) == 7


@pytest.mark.slow
def test_a_burst_of_clients_waits_while_the_queues_of_all_workers_are_full(host):
    start_and_fill(host)
    with ExitStack() as stack:
        for index in (1, 2):
            host.signal_worker(index, signal.SIGSTOP)
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", host.port), 30)) for _ in range(800)]
        for client in clients:
            client.sendall(f"AUTH {PASSWORD}\r\n".encode())
        for index in (1, 2):
            host.signal_worker(index, signal.SIGCONT)
        assert {client.recv(100) for client in clients} == {b"+OK\r\n"}


@pytest.mark.slow
def test_a_worker_that_keeps_failing_makes_its_host_unready_until_it_recovers(host):
    start_and_fill(host)
    identity = host.data / "h1.2" / "identity.json"
    intact = identity.read_bytes()
    identity.write_text("damaged")
    host.signal_worker(2, signal.SIGKILL)
    eventually("the readiness check names it", lambda: "h1.2 has exited" in host.get("/readyz")[1])
    assert (host.get("/readyz")[0], host.get("/healthz")[0]) == (503, 200)
    assert host.metric("quorate_worker_failing") == {"h1.1": 0, "h1.2": 1}
    identity.write_bytes(intact)
    host.wait_ready(workers=2)
    check_values(host)


@pytest.mark.slow
def test_a_host_exits_if_none_of_its_workers_can_start(host):
    host.configure(secret="", peers=[f"127.0.0.1:{host.port + at}" for at in (201, 211)])
    host.process.start()
    assert host.process.wait_until_gone() == 1
    assert "QUORATE_SECRET" in host.process.log()


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_a_host_that_waits_for_its_cluster_is_alive_but_not_ready(host, workers):
    host.configure(workers=workers, peers=[f"127.0.0.1:{host.port + at}" for at in (201, 211)])
    host.process.start()
    eventually("it is alive", lambda: host.get("/healthz")[0] == 200)
    assert host.get("/readyz")[0] == 503
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", host.port))


@pytest.mark.slow
def test_a_node_gets_workers_loses_them_and_gets_them_again(host, tmp_path):
    def join(*names):
        assert {host.process.wait_for("waiting")["name"] for _ in names} == set(names)
        host.wait_ready()
        host.cli("join", "h1", "--yes")
        host.wait_ready(workers=1 + len(names))
        assert host.names("members") == ["h1.1", *names]
        check_values(host)
        host.cli("backup", str(tmp_path / "backups"), "--keep", "1")

    host.configure(workers=1)
    start_and_fill(host)
    host.cli("backup", str(tmp_path / "backups"))
    assert host.process.terminate() == 0
    host.configure(workers=3)
    host.process.start()
    join("h1.2", "h1.3")

    host.cli("leave", "h1.2", "h1.3", "--yes")
    eventually("they stay stopped", lambda: host.process.log().count("stays stopped") == 2)
    assert host.metric("quorate_worker_up") == {"h1.1": 1}
    assert host.process.terminate() == 0
    host.configure(workers=1)
    host.process.start()
    host.wait_ready(workers=1)
    host.cli("secret", "rotate", "--yes")
    host.set_workers(2)
    join("h1.2")
