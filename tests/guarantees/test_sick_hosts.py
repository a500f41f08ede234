"""A host whose disk returns errors, or that is far away, is one faulty host: the others do without it, and say why."""

import pytest

from quorate.base.errors import StorageError
from quorate.base.feature_level import LEVEL_0_17, LEVEL_0_18
from quorate.base.read_only import Cause
from quorate.cli.inspection.problems import problems_of
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import PROBATION_MS
from quorate.dynamo.repair.messages import TreeRoots
from quorate.interface.membership import Join
from quorate.interface.reports.documents import ClusterDocument
from quorate.node.admin.plans.driver import OLD_REPLICA_WAIT_MS
from quorate.node.common.health.messages import DistanceProbe, HostState, StateNotice
from quorate.node.common.health.verdict import Sickness
from tests.support.clusters.membership_cluster import MembershipCluster, joining
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.slow_syncs import slow_down_disks
from tests.support.clusters.table_cluster import TableCluster, item
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.partial_replies import typed

pytestmark = pytest.mark.extended

READ_ERROR = StorageError("cannot read: EIO")
WRITE_ERROR = StorageError("cannot write: EDQUOT")
FAR_MS = 50
"""The one-way latency of a far host."""
WORKERS = [f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)]


def cluster_with(conflicts="none", size=3, **more):
    placement = "together" if conflicts == "none" else "spread"
    cluster = RedisCluster(f"conflicts={conflicts} placement={placement}", size=size, **more)
    cluster.talking.update(cluster.nodes)
    return cluster


def write_for(cluster, node, duration_ms, line="INCR b:n{}", may_fail=False):
    """Write to ten keys in turn, five times a second. Returns the time that the slowest write took."""
    ends_ms, slowest_ms, number = cluster.world.now_ms + duration_ms, 0.0, 0
    while cluster.world.now_ms < ends_ms:
        began_ms = cluster.world.now_ms
        reply = cluster.call(node, line.format(number % 10))
        assert may_fail or not isinstance(reply, Exception), reply
        slowest_ms = max(slowest_ms, cluster.world.now_ms - began_ms)
        cluster.world.run(200)
        number += 1
    return slowest_ms


def leader_of(cluster):
    (leader,) = [one for one, node in cluster.nodes.items() if node.consensus.groups.report()["leading"]]
    return leader


def sick(cluster):
    found = {number: node.verdict.sickness for number, node in cluster.nodes.items()}
    return {number: sickness for number, sickness in found.items() if sickness is not Sickness.NONE}


def status_of(cluster, node):
    return typed(ClusterDocument, MembershipCluster.call(cluster, cluster.nodes[node].admin.inspection.status).document)


def role_of(cluster, node):
    client = ClusterClient(cluster, server_of(cluster, node))
    role = client.call("ROLE")[0]
    role = role.decode() if isinstance(role, bytes) else role
    assert f"role:{role}\r\n".encode() in client.call("INFO", "replication")
    greeting = client.call("HELLO")
    assert greeting[greeting.index(b"role") + 1] == {"master": b"master", "slave": b"replica"}[role]
    return role


def break_reads(cluster, *nodes):
    for number in nodes:
        cluster.engines[number].read_failure = READ_ERROR
        cluster.call(number, "GET b:unread")
    cluster.world.run(1_500)


def break_writes(cluster, number):
    cluster.engines[number].failure = WRITE_ERROR
    cluster.nodes[number].on_disk_failed(WRITE_ERROR)
    cluster.world.run(500)


def fill_disk(cluster, number):
    cluster.engines[number].free = 0.0
    cluster.nodes[number].read_only_mode.enter(Cause.DISK_FULL, "the disk is full")


# --- Distance


@pytest.mark.parametrize("one_way_ms", [100, 10, FAR_MS])
def test_a_far_leader_hands_over_and_status_names_it(one_way_ms):
    cluster = cluster_with()
    usual_ms = write_for(cluster, 1, 1_000)
    far = leader_of(cluster)
    near = far % 3 + 1
    cluster.delay_ms[far] = one_way_ms
    write_for(cluster, near, 8_000)
    assert leader_of(cluster) != far
    assert write_for(cluster, near, 2_000) <= 2 * usual_ms
    assert sick(cluster) == {far: Sickness.FAR}
    status = status_of(cluster, near)
    report = status.members[far - 1].report
    assert report.is_far and report.disk_state == "healthy" and not report.not_ready_because
    assert any(f"n{far}" in line and "far" in line for line in problems_of(status))


