"""WAIT, WAITAOF, SAVE, LASTSAVE and INFO never report more copies, or more on disk, than the nodes really have."""

from functools import partial
from random import Random
from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch
from quorate.dynamo.quorum.messages import Write
from quorate.interface.own_writes import BUCKETS_MAX, PARTITIONS_MAX
from quorate.node.upkeep.repair.messages import AskLogState, Reconcile, Settle
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.protocols.cluster_client import ClusterClient, session_of

VALUE = "a-value-to-find"
QUESTIONS = (AskLogState, Reconcile, Settle)
KINDS = pytest.mark.parametrize("kind", ["conflicts=siblings", "conflicts=none"])
BOTH_DURABILITIES = pytest.mark.parametrize("durability", ["durability=fsync", "durability=os"])
pytestmark = pytest.mark.every_case


class Cluster(RedisCluster):
    """A cluster without periodic repair, which keeps what each disk would hold after a power cut."""

    def __init__(self, *properties: str, size: int = 3, **more: Any) -> None:
        super().__init__(*properties, size=size, anti_entropy=False, **more)
        self.follow_key(b"k")
        self.disks: dict[int, list[bytes]] = {}
        for number, engine in self.engines.items():
            engine.sync = partial(self._sync, number, engine.sync)

    def _sync(self, number, sync, done) -> None:
        rows = list(self.engines[number].data.values())

        def on_synced(error: StorageError | None) -> None:
            if error is None:
                self.disks[number] = rows
            done(error)

        sync(on_synced)

    def copies(self, value: str = VALUE) -> int:
        return sum(any(value.encode() in row for row in engine.data.values()) for engine in self.engines.values())

    def synced_copies(self, value: str = VALUE) -> int:
        return sum(any(value.encode() in row for row in rows) for rows in self.disks.values())

    def writer(self, node: int = 0) -> ClusterClient:
        """A client that has set `b:k`."""
        client = session_of(self, node or self.replicas[0])
        assert client.call("SET", "b:k", VALUE) == b"OK"
        return client

    def stop_node(self, number: int) -> None:
        self.kill(number)
        self.world.run(10)


def ask(client: ClusterClient, line: str) -> Any:
    return client.call(*line.split())


def persistence(client: ClusterClient) -> dict[str, str]:
    return dict(line.split(":") for line in ask(client, "INFO persistence").decode().splitlines()[1:])


# --- WAIT and WAITAOF ---


@KINDS
def test_a_wait_within_the_quorum_asks_no_node(kind: str) -> None:
    cluster = Cluster(kind)
    client = cluster.writer()
    assert client.pipeline("WAIT 1 0", "WAITAOF 1 1 0") == [1, [1, 1]]
    assert cluster.count_sent(QUESTIONS) == 0


@KINDS
@BOTH_DURABILITIES
@pytest.mark.parametrize("node", range(4))
def test_any_node_learns_that_the_third_replica_has_the_write(kind: str, durability: str, node: int) -> None:
    cluster = Cluster(kind, durability, size=4)
    client = session_of(cluster, [*cluster.replicas, *cluster.others][node])
    assert client.pipeline(f"SET b:k {VALUE}", "WAIT 2 100") == [b"OK", 2]
    assert cluster.copies() == 3
    assert client.pipeline("SET b:k later-value", "WAITAOF 1 2 100", "GET b:k") == [b"OK", [1, 2], b"later-value"]
    assert cluster.synced_copies("later-value") == 3


def test_a_replica_that_missed_the_write_gets_it_before_it_counts() -> None:
    cluster = Cluster()
    cluster.drops = lambda _, target, message: (
        target == cluster.replicas[2] and isinstance(message, Write | PeerWriteBatch)
    )
    client = cluster.writer()
    assert (ask(client, "WAIT 2 50"), cluster.copies()) == (1, 2)
    cluster.drops = lambda *envelope: False
    assert (ask(client, "WAIT 2 0"), cluster.copies()) == (2, 3)


@KINDS
def test_a_wait_for_a_stopped_replica_lasts_until_its_timeout_or_its_return(kind: str) -> None:
    cluster = Cluster(kind)
    cluster.stop_node(cluster.replicas[2])
    client = cluster.writer()
    began_ms = cluster.world.now_ms
    assert ask(client, "WAIT 2 300") == 1
    assert 300 <= cluster.world.now_ms - began_ms < 310
    client.send("WAIT 2 0")
    cluster.world.run(3_000)
    assert not client.has_reply()
    cluster.come_back(cluster.replicas[2])
    assert (client.reply(), cluster.copies()) == (2, 3)


