"""Members or disks change while the outcome of a pop or GETDEL is still unknown."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from quorate.interface.membership import Join, Leave, MembershipChange, Region, Replace
from quorate.interface.store import Admin
from quorate.node.available.leases.messages import TakePrepareReply, TakeRecordsAsk, TakeRecordsWrite
from tests.support.clusters.redis_cluster import RedisCluster, drop, on_key, reply_of, send, tagged_cluster
from tests.support.protocols.resp_session import Session
from tests.support.scenarios.pop_faults import popped_values_in_error, start_pop_in_doubt

pytestmark = pytest.mark.cheap_cases


def cut_off_with_prepare(cluster: RedisCluster) -> Session:
    """Start a GETDEL at `fallback`, and isolate that node between the prepare and the removal. Returns its client."""
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))

    def is_dropped(sender: int, target: int, message: Any) -> bool:
        if isinstance(message, TakePrepareReply):
            cluster.world.at(0, partial(isolate_node, cluster, sender))
        return isinstance(message, TakePrepareReply)

    end = drop(cluster, is_dropped)
    client = send(cluster, cluster.fallback, on_key("GETDEL @"))
    cluster.world.run(1_500)
    end()
    assert cluster.counter("takes_in_doubt") and not client.replies()
    return client


def isolate_node(cluster: RedisCluster, node: int) -> None:
    """Cut `node` off from all other nodes, including those that join later."""
    for other in set(cluster.nodes) - {node}:
        cluster.cut(node, other)
    cluster.cut_links |= {pair for other in range(5, 13) for pair in ((node, other), (other, node))}


def current_replicas(cluster: RedisCluster) -> tuple[int, ...]:
    node = cluster.nodes[cluster.first]
    return node.router.place(node.view.bucket(b"b"), b"b", b"{k}")[1].read_replicas


def run_plan(cluster: RedisCluster, wanted: MembershipChange) -> None:
    """Carry out a plan while the node `fallback` is cut off."""
    node = cluster.nodes[cluster.first]
    plan = cluster._call(partial(node.admin.plans.plan, wanted)).document
    result = cluster._call(partial(node.admin.plans.commit, wanted, plan["id"]))
    assert isinstance(result, Admin), result
    others = set(cluster.running()) - {cluster.fallback}
    cluster.run_until(lambda: all(cluster.stage(one) is None for one in others), "the plan ends")


def join_nodes(cluster: RedisCluster, *numbers: int, weight: int = 1) -> None:
    for number in numbers:
        cluster.wait_to_join(number, weight=weight)
    run_plan(cluster, Join(Region("")))


def remove_member(cluster: RedisCluster, number: int) -> None:
    run_plan(cluster, Leave(f"n{number}"))


def replace_second(cluster: RedisCluster) -> None:
    cluster.wait_to_join(5)
    run_plan(cluster, Replace(f"n{cluster.second}", by="n5"))


def join_many(cluster: RedisCluster) -> None:
    join_nodes(cluster, *range(5, 9), weight=4)
    assert len([one for one in current_replicas(cluster) if one >= 5]) >= 2


def restart_nodes(cluster: RedisCluster, *nodes: int) -> None:
    for node in nodes:
        cluster.kill(node)
    cluster.come_back(*nodes)
    cluster.world.run(1_000)


def restart_replicas(cluster: RedisCluster) -> None:
    restart_nodes(cluster, *current_replicas(cluster))


def change_settings(cluster: RedisCluster) -> None:
    for ttl_s in range(1_000, 1_008):
        assert not isinstance(cluster.call(cluster.first, f"KV.BUCKET other ttl={ttl_s}"), Exception)


@pytest.mark.sample(2)
@pytest.mark.parametrize("rival", ["before", "after", None])
@pytest.mark.parametrize("event", [replace_second, join_many, restart_replicas, change_settings])
def test_exactly_one_client_gets_a_popped_value_during_cluster_changes(
    event: Callable[[RedisCluster], None], rival: str | None
) -> None:
    cluster = tagged_cluster()
    client = cut_off_with_prepare(cluster)
    assert rival != "before" or cluster.call(cluster.first, on_key("GETDEL @")) == b"job"
    event(cluster)
    assert rival != "after" or cluster.call(cluster.first, on_key("GETDEL @")) == b"job"
    cluster.heal()
    assert reply_of(cluster, client) == (None if rival else b"job")
    assert cluster.call(cluster.first, on_key("wait 1000; GET @")) is None


@pytest.mark.extended
def test_an_unanswered_pop_learns_its_outcome_although_the_keys_replicas_have_changed() -> None:
    cluster = tagged_cluster()
    client, before = cut_off_with_prepare(cluster), current_replicas(cluster)
    join_nodes(cluster, 5, 6, 7)
    assert 5 in current_replicas(cluster)
    witness = next(one for one in current_replicas(cluster) if one != 5)
    end = drop(cluster, lambda _, target, message: isinstance(message, TakeRecordsWrite) and target not in (5, witness))
    assert cluster.call(witness, on_key("GETDEL @")) == b"job"
    end()
    remove_member(cluster, 5)
    assert current_replicas(cluster) == before
    end = drop(cluster, lambda _, target, message: isinstance(message, TakeRecordsAsk) and target == witness)
    cluster.heal()
    cluster.world.run(5_000)
    end()
    assert (client.replies() or [reply_of(cluster, client)]) == [None]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("is_told", [True, False])
def test_a_replica_restored_from_a_snapshot_does_not_cause_a_duplicate_pop(is_told: bool) -> None:
    """The replica cannot detect by itself that it was restored. With `is_told`, a peer reveals that before the replica
    restarts again. Otherwise no peer can."""
    cluster = tagged_cluster()
    client, (witness, restored, third) = cut_off_with_prepare(cluster), current_replicas(cluster)
    cluster.nodes[restored].stop()
    cluster.kill(restored)
    snapshot = dict(cluster.engines[restored].data)
    cluster.cut(restored, third)
    restart_nodes(cluster, restored)
    end = drop(cluster, lambda _, target, message: isinstance(message, TakeRecordsWrite) and target == third)
    assert cluster.call(witness, on_key("GETDEL @")) == b"job"
    end()
    cluster.kill(restored)
    cluster.cut_links -= {(restored, third), (third, restored)}
    if is_told:
        cluster.engines[restored].data.clear()
        cluster.engines[restored].data.update(snapshot)
        restart_nodes(cluster, restored)
    else:
        cluster.set_back(restored, snapshot, machine_restarts=True)
    cluster.kill(witness)
    restart_nodes(cluster, restored)
    cluster.heal()
    cluster.world.run(15_000)
    cluster.come_back(witness)
    assert (client.replies() or [reply_of(cluster, client)]) == [None]


def test_a_pop_in_doubt_returns_its_data_in_the_error_after_replicas_are_restored() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, on_key("SET @ job; wait 10; PING"))
    client, others = start_pop_in_doubt(cluster, "GETDEL @"), current_replicas(cluster)[1:]
    snapshots = {node: dict(cluster.engines[node].data) for node in others}
    assert cluster.call(cluster.second, on_key("GETDEL @")) == b"job"
    for node in others:
        cluster.kill(node)
        cluster.set_back(node, snapshots[node], machine_restarts=False)
    cluster.come_back(*others)
    cluster.heal()
    assert popped_values_in_error(reply_of(cluster, client)) == [b"job"]
