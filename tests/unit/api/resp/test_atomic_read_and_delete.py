"""DEL, GETDEL and GETSET are atomic among concurrent clients of one node: no value is lost or returned twice."""

import pytest

from quorate.api.resp.server import RespServer
from quorate.values.elements.elements import LATEST, SET
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.scenarios.element_changes import (
    add_member,
    assert_equal_copies,
    increment,
    stored_record,
    write_while_cut_off,
)


def clients_of_one_node(count: int) -> tuple[SmallCluster, list[ClusterClient]]:
    cluster = SmallCluster()
    server: RespServer = server_of(cluster, 1)
    return cluster, [ClusterClient(cluster, server) for _ in range(count)]


def send_from_all_clients(clients: list[ClusterClient], *arguments: str) -> list[object]:
    for client in clients:
        client.send(arguments)
    return [client.reply() for client in clients]


def test_concurrent_getdels_return_a_value_to_only_one_client() -> None:
    _, clients = clients_of_one_node(5)
    for _ in range(3):
        assert clients[0].call("SET", "b:token", "v") == b"OK"
        assert sorted(map(str, send_from_all_clients(clients, "GETDEL", "b:token"))) == ["None"] * 4 + ["b'v'"]


@pytest.mark.parametrize("value", [("SET", "b:k", "v"), ("SADD", "b:k", "v"), ("INCR", "b:k")])
def test_only_one_client_is_told_that_it_deleted_a_key(value: tuple[str, ...]) -> None:
    cluster, clients = clients_of_one_node(5)
    clients[0].call(*value)
    assert sorted(send_from_all_clients(clients, "DEL", "b:k")) == [0, 0, 0, 0, 1]  # type: ignore[type-var]
    assert clients[0].call("EXISTS", "b:k") == 0
    assert_equal_copies(cluster)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("collect", [("GETSET", "b:k", "0"), ("GETDEL", "b:k"), ("SET", "b:k", "0", "GET")])
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_repeatedly_reading_and_resetting_a_counter_returns_each_increment_once(
    collect: tuple[str, ...], conflicts: str
) -> None:
    cluster, [collector, *counters] = clients_of_one_node(4)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, reply))
    collected = 0
    for _ in range(40):
        for client in counters:
            client.send(("INCR", "b:k"))
        collector.send(collect)
        collected += int(collector.reply() or 0)
        for client in counters:
            client.reply()
    assert collected + int(collector.call("GET", "b:k") or 0) == 120
    assert_equal_copies(cluster)


def test_getdel_at_a_node_that_missed_increments_still_returns_them() -> None:
    cluster, [client] = clients_of_one_node(1)
    client.call("SET", "b:k", "100")
    client.call("INCR", "b:k")
    write_while_cut_off(cluster, 1, increment())
    assert client.call("GETSET", "b:k", "0") == b"102"
    write_while_cut_off(cluster, 1, increment(5))
    assert client.call("GETDEL", "b:k") == b"5"
    assert client.call("GETDEL", "b:k") is None
    assert_equal_copies(cluster)


def test_a_node_that_reaches_no_replica_accepts_additions_but_not_removals() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for home in write_replicas:
        for fallback in fallbacks:
            cluster.cut(fallback, home)
    client = ClusterClient(cluster, server_of(cluster, fallbacks[0]))
    assert client.call("SET", "b:k", "7") == b"OK"
    assert client.call("INCR", "b:k") == 8
    assert str(client.call("GETDEL", "b:k")).startswith("UNAVAILABLE")
    assert str(client.call("DEL", "b:k")).startswith("UNAVAILABLE")
    assert client.call("INCR", "b:k") == 9


@pytest.mark.sample(1)
@pytest.mark.parametrize("value", ["0", None])
@pytest.mark.parametrize("gap_ms", range(6))
def test_a_counter_reset_through_any_node_removes_all_earlier_increments(gap_ms: int, value: str | None) -> None:
    for node in (1, 2, 3):
        cluster, counters = clients_of_one_node(3)
        for _ in range(10):
            counters[0].call("INCR", "b:k")
        for client in counters:
            client.send(("INCR", "b:k"))
            cluster.world.run(gap_ms)
        other = ClusterClient(cluster, server_of(cluster, node))
        other.send(("SET", "b:k", value) if value is not None else ("KV.DEL", "b:k"))
        for client in counters:
            client.reply()
            client.call("INCR", "b:k")
        other.reply()
        assert int(counters[0].call("GET", "b:k")) <= 6
        assert_equal_copies(cluster)


@pytest.mark.parametrize("value", ["SET", "SADD", "PFADD"])
def test_only_one_client_across_all_nodes_is_told_that_it_deleted_a_key(value: str) -> None:
    cluster, _ = clients_of_one_node(1)
    clients = [ClusterClient(cluster, server_of(cluster, node)) for node in cluster.nodes]
    clients[0].call(value, "b:k", "v")
    cluster.world.run(10)
    assert sorted(send_from_all_clients(clients, "DEL", "b:k")) == [0, 0, 1]  # type: ignore[type-var]


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_delete_with_a_context_keeps_the_elements_that_it_has_not_seen(conflicts: str, node: int) -> None:
    cluster, [client] = clients_of_one_node(1)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, reply))
    other = ClusterClient(cluster, server_of(cluster, node))
    client.call("SADD", "b:k", "seen")
    for number in range(3):
        context = client.call("KV.GET", "b:k")[0].decode()
        write_while_cut_off(cluster, 1 + number, add_member(b"missed by one"))
        client.call("SADD", "b:k", f"new{number}")
        assert other.call("KV.DEL", "b:k", "CTX", context)
        assert set(client.call("SMEMBERS", "b:k")) == {b"missed by one", f"new{number}".encode()}
        assert_equal_copies(cluster)


@pytest.mark.sample(2)
@pytest.mark.parametrize("ahead", [1, 2, 3])
def test_a_put_keeps_unseen_elements_even_if_it_needs_a_second_round(ahead: int) -> None:
    """With conflicts=lww, a put needs a second round if its coordinator has missed a put with a later timestamp."""
    cluster, [client] = clients_of_one_node(1)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": "lww"}, reply))
    client.call("SADD", "b:k", "seen")
    context = client.call("KV.GET", "b:k")[0].decode()
    client.call("SADD", "b:k", "new")
    cluster.ports[ahead].skew_ms = 500
    if ahead != 1:
        cluster.cut(1, ahead)
    ClusterClient(cluster, server_of(cluster, ahead)).call("KV.PUT", "b:k", "later", "CTX", context)
    cluster.heal(introduced=True)
    client.call("KV.PUT", "b:k", "last", "CTX", context)
    assert cluster.counter("puts_in_two_rounds") == (ahead != 1)
    assert client.call("GET", "b:k") == b"last"
    assert [element.name for element in stored_record(cluster).elements] == [LATEST, SET + b"new"]
    assert_equal_copies(cluster)


@pytest.mark.extended
def test_getdel_of_a_large_value_gets_the_same_time_limit_as_set() -> None:
    cluster, [client] = clients_of_one_node(1)
    value = "v" * (4 << 20)
    cluster.delay_ms = {2: 600, 3: 600}
    assert client.call("SET", "b:k", value) == b"OK"
    cluster.world.run(2_000)
    cluster.delay_ms = {2: 250, 3: 250}  # GETDEL's two round trips then exceed the default time limit.
    assert client.call("GETSET", "b:k", value) == value.encode()