@pytest.mark.parametrize("size", [3, 5])
def test_a_far_host_returns_and_later_takes_its_lead_back(size):
    cluster = cluster_with(size=size)
    cluster.follow_key(b"n")
    far, near, _ = cluster.replicas
    cluster.delay_ms[far] = FAR_MS
    write_for(cluster, near, 12_000, "INCR b:n")
    assert sick(cluster) == {far: Sickness.FAR}
    cluster.delay_ms.clear()
    cluster.run_until(lambda: not sick(cluster), limit_ms=25_000, step_ms=500)
    cluster.world.run(PROBATION_MS)
    write_for(cluster, far, 1_000, "INCR b:n")
    assert leader_of(cluster) == far


@pytest.mark.parametrize(
    "line",
    [
        "INCR b:n{}",
        "HSET b:h{} f v",
        "DEL b:d{}",
        "SPOP b:s{}",
        "MULTI; INCR b:m{0}; GET b:m{0}; EXEC",
        "EXPIRE b:n{} 99",
        "SET b:lock{} v NX PX 1500",
        "SET b:held{} v NX EX 60",
        "SET b:lock{0} v NX PX 9000; DEL b:lock{0}",
        "SET b:lock{0} v NX PX 9000; EVAL return(redis.call('get',KEYS[1]))and(redis.call('del',KEYS[1])) 1 b:lock{0}",
    ],
)
def test_a_far_host_coordinates_no_write_of_the_near_hosts(line):
    cluster = cluster_with("siblings")
    cluster.delay_ms[3] = FAR_MS
    write_for(cluster, 1, 10_000)
    assert max(write_for(cluster, near, 2_500, line) for near in (1, 2)) < 2 * FAR_MS
    write_for(cluster, 3, 2_500, line)


def test_an_idle_cluster_sends_no_more_messages_for_knowing_that_a_host_is_far():
    counts = {}
    for level in (LEVEL_0_17, LEVEL_0_18):
        cluster = cluster_with(level=level)
        cluster.delay_ms[3] = FAR_MS
        write_for(cluster, 3, 10_000)
        cluster.world.run(70_000)
        cluster.sent.clear()
        cluster.world.run(60_000)
        counts[level] = len(cluster.sent)
    assert sick(cluster) == {3: Sickness.FAR} and counts[LEVEL_0_18] <= counts[LEVEL_0_17], counts


def test_every_worker_of_a_far_host_is_demoted():
    cluster = cluster_with(size=6, names=WORKERS)
    for pair in [(near, far) for near in (1, 2, 3, 4) for far in (5, 6)]:
        cluster.link_ms[pair] = cluster.link_ms[pair[::-1]] = FAR_MS
    write_for(cluster, 1, 12_000, "INCR b:n")
    assert sick(cluster) == {5: Sickness.FAR, 6: Sickness.FAR}


@pytest.mark.parametrize(
    ("more", "delay_ms"),
    [
        ({}, dict.fromkeys((1, 2, 3), 52)),
        ({}, dict.fromkeys((1, 2, 3), 10)),
        ({"size": 2}, {2: FAR_MS}),
        ({"size": 4, "places": {1: "eu", 2: "eu", 3: "us", 4: "us"}}, {}),
        ({"places": {1: "eu", 2: "us", 3: "ap"}}, {}),
        ({"size": 4, "regions": ("eu", "eu", "eu", "us"), "places": {1: "eu", 2: "eu", 3: "eu", 4: "us"}}, {}),
        ({"level": LEVEL_0_17}, {3: FAR_MS}),
    ],
    ids=str,
)
def test_distance_demotes_no_host_that_a_majority_needs_or_at_an_old_level(more, delay_ms):
    cluster = cluster_with(**more)
    write_for(cluster, 1, 1_000, "INCR b:n")
    takeovers = cluster.counter("group_takeovers")
    cluster.delay_ms.update(delay_ms)
    write_for(cluster, 1, 15_000, "INCR b:n")
    assert not cluster.count_sent(StateNotice) and cluster.counter("group_takeovers") == takeovers
    assert "level" not in more or not cluster.count_sent(DistanceProbe)


def test_a_leader_with_a_busy_event_loop_is_not_far():
    cluster = cluster_with()
    write_for(cluster, 1, 1_000)
    leader = leader_of(cluster)

    def stall():
        cluster.ports[leader].paused_until_us = cluster.world.loop.now_us + 39_900
        cluster.world.at(40, stall)

    stall()
    write_for(cluster, leader % 3 + 1, 15_000)
    assert not cluster.count_sent(StateNotice)


