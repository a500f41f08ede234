"""A DEL of several keys, some of which are always writable, counts each value once, and is not seen in part."""

import pytest

from quorate.base import limits
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.redis_cluster import RedisCluster, hold_back
from tests.support.protocols.cluster_client import ClusterClient, session_of
from tests.support.scenarios.commands import each_always_writable_kind

pytestmark = pytest.mark.cheap_cases

KEYS = [f"b:{number}" for number in range(6)]
ALL = " ".join(KEYS)
MSET = f"MSET {' 1 '.join(KEYS)} 1"


def start(cluster: RedisCluster, node: int, commands: list[str]) -> ClusterClient:
    client = session_of(cluster, node)
    if len(commands) == 1:
        client.send(commands[0])
    else:
        client.send_multi(commands)
    return client


@each_always_writable_kind
@pytest.mark.parametrize("before", ["SET @ 0", "INCR @", "HSET @ f 0"])
@pytest.mark.parametrize("deletes", [[f"DEL {ALL}"], [f"UNLINK {ALL}"], [f"DEL {key}" for key in KEYS]], ids=str)
def test_a_delete_beside_msets_counts_all_keys_that_exist_throughout(
    conflicts: str, before: str, deletes: list[str]
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    for deleter, writers in [(1, [2]), (2, [1]), (4, [3]), (1, [2, 3]), (3, [4, 1])]:
        session_of(cluster, 3).pipeline(*[line.replace("@", key) for key in KEYS for line in ("DEL @", before)])
        clients = [start(cluster, deleter, deletes), *[start(cluster, one, [MSET]) for one in writers]]
        count, *_ = [client.reply() for client in clients]
        assert (count if len(deletes) == 1 else sum(count)) == len(KEYS), (deleter, writers)


@each_always_writable_kind
@pytest.mark.parametrize("late_deletes", [1, 2])
@pytest.mark.parametrize(
    "rival",
    ["PING", "SET b:0 w", "APPEND b:0 w", "DEL b:0", "DEL b:0 b:absent", "GETDEL b:0", "MULTI; GET b:0; DEL b:0; EXEC"],
)
def test_a_value_counts_once_although_deletes_yield_to_an_mset(conflicts: str, late_deletes: int, rival: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    (replica, *_), (outsider,) = cluster.preference_list(b"0")
    cluster.call(1, "SET b:0 v")
    let_go = hold_back(cluster, outsider, ForwardPut)
    late = [start(cluster, outsider, ["DEL b:0 b:absent"]) for _ in range(late_deletes)]
    cluster.world.run(20)
    session_of(cluster, replica).pipeline(*rival.split("; "), "MSET b:0 1 b:1 1")
    let_go()
    assert sum(client.reply() for client in late) == (0 if "DEL" in rival else 1)
    assert cluster.call(replica, "DEL b:0") == 1


@pytest.mark.sources
def test_a_read_waits_for_a_delete_however_many_keys_they_have(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ATOMIC_COMMAND_KEYS_MAX", "ISOLATED_KEYS_MAX", "TRANSACTION_KEYS_MAX_DEFAULT"):
        monkeypatch.setattr(limits, name, 2)
    cluster = RedisCluster()
    (reader, *_), (writer,) = cluster.preference_list(b"0")
    cluster.call(1, MSET)
    let_go = hold_back(cluster, writer, ForwardPut)
    start(cluster, writer, [f"DEL {ALL}"])
    cluster.world.run(20)
    assert set(session_of(cluster, reader).pipeline(*[f"GET {key}" for key in KEYS])) == {b"1", None}
    count = start(cluster, reader, [f"EXISTS {ALL}"])
    cluster.world.run(20)
    let_go()
    assert count.reply() == 0


def test_a_delete_of_both_kinds_of_key_removes_the_conflicts_none_keys_together() -> None:
    cluster = RedisCluster("conflicts=none")
    for node in cluster.nodes:
        cluster.call(node, MSET)
        let_go = hold_back(cluster, node, ForwardPut)
        deleter = start(cluster, node, [f"DEL {ALL} other:k"])
        cluster.world.run(20)
        reader = start(cluster, 1 + node % len(cluster.nodes), [f"EXISTS {ALL}"])
        cluster.world.run(20)
        let_go()
        assert reader.reply() in (0, len(KEYS)) and deleter.reply() == len(KEYS)
