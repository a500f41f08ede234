"""The concurrent index queries of a host share their requests to the replicas, and depend on no collector."""

from typing import Any

import pytest
from hiredis import ReplyError

from quorate.node.queries.indexes import collector, replica
from quorate.node.queries.indexes.messages import CollectAsk, IndexAsk, IndexReply
from tests.support.clusters.conversion_cluster import converted_cluster
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import ClusterClient, call, server_of
from tests.support.scenarios.indexed_bucket import KEYS, create_index, fill_bucket, put, until_ready
from tests.support.scenarios.planted_bugs import caught

WORKERS = [f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)]


def filled(size: int = 3, **options: Any) -> MembershipCluster:
    cluster = MembershipCluster(size, **options)
    create_index(cluster)
    fill_bucket(cluster)
    cluster.sent.clear()
    return cluster


def with_workers() -> MembershipCluster:
    """Three hosts of two workers. The first has the members 1 and 2."""
    return filled(6, names=WORKERS)


def send_query(cluster: MembershipCluster, number: int, node: int = 1) -> ClusterClient:
    client = ClusterClient(cluster, server_of(cluster, node))
    client.send(f"KV.QUERY b n EQ {number}")
    return client


def query_together(cluster: MembershipCluster, nodes: list[int]) -> float:
    """Send one query to each of `nodes`, check the replies, and return how long they took."""
    began_ms = cluster.world.now_ms
    clients = [send_query(cluster, number, node) for number, node in enumerate(nodes)]
    assert [client.reply()[1] for client in clients] == [[key.encode()] for key in KEYS[: len(nodes)]]
    return cluster.world.now_ms - began_ms


def asks(cluster: MembershipCluster) -> list[tuple[int, IndexAsk]]:
    return [(sender, message) for sender, _, message in cluster.sent if isinstance(message, IndexAsk)]


def test_the_workers_of_a_host_share_rounds() -> None:
    cluster = with_workers()
    query_together(cluster, [1, 2] * 10)
    assert {sender for sender, _ in asks(cluster)} == {1}
    assert len(asks(cluster)) <= 3 * 4


def test_the_spellings_of_a_number_share_one_request() -> None:
    cluster = MembershipCluster(3)
    call(cluster, "KV.INDEX", "CREATE", "b", "n", "n")
    until_ready(cluster)
    put(cluster, "k", 25)
    cluster.sent.clear()
    assert call(cluster, "KV.QUERY", "b", "n", "EQ", 25)[1] == [b"k"]
    assert len(asks(cluster)) == 1


def test_a_query_does_not_join_a_round_that_was_sent_and_waits_only_briefly_for_it() -> None:
    cluster = filled()
    cluster.postpones = lambda sender, target, message: (
        isinstance(message, IndexReply) and len(asks(cluster)) < 2 and 90
    )
    early = send_query(cluster, 99)
    cluster.world.run(5)
    assert len(asks(cluster)) == 1 and not early.has_reply()
    began_ms = cluster.world.now_ms
    put(cluster, "new", 99)
    assert send_query(cluster, 99).reply()[1] == [b"new"]
    assert cluster.world.now_ms - began_ms < 60
    assert early.reply()[1] == []


def test_an_empty_disk_does_not_count_as_an_answer() -> None:
    cluster = converted_cluster(3, conflicts="none", anti_entropy=True)
    create_index(cluster)
    cluster.drops = lambda sender, target, message: 2 in (sender, target)
    cluster.world.run(3_000)
    assert put(cluster, "k", 1) == b"OK"
    cluster.wipe(3)
    cluster.drops = lambda sender, target, message: 1 in (sender, target)
    cluster.come_back(3)
    cluster.world.run(3_000)
    assert isinstance(call(cluster, "KV.QUERY", "b", "n", "EQ", 1, node=2), ReplyError)


@pytest.mark.sources
def test_the_scenarios_notice_their_planted_bugs() -> None:
    with caught("a-lookup-joins-a-sent-round"):
        test_a_query_does_not_join_a_round_that_was_sent_and_waits_only_briefly_for_it()
    with caught("an-empty-disk-answers-an-index-query"):
        test_an_empty_disk_does_not_count_as_an_answer()


def test_a_silent_collector_delays_only_the_first_queries() -> None:
    cluster = with_workers()
    cluster.drops = lambda sender, target, message: isinstance(message, CollectAsk)
    assert query_together(cluster, [2] * 5) < collector.COLLECTOR_TIMEOUT_MS + 50
    assert query_together(cluster, [2] * 5) < 50
    assert cluster.count_sent(CollectAsk) <= 5


def test_a_worker_replaces_a_dead_collector() -> None:
    cluster = with_workers()
    cluster.kill(1)
    assert query_together(cluster, [2] * 5) < 50


def test_the_lookups_of_a_failed_round_are_repeated_alone() -> None:
    cluster = with_workers()
    cluster.drops = lambda sender, target, message: isinstance(message, IndexAsk) and bool(message.further)
    assert query_together(cluster, [1, 2] * 3) < 600


def test_rounds_and_their_replies_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collector, "ROUND_RANGES_MAX", 8)
    monkeypatch.setattr(replica, "ROUND_ENTRIES_MAX", 3)
    cluster = filled()
    query_together(cluster, [1] * 20)
    assert max(len(ask.further) for _, ask in asks(cluster)) == 7
    assert max(len(one.further) for _, _, one in cluster.sent if isinstance(one, IndexReply)) == 3
