"""Read-modify-write commands stay atomic while nodes disagree on which of them coordinates the key."""

from typing import Any

import pytest

from quorate.dynamo.quorum.messages import Read, Write
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Leave
from quorate.node.available.expiry.messages import ForwardExpiry
from quorate.node.available.leases.messages import LeaseAsk
from quorate.replica.lease_table import (
    EXPIRE,
    EXPIRED_GRANT_KEPT_MS,
    HOLD_MS,
    MOVE,
    QUEUE_PLACE_KEPT_MS,
    WRITE,
    Grant,
    LeaseTable,
)
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import (
    RedisCluster,
    cut_between_coordinators,
    hold_back,
    race,
    send,
    tagged_cluster,
)

pytestmark = pytest.mark.cheap_cases


@pytest.fixture
def cluster() -> RedisCluster:
    return tagged_cluster("conflicts=lww")


def assert_each_once(cluster: RedisCluster, replies: dict[str, Any]) -> None:
    cluster.heal()
    tokens = cluster.call(cluster.second, "wait 5000; GET b:{k}").decode().split(",")
    assert len(set(tokens)) == len(tokens)
    assert [token for token, reply in replies.items() if isinstance(reply, int) and token not in tokens] == []


def append_everywhere(cluster: RedisCluster, nodes: list[int], duration_ms: int) -> dict[str, Any]:
    """Append a unique token through each node every 2 ms. Returns the reply for each token."""
    sessions = {}
    for at_ms in range(0, duration_ms, 2):
        sessions |= {f"{node}-{at_ms}": send(cluster, node, f"APPEND b:{{k}} {node}-{at_ms},") for node in nodes}
        cluster.world.run(2)
    cluster.world.run(1_500)
    return {token: session.replies()[0] for token, session in sessions.items()}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("properties", ["conflicts=lww", "conflicts=lww r=1 w=1", "conflicts=siblings"])
def test_appends_through_two_coordinators_of_one_key_all_succeed_and_are_applied_once(properties: str) -> None:
    cluster = tagged_cluster(properties)
    cut_between_coordinators(cluster)
    replies = append_everywhere(cluster, [cluster.first, cluster.second], 100)
    assert all(isinstance(reply, int) for reply in replies.values()) and len(set(replies.values())) == len(replies)
    assert_each_once(cluster, replies)


@pytest.mark.sample(1)
@pytest.mark.parametrize("back_ms", [10, 11, 12])
def test_no_append_is_lost_while_a_link_heals(cluster: RedisCluster, back_ms: int) -> None:
    cut_between_coordinators(cluster)
    cluster.world.at(back_ms, cluster.heal)
    replies = append_everywhere(cluster, list(cluster.nodes), 30)
    assert all(isinstance(reply, int) for reply in replies.values())
    assert_each_once(cluster, replies)


def test_no_append_is_lost_while_the_first_replica_restarts(cluster: RedisCluster) -> None:
    cluster.call(cluster.first, "SET b:{k} start,")
    cluster.kill(cluster.first)
    cluster.join(cluster.first)
    replies = append_everywhere(cluster, list(cluster.nodes), 30)
    assert all(isinstance(reply, int) for token, reply in replies.items() if not token.startswith(f"{cluster.first}-"))
    assert_each_once(cluster, replies)


@pytest.mark.slow
def test_no_append_is_lost_while_the_first_replica_leaves(cluster: RedisCluster) -> None:
    node, sessions, stages = cluster.nodes[cluster.second], {}, set()
    change = Leave(f"n{cluster.first}")
    plan_id = MembershipCluster.call(cluster, lambda reply: node.admin.plans.plan(change, reply)).document["id"]
    node.admin.plans.commit(change, plan_id, lambda result: None)
    for step in range(5_000):
        if cluster.first not in node.view.names:
            break
        stages.add(cluster.stage(cluster.second))
        for one in (cluster.second, cluster.fallback):
            sessions[f"{one}-{step}"] = send(cluster, one, f"APPEND b:{{k}} {one}-{step},")
        cluster.world.run(2)
    cluster.world.run(1_500)
    replies = {token: session.replies()[0] for token, session in sessions.items()}
    assert len(stages) > 2 and cluster.first not in node.view.names
    assert all(isinstance(reply, int) for reply in replies.values())
    assert_each_once(cluster, replies)


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("creation", "take", "value"),
    [
        ("SADD b:{k} a", "SPOP b:{k}", b"a"),
        ("ZADD b:{k} 1 a", "ZPOPMIN b:{k}", [b"a", b"1"]),
        ("ZADD b:{k} 1 a", "ZREM b:{k} a", 1),
        ("ZADD b:{k} 1 a", "ZADD b:{k} NX 2 b", 1),
        ("SET b:{k} a", "GETDEL b:{k}", b"a"),
        ("SET b:{k} a", "GETSET b:{k} b", b"a"),
    ],
)
def test_pops_at_two_coordinators_return_a_value_once(
    cluster: RedisCluster, creation: str, take: str, value: Any
) -> None:
    cut_between_coordinators(cluster)
    for delay_ms in range(4):
        cluster.call(cluster.first, f"DEL b:{{k}}; {creation}")
        assert race(cluster, (0, cluster.first, take), (delay_ms, cluster.second, take)).count(value) == 1


