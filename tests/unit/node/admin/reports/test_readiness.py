"""A node is not ready while it cannot serve or lacks writes, but the nodes are never all unready at the same time."""

import pytest
from msgspec.structs import replace

from quorate.base.read_only import Cause
from quorate.base.steps import run
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.node.admin.reports.readiness import MEMBER_WAIT_MS, STARTUP_WAIT_MS
from tests.support.clusters import small_cluster
from tests.support.clusters.bootstrap_cluster import (
    KEYS,
    cluster_with_data,
    filled,
    restart_with_empty_disk,
    until_filled,
)
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import configure_bucket
from tests.unit.node.consistent.groups.group_cluster import group_cluster, read_both_keys


def ready_nodes(cluster: SmallCluster) -> list[int]:
    return [
        number for number, node in cluster.nodes.items() if cluster.ports[number].alive and not node.unready_reason()
    ]


def settle(cluster: SmallCluster) -> None:
    """Let the members connect or time out, and exchange their state."""
    cluster.world.run(int(MEMBER_WAIT_MS) + 3_000)


def test_all_members_of_a_healthy_cluster_are_ready() -> None:
    assert ready_nodes(SmallCluster()) == [1, 2, 3]
    assert ready_nodes(SmallCluster(size=1)) == [1]


@pytest.mark.parametrize("size", [3, 5])
def test_the_loss_of_a_node_leaves_the_others_ready(size: int) -> None:
    cluster = SmallCluster(size=size)
    cluster.kill(size)
    others = list(range(1, size))
    assert ready_nodes(cluster) == others
    settle(cluster)
    assert ready_nodes(cluster) == others


def test_repeating_the_store_state_exchange_keeps_nodes_ready() -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    settle(cluster)
    for number in (1, 2):
        cluster.nodes[number].introductions.reintroduce()  # Nodes also do this after a handoff or a bucket delete.
    cluster.world.run(100)
    assert ready_nodes(cluster) == [1, 2]


def test_the_other_nodes_can_be_restarted_while_one_node_is_down() -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    cluster.kill(2)
    cluster.come_back(2)
    assert "is waiting briefly for n3" in cluster.nodes[2].unready_reason()
    settle(cluster)
    assert ready_nodes(cluster) == [1, 2]


def test_a_restarted_node_is_ready_once_it_has_caught_up() -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v"), PutResult)
    cluster.join(3)
    seen = []
    while cluster.nodes[3].unready_reason():
        seen.append(cluster.nodes[3].unready_reason())
        assert ready_nodes(cluster) == [1, 2]
        cluster.world.run(1)
        assert len(seen) < 10_000, "the hints are delivered in the end"
    assert "n1 is still delivering writes that this node has missed" in seen
    assert cluster.hints() == {}
    assert ready_nodes(cluster) == [1, 2, 3]


def test_a_node_that_is_cut_off_is_not_ready() -> None:
    cluster = SmallCluster()
    cluster.cut(1, 2)
    assert ready_nodes(cluster) == [1, 2, 3], "each of them still reaches a second replica"
    cluster.cut(1, 3)
    assert ready_nodes(cluster) == [2, 3]
    assert "Not connected: n2, n3" in cluster.nodes[1].unready_reason()
    cluster.heal()
    settle(cluster)
    assert ready_nodes(cluster) == [1, 2, 3]


@pytest.mark.parametrize("names", [("a", "b", "c"), ("a.1", "b.1", "c.1", "a.2", "b.2", "c.2")])
@pytest.mark.parametrize(
    ("settings", "serves"),
    [
        ({"when_alone": "accept"}, True),
        ({"r": "1", "w": "1"}, True),
        ({"r": "1"}, False),
        ({"ttl": "60"}, False),
        ({"conflicts": "none"}, False),
    ],
)
def test_a_lone_host_is_ready_for_exactly_the_buckets_that_it_serves(names, settings, serves):
    cluster = SmallCluster(size=len(names), names=names)
    configure_bucket(cluster, **settings)
    settle(cluster)
    node = cluster.nodes[1]
    assert not node.unready_reason(b"b")
    cluster.isolate(*range(1, len(names), 3))
    settle(cluster)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult) == serves
    assert (not node.unready_reason(b"b")) == serves
    assert node.unready_reason() and node.unready_reason(b"other")
    node.read_only_mode.enter(Cause.DISK_FAILED, "no such device")
    assert "read-only" in node.unready_reason(b"b")


