"""The element of a pop reaches its client, is named in the error, or stays for another client."""

import socket
from typing import Any

import pytest

from quorate.api.resp.server import RespServer
from quorate.base.limits import CLIENT_SWEEP_INTERVAL_MS, TAKE_IN_DOUBT_MS_MAX
from quorate.base.ports import Clock
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import GetRequest
from quorate.node.available.leases.messages import TakePrepare
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.redis_cluster import (
    AP,
    EU,
    US,
    RedisCluster,
    Regions,
    flatten,
    hold_back,
    on_key,
    send,
    tagged_cluster,
)
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.resp_session import Session, command
from tests.support.scenarios.pop_faults import TAKES, change_after_each_prepare, popped_values_in_error
from tests.unit.api.resp.outages import KEY, Outage

pytestmark = pytest.mark.cheap_cases

# --- A pop in an always-writable bucket gets no answer from its coordinator.


@pytest.mark.parametrize("late", [ForwardPut, TakePrepare])
def test_an_abandoned_pop_is_not_executed_later(late: type) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job"))
    let_go = hold_back(cluster, cluster.second if late is ForwardPut else cluster.first, (late, ForwardReply))
    assert cluster.call(cluster.second, on_key("GETDEL @")) == b"job"
    cluster.call(cluster.second, on_key("SET @ next"))
    let_go()
    assert cluster.call(cluster.first, on_key("wait 1000; GET @")) == b"next"


def reply_to_cut_off_pop(cluster: RedisCluster, client: Session) -> Any:
    """Cut off `second` before it learns that the pop it forwarded has succeeded. Returns the reply to its client."""
    cluster.part(cluster.second)
    cluster.world.run(TAKE_IN_DOUBT_MS_MAX + 2_000)
    cluster.heal()
    return client.replies()[-1]


@pytest.mark.slow
@pytest.mark.parametrize("value", [b"", bytes(range(256)) * 100 + b"; taken=,"], ids=["empty", "binary"])
def test_the_error_of_a_failed_pop_carries_the_whole_popped_value(value: bytes) -> None:
    cluster = tagged_cluster()
    ports = cluster.ports[cluster.second]
    client = Session(server=RespServer(cluster.nodes[cluster.second], ports, ports))
    hold_back(cluster, cluster.first, ForwardReply)
    client.connection.data_received(command("SET", on_key("@"), value) + command("GETDEL", on_key("@")))
    assert popped_values_in_error(reply_to_cut_off_pop(cluster, client)) == [value]


@pytest.mark.slow
def test_the_error_of_a_failed_multi_member_pop_carries_all_popped_members() -> None:
    cluster, members = tagged_cluster(), {b"m%d" % number for number in range(3_000)}
    cluster.call(cluster.first, on_key(f"SADD @ {b' '.join(members).decode()}"))
    delivered = cluster.call(cluster.second, on_key("SPOP @ 1400"))
    hold_back(cluster, cluster.first, ForwardReply)
    named = popped_values_in_error(reply_to_cut_off_pop(cluster, send(cluster, cluster.second, on_key("SPOP @ 1400"))))
    left = cluster.call(cluster.first, on_key("SMEMBERS @"))
    assert len(delivered) == len(named) == 1_400 and sorted(delivered + named + left) == sorted(members)


def test_getdel_returns_the_value_that_it_removed_even_if_the_key_changes_while_it_runs() -> None:
    cluster = tagged_cluster()
    change_after_each_prepare(cluster, 1, lambda message: isinstance(message, ForwardReply))
    assert cluster.call(cluster.second, on_key("GETDEL @")) == b"1"
    assert cluster.call(cluster.first, on_key("GET @")) is None


@pytest.mark.slow
def test_a_pop_that_cannot_be_confirmed_returns_its_element_in_the_error() -> None:
    cluster = Regions()
    cluster.call(2, on_key("SET @ job; wait 500; PING"))
    cluster.world.at(190, lambda: [cluster.cut(one, other) for one in US for other in EU + AP])
    client = send(cluster, 2, on_key("GETDEL @"))
    cluster.world.run(TAKE_IN_DOUBT_MS_MAX + 2_000)
    assert popped_values_in_error(client.replies()[0]) == [b"job"]


