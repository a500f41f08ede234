"""Idle readers of a change feed send nothing, and a write at any member wakes them."""

from typing import Any

import pytest
from hiredis import ReplyError

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.feeds import POLL_MS, WAIT_MS_MAX
from quorate.node.queries.indexes.messages import FeedAsk, FeedChanged
from tests.support.clusters.exchange_cluster import sent_messages
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import ClusterClient, call, server_of


def start_feed_reader(cluster: MembershipCluster, node: int = 1) -> ClusterClient:
    reader = ClusterClient(cluster, server_of(cluster, node))
    reader.send(("KV.CHANGES", "b", "CURSOR", "now", "WAIT", WAIT_MS_MAX))
    return reader


def with_feed(size: int = 3, **more: Any) -> MembershipCluster:
    cluster = MembershipCluster(size, **more)
    call(cluster, "KV.FEED", "ON", "b")
    cluster.world.run(500)
    cluster.sent.clear()
    return cluster


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("idle_ms", [5, 2_000])
def test_a_write_wakes_feed_readers_on_all_nodes(conflicts: Any, idle_ms: int) -> None:
    cluster = with_feed(4, defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"))
    readers = [start_feed_reader(cluster, node) for node in (1, 1, 2, 3, 4)]
    cluster.world.run(idle_ms)
    assert len(sent_messages(cluster, FeedAsk)) == 3 * len(readers)
    began_ms = cluster.world.now_ms
    call(cluster, "SET", "b:k", 1)
    assert [reader.reply()[1][0][:2] for reader in readers] == [[b"k", b"set"]] * len(readers)
    assert cluster.world.now_ms - began_ms < 3 * POLL_MS


def test_an_expiry_wakes_a_feed_reader_and_later_writes_send_no_further_wakeup() -> None:
    cluster = with_feed()
    call(cluster, "SET", "b:k", 1, "PX", 1_000)
    cluster.world.run(300)
    assert start_feed_reader(cluster).reply()[1][0][:2] == [b"k", b"expired"]
    cluster.world.run(500)
    cluster.sent.clear()
    for number in range(10):
        call(cluster, "SET", "b:k", number)
    assert len(sent_messages(cluster, FeedChanged)) <= 2


def test_a_feed_wait_ends_on_timeout_or_when_the_feed_is_removed() -> None:
    cluster = with_feed()
    began_ms = cluster.world.now_ms
    assert start_feed_reader(cluster).reply()[1:] == [[], 0]
    assert cluster.world.now_ms - began_ms == pytest.approx(WAIT_MS_MAX, abs=10)
    reader = start_feed_reader(cluster)
    cluster.world.run(500)
    call(cluster, "KV.FEED", "OFF", "b")
    assert isinstance(reader.reply(), ReplyError)