@pytest.mark.sample(1)
@pytest.mark.parametrize("skew_ms", [0, 400])
def test_a_write_whose_lease_was_taken_over_has_an_unknown_outcome_and_replaces_nothing(
    cluster: RedisCluster, skew_ms: int
) -> None:
    cluster.call(cluster.first, "SET b:{k} a")
    cluster.ports[cluster.first].skew_ms += skew_ms
    cut_between_coordinators(cluster)
    let_go = hold_back(cluster, cluster.first, Write)
    late = send(cluster, cluster.first, "APPEND b:{k} b")
    cluster.world.run(10)
    assert cluster.call(cluster.second, "APPEND b:{k} c") == 2
    let_go()
    cluster.world.run(1_000)
    assert str(late.replies()[0]).startswith("UNKNOWN")
    cluster.heal()
    assert cluster.call(cluster.first, "wait 5000; GET b:{k}") == b"ac"


def test_a_slow_write_is_acknowledged_if_no_other_write_takes_over_its_lease(cluster: RedisCluster) -> None:
    let_go = hold_back(cluster, cluster.first, Write)
    slow = send(cluster, cluster.first, "APPEND b:{k} b")
    cluster.world.run(2 * HOLD_MS)
    let_go()
    cluster.world.run(20)
    assert slow.replies() == [1]


def test_a_write_renews_its_lease_after_a_clock_jump(
    cluster: RedisCluster,
) -> None:
    session = send(cluster, cluster.first, "APPEND b:{k} b")
    cluster.world.run(1)
    cluster.ports[cluster.first].skew_ms += 2 * HOLD_MS
    cluster.world.run(50)
    limits = [message.until for _, _, message in cluster.sent if isinstance(message, LeaseAsk)]
    assert session.replies() == [1]
    assert limits[0] < cluster.get(cluster.first, b"{k}").siblings[0].time <= limits[-1]


def test_acquiring_a_lease_makes_a_separate_read_unnecessary(cluster: RedisCluster) -> None:
    cluster.call(cluster.first, "SET b:{k} a; wait 10")
    cluster.sent.clear()
    assert cluster.call(cluster.first, "APPEND b:{k} b; wait 10; EXPIRE b:{k} 100") == 1
    assert not any(isinstance(message, Read) for _, _, message in cluster.sent)


def test_the_minority_side_of_a_partition_refuses_string_edits_and_accepts_mergeable_writes(
    cluster: RedisCluster,
) -> None:
    cluster.call(cluster.first, "SET b:{k} a; SADD b:{k}set m")
    cluster.part(cluster.first, cluster.fallback)
    lines = [
        "APPEND b:{k} b",
        "SETRANGE b:{k} 0 b",
        "INCR b:{k}n",
        "SADD b:{k}set n",
        "SREM b:{k}set m",
        "SET b:{k}s v",
    ]
    for node in (cluster.first, cluster.fallback):
        assert all(str(cluster.call(node, line)).startswith("UNAVAILABLE") for line in lines[:2])
    assert [cluster.call(cluster.first, line) for line in lines[2:]] == [1, 1, 1, b"OK"]
    assert cluster.call(cluster.second, "APPEND b:{k} c") == 2
    cluster.heal()
    assert cluster.call(cluster.first, "wait 5000; GET b:{k}") == b"ac"


