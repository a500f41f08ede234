"""A slow or hung disk is one faulty host: nothing waits for it, operators see it, and it returns when it recovers."""

from math import inf

import pytest

from quorate.cli.inspection.problems import problems_of
from quorate.interface.reports.documents import ClusterDocument
from quorate.node.admin.reports.inspection import POSSIBLY_LOST_MS
from quorate.node.common.health.messages import StateNotice, SyncProbe
from quorate.node.common.health.syncs import HUNG_SYNC_MS, UNRESPONSIVE_MS
from quorate.node.common.health.withdrawals import NOTICE_INTERVAL_MS
from quorate.storage.sync_timer import SLOW_SYNC_MS
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.table_cluster import TableCluster, item
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.partial_replies import typed

CONFLICTS = ("siblings", "lww", "none")
WRITES = ("SET b:k{} v", "INCR b:n{}", "SADD b:s{} x", "SPOP b:s{}", "HSET b:h{} f v", "EXPIRE b:k{} 99", "DEL b:k{}")


class Disk:
    """Replaces a node's syncs by ones that take `sync_ms`. As in RocksDB's adapter, waiting requests share the next."""

    def __init__(self, cluster, number):
        self.sync_ms = 1.0
        self.syncs = 0
        self.waiting = []
        self._world = cluster.world
        self._is_busy = False
        cluster.engines[number].sync = self._request

    def _request(self, done):
        self.waiting.append(done)
        if not self._is_busy:
            self._is_busy = True
            self._go_on(len(self.waiting), self._world.now_ms)

    def _go_on(self, count, began_ms):
        left_ms = began_ms + self.sync_ms - self._world.now_ms
        if left_ms > 0.001:
            self._world.at(min(left_ms, 50), lambda: self._go_on(count, began_ms))
            return
        self.syncs += 1
        ended, self.waiting = self.waiting[:count], self.waiting[count:]
        for done in ended:
            done(None)
        self._is_busy = bool(self.waiting)
        if self.waiting:
            self._go_on(len(self.waiting), self._world.now_ms)


def with_disks(conflicts="siblings", size=3, **more):
    cluster = RedisCluster(f"conflicts={conflicts} durability=fsync", size=size, **more)
    cluster.talking.update(cluster.nodes)  # Real nodes send pings while they wait for their disks.
    return cluster, {number: Disk(cluster, number) for number in cluster.nodes}


def leaders(cluster):
    groups = {number: node.consensus.groups.groups.values() for number, node in cluster.nodes.items()}
    return [number for number, own in groups.items() if any(group.leader for group in own)]