@pytest.mark.parametrize("is_replica_down", [False, True])
def test_writes_with_w_1_count_only_the_replicas_that_have_them(is_replica_down: bool) -> None:
    cluster = Cluster("w=1")
    if is_replica_down:
        cluster.stop_node(cluster.replicas[2])
    client = cluster.writer()
    assert ask(client, "WAIT 0 0") == 0
    assert ask(client, "WAIT 2 200") == cluster.copies() - 1 == 2 - is_replica_down
    other = session_of(cluster, cluster.replicas[0])
    assert other.pipeline("SET other:k 1", "WAIT 0 0") == [b"OK", 1], "other buckets keep their quorum"


def test_replicas_that_agree_do_not_count_while_the_only_copy_is_out_of_reach() -> None:
    cluster = Cluster("w=1", size=4)
    cluster.drops = lambda _, target, message: isinstance(message, Write | PeerWriteBatch)
    client = cluster.writer(cluster.others[0])
    cluster.stop_node(cluster.replicas[0])
    cluster.drops = lambda *envelope: False
    assert (ask(client, "WAIT 1 200"), cluster.copies()) == (0, 1)


def test_replicas_do_not_count_while_only_fallbacks_have_the_write() -> None:
    cluster = Cluster(size=5)
    cluster.part(*cluster.others)
    client = cluster.writer(cluster.others[0])
    cluster.drops = lambda _, target, message: isinstance(message, Write | PeerWriteBatch)
    cluster.heal()
    assert (ask(client, "WAIT 2 500"), cluster.copies()) == (1, 2)
    cluster.drops = lambda *envelope: False
    assert ask(client, "WAIT 2 0") == 2
    assert None not in cluster.bodies(b"k")[:3]


def test_a_stopped_node_that_is_no_replica_does_not_hold_up_a_wait() -> None:
    cluster = Cluster(size=5)
    client = cluster.writer()
    cluster.stop_node(cluster.others[0])
    assert ask(client, "WAIT 2 100") == 2


def test_the_quorum_of_a_write_counts_and_not_that_of_its_bucket() -> None:
    cluster = Cluster("w=1")
    before_change = cluster.writer()
    cluster.call(1, "KV.BUCKET b w=2")
    cluster.until_steady()
    with_option = session_of(cluster, 1)
    with_option.call("KV.PUT", "b:k", VALUE, "W", 1)
    assert [ask(client, "WAIT 0 0") for client in (before_change, with_option, cluster.writer())] == [0, 0, 1]


@KINDS
def test_no_replica_counts_for_a_write_with_an_unknown_outcome(kind: str) -> None:
    cluster = Cluster(kind)
    client = cluster.writer()
    cluster.muted |= set(cluster.replicas[1:])
    outcome, waited = client.pipeline("SET b:k unknown", "WAIT 1 100")
    assert str(outcome).startswith("UNKNOWN") and "unknown outcome" in str(waited)
    cluster.muted.clear()
    cluster.world.run(3_000)
    assert "unknown outcome" in str(ask(client, "WAITAOF 1 0 0"))
    assert ask(client, "WAIT 0 0") == 0
    assert client.pipeline("SET b:k repeated", "WAIT 2 0") == [b"OK", 2]


@pytest.mark.parametrize(
    "lines",
    [
        ["MULTI", f"RPUSH b:list {VALUE}", "INCR b:count", "EXEC"],
        [("EVAL", f"redis.call('set', 'b:' .. 'k', '{VALUE}')", 0)],
        [f"MSET b:one 1 b:two {VALUE}"],
        [f"HSET b:hash field {VALUE}"],
        [*[f"SET b:{number} 1" for number in range(10 * PARTITIONS_MAX)], f"SET b:k {VALUE}"],
        [*[f"SET b{number}:k 1" for number in range(2 * BUCKETS_MAX)], f"SET last:k {VALUE}"],
    ],
)
def test_every_kind_of_write_is_waited_for(lines: list[Any]) -> None:
    cluster = Cluster(as_redis=True, partitions=64)
    cluster.call(1, "KV.DEFAULTS durability=os; wait 500; PING")
    client = session_of(cluster, 2)
    assert client.pipeline(*lines, "WAITAOF 1 2 0")[-1] == [1, 2]
    assert cluster.synced_copies() == 3