def test_a_side_that_serves_only_some_keys_of_a_bucket_is_a_last_resort_for_it() -> None:
    cluster = SmallCluster(size=5)
    configure_bucket(cluster, conflicts="none", placement="spread")
    cluster.isolate(1, 2)
    settle(cluster)
    assert {isinstance(cluster.put(1, b"%d" % key, b"v"), PutResult) for key in range(12)} == {True, False}
    assert not cluster.nodes[1].unready_reason(b"b")


def test_all_nodes_stay_ready_when_the_cluster_splits_into_two_halves() -> None:
    cluster = SmallCluster(size=6)
    for one in (1, 2, 3):
        for other in (4, 5, 6):
            cluster.cut(one, other)
    assert ready_nodes(cluster) == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize(
    ("settings", "side", "is_ready"),
    [
        ({}, (1, 2, 3, 4), True),
        ({}, (1, 2), False),
        ({"strict": True}, (1, 2, 3, 4), False),
        ({"strict": True, "conflicts": "none"}, (1, 2, 3, 4), False),
    ],
)
def test_a_side_within_one_zone_is_ready_exactly_if_it_accepts_writes(monkeypatch, settings, side, is_ready):
    member, hosts, zones = small_cluster.member, "112234", "aaaabc"
    monkeypatch.setattr(
        small_cluster, "member", lambda n, region: replace(member(n, region), host=hosts[n - 1], zone=zones[n - 1])
    )
    cluster = SmallCluster(size=6, defaults=BucketProperties(**settings))
    cluster.isolate(*side)
    cluster.world.run(2_000)
    assert {not cluster.nodes[one].unready_reason() for one in side} == {is_ready}
    assert {isinstance(cluster.put(1, b"%d" % key, b"v"), PutResult) for key in range(5)} == {is_ready}


def test_suspected_peers_do_not_make_a_node_unready() -> None:
    """In an overloaded cluster, every node suspects every other, so all of them would become unready together."""
    cluster = SmallCluster()
    for number, node in cluster.nodes.items():
        node.peers.detector.suspects.update(dict.fromkeys(set(cluster.nodes) - {number}, True))
    assert ready_nodes(cluster) == [1, 2, 3]


def test_a_node_with_an_empty_disk_is_ready_when_it_has_bootstrapped() -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 2)
    assert not filled(cluster, 2)
    cluster.world.run(10)
    assert "partitions are being filled" in cluster.nodes[2].unready_reason()
    assert ready_nodes(cluster) == [1, 3]
    until_filled(cluster, 2)
    settle(cluster)
    assert ready_nodes(cluster) == [1, 2, 3]


def test_nodes_count_as_ready_if_all_of_them_are_bootstrapping() -> None:
    """After a power failure, for example, no node has more data than another, and the cluster has to serve."""
    cluster = SmallCluster()
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    for node in cluster.nodes.values():
        node.ports.tasks["anti-entropy"].stop()
        node.bootstrap.begin()
    settle(cluster)
    assert not any(filled(cluster, number) for number in cluster.nodes)
    assert ready_nodes(cluster) == [1, 2, 3]
    cluster.nodes[1].bootstrap.finish_all()
    cluster.nodes[2].bootstrap.finish_all()
    settle(cluster)
    assert ready_nodes(cluster) == [1, 2]


def test_a_failed_disk_makes_a_node_unready_and_a_full_one_does_not() -> None:
    cluster = SmallCluster()
    for number in cluster.nodes:
        cluster.nodes[number].read_only_mode.enter(Cause.DISK_FULL, "the disk is full")
    assert ready_nodes(cluster) == [1, 2, 3]
    cluster.nodes[1].read_only_mode.enter(Cause.DISK_FAILED, "no such device")
    assert cluster.nodes[1].unready_reason() == "this node is in read-only mode: no such device"