def write_for(cluster, nodes, duration_ms):
    """Send every kind of write through `nodes`. Each must succeed. Returns the time that the slowest took."""
    ends_ms, slowest_ms, number = cluster.world.now_ms + duration_ms, 0.0, 0
    while cluster.world.now_ms < ends_ms:
        line = WRITES[number % len(WRITES)].format(number // len(WRITES))
        began_ms = cluster.world.now_ms
        reply = cluster.call(nodes[number % len(nodes)], line)
        assert not isinstance(reply, Exception), (line, reply)
        slowest_ms = max(slowest_ms, cluster.world.now_ms - began_ms)
        cluster.world.run(40)
        number += 1
    return slowest_ms


def status(cluster, node):
    return MembershipCluster.call(cluster, cluster.nodes[node].admin.inspection.status).document


def disk_states(cluster, node=1):
    return [member["report"]["disk_state"] for member in status(cluster, node)["members"]]


def is_whole(cluster):
    return not any(node.unready_reason() or node.peers.unusable() for node in cluster.nodes.values())


def hang(cluster, disks, number):
    """Hang a disk, and write through another node until that disk's node has noticed."""
    disks[number].sync_ms = inf
    write_for(cluster, [number % len(disks) + 1], HUNG_SYNC_MS + 1_000)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("conflicts", CONFLICTS)
@pytest.mark.parametrize("sync_ms", [inf, 3_000, 700, 200])
def test_writes_through_other_hosts_do_not_wait_for_a_faulty_disk(sync_ms, conflicts, size):
    cluster, disks = with_disks(conflicts, size)
    write_for(cluster, [1], 500)
    faulty = (leaders(cluster) or [cluster.first])[0]
    others = [number for number in cluster.nodes if number != faulty]
    disks[faulty].sync_ms = sync_ms
    write_for(cluster, others, 6_000)
    assert faulty not in leaders(cluster)
    takeovers = cluster.nodes[faulty].ports.counters.get("group_takeovers")
    assert write_for(cluster, others, 8_000) < SLOW_SYNC_MS
    assert cluster.nodes[faulty].ports.counters.get("group_takeovers") == takeovers
    assert disk_states(cluster, others[0])[faulty - 1] == ("hung" if sync_ms > HUNG_SYNC_MS else "slow")
    assert bool(cluster.nodes[faulty].unready_reason()) == (sync_ms > HUNG_SYNC_MS)


@pytest.mark.parametrize("conflicts", CONFLICTS)
@pytest.mark.parametrize("sync_ms", [inf, 200])
def test_a_node_returns_with_all_writes_when_its_disk_recovers(sync_ms, conflicts):
    cluster, disks = with_disks(conflicts)
    disks[3].sync_ms = sync_ms
    write_for(cluster, [1], 5_000)
    assert disk_states(cluster)[2] != "healthy"
    cluster.call(1, "KV.BUCKET other ttl=60; SET b:missed v")
    disks[3].sync_ms = 1
    cluster.run_until(lambda: is_whole(cluster) and set(disk_states(cluster)) == {"healthy"}, limit_ms=15_000)
    assert cluster.call(3, "GET b:missed") == b"v"
    assert cluster.nodes[3].view.version == cluster.nodes[1].view.version
    write_for(cluster, [3], 500)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(("size", "sync_ms"), [(3, 100), (3, 10), (3, 400), (3, 2_000), (1, 2_000), (2, 400)])
def test_disks_that_are_all_slow_change_no_leader_and_no_readiness(size, sync_ms, conflicts):
    cluster, disks = with_disks(conflicts, size)
    write_for(cluster, [1], 500)
    takeovers = cluster.counter("group_takeovers")
    for disk in disks.values():
        disk.sync_ms = sync_ms
    write_for(cluster, list(cluster.nodes), 20_000)
    assert cluster.counter("group_takeovers") == takeovers
    assert is_whole(cluster) and not cluster.count_sent(StateNotice)


@pytest.mark.parametrize("lines", ["KV.BUCKET c ttl=60", "FLUSHDB", "MULTI; SET b:a 1; SET b:bb 1; INCR b:c; EXEC"])
@pytest.mark.parametrize("sync_ms", [600, 2_000])
def test_commands_with_several_rounds_succeed_when_all_disks_are_slow(sync_ms, lines):
    cluster, disks = with_disks("none", 5)
    for disk in disks.values():
        disk.sync_ms = sync_ms
    client = ClusterClient(cluster, server_of(cluster, 1), reply_ms_max=20 * sync_ms)
    for line in lines.split("; "):
        client.send(line)
        assert not isinstance(reply := client.reply(), Exception), reply


@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL", "KV.BUCKET c ttl=60"])
@pytest.mark.parametrize("undo", [False, True])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_ring_change_does_not_wait_for_a_hung_disk_that_was_idle(conflicts, undo, command):
    cluster, disks = with_disks(conflicts, undo=undo)
    cluster.call(1, "SET b:k v; wait 3000")
    disks[3].sync_ms = inf
    assert not isinstance(reply := cluster.call(1, command), Exception), reply
    assert cluster.call(2, "GET b:k") == (None if command.startswith("FLUSH") else b"v")
    cluster.run_until(cluster.nodes[3].unready_reason, limit_ms=2 * HUNG_SYNC_MS)


def test_a_change_through_the_hung_node_fails_and_is_not_retried_for_ever():
    cluster, disks = with_disks()
    disks[3].sync_ms = inf
    assert "disk" in str(cluster.call(3, "KV.BUCKET c ttl=60"))
    waiting = len(disks[3].waiting)
    cluster.world.run(30_000)
    assert len(disks[3].waiting) == waiting


def test_a_table_is_created_and_deleted_while_a_disk_hangs():
    cluster = TableCluster()
    cluster.world.run(3_000)
    Disk(cluster, 3).sync_ms = inf
    cluster.create()
    cluster.ask("PutItem", node=2, Item=item(pk="a"))
    assert cluster.items() == [item(pk="a")]
    cluster.ask("DeleteTable")


def test_status_names_the_disk_from_every_node():
    cluster, disks = with_disks()
    hang(cluster, disks, 3)
    for node in cluster.nodes:
        assert any(
            "n3" in line and "disk" in line for line in problems_of(typed(ClusterDocument, status(cluster, node)))
        )


@pytest.mark.parametrize("command", ["KV.BUCKET c ttl=60", "KV.BUCKET c conflicts=none", "CONFIG SET as_redis yes"])
def test_a_withdrawn_node_blames_its_disk_for_a_refused_change_and_not_the_healthy_hosts(command):
    cluster, disks = with_disks()
    hang(cluster, disks, 3)
    error = str(cluster.call(3, command))
    assert "disk" in error and "another host" in error
    assert not any(word in error for word in ("force", "n1", "n2"))


def test_status_never_advises_removing_the_hosts_that_a_withdrawn_node_misses():
    cluster, disks = with_disks()
    hang(cluster, disks, 3)
    cluster.nodes[3].upkeep.collector.waits_for = lambda: [1, 2]
    cluster.world.run(POSSIBLY_LOST_MS + 5_000)
    for node in cluster.nodes:
        assert not any(
            "will not come back" in line and "n1" in line
            for line in problems_of(typed(ClusterDocument, status(cluster, node)))
        )


@pytest.mark.parametrize("command", ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"])
def test_subscribers_are_disconnected_for_as_long_as_their_node_is_withdrawn(command):
    cluster, disks = with_disks()
    server = server_of(cluster, 3)
    early, late, last, returned, other = (ClusterClient(cluster, server) for _ in range(5))
    elsewhere = ClusterClient(cluster, server_of(cluster, 2))
    early.call(command, "news")
    elsewhere.call(command, "news")
    hang(cluster, disks, 3)
    assert early.transport.closed
    late.call(command, "news")
    cluster.run_until(lambda: late.transport.closed, limit_ms=2 * NOTICE_INTERVAL_MS)
    last.call(command, "news")
    disks[3].sync_ms = 1
    cluster.run_until(lambda: is_whole(cluster), limit_ms=10_000)
    assert last.transport.closed
    returned.call(command, "news")
    cluster.world.run(10_000)
    assert not any(client.transport.closed for client in (returned, other, elsewhere))


def test_repeated_withdrawals_are_not_blamed_on_the_network():
    cluster, disks = with_disks()
    for _ in range(3):
        hang(cluster, disks, 3)
        assert cluster.nodes[1].peers.unusable() == [3]
        disks[3].sync_ms = 1
        cluster.run_until(lambda: is_whole(cluster) and set(disk_states(cluster)) == {"healthy"}, limit_ms=15_000)
    assert status(cluster, 1)["unstable_pairs"] == []


def test_no_work_piles_up_behind_a_hung_disk():
    cluster, disks = with_disks("none")
    hang(cluster, disks, 3)
    node = cluster.nodes[3]
    before = len(disks[3].waiting), node.storage.commits.unsynced_waiters(), cluster.engines[3].write_count()
    for number in range(5):
        cluster.call(1, f"KV.BUCKET c ttl={60 + number}")
        write_for(cluster, [1, 2], 1_000)
        assert isinstance(cluster.call(3, "SET b:k v"), Exception)
    assert (len(disks[3].waiting), node.storage.commits.unsynced_waiters()) == before[:2]
    assert cluster.engines[3].write_count() - before[2] < 20


def test_idle_nodes_sync_nothing_even_beside_a_hung_disk():
    cluster, disks = with_disks()
    hang(cluster, disks, 3)
    cluster.world.run(5_000)
    syncs = [disks[number].syncs for number in (1, 2)]
    cluster.world.run(20_000)
    assert [disks[number].syncs for number in (1, 2)] == syncs


def test_a_withdrawn_node_serves_reads_again_when_the_others_need_it():
    cluster, disks = with_disks()
    cluster.call(1, "SET b:kept v")
    hang(cluster, disks, 3)
    cluster.kill(2)
    cluster.run_until(lambda: cluster.nodes[1].peers.usable(3), limit_ms=5_000)
    assert cluster.call(1, "GET b:kept") == b"v"


def test_a_peer_that_reconnects_does_not_use_a_withdrawn_node():
    cluster, disks = with_disks(size=5)
    hang(cluster, disks, 3)
    cluster.cut(1, 3)
    cluster.heal()
    cluster.world.run(3_000)
    assert cluster.nodes[1].peers.unusable() == [3]
    disks[3].sync_ms = 1
    cluster.run_until(lambda: is_whole(cluster), limit_ms=10_000)


def test_a_lost_notice_of_recovery_does_not_keep_a_node_out():
    cluster, disks = with_disks()
    hang(cluster, disks, 3)
    cluster.drops = lambda sender, target, message: isinstance(message, StateNotice)
    disks[3].sync_ms = 1
    cluster.run_until(lambda: is_whole(cluster), limit_ms=20_000)


def test_idle_workers_test_the_disk_that_their_sibling_finds_hung():
    cluster, disks = with_disks(size=6, names=[f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)])
    cluster.world.run(3_000)
    disks[5].sync_ms = disks[6].sync_ms = inf
    cluster.nodes[5].verdict.syncs.test()
    cluster.run_until(lambda: cluster.nodes[1].peers.unusable() == [5, 6], limit_ms=2 * HUNG_SYNC_MS)


@pytest.mark.parametrize("more", [{"size": 1}, {"size": 2}], ids=str)
def test_a_node_that_cannot_withdraw_reports_its_disk_and_still_reads(more):
    cluster, disks = with_disks(**more)
    cluster.call(1, "SET b:k v")
    disks[1].sync_ms = inf
    cluster.nodes[1].verdict.syncs.test()
    cluster.world.run(UNRESPONSIVE_MS + 500)
    assert "disk" in cluster.nodes[1].unready_reason() and disk_states(cluster)[0] == "hung"
    assert cluster.call(1, "GET b:k") == b"v"
    assert not cluster.count_sent((StateNotice, SyncProbe))
    disks[1].sync_ms = 1
    cluster.run_until(lambda: is_whole(cluster), limit_ms=1_000)