@KINDS
def test_a_wait_ends_although_other_clients_keep_changing_the_key(kind: str) -> None:
    cluster = Cluster(kind)
    others = [session_of(cluster, node) for node in (1, 2, 3)]
    for step in range(300):
        cluster.world.at(step, partial(others[step % 3].send, f"SET b:k {step}"))
    cluster.world.run(20)
    assert ask(cluster.writer(), "WAIT 2 100") == 2


@KINDS
def test_a_hung_disk_is_not_counted_and_does_not_hide_the_others(kind: str) -> None:
    cluster = Cluster(kind, "durability=os")
    cluster.engines[cluster.replicas[2]].held_syncs = []
    client = cluster.writer()
    assert ask(client, "WAITAOF 1 1 0") == [1, 1]
    assert (ask(client, "WAITAOF 1 2 1500"), cluster.synced_copies()) == ([1, 1], 2)


def test_workers_of_a_stopped_host_count_as_one_missing_copy() -> None:
    names = [f"h{host}.{worker}" for host in (1, 2, 3) for worker in (1, 2)]
    cluster = Cluster("durability=os", size=6, names=names)
    assert ask(cluster.writer(), "WAIT 2 100") == 2
    client = cluster.writer()
    hosts = cluster.nodes[1].view.hosts
    for worker in [number for number in hosts if hosts[number] == hosts[cluster.replicas[2]]]:
        cluster.stop_node(worker)
    assert ask(client, "WAITAOF 1 2 200") == [1, 1]


@KINDS
@pytest.mark.parametrize("node", [1, 2])
def test_a_wait_counts_the_replicas_of_one_region(kind: str, node: int) -> None:
    places = {number: ("eu", "us")[(number - 1) % 2] for number in range(1, 7)}
    cluster = Cluster(kind, size=6, regions=("eu", "us"), places=places)
    cluster.world.run(3_000)
    client = cluster.writer(node)
    assert ask(client, "WAIT 2 0") == 2
    assert cluster.copies() >= 3
    assert "never end" in str(ask(client, "WAIT 3 0"))


def test_a_single_node_has_a_disk_and_no_replicas() -> None:
    cluster = Cluster("durability=os", size=1)
    client = cluster.writer()
    assert (ask(client, "WAITAOF 1 0 0"), cluster.synced_copies()) == ([1, 0], 1)
    assert ask(client, "WAIT 1 20") == 0
    assert "never end" in str(ask(client, "WAIT 1 0"))


def test_a_connection_without_writes_counts_the_reachable_replicas() -> None:
    cluster = Cluster()
    assert cluster.call(1, "WAIT 2 0") == 2
    cluster.stop_node(3)
    assert cluster.call(1, "WAIT 2 20") == 1


def test_a_wait_in_multi_replies_immediately() -> None:
    cluster = Cluster("conflicts=none")
    cluster.stop_node(cluster.replicas[2])
    client = session_of(cluster, cluster.replicas[0])
    *counts, refused = client.multi(["SET b:k 1", "WAIT 2 0", "INCR b:k", "WAITAOF 1 2 0", "WAIT 1 soon"])
    assert counts == [b"OK", 1, 2, [1, 1]] and str(refused).startswith("ERR")


@pytest.mark.parametrize("leave", [ClusterClient.hang_up, ClusterClient.close_its_side])
def test_a_wait_ends_with_its_client(leave: Any) -> None:
    cluster = Cluster()
    cluster.stop_node(cluster.replicas[2])
    client = cluster.writer()
    client.send("WAIT 2 0")
    cluster.world.run(1_000)
    assert client.connection.pipeline.is_blocked()
    leave(client)
    cluster.world.run(500)
    counts = client.store.ports.tasks["copy-count"].report().steps
    cluster.world.run(1_000)
    assert not client.connection.pipeline.pending
    assert client.store.ports.tasks["copy-count"].report().steps == counts


