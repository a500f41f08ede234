"""Nodes write a mark each second, follow no wrong clock, and keep the history's key among the ring's secrets."""

import msgspec
import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.interface.backups.history import Span, Standing
from quorate.metadata.contents import as_detached_cluster, decode_ring_value, without_secrets
from quorate.node.admin.history.messages import MarkReached
from quorate.replica.history.rows import ARCHIVED_PREFIXES, MARK_KEY, STANDING_KEY
from tests.support.clusters.small_cluster import SmallCluster

HOUR_MS = 3_600_000
KEY = b"the key of the history, 32 bytes"


def turn_on(cluster, key_id="0" * 16, destination="/backups"):
    history = cluster.nodes[1].admin.history
    result = cluster.call(lambda reply: history.turn_on(destination, key_id, KEY if key_id else b"", reply))
    cluster.world.run(1_000)
    return result


@pytest.fixture
def cluster():
    cluster = SmallCluster(options=NodeOptions(clock_check_interval_ms=250))
    cluster.world.run(500)
    turn_on(cluster)
    return cluster


def position(cluster, number):
    return cluster.nodes[number].admin.history.marks.position


def test_a_node_with_a_slow_clock_writes_a_peers_mark_before_its_write(cluster):
    cluster.ports[2].skew_ms = cluster.ports[3].skew_ms = -900
    for _ in range(10):
        cluster.world.run(300)
        second = position(cluster, 1).second
        cluster.put(1, b"k", b"v")
        assert min(position(cluster, number).second for number in (2, 3)) >= second


@pytest.mark.parametrize("restarts", [False, True])
def test_one_wrong_clock_moves_no_mark(cluster, restarts):
    if restarts:
        cluster.kill(3)
        cluster._before_boot = lambda cluster, number: setattr(cluster.ports[number], "skew_ms", HOUR_MS)
        cluster.join(3)
    cluster.ports[3].skew_ms = HOUR_MS
    cluster.world.run(5_000)
    now_s = cluster.nodes[1].ports.clock.wall_ms() // 1000
    assert all(now_s - 2 <= position(cluster, number).second <= now_s for number in (1, 2, 3))


def test_seconds_that_all_clocks_skip_begin_a_run_and_clocks_that_go_back_are_reported(cluster):
    before = position(cluster, 1)
    for skew_ms in (HOUR_MS, 0):
        for ports in cluster.ports.values():
            ports.skew_ms = skew_ms
        cluster.world.run(3_000)
        assert position(cluster, 1).run != before.run and position(cluster, 1).second > before.second + 3_600
    assert "future" in cluster.nodes[1].admin.history.report().problem
    turn_on(cluster, destination="/other")
    assert position(cluster, 1).second < before.second + 60 and not cluster.nodes[1].admin.history.report().problem


def test_the_key_reaches_no_history_no_candidate_and_no_detached_copy(cluster):
    ring = cluster.nodes[2].rings.chain.confirmed
    rows = cluster.engines[2].scan(Space.META, b"", b"\xff\xff")
    assert KEY in ring.body and KEY not in without_secrets(ring).body
    assert not [key for key, value in rows if key.startswith((*ARCHIVED_PREFIXES, STANDING_KEY)) and KEY in value]
    assert decode_ring_value(as_detached_cluster(ring, "d" * 32, {})).history is None
    assert isinstance(turn_on(cluster, key_id=""), Failure), "an encrypted history is not continued in plaintext"


def announce(cluster, *last_seconds):
    for number, last_s in enumerate(last_seconds, 1):
        standing = msgspec.msgpack.decode(cluster.engines[number].get(Space.META, STANDING_KEY), type=Standing)
        cluster.nodes[number].admin.history.announce([Span(10 * number, last_s, number, standing)])
    cluster.world.run(1_000)


def test_the_window_ends_with_the_last_second_that_two_of_three_nodes_have(cluster):
    announce(cluster, 90, 70, 50)
    assert [node.admin.history.window for node in cluster.nodes.values()] == [(20, 70)] * 3


def test_a_window_that_ends_in_the_future_is_not_reported(cluster):
    announce(cluster, *[position(cluster, 1).second + 30] * 3)
    assert cluster.nodes[1].admin.history.report().latest_s is None


def test_without_a_history_no_mark_is_written_or_sent(cluster):
    cluster.call(cluster.nodes[1].admin.history.turn_off)
    cluster.world.run(2_000)
    sent = cluster.count_sent(MarkReached)
    cluster.world.run(3_000)
    assert cluster.count_sent(MarkReached) == sent
    assert not any(engine.get(Space.META, MARK_KEY) for engine in cluster.engines.values())
