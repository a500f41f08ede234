"""While a majority is reachable, no two clients get the same number, or add or delete the same thing."""

from itertools import product

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.node.available.leases.contested_keys import CONTESTED_MS
from quorate.node.available.leases.messages import LeaseAsk
from quorate.values.elements.changes import ADD, ADDED, ASSIGN, DELETE, Change
from quorate.values.elements.elements import EXPIRY, HASH, SORTED_SET, encode_score
from quorate.values.requests import ChangeElements
from tests.support.clusters.redis_cluster import RedisCluster, race
from tests.support.clusters.small_cluster import SmallCluster, messages_of
from tests.support.clusters.stalls import freeze, start
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.element_changes import TIMEOUT_MS, add_member, change_elements, increment, read_value

pytestmark = pytest.mark.cheap_cases

TTL = Change(ASSIGN, EXPIRY, 1 << 42)
INCREMENTS = {
    "INCR": (increment(),),
    "INCR with a TTL": (increment(), TTL),
    "INCRBYFLOAT": (increment(0.5),),
    "HINCRBY": (Change(ADD, HASH + b"f", 1),),
    "ZINCRBY": (Change(ADD, SORTED_SET + b"m", encode_score(1)),),
}
SINGLE_WINNERS = {
    "SADD": ((add_member(b"m"),), ADDED),
    "SADD with a TTL": ((add_member(b"m"), TTL), ADDED),
    "DEL": (DELETE, 1),
}
CONDITIONS = ["ZADD b:k NX 1 n", "ZADD b:k XX 2 m", "ZADD b:k GT 2 m", "ZADD b:k LT 0 m", "ZADD b:k XX INCR 1 m"]


def races(conflicts, before, changes):
    """Yield each race's cluster and outcomes. Two or three replicas coordinate `changes`, over links of many speeds."""
    for racers, gap_ms, slow_ms in product([(0, 1), (1, 0), (1, 2), (2, 1, 0)], (0, 1, 3), (1, 4)):
        cluster = SmallCluster(defaults=BucketProperties(conflicts=conflicts))
        replicas = cluster.preference_list(b"k")[0]
        change_elements(cluster, replicas[0], *before)
        cluster.world.run(CONTESTED_MS + 10)
        cluster.link_ms = {(replicas[racers[0]], other): slow_ms for other in replicas}
        results = []
        for place in racers:
            cluster.coordinate(replicas[place], ChangeElements(b"b", b"k", changes), results.append, TIMEOUT_MS)
            cluster.world.run(gap_ms)
        cluster.world.run(100)
        assert len(results) == len(racers)
        assert all(one.kind == "unknown" for one in results if isinstance(one, Failure))
        yield cluster, len(racers), [one.outcomes[0] for one in results if not isinstance(one, Failure)]


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("command", INCREMENTS)
def test_racing_increments_return_different_numbers_and_all_count(conflicts, command):
    replies = 0
    for cluster, racers, numbers in races(conflicts, INCREMENTS[command], INCREMENTS[command]):
        assert len(set(numbers)) == len(numbers)
        assert command != "INCR" or read_value(cluster) == b"%d" % (1 + racers)
        replies += len(numbers)
    assert replies >= 24


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("command", SINGLE_WINNERS)
def test_at_most_one_of_several_racing_writes_wins(conflicts, command):
    changes, won = SINGLE_WINNERS[command]
    winners = [outcomes.count(won) for _, _, outcomes in races(conflicts, (add_member(b"old"),), changes)]
    assert max(winners) == 1


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_only_one_of_the_repeated_dels_of_a_key_finds_it(conflicts):
    cluster, _ = start(conflicts, 5)
    cluster.follow_key(b"k")
    first, *others = cluster.replicas
    session_of(cluster, first).pipeline("SET b:k v")
    cluster.world.run(10)
    freeze(cluster, first)
    clients = [session_of(cluster, node) for node in [*others, *cluster.others]]
    for client in clients:
        client.send("DEL b:k")
    assert sorted(client.reply() for client in clients) == [0, 0, 0, 1]