@pytest.mark.slow
def test_a_client_can_pop_in_a_region_that_does_not_store_the_bucket() -> None:
    cluster = Regions("regions=eu,us")
    cluster.until_steady()
    for creation, take, wanted in TAKES:
        assert repr(wanted[-1]) in repr(cluster.call(AP[0], on_key(f"{creation}; wait 500; {take}")))


def test_a_pop_during_a_change_to_conflicts_none_removes_nothing() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job"))
    let_go = hold_back(cluster, cluster.second, ForwardPut)
    send(cluster, cluster.second, on_key("GETDEL @"))
    cluster.call(cluster.first, on_key("wait 1100; SET @ next; KV.BUCKET b conflicts=none"))
    cluster.run_until(
        lambda: all(node.view.bucket(b"b").uses_consensus for node in cluster.nodes.values()), "it changes"
    )
    let_go()
    assert cluster.call(cluster.first, on_key("wait 1000; GET @")) == b"next"


# --- A pop waits until the earlier replies of its connection are sent.


POPS_FOR_ANY_BUCKET = [
    ("SADD b:k job", "SPOP b:k"),
    ("ZADD b:k 1 job", "ZPOPMIN b:k"),
    ("ZADD b:k 1 job", "ZMPOP 2 b:empty b:k MAX"),
    ("SET b:k job", "GETDEL b:k"),
]
POP_CASES = [
    *[(conflicts, *case) for conflicts in ("none", "siblings") for case in POPS_FOR_ANY_BUCKET],
    ("none", "RPUSH b:k job", "LPOP b:k"),
    ("none", "RPUSH b:k job", "LMPOP 2 b:empty b:k LEFT"),
    ("none", "XADD b:k 1-1 name job; XGROUP CREATE b:k g 0", "XREADGROUP GROUP g c NOACK STREAMS b:k >"),
]


class Pipeline(Session):
    """A connection whose first command, a GET, is answered only after the test calls `go_on`."""

    def __init__(self, cluster: RedisCluster, *lines: str) -> None:
        node, ports = cluster.nodes[cluster.first], cluster.ports[cluster.first]
        get = node.get

        def slow_get(request: GetRequest, reply: Any) -> None:
            if request.key == b"slow":
                self.go_on = lambda: get(request, reply)
            else:
                get(request, reply)

        node.get = slow_get
        super().__init__(server=RespServer(node, ports, ports))
        self.connection.data_received(b"".join(command(*line.split()) for line in ("GET b:slow", *lines)))
        cluster.world.run(600)
        node.get = get


@pytest.mark.parametrize(("conflicts", "creation", "pop"), POP_CASES)
def test_a_pop_removes_nothing_if_its_client_disconnects_during_an_earlier_reply(
    conflicts: str, creation: str, pop: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, creation)
    for before in ((), ("TYPE b:k",)):  # After TYPE, the pop must also wait for that command on its key.
        for leave in ("reset", "close"):
            client = Pipeline(cluster, *before, pop)
            client.connection.connection_lost(None) if leave == "reset" else client.connection.eof_received()
            client.go_on()
            cluster.world.run(100)
            assert "job" not in str(client.replies()) and not client.connection.pipeline.pending
    client = Pipeline(cluster, "TYPE b:k", pop, pop)
    client.go_on()
    cluster.world.run(100)
    assert ["job" in str(reply) for reply in client.replies()] == [False, False, True, False]


def test_a_waiting_pop_does_not_block_commands_on_other_keys() -> None:
    cluster = tagged_cluster()
    Pipeline(cluster, "SPOP b:k", "SET b:other done")
    assert cluster.call(cluster.second, "GET b:other") == b"done"