def test_a_far_host_does_not_keep_a_faulty_disk_from_withdrawing():
    cluster = cluster_with()
    cluster.delay_ms[3] = FAR_MS
    write_for(cluster, 1, 10_000)
    break_reads(cluster, 2)
    assert cluster.nodes[2].verdict.state is HostState.WITHDRAWN
    write_for(cluster, 1, 2_000)


@pytest.mark.parametrize("one_way_ms", [1, FAR_MS])
def test_idle_hosts_measure_no_distances(one_way_ms):
    cluster = cluster_with(size=5)
    cluster.delay_ms.update(dict.fromkeys(cluster.nodes, one_way_ms))
    write_for(cluster, 1, 2_000)
    cluster.world.run(15_000)
    cluster.sent.clear()
    probes = cluster.counter("probes")
    cluster.world.run(20_000)
    assert cluster.count_sent((Probe, DistanceProbe)) == cluster.counter("probes") - probes


@pytest.mark.parametrize("fault", ["distance", "reads", "cut"])
def test_a_flapping_host_loses_its_lead_only_once(fault):
    cluster = cluster_with()
    write_for(cluster, 1, 1_000)
    flapping, takeovers = leader_of(cluster), cluster.counter("group_takeovers")
    near = flapping % 3 + 1
    for _ in range(4):
        if fault == "distance":
            cluster.delay_ms[flapping] = FAR_MS
        elif fault == "reads":
            break_reads(cluster, flapping)
        else:
            cluster.isolate(flapping)
        write_for(cluster, near, 6_000 if fault == "distance" else 2_000)
        cluster.delay_ms.clear()
        cluster.engines[flapping].read_failure = None
        cluster.heal()
        for _ in range(2 if fault == "cut" else 7):
            write_for(cluster, near, 1_000)
            write_for(cluster, flapping, 1_000, may_fail=True)
    assert cluster.counter("group_takeovers") == takeovers + 1


def test_a_host_that_moves_away_again_does_not_take_its_own_delay_for_a_stuck_leader():
    cluster = cluster_with()
    write_for(cluster, 1, 1_000)
    flapping = leader_of(cluster)
    cluster.delay_ms[flapping] = FAR_MS
    write_for(cluster, flapping, 8_000)
    cluster.delay_ms.clear()
    write_for(cluster, flapping, 10_000, "GET other:k{}")  # These reads show it that the links are short again.
    assert not sick(cluster)
    takeovers = cluster.counter("group_takeovers")
    cluster.delay_ms[flapping] = 400
    assert cluster.call(flapping, "INCR b:n") == 1
    assert cluster.counter("group_takeovers") == takeovers


# --- Read errors


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_host_that_cannot_read_withdraws_until_it_can(conflicts):
    cluster = cluster_with(conflicts)
    write_for(cluster, 1, 500)
    break_reads(cluster, 3)
    assert "EIO" in cluster.nodes[3].unready_reason()
    assert [role_of(cluster, node) for node in (1, 3)] == ["master", "slave"]
    status = status_of(cluster, 1)
    assert status.members[2].report.disk_state == "unreadable"
    assert any("n3" in line and "EIO" in line for line in problems_of(status))
    write_for(cluster, 1, 8_000)
    assert cluster.call(2, "SET b:missed v") == b"OK"
    assert cluster.counter("host_withdrawn") == 1
    cluster.engines[3].read_failure = None
    cluster.run_until(lambda: not cluster.nodes[3].unready_reason(), limit_ms=15_000)
    assert cluster.call(3, "GET b:missed") == b"v" and not sick(cluster)


def test_one_burst_of_read_errors_changes_nothing():
    cluster = cluster_with("siblings")
    cluster.engines[3].read_failure = READ_ERROR
    for number in range(5):
        cluster.call(3, f"GET b:k{number}")
    cluster.engines[3].read_failure = None
    cluster.world.run(10_000)
    assert not cluster.count_sent(StateNotice)


@pytest.mark.parametrize("failing_ms", [300, 450])
def test_a_host_does_not_withdraw_after_its_read_errors_have_ended(failing_ms):
    cluster = cluster_with("siblings")
    cluster.engines[3].read_failure = READ_ERROR
    cluster.call(3, "GET b:k")
    cluster.world.run(failing_ms)
    cluster.engines[3].read_failure = None
    cluster.world.run(10_000)
    assert not cluster.count_sent(StateNotice)