def test_a_node_that_may_have_a_restored_disk_is_not_ready_until_peers_confirm_it() -> None:
    cluster = SmallCluster()
    cluster.wipe(1)
    cluster.boot(1)
    assert cluster.nodes[1].unready_reason() == cluster.nodes[1].rings.why_not_serving


def test_a_restarted_node_compares_its_conflicts_none_keys_before_it_is_ready() -> None:
    cluster = SmallCluster(anti_entropy=True, defaults=BucketProperties(conflicts="none", strict=True))
    settle(cluster)
    cluster.kill(3)
    assert isinstance(cluster.put(1, KEYS[0], b"v"), PutResult)
    settle(cluster)
    cluster.join(3)
    seen = []
    while reason := cluster.nodes[3].unready_reason():
        seen.append(reason)
        cluster.world.run(1)
        assert len(seen) < 10_000
    assert "conflicts=none" in seen[-1]
    cluster.kill(1)
    assert 3 in ready_nodes(cluster)


@pytest.mark.extended
@pytest.mark.parametrize("rebooted", [(2, 3), (1, 2, 3)])
def test_after_a_power_failure_a_node_is_ready_when_it_serves(rebooted):
    cluster = group_cluster()
    for number in 1, 2, 3:
        cluster.kill(number)
        cluster.engines[number].lose_power()
    cluster.come_back(*rebooted)
    until_ms = cluster.world.now_ms + STARTUP_WAIT_MS / 2
    while cluster.nodes[2].unready_reason():
        cluster.world.run(10)
        assert cluster.world.now_ms < until_ms
    assert cluster.nodes[2].consensus.groups.can_vote() and read_both_keys(cluster, 2) == [b"0", b"0"]


def test_a_restarted_node_is_not_ready_until_cached_dns_names_have_expired(monkeypatch):
    member = small_cluster.member
    monkeypatch.setattr(small_cluster, "member", lambda n, region: replace(member(n, region), peer_address=f"n{n}:1"))
    cluster = SmallCluster()
    assert cluster.nodes[1].admin.readiness.check_until_ready() is None
    cluster.kill(3)
    cluster.kill(2)
    cluster.come_back(2)
    cluster.world.run(30_000)
    assert ready_nodes(cluster) == [1] and cluster.nodes[2].admin.readiness.check_until_ready()
    cluster.world.run(int(STARTUP_WAIT_MS) - 30_000)
    assert ready_nodes(cluster) == [1, 2]


@pytest.mark.sources
@pytest.mark.extended
def test_the_tests_catch_a_node_that_reports_ready_before_it_can_vote():
    with caught("a-node-is-ready-without-its-votes"):
        test_after_a_power_failure_a_node_is_ready_when_it_serves((2, 3))


@pytest.mark.sources
@pytest.mark.extended
def test_the_tests_catch_a_node_that_reports_ready_before_it_catches_up():
    with caught("a-node-is-ready-before-it-catches-up"):
        test_a_restarted_node_compares_its_conflicts_none_keys_before_it_is_ready()


@pytest.mark.extended
def test_one_node_can_be_stopped_once_all_nodes_report_ready_after_a_full_restore():
    cluster = group_cluster()
    for number in 1, 2, 3:
        cluster.kill(number)
        cluster.engines[number].data = dict(cluster.engines[number].data)
    cluster.come_back(1, 2, 3)
    for node in cluster.nodes.values():  # Delay the comparison of replicas, as real amounts of data would.
        run(node.upkeep.anti_entropy.hold())
        node.ports.scheduler.call_later(12_000, node.upkeep.anti_entropy.release)
    until_ms = cluster.world.now_ms + STARTUP_WAIT_MS / 2
    while ready_nodes(cluster) != [1, 2, 3]:
        cluster.world.run(1)
        assert cluster.world.now_ms < until_ms
    assert not any(node.bootstrap.partitions for node in cluster.nodes.values())
    cluster.kill(3)
    assert read_both_keys(cluster, 2) == [b"0", b"0"]
