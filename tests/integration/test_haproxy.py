"""deploy/haproxy.cfg: plain Redis clients behind it keep working, whichever node is killed."""

import itertools
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from redis import Redis, RedisError
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from quorate.api.resp.tracking import member_of_client
from quorate.net.address import split_address
from quorate.server.addresses import admin_address
from tests.foreign.installing import install_packages
from tests.foreign.job_queues import PROGRAMS
from tests.foreign.software import DJANGO_PACKAGES
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, MakeCluster, free_base_port
from tests.support.processes.free_ports import ADMIN_PORTS_SHIFT
from tests.support.processes.haproxy import Server, running_haproxy
from tests.support.processes.hosts import PASSWORD, ServiceHost
from tests.support.processes.settled import eventually
from tests.support.project.documents import issue_certificates

pytestmark = [pytest.mark.integration, pytest.mark.needs("haproxy")]
DJANGO_SITE = """
import sys
from redis.backoff import ConstantBackoff
from redis.retry import Retry

QUORATE = {
    "BACKEND": "django.core.cache.backends.redis.RedisCache",
    "LOCATION": sys.argv[1],
    "OPTIONS": {"retry": Retry(ConstantBackoff(0.1), 30)},
}
CACHES = {"default": {**QUORATE, "KEY_PREFIX": "cache"}, "sessions": {**QUORATE, "KEY_PREFIX": "sessions"}}
SESSION_ENGINE, SESSION_CACHE_ALIAS = "django.contrib.sessions.backends.cache", "sessions"
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "secret", ["testserver"], "__main__"
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]

import django, django.conf
django.conf.settings.configure(**{name: value for name, value in globals().items() if name.isupper()})
django.setup()
from django.core.cache import cache
from django.http import HttpResponse
from django.test import Client
from django.urls import path

def count(request):
    request.session["views"] = request.session.get("views", 0) + 1
    cache.set("views", request.session["views"])
    return HttpResponse(str(cache.get("views")))

urlpatterns, visitor = [path("", count)], Client()
while True:
    try:
        print(visitor.get("/").content.decode(), flush=True)
    except Exception as error:
        print(repr(error), flush=True)
"""
"""Uses Django's own backend, which has no Sentinel support. One visitor keeps loading a page that counts its views."""


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    return make_cluster(patient=True)


@pytest.fixture
def port(cluster: Cluster, tmp_path: Path) -> Iterator[int]:
    """The port of an HAProxy that has our configuration, with the addresses of `cluster`."""
    servers = [Server(one.client_address, split_address(one.http_address)[1]) for one in cluster.members]
    with running_haproxy(servers, tmp_path) as balancer:
        yield balancer.redis_port


@pytest.mark.slow
@pytest.mark.needs("openssl")
def test_with_tls_a_slow_host_keeps_its_redis_and_http_clients(tmp_path: Path) -> None:
    issue_certificates(tmp_path)
    files = {"tls_certificate": str(tmp_path / "node.pem"), "tls_key": str(tmp_path / "node.key")}
    host = ServiceHost(tmp_path, "h1", free_base_port() + ADMIN_PORTS_SHIFT, partitions=16, **files)
    tls = host.tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    server = Server(f"127.0.0.1:{host.port}", split_address(admin_address(f"127.0.0.1:{host.port + 100}"))[1])

    def connect(port: int) -> ssl.SSLSocket:
        plain = stack.enter_context(socket.create_connection(("127.0.0.1", port), EVENT_TIMEOUT_S))
        return stack.enter_context(tls.wrap_socket(plain, server_hostname="balancer"))

    with closing(host), ExitStack() as stack:
        host.process.start()
        host.wait_ready()
        balancer = stack.enter_context(running_haproxy([server], tmp_path, ca=tmp_path / "ca.pem"))
        client = connect(balancer.redis_port)
        for _ in range(20):  # Like long iterations of the event loop, for the length of eight checks.
            host.process.send_signal(signal.SIGSTOP)
            time.sleep(0.35)
            host.process.send_signal(signal.SIGCONT)
            time.sleep(0.05)
        assert "is DOWN" not in balancer.log.read_text()
        client.sendall(f"AUTH {PASSWORD}\r\n".encode())
        assert client.recv(64) == b"+OK\r\n"
        web = connect(balancer.http_port)
        web.sendall(f"GET /v1/buckets HTTP/1.1\r\nHost: balancer\r\nAuthorization: Bearer {PASSWORD}\r\n\r\n".encode())
        assert web.recv(12) == b"HTTP/1.1 200"


def test_clients_that_reconnect_survive_a_killed_and_a_hanging_node(cluster: Cluster, port: int) -> None:
    retry = Retry(ConstantBackoff(0.1), 50, (RedisError,))
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(Redis("127.0.0.1", port, retry=retry))) for _ in range(6)]

        def write_and_read(value: str) -> None:
            for number, client in enumerate(clients):
                client.set(f"key{number}", value)
                assert clients[number - 1].get(f"key{number}") == value.encode()

        write_and_read("first")
        for number in (1, 2, 3):
            cluster.node(number).kill()
            write_and_read(f"without {number}")
            cluster.restart(number)
        cluster.node(1).stop()
        write_and_read("while 1 hangs")