@pytest.mark.parametrize(("size", "faulty", "unready"), [(3, [2, 3], [2, 3]), (3, [1, 2, 3], []), (1, [1], [])])
def test_hosts_that_cannot_read_stay_if_they_are_needed(size, faulty, unready):
    cluster = cluster_with("siblings", size=size)
    break_reads(cluster, *faulty)
    cluster.world.run(10_000)
    cluster.sent.clear()
    for _ in range(10):
        cluster.world.run(1_000)
        assert sick(cluster) == dict.fromkeys(faulty, Sickness.READ_ERRORS)
        assert not any(node.peers.disconnected for node in cluster.nodes.values())
        assert [number for number, node in cluster.nodes.items() if node.unready_reason()] == unready


# --- Write errors


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB", "KV.BUCKET c ttl=60"])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_ring_change_does_not_wait_for_a_host_that_cannot_write(conflicts, command):
    cluster = cluster_with(conflicts)
    cluster.call(1, "SET b:k v")
    break_writes(cluster, 3)
    began_ms = cluster.world.now_ms
    assert not isinstance(reply := cluster.call(1, command), Exception), reply
    assert cluster.world.now_ms - began_ms < 2_000
    assert cluster.call(2, "GET b:k") == (None if command.startswith("FLUSH") else b"v")
    assert status_of(cluster, 1).members[2].report.disk_state == "unwritable"


@pytest.mark.cheap_cases
@pytest.mark.parametrize("fault", [break_writes, fill_disk])
def test_a_table_is_created_beside_a_host_that_cannot_write(fault):
    cluster = TableCluster()
    fault(cluster, 3)
    began_ms = cluster.world.now_ms
    cluster.create()
    assert cluster.world.now_ms - began_ms < 500
    cluster.ask("PutItem", node=2, Item=item(pk="a"))
    assert cluster.items() == [item(pk="a")]
    cluster.ask("DeleteTable")


def test_a_host_joins_beside_one_that_cannot_write():
    cluster = joining()
    break_writes(cluster, 3)
    cluster.begin(1, Join("n4"))
    ring_of = cluster.nodes[1].ring
    cluster.run_until(lambda: ring_of().transition is None and len(ring_of().members) == 4, limit_ms=30_000)


def test_a_host_that_cannot_write_forwards_until_the_ring_changes():
    cluster = cluster_with()
    break_writes(cluster, 3)
    write_for(cluster, 3, 5_000)
    assert role_of(cluster, 3) == "slave"
    cluster.call(1, "KV.BUCKET c ttl=60; wait 500")
    assert cluster.nodes[1].peers.unusable() == [3]


# --- Changes of a quorum


@pytest.mark.cheap_cases
@pytest.mark.parametrize("fault", ["hints for a slow disk", "full disk"])
def test_a_change_of_r_ends_beside_a_replica_that_cannot_compare_its_data(fault):
    cluster = RedisCluster(size=3, partitions=1024)
    if fault == "full disk":
        fill_disk(cluster, 1)
    else:
        slow_down_disks(cluster, [1], 500)
        write_for(cluster, 2, 4_000)
        cluster.isolate(1)
        ClusterClient(cluster, server_of(cluster, 2)).pipeline(*[f"SET b:{number} v" for number in range(1_600)])
        cluster.heal()
        cluster.world.run(500)
    cluster.call(2, "KV.BUCKET c r=3")
    cluster.run_until(lambda: cluster.stage(2) is None, limit_ms=OLD_REPLICA_WAIT_MS + 6_000)
    assert cluster.nodes[2].view.bucket(b"c").r == 3


def test_a_change_of_n_waits_for_a_new_replica_with_a_full_disk():
    cluster = RedisCluster("n=2", size=3)
    fill_disk(cluster, 1)
    cluster.call(2, f"KV.BUCKET b n=3; wait {2 * int(OLD_REPLICA_WAIT_MS)}; PING")
    assert cluster.nodes[2].view.bucket(b"b").n == 2


def test_healthy_replicas_compare_their_data_with_each_other_for_a_change_of_r():
    cluster = RedisCluster(size=3, anti_entropy=False)
    cluster.talking.update(cluster.nodes)
    cluster.delay_ms[1] = FAR_MS
    write_for(cluster, 1, 10_000)
    cluster.sent.clear()
    cluster.call(2, "KV.BUCKET c r=3")
    cluster.until_steady()
    assert {target for _, target, message in cluster.sent if type(message) is TreeRoots} == {2, 3}


# --- Cuts


def test_a_cut_off_host_does_not_claim_to_be_master():
    cluster = cluster_with()
    cluster.isolate(3)
    assert [role_of(cluster, node) for node in cluster.nodes] == ["master", "master", "slave"]
    cluster.heal()
    cluster.world.run(100)
    assert role_of(cluster, 3) == "master"