def test_a_pop_waits_while_its_client_reads_no_replies() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SADD b:k job")
    client = Pipeline(cluster, "SPOP b:k")
    client.connection.pause_writing()
    client.go_on()
    assert cluster.call(cluster.second, "wait 100; SCARD b:k") == 1
    client.connection.resume_writing()
    cluster.world.run(100)
    assert client.replies() == [None, b"job"]


@pytest.mark.every_case
@pytest.mark.parametrize("first", [("LPOP", KEY), ("EVAL", "return redis.call('LSET', KEYS[1], 0, 'job')", 1, KEY)])
@pytest.mark.parametrize("done", [False, True])
def test_a_pop_removes_nothing_if_its_client_has_left_during_an_earlier_command(first: Any, done: bool) -> None:
    cluster = TransactionCluster()
    other = cluster.client(2)
    other.call("RPUSH", KEY, "job")
    worker, outage = cluster.client(1), Outage(cluster, done)
    worker.send(first, ("LPOP", KEY))
    cluster.world.run(1_000)
    worker.close_its_side()
    outage.end()
    assert str(worker.reply()).startswith("UNAVAILABLE")
    assert other.call("LRANGE", KEY, 0, -1) == [b"job"]


# --- After a stall, a node checks that the client of a pop is still connected.


class StalledClock:
    """A clock that jumps ahead without firing timers."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.wall_ms = clock.wall_ms
        self.stalled_ms = 0

    def monotonic_ms(self) -> float:
        return self._clock.monotonic_ms() + self.stalled_ms


def gets_job(cluster: RedisCluster, server: RespServer, pop: str, closes: bool) -> bool:
    """Send `pop`, and return whether it got the job. With `closes`, the client closes before the node reads the pop."""
    client = Session(server=server)
    served, far_end = socket.socketpair()
    with served, far_end:
        client.transport.get_extra_info = {"socket": served}.get
        client.transport.is_closing = lambda: False
        if closes:
            far_end.shutdown(socket.SHUT_WR)
        client.send(pop)
        cluster.world.run(100)
    [reply] = client.replies()
    client.connection.connection_lost(None)
    return "job" in str(reply)


def stalled_server(cluster: RedisCluster) -> RespServer:
    ports = cluster.ports[cluster.first]
    clock = StalledClock(ports)
    server = RespServer(cluster.nodes[cluster.first], clock, ports)
    clock.stalled_ms = 1_000
    return server


@pytest.mark.parametrize(("conflicts", "creation", "pop"), POP_CASES)
@pytest.mark.parametrize("read_after_ms", [0, CLIENT_SWEEP_INTERVAL_MS + 1], ids=["before the sweep", "after it"])
def test_a_pop_removes_nothing_if_its_client_disconnects_while_the_node_stalls(
    conflicts: str, creation: str, pop: str, read_after_ms: int
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, creation)
    server = stalled_server(cluster)
    cluster.world.run(read_after_ms)
    assert not gets_job(cluster, server, pop, closes=True)
    assert gets_job(cluster, server, pop, closes=False)


def test_a_half_closed_client_can_pop_again_once_the_node_has_recovered_from_a_stall() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "SADD b:k job")
    server = stalled_server(cluster)
    cluster.world.run(2 * CLIENT_SWEEP_INTERVAL_MS + 1)
    assert gets_job(cluster, server, "SPOP b:k", closes=True)


def test_a_pop_from_many_always_writable_keys_takes_from_the_first_that_exists() -> None:
    cluster, keys = RedisCluster(), " ".join([f"b:{at}" for at in range(9)])
    cluster.call(1, "ZADD b:4 1 first; ZADD b:6 0 second; SET b:8 text")
    for key, member in (b"b:4", b"first"), (b"b:6", b"second"):
        assert flatten(cluster.call(2, f"ZMPOP 9 {keys} MIN"))[:2] == [key, member]
    assert str(cluster.call(2, f"ZMPOP 9 {keys} MIN")).startswith("WRONGTYPE")