@pytest.mark.slow
def test_celery_survives_the_loss_of_each_node(cluster: Cluster, port: int, tmp_path: Path) -> None:
    cluster.output("bucket", "set", "--defaults", "conflicts=none")
    jobs = tmp_path / "jobs"
    jobs.touch()

    def celery(role: str) -> subprocess.Popen[str]:
        command = [sys.executable, PROGRAMS / "celery_jobs.py", role, str(port)]
        environment = {**os.environ, "JOBS_FILE": str(jobs)}
        pipes = subprocess.PIPE if role == "send" else None
        process = stack.enter_context(subprocess.Popen(command, stdin=pipes, stdout=pipes, text=True, env=environment))
        stack.callback(process.terminate)
        return process

    def run_job(number: int) -> None:
        print(number, file=sender.stdin, flush=True)
        assert sender.stdout.readline() == "accepted\n"
        eventually(f"job {number} has run", lambda: f"{number} {port}" in jobs.read_text().splitlines())

    with ExitStack() as stack:
        celery("work")
        sender = celery("send")
        run_job(0)
        for number in (1, 2, 3):
            cluster.node(number).kill()
            run_job(number)
            cluster.restart(number)


@pytest.mark.slow
def test_django_serves_every_request_while_each_node_is_killed(cluster: Cluster, port: int, tmp_path: Path) -> None:
    cluster.output("bucket", "set", "cache", "conflicts=lww")
    cluster.output("bucket", "set", "sessions", "conflicts=none")
    python, log = install_packages(DJANGO_PACKAGES, for_node=False) / "bin" / "python", tmp_path / "pages"

    def pages() -> list[str]:
        return log.read_text().split("\n")[:-1]

    def serve_more() -> None:
        wanted = len(pages()) + 30
        eventually("the site serves pages", lambda: len(pages()) >= wanted)

    command = [python, "-I", "-c", DJANGO_SITE, f"redis://127.0.0.1:{port}"]
    with log.open("w") as output, subprocess.Popen(command, stdout=output) as site:
        try:
            for number in (1, 2, 3, 1, 2, 3):
                serve_more()
                cluster.node(number).kill()
                serve_more()
                cluster.restart(number)
        finally:
            site.kill()
    assert [page for page in pages() if not page.isdigit()] == []
    assert list(map(int, pages())) == list(range(1, len(pages()) + 1))


@contextmanager
def writing_without_loss(port: int) -> Iterator[None]:
    """Write new keys to both kinds of bucket while the block runs, and then check all that were acknowledged."""
    acknowledged, failed, stop = [], [], threading.Event()

    def write() -> None:
        for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
            key = f"{('carts', 'orders')[number % 2]}:{number}"
            try:
                with Redis("127.0.0.1", port, password=PASSWORD, retry=Retry(ConstantBackoff(0), 0)) as client:
                    client.set(key, key)
                acknowledged.append(key)
            except RedisError as error:
                failed.append(f"{key}: {error}")

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()
    print(f"{len(acknowledged)} writes were acknowledged, and {len(failed)} failed: {failed[:5]}")
    with Redis("127.0.0.1", port, password=PASSWORD) as client:
        assert [key for key in acknowledged if client.get(key) != key.encode()] == []
    assert len(acknowledged) > max(100, 20 * len(failed))


def check_spread(port: int, workers: int) -> None:
    def connect(count: int) -> Counter[int]:
        with ExitStack() as stack:
            replies = []
            for _ in range(count):
                client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))
                client.sendall(f"AUTH {PASSWORD}\r\nCLIENT ID\r\n".encode())
                replies.append(stack.enter_context(client.makefile("rb")))
            assert {reply.readline() for reply in replies} == {b"+OK\r\n"}
            return Counter(member_of_client(int(reply.readline()[1:])) for reply in replies)

    eventually("HAProxy uses all hosts", lambda: len(connect(3 * workers)) == workers)
    shares = connect(500)
    print(f"connections of {workers} workers: {sorted(shares.values())}")
    assert len(shares) == workers and max(shares.values()) < 2 * 500 / workers


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_hosts_grow_and_shrink_under_load_and_spread_their_connections(tmp_path: Path) -> None:
    ports = [*range(base := free_base_port(), base + 40, 10)]
    peers = [f"127.0.0.1:{port + 201}" for port in ports[:3]]
    hosts = [ServiceHost(tmp_path, f"h{at + 1}", ports[at], workers=2, peers=peers, partitions=128) for at in range(3)]
    fourth = ServiceHost(tmp_path, "h4", ports[3], workers=4, join=peers)

    def join(host: ServiceHost) -> None:
        eventually("the workers wait", lambda: "to add them all" in host.process.log())
        hosts[0].cli("join", host.name, "--yes")
        host.wait_ready(workers=4)

    with ExitStack() as stack:
        for host in hosts:
            stack.enter_context(closing(host)).process.start()
        for host in hosts:
            host.wait_ready()
        hosts[0].cli("bucket", "set", "orders", "conflicts=none")
        servers = [Server(f"127.0.0.1:{one}", one + 100) for one in ports]
        port = stack.enter_context(running_haproxy(servers, tmp_path)).redis_port
        with writing_without_loss(port):
            for host in hosts:
                host.set_workers(4)
            stack.enter_context(closing(fourth)).process.start()
            for host in hosts:
                join(host)
            check_spread(port, 12)
            join(fourth)
            check_spread(port, 16)
            hosts[0].cli("leave", "h4", "--yes")
            assert fourth.process.wait_until_gone() == 0
            for host in hosts:
                host.set_workers(2)
                for index in (3, 4):
                    host.cli("leave", f"{host.name}.{index}", "--yes")
            check_spread(port, 6)
        for host in hosts:
            host.wait_ready(workers=2)
            assert not any(host.metric("quorate_worker_restarts_total").values())