def replies_of_three_coordinators(command):
    """Each replica suspects those before it, so each coordinates its own client's `command`."""
    cluster = SmallCluster()
    replicas = cluster.preference_list(b"k")[0]
    clients = [session_of(cluster, node) for node in replicas]
    for place, node in enumerate(replicas):
        for other in replicas[:place]:
            cluster.nodes[node].peers.detector.suspect(other, cluster.nodes[node].ports.clock.monotonic_ms(), "test")
    for client in clients:
        client.send(command)
    return [client.reply() for client in clients]


def test_a_race_fails_no_command_that_has_no_result():
    assert any(str(reply).startswith("UNKNOWN") for reply in replies_of_three_coordinators("HSET b:k f v"))
    assert replies_of_three_coordinators("HMSET b:k f v") == [b"OK"] * 3


def test_only_a_key_with_two_coordinators_takes_a_lease_and_only_for_a_moment():
    cluster = SmallCluster()
    first, second, _ = cluster.preference_list(b"k")[0]

    def asks_for_a_lease(node):
        cluster.sent.clear()
        assert isinstance(change_elements(cluster, node, increment()), list)
        return any(isinstance(message, LeaseAsk) for _, _, message in cluster.sent)

    assert [asks_for_a_lease(node) for node in (first, first, second, first)] == [False, False, True, True]
    cluster.world.run(CONTESTED_MS + 10)
    assert not asks_for_a_lease(first)


def test_an_increment_of_a_contested_key_counts_without_its_lease():
    cluster = SmallCluster(drops=messages_of(LeaseAsk))
    first, second, _ = cluster.preference_list(b"k")[0]
    assert [change_elements(cluster, node, increment()) for node in (first, second, first)] == [[1], [2], [3]]


def client_without_majority(*commands):
    """Run `commands`, and then leave the client's side of a partition with one replica of b:k."""
    cluster, _ = start("siblings", 5)
    cluster.follow_key(b"k")
    client = session_of(cluster, cluster.replicas[0])
    client.pipeline(*commands)
    cluster.isolate(cluster.replicas[0], *cluster.others)
    cluster.world.run(5_000)
    return client


@pytest.mark.parametrize("command", CONDITIONS)
def test_a_conditional_zadd_needs_a_majority_and_a_plain_one_does_not(command):
    client = client_without_majority("ZADD b:k 1 m")
    assert str(client.pipeline(command)[0]).startswith("UNAVAILABLE")
    assert client.pipeline("ZADD b:k 5 plain", "ZINCRBY b:k 1 plain") == [1, b"6"]
    assert client.pipeline("ZRANGE b:k 0 -1 WITHSCORES") == [[b"m", b"1", b"plain", b"6"]]


def test_a_copy_needs_a_majority_unless_it_may_replace():
    client = client_without_majority("SET b:source v")
    assert str(client.pipeline("COPY b:source b:k")[0]).startswith("UNAVAILABLE")
    assert client.pipeline("COPY b:source b:k REPLACE") == [1]


@pytest.mark.parametrize("command", ["INCR b:k", "HINCRBY b:k f 1", "SADD b:k m{}", "ZINCRBY b:k 1 m"])
def test_a_side_without_replicas_answers_racing_writes(command):
    cluster, _ = start("siblings", 5)
    cluster.follow_key(b"k")
    cluster.isolate(*cluster.others)
    cluster.world.run(5_000)
    clients = [session_of(cluster, node) for node in cluster.others * 4]
    for number, client in enumerate(clients):
        client.send(command.format(number))
    assert all(int(client.reply()) >= 1 for client in clients)


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_racing_deletes_that_count_nothing_all_succeed(conflicts: str) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}", size=6)
    for _ in range(5):
        cluster.call(cluster.first, "SET b:k v; wait 20; PING")
        replies = race(cluster, *[(0, node, "KV.DEL b:k") for node in cluster.nodes])
        assert all(isinstance(one, bytes) for one in replies), replies