def test_client_unblock_ends_a_wait_with_its_count() -> None:
    cluster = Cluster()
    cluster.stop_node(cluster.replicas[2])
    client = cluster.writer()
    client.send("WAIT 2 0")
    cluster.world.run(100)
    assert ClusterClient(cluster, client.server).call("CLIENT", "UNBLOCK", client.connection.number) == 1
    assert client.reply() == 1


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(8))
def test_no_count_exceeds_the_copies_under_cuts_and_lost_messages(seed: int) -> None:
    random = Random(seed)
    cluster = Cluster(["w=1", "w=2", "conflicts=none", "w=1"][seed % 4], "durability=os", size=5)
    cluster.drops = lambda _, target, message: isinstance(message, Write | PeerWriteBatch) and random.random() < 0.3
    highest = 0
    for step in range(25):
        client, value = session_of(cluster, random.randint(1, 5)), f"value-{step}-of-the-run"
        for line in (f"SET b:{step} {value}", "WAIT 2 100", "WAITAOF 1 2 300"):
            if random.random() < 0.3:
                cluster.heal()
            elif random.random() < 0.3:
                cluster.isolate(*random.sample(range(1, 6), random.randint(1, 2)))
            reply = ask(client, line)
            if isinstance(reply, Exception):
                break
            if isinstance(reply, int):
                assert reply < cluster.copies(value)
                highest = max(highest, reply)
            elif isinstance(reply, list):
                assert sum(reply) <= cluster.synced_copies(value)
    assert highest == 2


# --- SAVE, LASTSAVE, INFO and CONFIG ---


def test_with_fsync_everything_is_always_saved() -> None:
    cluster = Cluster()
    client = cluster.writer()
    assert client.pipeline("SAVE", "BGSAVE SCHEDULE") == [b"OK", b"Background saving started"]
    assert ask(client, "LASTSAVE") == cluster.ports[1].wall_ms() // 1000
    assert persistence(client)["rdb_changes_since_last_save"] == "0"
    assert cluster.count_sent(QUESTIONS) == 0


@KINDS
def test_bgsave_syncs_the_writes_on_other_nodes(kind: str) -> None:
    cluster = Cluster(kind, "durability=os", size=4)
    client = session_of(cluster, cluster.others[0])
    assert client.pipeline(f"SET b:k {VALUE}", "BGSAVE") == [b"OK", b"Background saving started"]
    assert cluster.synced_copies() >= 2


def test_lastsave_and_info_stay_behind_until_the_disks_have_a_write() -> None:
    cluster = Cluster("durability=os", size=4)
    held: list[Any] = []
    for replica in cluster.replicas:
        cluster.engines[replica].held_syncs = held
    client = cluster.writer(cluster.others[0])
    written_s = cluster.ports[1].wall_ms() // 1000
    cluster.world.run(3_000)
    assert ask(client, "LASTSAVE") <= written_s
    assert str(ask(client, "SAVE")).startswith("UNAVAILABLE")
    fields = persistence(client)
    assert fields["rdb_last_bgsave_status"] == "err" and fields["rdb_changes_since_last_save"] != "0"
    for replica in cluster.replicas:
        cluster.engines[replica].held_syncs = None
    for done in held:
        done(None)
    cluster.world.run(3_000)
    assert ask(client, "LASTSAVE") > written_s
    assert ask(client, "SAVE") == b"OK"
    fields = persistence(client)
    assert (fields["rdb_last_bgsave_status"], fields["rdb_changes_since_last_save"]) == ("ok", "0")


@pytest.mark.parametrize(("w", "is_saved"), [(1, False), (2, True)])
def test_a_save_ignores_a_stopped_node_only_if_that_cannot_have_the_only_copy(w: int, is_saved: bool) -> None:
    cluster = Cluster("durability=os", f"w={w}")
    client = cluster.writer()
    cluster.stop_node(cluster.replicas[2])
    assert (ask(client, "SAVE") == b"OK") == is_saved


def test_info_reports_a_failed_disk() -> None:
    cluster = Cluster()
    client = session_of(cluster, 1)
    assert persistence(client)["aof_last_write_status"] == "ok"
    cluster.nodes[1].on_disk_failed(StorageError("the disk has failed"))
    fields = persistence(client)
    assert (fields["aof_last_write_status"], fields["rdb_last_bgsave_status"]) == ("err", "err")


def test_appendfsync_follows_the_weakest_bucket() -> None:
    cluster = Cluster()
    assert cluster.call(1, "CONFIG SET appendfsync always") == b"OK"
    assert cluster.call(1, "CONFIG GET appendfsync") == [b"appendfsync", b"always"]
    assert cluster.call(1, "KV.BUCKET b durability=os; CONFIG GET appendfsync") == [b"appendfsync", b"everysec"]
    assert "durability=fsync" in str(cluster.call(1, "CONFIG SET appendfsync always"))
