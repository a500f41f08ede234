"""Without a lease, the gets at a leader share the rounds that prove that it still leads."""

from typing import Any

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.replica.consensus.messages import Accept, Accepted
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster, no_messages

KEYS = [b"k%d" % number for number in range(32)]
LEADER = 1


def led_cluster() -> SmallCluster:
    cluster = SmallCluster(defaults=BucketProperties(conflicts="none", strict=True), read_lease=False)
    assert all(cluster.put(LEADER, key, b"old").done for key in KEYS)
    cluster.world.run(1_000)
    assert cluster.nodes[LEADER].consensus.groups.report()["leading"]
    cluster.sent.clear()
    return cluster


def begin_gets(cluster: SmallCluster, keys: list[bytes]) -> list[Any]:
    results: list[Any] = []
    for key in keys:
        cluster.nodes[LEADER].get(GetRequest(b"b", key), results.append)
    return results


def values_of(results: list[Any]) -> list[bytes]:
    return [one.siblings[0].value for one in results if not isinstance(one, Failure)]


def test_the_gets_and_writes_of_one_iteration_share_two_messages() -> None:
    cluster = led_cluster()
    results = begin_gets(cluster, KEYS[1:])
    cluster.nodes[LEADER].put(PutRequest(b"b", KEYS[0], b"new"), lambda result: None)
    cluster.world.run(3)
    assert values_of(results) == [b"old"] * 31
    assert [type(message) for _, _, message in cluster.sent] == [Accept, Accepted]
    assert cluster.nodes[LEADER].load.in_flight == 0


def test_a_get_is_not_confirmed_by_a_round_that_began_before_it() -> None:
    cluster = led_cluster()
    cluster.holds = lambda sender, target, message: target == LEADER
    early = begin_gets(cluster, KEYS[:1])
    cluster.world.run(3)
    cluster.drops = lambda sender, target, message: LEADER in (sender, target)
    assert cluster.put(2, KEYS[0], b"new").done
    late = begin_gets(cluster, KEYS[:1])
    cluster.world.run(1)
    cluster.holds = cluster.drops = no_messages
    cluster.release_held(lambda sender, target, message: isinstance(message, Accepted))
    cluster.run_until(lambda: late)
    assert (values_of(early), values_of(late)) == ([b"old"], [b"new"])


def test_gets_go_on_when_the_follower_that_confirms_them_falls_silent() -> None:
    for silent in (2, 3):
        cluster = led_cluster()
        cluster.muted.add(silent)
        results = begin_gets(cluster, KEYS)
        cluster.world.run(30)
        assert values_of(results) == [b"old"] * 32


def test_unconfirmed_gets_fail_at_their_time_limit() -> None:
    cluster = led_cluster()
    cluster.drops = lambda sender, target, message: isinstance(message, Accepted)
    results = begin_gets(cluster, KEYS)
    cluster.world.run(cluster.options.request_timeout_ms + 300)
    assert [one.kind for one in results] == ["unavailable"] * 32
    assert cluster.nodes[LEADER].load.in_flight == 0


def test_frequent_gets_give_a_group_a_leader_again() -> None:
    cluster = led_cluster()
    cluster.kill(LEADER)
    cluster.come_back(LEADER)
    cluster.world.run(6_000)
    for _ in range(6):
        begin_gets(cluster, KEYS)
        cluster.world.run(15)
    cluster.sent.clear()
    results = begin_gets(cluster, KEYS)
    cluster.world.run(3)
    assert values_of(results) == [b"old"] * 32 and len(cluster.sent) < 8