def test_a_single_node_grants_leases_right_after_a_restart() -> None:
    cluster = MembershipCluster(1)
    cluster.kill(1)
    cluster.come_back(1)
    session = send(cluster, 1, "APPEND b:k a")
    cluster.world.run(HOLD_MS / 10)
    assert session.replies() == [1]


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("write", "reply"),
    [("APPEND b:{k} v", 2), ("GETDEL b:{k}", b"a"), ("EXPIRE b:{k} 99", 1), ("SETRANGE b:{k} 2 c", 3)],
)
def test_a_coordinator_that_stops_cleanly_finishes_every_step_of_a_lone_write(cluster, write, reply) -> None:
    first = cluster.first

    def stop() -> None:
        cluster.nodes[first].orderly_stop.announce(lambda _: cluster.world.at(1.1, lambda: cluster.kill(first)))

    for delay_ms in range(8, 16):
        cluster.call(cluster.fallback, "SET b:{k} a; wait 1500")
        cluster.world.at(delay_ms + 0.5, stop)
        assert race(cluster, (10, cluster.fallback, write)) == [reply]
        assert not cluster.ports[first].alive
        cluster.come_back(first)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("event", ["stops", "returns"])
def test_a_store_in_place_succeeds_while_its_coordinator_changes(cluster: RedisCluster, event: str) -> None:
    first = cluster.first

    def stop() -> None:
        cluster.nodes[first].orderly_stop.announce(lambda _: cluster.world.at(2, lambda: cluster.kill(first)))

    for node in (cluster.second, cluster.fallback):
        for delay_ms in range(8, 28, 3):
            cluster.call(node, "SADD b:{k} a; SADD b:{k}more b; wait 10")
            if event == "returns":
                cluster.kill(first)
            cluster.world.at(delay_ms, stop if event == "stops" else lambda: cluster.join(first))
            assert race(cluster, (10, node, "SUNIONSTORE b:{k} b:{k} b:{k}more")) == [2]
            if event == "stops":
                assert not cluster.ports[first].alive
                cluster.join(first)
            cluster.world.run(1_000)


def stored_in_one_of_two_regions() -> RedisCluster:
    """Return a cluster with two regions, in which only eu (the odd-numbered nodes) stores the keys."""
    cluster = RedisCluster(size=6, anti_entropy=False, defaults=BucketProperties(regions="eu"), regions=("eu", "us"))
    node = cluster.nodes[1]
    cluster.first = node.router.place(node.view.bucket(b"b"), b"b", b"{k}")[1].read_replicas[0]
    return cluster


@pytest.mark.extended
def test_a_region_that_does_not_store_a_key_can_change_its_ttl_while_a_replica_is_down() -> None:
    cluster = stored_in_one_of_two_regions()
    cluster.kill(cluster.first)
    cluster.call(2, "SET b:{k} a; HSET b:{k}h f v")
    lines = ["GETEX b:{k} EX 100", "TTL b:{k}", "PERSIST b:{k}", "PERSIST b:{k}", "EXPIRE b:{k}h 50", "TTL b:{k}h"]
    assert [cluster.call(2, line) for line in lines] == [b"a", 100, 1, 0, 1, 50]
    assert str(cluster.call(2, "GETEX b:{k}h EX 100")).startswith("WRONGTYPE")
    assert (cluster.call(2, "GETEX b:{k} PXAT 1"), cluster.call(2, "GET b:{k}")) == (b"a", None)
    assert any(isinstance(message, ForwardExpiry) for _, _, message in cluster.sent)


def test_an_unanswered_forwarded_ttl_change_has_an_unknown_outcome() -> None:
    cluster = stored_in_one_of_two_regions()
    cluster.call(2, "SET b:{k} a")
    cluster.muted.add(cluster.first)
    assert str(cluster.call(2, "EXPIRE b:{k} 100")).startswith("UNKNOWN")
    assert cluster.call(2, "EXPIRE b:{k} 100") == 1


def test_a_replica_grants_competing_leases_one_at_a_time_and_the_oldest_first() -> None:
    table = LeaseTable()

    def grants(member: int, number: int, kind: int, since_ms: int, now_ms: int) -> bool:
        return table.grants(Grant(member, number, b"k", kind, since_ms, until=number), HOLD_MS, now_ms)

    assert [grants(1, 1, WRITE, 0, 0), grants(2, 2, WRITE, 1, 1), grants(3, 3, EXPIRE, 2, 2)] == [True, False, True]
    assert table.end(1, 1) and not grants(1, 4, WRITE, 3, 3) and grants(2, 5, WRITE, 1, 4)
    assert not grants(3, 6, MOVE, 5, 5) and grants(3, 7, MOVE, 5, 5 + HOLD_MS + QUEUE_PLACE_KEPT_MS)
    assert (table.end(2, 5), table.end(3, 3), table.latest_expired_grant_end) == (False, False, 5)
    assert table.grants(Grant(1, 8, b"other", WRITE, 0, 0), HOLD_MS, 2 * EXPIRED_GRANT_KEPT_MS) and not table.end(3, 7)
