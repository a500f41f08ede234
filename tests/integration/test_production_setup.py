"""The production set-up works as a whole: `--as-redis`, workers, shared ports, TLS and a restricted user."""

import signal
from contextlib import ExitStack, closing
from functools import partial

import pytest
from redis.exceptions import ConnectionError, NoPermissionError, ResponseError

from quorate.api.resp.tracking import member_of_client
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import free_base_port
from tests.support.processes.hosts import ServiceHost
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

USER_PASSWORD = "the-password-of-the-shop"
SESSIONS = {f"session:{number}": b"x" * 4**number for number in range(10)}


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "ca.pem")


@pytest.fixture
def hosts(tmp_path, authority):
    """Three hosts with two workers each. The user `shop` may write database 1, and read database 2."""
    certificate = tmp_path / "node.pem"
    authority.issue(certificate, "127.0.0.1")
    ports = [free_base_port() for _ in range(3)]
    peers = [f"127.0.0.1:{port + 201}" for port in ports]
    with ExitStack() as stack:
        hosts = []
        for number, port in enumerate(ports, 1):
            host = stack.enter_context(closing(ServiceHost(tmp_path, f"h{number}", port)))
            host.configure(as_redis=True, workers=2, peers=peers, tls_certificate=str(certificate))
            host.tls = authority.context()
            host.process.start()
            hosts.append(host)
        for host in hosts:
            host.wait_ready(workers=2)
        password_file = tmp_path / "password"
        password_file.touch(0o600)
        password_file.write_text(USER_PASSWORD)
        rights = ("--write", "redis-db-1", "--read", "redis-db-2", "--password-file", str(password_file))
        hosts[0].cli("user", "set", "shop", *rights, "--ca", str(authority.path))
        yield hosts


def has_sessions(client) -> bool:
    """False while the cluster refuses the read. Any reply must be right."""
    try:
        found = client.mget(list(SESSIONS))
    except ResponseError as error:
        assert str(error).startswith("UNAVAILABLE"), error
        return False
    assert found == list(SESSIONS.values())
    return True


def check_job_queue(producer, consumer):
    with producer.pubsub() as results:
        results.subscribe("redis-db-1:results")
        assert results.get_message(timeout=30)["type"] == "subscribe"
        assert producer.pipeline().hset("job:1", "task", "mail").rpush("queue", "job:1").execute() == [1, 1]
        assert consumer.blpop(["queue"], 30)[1] == b"job:1"
        digest = producer.script_load("return redis.call('HGET', KEYS[1], 'task')")
        assert consumer.evalsha(digest, 1, "job:1") == b"mail"
        assert consumer.publish("redis-db-1:results", "done") == 1
        assert results.get_message(timeout=30)["data"] == b"done"


def check_rights(catalog):
    assert catalog.get("price") == b"7"
    for forbidden in ("SET price 0", "FLUSHDB", "CONFIG SET maxmemory 1gb"):
        with pytest.raises(NoPermissionError):
            catalog.execute_command(*forbidden.split())


def test_a_restricted_application_survives_a_flush_and_the_loss_of_a_host(hosts, authority):
    with ExitStack() as stack:

        def connect(host, **options):
            return stack.enter_context(host.redis(ssl=True, ssl_ca_certs=str(authority.path), **options))

        as_shop = partial(connect, username="shop", password=USER_PASSWORD)
        clients = [as_shop(host, db=1) for host in hosts for _ in range(2)]
        assert len({member_of_client(client.client_id()) for client in clients}) == 6
        with pytest.raises((ConnectionError, ResponseError)), hosts[0].redis() as without_tls:
            without_tls.ping()

        for key, value in SESSIONS.items():
            assert clients[0].set(key, value, ex=3_600)
        assert all(map(has_sessions, clients))
        check_job_queue(clients[1], clients[4])
        connect(hosts[0], db=2).set("price", 7)
        for host in hosts:
            check_rights(as_shop(host, db=2))

        assert clients[2].flushdb()
        assert [client.exists(*SESSIONS) for client in clients] == [0] * 6
        hosts[2].cli("bucket", "rollback", "redis-db-1", "--yes", "--ca", str(authority.path))
        assert all(map(has_sessions, clients))

        for index in (1, 2):
            hosts[0].signal_worker(index, signal.SIGKILL)
        hosts[0].process.kill()
        for count, client in enumerate(clients[2:], 1):
            eventually("the other hosts serve", partial(has_sessions, client))
            assert client.incr("orders") == count
            assert 0 < client.ttl("session:0") <= 3_600
        check_rights(as_shop(hosts[1], db=2))
