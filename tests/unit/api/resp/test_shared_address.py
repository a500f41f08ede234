"""A host's shared address acts as one server, and its workers' own ports do not."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.api.resp.commands.reports.node_state import WorkerReporter
from quorate.api.resp.peers.shared_address import SharedAddress
from quorate.interface.reports.server_figures import WORKER_WAIT_MS, HostAsk, HostReport
from quorate.server.host.ledger import HostLedger
from tests.support.clusters import small_cluster
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.resp_session import Command
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER
from tests.unit.api.resp.three_servers import RedisServers

WORKERS = (1, 2)


class Host:
    """The workers 1 and 2, and their supervisor. The nodes 3 and 4 are other hosts."""

    def __init__(self) -> None:
        self.cluster = RedisServers(size=4)
        self._ports = self.cluster.ports[4]
        self.ledger = HostLedger(7400, self._ports, self._ports.call_later)
        self.frozen: dict[int, list[Callable[[], None]]] = {}
        """The messages that each frozen worker has not read."""
        self.asks = 0
        self._addresses: dict[int, SharedAddress] = {}
        for number in WORKERS:
            self._link(number)

    def _link(self, number: int) -> None:
        server = self.cluster.servers[number]
        settings = {"log_level": "info"}
        server.process.settings = settings.copy
        server.process.change_settings = settings.update
        reporter = WorkerReporter(server)

        def receive(message: HostAsk | HostReport) -> None:
            if number in self.frozen:
                self.frozen[number].append(partial(receive, message))
            elif isinstance(message, HostAsk):
                self.ledger.on_report(str(number), reporter.answer(message))
            else:
                self._addresses[number].on_report(message)

        def to_worker(message: HostAsk | HostReport) -> None:
            self._ports.call_later(1, partial(receive, message))

        def to_supervisor(ask: HostAsk) -> None:
            self.asks += 1
            self.ledger.on_ask(ask, to_worker)

        self._addresses[number] = SharedAddress(server.store, server.scheduler, to_supervisor)
        self.ledger.add_worker(str(number), to_worker)
        self.cluster.world.run(2)

    def kill(self, number: int) -> None:
        self.cluster.kill(number)
        self.ledger.remove_worker(str(number))

    def restart(self, number: int) -> None:
        self.cluster.restart(number)
        self._link(number)

    def own(self, number: int) -> ClusterClient:
        return ClusterClient(self.cluster, self.cluster.servers[number])

    def shared(self, number: int, *commands: Command) -> ClusterClient:
        client = self.own(number)
        client.connection.state.host = self._addresses[number]
        if commands:
            client.pipeline(*commands)
        return client

    def user(self, number: int, name: str) -> ClusterClient:
        self.cluster.servers[number].logins.renew({"ann": SHOP_USER, "bob": SHOP_USER})
        client = self.shared(number)
        assert client.call("AUTH", name, PASSWORD) == b"OK"
        return client


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    alone = small_cluster.member

    def member(number: int, region: str = "") -> Any:
        return replace(alone(number), name=f"h1.{number}", host="h1") if number in WORKERS else alone(number)

    monkeypatch.setattr(small_cluster, "member", member)
    return Host()


def info(client: ClusterClient) -> dict[str, str]:
    return dict(line.split(":", 1) for line in client.call("INFO", "all").decode().splitlines() if ":" in line)


def echoes(client: ClusterClient) -> str:
    return info(client).get("cmdstat_echo", "calls=0").split(",")[0]


@pytest.mark.parametrize(("as_redis", "at_host", "at_worker"), [("no", 2, 1), ("yes", 3, 3)])
def test_subscribers_are_counted_for_the_address(host: Host, as_redis: str, at_host: int, at_worker: int) -> None:
    host.shared(1, f"CONFIG SET as_redis {as_redis}")
    for node in (1, 2, 3):
        host.own(node).pipeline("SUBSCRIBE news", "SSUBSCRIBE part", f"PSUBSCRIBE p{node}*")
        host.own(node).pipeline(f"SUBSCRIBE only{node}", f"SSUBSCRIBE only{node}")
    script = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'news', 1)"
    for client, count in ((host.shared(1), at_host), (host.shared(2), at_host), (host.own(1), at_worker)):
        assert client.pipeline("PUBLISH news 1", "SPUBLISH part 1", "PUBSUB NUMPAT") == [count] * 3
        assert client.call("EVAL", script, 1, "k") == client.multi(["INCR k", "PUBLISH news 1"])[1] == count
        assert client.pipeline("PUBSUB NUMSUB news", "PUBSUB SHARDNUMSUB part") == [[b"news", count], [b"part", count]]
        assert list(map(len, client.pipeline("PUBSUB CHANNELS only*", "PUBSUB SHARDCHANNELS only*"))) == [count] * 2
    found = info(host.shared(1))
    assert (found["pubsub_channels"], found["pubsub_patterns"], found["pubsub_clients"]) == ("3", "2", "4")


def test_clients_of_other_workers_are_listed_unblocked_and_killed(host: Host) -> None:
    admin, blocked, elsewhere = host.shared(1), host.user(2, "ann"), host.own(3)
    number = blocked.call("CLIENT", "ID")
    assert len(admin.call("CLIENT", "LIST").splitlines()) == int(info(admin)["connected_clients"]) == 2
    blocked.send("BLPOP carts:jobs 0")
    host.cluster.world.run(200)
    assert host.user(1, "bob").call("CLIENT", "UNBLOCK", number) == 0
    assert host.user(1, "ann").call("CLIENT", "UNBLOCK", number) == 1
    assert blocked.reply() is None
    assert host.own(1).call("CLIENT", "KILL", "ID", number) == 0
    assert admin.call("CLIENT", "KILL", "ID", elsewhere.call("CLIENT", "ID")) == 0
    assert admin.call("CLIENT", "KILL", "USER", "ann") == 2
    assert not blocked.connection.open


def test_the_shared_address_gives_no_further_rights(host: Host) -> None:
    host.shared(2, "SUBSCRIBE secret:news", "SUBSCRIBE carts:news")
    ann = host.user(1, "ann")
    assert ann.call("PUBSUB", "CHANNELS") == [b"carts:news"]
    refused = ("CONFIG SET log_level debug", "CONFIG RESETSTAT", "SLOWLOG GET", "SLOWLOG RESET", "CLIENT LIST")
    assert {str(reply).split()[0] for reply in ann.pipeline(*refused, "CLIENT KILL TYPE pubsub")} == {"NOPERM"}
    assert not host.asks


def test_counters_survive_a_worker_and_are_reset_together(host: Host) -> None:
    first, second = host.shared(1, "ECHO a"), host.shared(2, "ECHO b", "ECHO c")
    assert (echoes(first), echoes(second), echoes(host.own(1))) == ("calls=3", "calls=3", "calls=1")
    assert info(first)["run_id"] == info(second)["run_id"] != info(host.own(1))["run_id"]
    assert first.call("CONFIG", "GET", "maxclients")[1].decode() == info(second)["maxclients"]
    host.kill(2)
    assert (echoes(first), info(first)["quorate_responding_workers"]) == ("calls=3", "1")
    assert first.pipeline("PUBSUB NUMPAT", "CLIENT KILL TYPE pubsub", "PUBLISH news 1") == [0, 0, 0]
    host.restart(2)
    host.own(1).call("CONFIG", "RESETSTAT")
    assert echoes(host.shared(2, "ECHO d")) == "calls=4"
    first.pipeline("CONFIG RESETSTAT", "ECHO e")
    assert (echoes(host.shared(2)), echoes(host.own(2))) == ("calls=1", "calls=0")


def test_settings_reach_a_worker_that_was_down_until_a_reload(host: Host) -> None:
    host.kill(2)
    done, refused = host.shared(1).pipeline(
        "CONFIG SET log_level debug slowlog-max-len 7", "CONFIG SET slowlog-max-len x"
    )
    assert done == b"OK" and str(refused).startswith("ERR")
    for level in (b"debug", b"info"):
        host.restart(2)
        assert host.shared(2).call("CONFIG", "GET", "log_level", "slowlog-max-len")[1::2] == [level, b"7"]
        host.ledger.on_reload()
        host.kill(2)
    assert host.own(3).call("CONFIG", "GET", "slowlog-max-len")[1] == b"128"


def test_workers_agree_after_concurrent_settings(host: Host) -> None:
    for number in WORKERS:
        host.shared(number).send(f"CONFIG SET slowlog-max-len {number}")
    host.cluster.world.run(10)
    assert {host.shared(number).call("CONFIG", "GET", "slowlog-max-len")[1] for number in WORKERS} == {b"2"}


def test_the_host_has_one_slow_log(host: Host) -> None:
    admin = host.shared(1, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 4")
    for number in range(6):
        host.shared(WORKERS[number % 2], f"ECHO {number}")
    admin.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
    entries = admin.call("SLOWLOG", "GET", -1)
    assert [(entry[0], entry[3][1]) for entry in entries] == [(6, b"5"), (5, b"4"), (4, b"3"), (3, b"2")]
    assert host.shared(2).pipeline("SLOWLOG GET 2", "SLOWLOG LEN") == [entries[:2], 4]
    assert host.own(2).call("SLOWLOG", "LEN") == 3
    assert admin.multi(["SLOWLOG RESET", "SLOWLOG LEN"]) == [b"OK", 0]
    assert host.own(2).call("SLOWLOG", "LEN") == 0


def test_a_frozen_worker_delays_one_reply_and_catches_up(host: Host) -> None:
    assert echoes(host.shared(2, "ECHO a")) == "calls=1"
    client = host.shared(1)
    host.frozen[2] = []
    began_ms = client.clock.monotonic_ms()
    assert client.call("CONFIG", "SET", "log_level", "debug") == b"OK"
    assert (echoes(client), info(client)["quorate_responding_workers"]) == ("calls=1", "1")
    assert client.clock.monotonic_ms() - began_ms < 2 * WORKER_WAIT_MS
    for read in host.frozen.pop(2):
        read()
    assert host.shared(2).call("CONFIG", "GET", "log_level")[1] == b"debug"
    assert info(client)["quorate_responding_workers"] == "2"


def test_waiting_clients_share_a_request_and_fail_without_the_supervisor(host: Host) -> None:
    clients = [host.shared(1) for _ in range(10)]
    for client in clients:
        client.send("INFO clients")
    assert all(b"connected_clients:10" in client.reply() for client in clients) and host.asks == 2
    host.frozen[1] = []
    assert [str(one).split()[0] for one in clients[0].pipeline("SLOWLOG LEN", "SLOWLOG RESET")] == [
        "UNAVAILABLE",
        "UNKNOWN",
    ]


def test_a_restarted_worker_finds_the_scripts_of_its_host(host: Host) -> None:
    host.kill(2)
    digest = host.shared(1).call("SCRIPT", "LOAD", "return 1")
    host.restart(2)
    assert host.own(2).call("SCRIPT", "EXISTS", digest) == [0]
    assert host.shared(2).call("SCRIPT", "EXISTS", digest, "0" * 40) == [1, 0]
    host.shared(1, "SCRIPT FLUSH")
    assert host.shared(2).call("SCRIPT", "EXISTS", digest) == [0]
