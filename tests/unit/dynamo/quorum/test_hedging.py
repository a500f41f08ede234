"""Hedged reads: when a get asks one more replica, the budgets that limit this, and exact deadlines."""

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.quorum.messages import HintedRead, Read
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.net.requests import TICK_MS
from tests.support.clusters.small_cluster import SmallCluster

pytestmark = pytest.mark.cheap_cases

RETRY_MS = NodeOptions().retry_ms
TIMER_SLACK_MS = 2 * TICK_MS + 1
"""A timer may fire late by the granularity of the timer wheel, but never early."""


def start_get(cluster: SmallCluster, timeout_ms: int = 1_000, r: int = 2) -> list[object]:
    """Start a get at node 1, whose peers are late but not silent (see `test_silence`). Returns its replies."""
    cluster.talking = set(cluster.nodes)
    replies: list[object] = []
    cluster.world.run(50)
    cluster.sent.clear()
    cluster.nodes[1].get(GetRequest(b"b", b"k", r, timeout_ms), replies.append)
    return replies


def nodes_sent_reads(cluster: SmallCluster) -> list[int]:
    return [target for _, target, message in cluster.sent if isinstance(message, Read | HintedRead)]


def test_a_hedged_read_is_sent_after_the_95th_percentile_latency_and_the_first_answers_are_used() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.nodes[1].load.read_latency.estimate_ms = 30.0
    cluster.delay_ms = {2: 60, 3: 60}
    replies = start_get(cluster)
    cluster.world.run(29)
    assert len(nodes_sent_reads(cluster)) == 1
    cluster.delay_ms = {}
    cluster.world.run(TIMER_SLACK_MS)
    assert len(nodes_sent_reads(cluster)) == len(set(nodes_sent_reads(cluster))) == 2
    assert isinstance(replies[0], GetResult)
    assert cluster.counter("reads_hedged") == 1
    cluster.world.run(500)
    assert not cluster.nodes[1].peers.requests.pending


def test_a_read_falls_back_from_the_hedging_budget_to_the_retry_budget() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    node = cluster.nodes[1]
    node.load.hedges.tokens = 0.0
    replies = start_get(cluster)
    cluster.muted = {nodes_sent_reads(cluster)[0]}
    cluster.world.run(RETRY_MS - 1)
    assert len(nodes_sent_reads(cluster)) == 1
    cluster.world.run(TIMER_SLACK_MS + 3)
    assert isinstance(replies[0], GetResult)
    assert (cluster.counter("reads_hedged"), cluster.counter("reads_retried")) == (0, 1)


def test_a_read_waits_for_its_deadline_if_the_hedging_and_retry_budgets_are_empty() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    node = cluster.nodes[1]
    node.load.hedges.tokens = node.load.retries.tokens = 0.0
    replies = start_get(cluster)
    cluster.muted = {nodes_sent_reads(cluster)[0]}
    cluster.world.run(999)
    assert (len(nodes_sent_reads(cluster)), replies) == (1, [])
    cluster.world.run(TIMER_SLACK_MS)
    assert isinstance(replies[0], Failure)
    assert replies[0].kind == "unavailable"


@pytest.mark.sample(2)
@pytest.mark.parametrize("timeout_ms", [1, 5, 15, 99, 100, 101, 150, 200, 333, 1_000])
def test_a_get_times_out_within_the_timer_granularity_of_its_deadline_and_never_early(timeout_ms: int) -> None:
    cluster = SmallCluster()
    cluster.muted = {2, 3}
    replies = start_get(cluster, timeout_ms)
    cluster.world.run(timeout_ms - 0.5)
    assert replies == []
    cluster.world.run(TIMER_SLACK_MS)
    assert isinstance(replies[0], Failure)
    assert {"n2", "n3"} >= set(replies[0].missing) > set()
    assert not cluster.nodes[1].peers.requests.pending
    assert cluster.nodes[1].load.in_flight == 0


def test_a_read_that_has_asked_every_replica_sends_nothing_more_and_fails_at_its_deadline() -> None:
    cluster = SmallCluster()
    cluster.muted = {2, 3}
    replies = start_get(cluster, 950, r=3)
    cluster.world.run(949)
    assert (sorted(nodes_sent_reads(cluster)), replies) == ([2, 3], [])
    cluster.world.run(TIMER_SLACK_MS)
    assert isinstance(replies[0], Failure)


def test_a_hedged_read_waits_again_before_it_asks_each_further_replica() -> None:
    cluster = SmallCluster(size=6)
    cluster.talking = set(cluster.nodes)
    write_replicas, _ = cluster.preference_list(b"k")
    cluster.kill(write_replicas[1])
    reader = write_replicas[0]
    cluster.muted = {number for number in cluster.nodes if number != reader}
    replies: list[object] = []
    cluster.world.run(50)
    cluster.sent.clear()
    cluster.nodes[reader].get(GetRequest(b"b", b"k", 2), replies.append)
    counts = []
    for _ in range(4):
        cluster.world.run(RETRY_MS)
        counts.append(len(nodes_sent_reads(cluster)))
    assert counts == sorted(counts)
    assert counts[-1] == 4, "one home and three fallbacks that may hold hints"
    assert len(set(nodes_sent_reads(cluster))) == 4
    assert nodes_sent_reads(cluster)[0] == write_replicas[2]


def test_an_unresponsive_replica_is_detected_although_hedged_reads_succeed() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(2_000)
    cluster.muted = cluster.talking = {2}
    for _ in range(12):
        assert isinstance(cluster.get(1, b"k"), GetResult)
    cluster.world.run(RETRY_MS + TIMER_SLACK_MS)
    assert 2 in cluster.nodes[1].peers.detector.suspects


@pytest.mark.extended
def test_under_heavy_load_hedges_stay_within_5_percent_and_all_extra_requests_within_10_percent() -> None:
    """Hedged reads must not cause further retries. The test counts every read that is sent."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    node = cluster.nodes[1]
    node.load.hedges.tokens = node.load.retries.tokens = 1.0
    cluster.delay_ms = {2: 80, 3: 80}
    cluster.world.run(1_000)
    cluster.sent.clear()
    reads = 2_000
    replies: list[object] = []
    for _ in range(reads):
        cluster.nodes[1].get(GetRequest(b"b", b"k"), replies.append)
        cluster.world.run(1)
    cluster.world.run(2_000)
    assert len(replies) == reads
    messages = len(nodes_sent_reads(cluster))
    assert reads <= messages <= 1.1 * reads + 2
    assert cluster.counter("reads_hedged") <= 0.05 * reads + 1
    assert node.load.in_flight == 0
    assert not node.peers.requests.pending


def test_reads_rotate_among_the_replicas() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(50)
    cluster.sent.clear()
    for _ in range(10):
        assert isinstance(cluster.get(1, b"k"), GetResult)
    assert sorted(nodes_sent_reads(cluster)) == [2] * 5 + [3] * 5
