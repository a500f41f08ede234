"""Which nodes get a put: clockwise substitution, replicas without a fallback, strict writes, and a coordinator that is
not a replica (§4.6).
"""

from quorate.base.failure import Failure
from quorate.dynamo.quorum.put_plan import PutPlan, next_fallback, plan_put
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.view import Placement
from tests.support.clusters.small_cluster import SmallCluster

KEY = b"k"


def make_put_plan(cluster: SmallCluster, coordinator: int, strict: bool = False) -> PutPlan:
    return plan_put(cluster.nodes[coordinator].peers, placement_at(cluster, coordinator), strict)


def placement_at(cluster: SmallCluster, coordinator: int) -> Placement:
    node = cluster.nodes[coordinator]
    return cluster.nodes[coordinator].router.place(node.view.bucket(b"b"), b"b", KEY)[1]


def test_a_healthy_cluster_writes_only_to_the_replicas() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    plan = make_put_plan(cluster, write_replicas[0])
    assert (plan.direct, plan.hinted, plan.replicas_without_fallback, plan.copies) == (
        tuple(write_replicas[1:]),
        {},
        [],
        (3,),
    )


def test_each_unreachable_replica_is_replaced_by_the_next_fallback_on_the_ring() -> None:
    cluster = SmallCluster(size=6)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    cluster.kill(write_replicas[1])
    plan = make_put_plan(cluster, write_replicas[0])
    assert plan.hinted == {fallbacks[0]: write_replicas[1]}
    cluster.kill(write_replicas[2])
    plan = make_put_plan(cluster, write_replicas[0])
    assert (plan.direct, plan.hinted) == ((), {fallbacks[0]: write_replicas[1], fallbacks[1]: write_replicas[2]})
    assert plan.copies == (3,)
    cluster.kill(fallbacks[0])
    assert make_put_plan(cluster, write_replicas[0]).hinted == {
        fallbacks[1]: write_replicas[1],
        fallbacks[2]: write_replicas[2],
    }


def test_a_put_plans_one_copy_fewer_if_an_unreachable_replica_has_no_fallback() -> None:
    cluster = SmallCluster(size=3)
    write_replicas, _ = cluster.preference_list(KEY)
    cluster.kill(write_replicas[1])
    plan = make_put_plan(cluster, write_replicas[0])
    assert (plan.replicas_without_fallback, plan.copies) == ([write_replicas[1]], (2,))


def test_a_put_is_sent_to_a_suspected_replica_only_if_no_fallback_can_replace_it() -> None:
    cluster = SmallCluster(size=4)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    detector = cluster.nodes[write_replicas[0]].peers.detector
    for _ in range(3):
        detector.on_timeout(write_replicas[1], 1.0, 1_000.0)
    assert make_put_plan(cluster, write_replicas[0]).hinted == {fallbacks[0]: write_replicas[1]}
    cluster.kill(fallbacks[0])
    plan = make_put_plan(cluster, write_replicas[0])
    assert (sorted(plan.direct), plan.hinted, plan.replicas_without_fallback) == (sorted(write_replicas[1:]), {}, [])


def test_a_strict_put_asks_only_replicas_and_keeps_hints_for_unreachable_ones() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    detector = cluster.nodes[write_replicas[0]].peers.detector
    for _ in range(3):
        detector.on_timeout(write_replicas[1], 1.0, 1_000.0)
    cluster.kill(write_replicas[2])
    plan = make_put_plan(cluster, write_replicas[0], strict=True)
    assert (plan.direct, plan.hinted, plan.replicas_without_fallback, plan.copies) == (
        (write_replicas[1],),
        {},
        [write_replicas[2]],
        (2,),
    )


def test_a_strict_quorum_fails_where_a_sloppy_quorum_succeeds() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    cluster.kill(write_replicas[1])
    cluster.kill(write_replicas[2])
    refused = cluster.put(write_replicas[0], KEY, b"v", strict=True)
    assert isinstance(refused, Failure)
    assert refused.kind == "unavailable"
    assert sorted(refused.missing) == sorted(f"n{home}" for home in write_replicas[1:])
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v"), PutResult)


def test_a_coordinating_fallback_stands_in_for_the_first_unreachable_replica_itself() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    for home in write_replicas:
        cluster.kill(home)
    plan = make_put_plan(cluster, fallbacks[0])
    assert (plan.own_replica, plan.replicas_without_fallback) == (write_replicas[0], [write_replicas[2]])
    assert plan.hinted == {fallbacks[1]: write_replicas[1]}
    assert plan.copies == (2,)


def test_a_coordinating_fallback_plans_a_hint_and_sends_to_all_replicas() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    plan = make_put_plan(cluster, fallbacks[0])
    assert (plan.own_replica, plan.replicas_without_fallback) == (write_replicas[0], [])
    assert sorted(plan.direct) == sorted(write_replicas)


def test_the_next_fallback_is_a_usable_node_that_is_not_already_chosen() -> None:
    cluster = SmallCluster(size=6)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    node = cluster.nodes[write_replicas[0]]
    assert (
        next_fallback(node.peers, placement_at(cluster, write_replicas[0]), write_replicas[1], [], []) == fallbacks[0]
    )
    assert (
        next_fallback(node.peers, placement_at(cluster, write_replicas[0]), write_replicas[1], [], [fallbacks[0]])
        == fallbacks[1]
    )
    cluster.kill(fallbacks[1])
    assert (
        next_fallback(node.peers, placement_at(cluster, write_replicas[0]), write_replicas[1], [], [fallbacks[0]])
        == fallbacks[2]
    )
    assert next_fallback(node.peers, placement_at(cluster, write_replicas[0]), write_replicas[1], [], fallbacks) == 0
    own = cluster.nodes[fallbacks[0]]
    assert next_fallback(own.peers, placement_at(cluster, fallbacks[0]), write_replicas[1], [], []) == fallbacks[2], (
        "no node is a fallback twice"
    )
