"""A node that has lost data, or is restored from a snapshot, never reuses a version number.

If it did, the other replicas would take its next write for an old one, and drop it.
"""

import json
import shutil
from typing import Any, NamedTuple

import pytest

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.failure import Failure
from quorate.base.ports import Space, Witness
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.actor import EpochCounter, member_of
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context, encode_record
from quorate.interface.store import Admin
from quorate.node.admin.peers.known_incarnations import INCARNATIONS_KEY
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import live_siblings
from tests.property.pure_replicas import (
    ActorChoice,
    Disk,
    PureReplicas,
    actor_without_epochs,
    epoch_per_key,
    floor_never_raised,
    production_actor_rule,
)
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import add_sibling, record_at

pytestmark = pytest.mark.cheap_cases

# --- A store that has lost writes begins a new epoch. Compare riak_kv#679.


def wipe_then_write(choose_actor: ActorChoice) -> bool:
    """Return whether the write after the loss of the disk survives repair."""
    replicas = PureReplicas(2, choose_actor)
    first, second = replicas.stores
    replicas.put(first)
    replicas.put(first, replicas.read(first))
    replicas.send(first, second)
    first.wipe()
    acknowledged = replicas.put(first)
    replicas.exchange_all()
    return all(acknowledged in replicas.standing(store) for store in replicas.stores)


def unclean_stop_then_write(choose_actor: ActorChoice) -> bool:
    """Return whether a write survives repair after its node lost two unsynced writes that the other replica still
    has."""
    replicas = PureReplicas(2, choose_actor)
    first, second = replicas.stores
    replicas.put(first)
    synced = first.disk
    replicas.put(first, replicas.read(first))
    replicas.put(first, replicas.read(first))
    replicas.send(first, second)
    first.lose_unsynced(synced)
    acknowledged = replicas.put(first, replicas.read(first))
    replicas.exchange_all()
    return all(acknowledged in replicas.standing(store) for store in replicas.stores)


def old_copy_arrives_first(choose_actor: ActorChoice) -> bool:
    """Return whether the write after a wipe and a late handoff survives repair."""
    replicas = PureReplicas(3, choose_actor)
    first, second, fallback = replicas.stores
    replicas.put(first)
    replicas.send(first, fallback)
    replicas.put(first, replicas.read(first))
    replicas.put(first, replicas.read(first))
    replicas.send(first, second)
    first.wipe()
    replicas.send(fallback, first)
    acknowledged = replicas.put(first, replicas.read(first))
    replicas.exchange_all()
    return all(acknowledged in replicas.standing(store) for store in replicas.stores)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("survives", "weaker_rules"),
    [
        (wipe_then_write, [actor_without_epochs]),
        (unclean_stop_then_write, [actor_without_epochs, epoch_per_key, floor_never_raised]),
        (old_copy_arrives_first, [actor_without_epochs, epoch_per_key]),
    ],
)
def test_a_write_after_data_loss_survives_only_if_the_node_starts_a_new_epoch(
    survives, weaker_rules: list[ActorChoice]
) -> None:
    assert survives(production_actor_rule)
    assert [rule for rule in weaker_rules if survives(rule)] == []


def test_a_write_after_a_disk_loss_becomes_a_sibling_of_the_older_value() -> None:
    replicas = PureReplicas(2)
    first, second = replicas.stores
    before = replicas.put(first)
    replicas.send(first, second)
    first.wipe()
    after = replicas.put(first)
    replicas.exchange_all()
    for store in replicas.stores:
        replicas.verify(store)
        assert store.disk.record is not None
        assert [sibling.value for sibling in live_siblings(store.disk.record, 0)] == [b"%d" % before, b"%d" % after]


@pytest.mark.every_case
@pytest.mark.parametrize("incarnations", [1, 2, 5])
def test_writes_survive_many_lost_disks(incarnations: int) -> None:
    replicas = PureReplicas(3)
    first, second, third = replicas.stores
    written = []
    for incarnation in range(incarnations):
        first.wipe()
        written.append(replicas.put(first))
        replicas.send(first, second if incarnation % 2 else third)
    first.wipe()
    replicas.exchange_all()
    assert replicas.standing(first) == set(written)


# --- A record that arrives from another store does not continue the local epoch. Compare riak_test's
# kv679_dataloss_fb2, riak_kv#679.


def test_a_replicated_record_carries_no_epoch_marker() -> None:
    replicas = PureReplicas(2)
    first, second = replicas.stores
    replicas.put(first)
    replicas.send(first, second)
    assert second.disk.marker == 0
    replicas.put(second)
    assert member_of(second.disk.marker) == second.member


def test_a_node_reuses_its_epoch_when_it_rewrites_a_record() -> None:
    replicas = PureReplicas(2)
    first, second = replicas.stores
    replicas.put(first)
    marker = first.disk.marker
    for _ in range(20):
        replicas.put(second, replicas.read(first))
        replicas.send(second, first)
        replicas.put(first, replicas.read(first))
        replicas.send(first, second)
    assert first.disk.marker == marker
    assert first.disk.record is not None
    assert len(first.disk.record.clock) == 2, "one clock entry for each incarnation that coordinated, not for each put"


def test_a_damaged_record_counts_as_missing_and_the_next_write_survives() -> None:
    replicas = PureReplicas(2)
    first, second = replicas.stores
    replicas.put(first)
    replicas.send(first, second)
    replicas.put(first, replicas.read(first))
    replicas.send(first, second)
    assert first.disk.record is not None
    stored = bytearray(
        pack(digest_of(b"key", encode_record(first.disk.record)), first.disk.marker, encode_record(first.disk.record))
    )
    stored[-1] ^= 1
    with pytest.raises(DamagedRecord):
        unpack(b"key", bytes(stored))
    first.disk = Disk()
    acknowledged = replicas.put(first)
    replicas.exchange_all()
    assert all(acknowledged in replicas.standing(store) for store in replicas.stores)


# --- A read returns only what is stored. Compare riak_kv#679.


def put_at_n1(cluster: SmallCluster, value: bytes, context: Context | None, w: int) -> list[object]:
    replies: list[object] = []
    found = {} if context is None else {"context": context}
    request = PutRequest(bucket=b"default", key=b"k", value=value, w=w, timeout_ms=1_000, **found)
    cluster.nodes[1].put(request, replies.append)
    cluster.world.run(50)
    return replies


def get_at(cluster: SmallCluster, at: int, r: int) -> list[object]:
    replies: list[object] = []
    cluster.nodes[at].get(GetRequest(b"default", b"k", r, 1_000), replies.append)
    cluster.world.run(50)
    return replies


def values_of(replies: list[object]) -> list[bytes]:
    (found,) = replies
    assert isinstance(found, GetResult)
    return sorted(sibling.value or b"" for sibling in found.siblings)


@pytest.mark.every_case
@pytest.mark.parametrize("others_gone", [False, True])
def test_a_value_that_a_get_returned_survives_if_its_node_is_killed_immediately(others_gone: bool) -> None:
    cluster = SmallCluster(3, defaults=BucketProperties(durability="os"))  # With fsync, the get would wait.
    (first,) = put_at_n1(cluster, b"first", None, 1)  # Lets the next put begin without contacting a peer.
    assert isinstance(first, PutResult)
    if others_gone:
        for one, other in ((1, 2), (1, 3)):
            cluster.cut(one, other)
    replies: list[object] = []
    request = PutRequest(bucket=b"default", key=b"k", value=b"shown", context=first.context, w=1, timeout_ms=1_000)
    cluster.nodes[1].put(request, replies.append)
    shown: list[object] = []
    cluster.nodes[1].get(GetRequest(b"default", b"k", 1, 1_000), shown.append)
    cluster.kill(1)
    cluster.heal()
    cluster.join(1)
    cluster.world.run(200)
    assert values_of(shown) == [b"shown"], "the get was answered before the kill"
    (context,) = [found.context for found in shown if isinstance(found, GetResult)]
    put_at_n1(cluster, b"concurrent", first.context, 3)
    put_at_n1(cluster, b"third", context, 3)
    assert values_of(get_at(cluster, 2, 3)) == [b"concurrent", b"third"], "nobody had seen the concurrent value"


def test_a_write_that_failed_on_disk_cannot_be_read() -> None:
    cluster = SmallCluster(3)
    (first,) = put_at_n1(cluster, b"first", None, 3)
    assert isinstance(first, PutResult)
    cluster.engines[1].failure = StorageError("no space")
    assert isinstance(put_at_n1(cluster, b"refused", first.context, 2)[0], Failure)
    for reply in get_at(cluster, 1, 1):
        assert isinstance(reply, Failure) or values_of([reply]) == [b"first"]


# --- A node notices that its disk was restored while it ran.


KEY = b"k"


@pytest.mark.parametrize("anti_entropy", [False, True])
def test_a_node_restored_from_an_old_disk_loses_neither_earlier_writes_nor_its_next_write(anti_entropy: bool) -> None:
    cluster = SmallCluster(anti_entropy=anti_entropy)
    add_sibling(cluster, 2, b"1")
    snapshot = dict(cluster.engines[2].data)
    add_sibling(cluster, 2, b"2")
    add_sibling(cluster, 2, b"3")
    cluster.kill(2)
    cluster.engines[2].data = dict(snapshot)
    cluster.join(2)
    cluster.world.run(100)
    add_sibling(cluster, 2, b"4")
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3", b"4"]


def test_a_restored_node_serves_no_client_until_it_has_connected_to_its_peers() -> None:
    """The node's data may be outdated, which it can learn only from a peer."""
    cluster = SmallCluster(anti_entropy=True)
    add_sibling(cluster, 2, b"1")
    snapshot = dict(cluster.engines[2].data)
    add_sibling(cluster, 2, b"2")
    cluster.kill(2)
    cluster.engines[2].data = dict(snapshot)
    cluster.cut(1, 2)
    cluster.cut(2, 3)
    cluster.join(2)
    cluster.world.run(20_000)
    refused = cluster.put(2, KEY, b"3", EMPTY_CONTEXT, w=1)
    assert isinstance(refused, Failure) and "was restored" in refused.message
    assert isinstance(cluster.get(2, KEY, r=1), Failure)
    cluster.heal()
    cluster.world.run(1_000)
    add_sibling(cluster, 2, b"3")
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3"]


@pytest.mark.extended
@pytest.mark.integration
def test_a_real_node_keeps_its_next_write_after_its_directory_is_restored(cluster: RealCluster) -> None:
    directory = cluster.plan.data_path(cluster.members[1])

    def put_through_n2(value: str) -> None:
        done = cluster.cli("put", "b", "k", value, node=2)
        assert done.returncode == 0, done.stderr.decode()

    put_through_n2("1")
    cluster.node(2).stop()
    snapshot = shutil.copytree(directory, directory.with_name("snapshot"))
    cluster.node(2).cont()
    put_through_n2("2")
    cluster.node(2).kill()
    shutil.rmtree(directory)
    shutil.move(snapshot, directory)
    cluster.restart(2)
    put_through_n2("3")
    for number in (1, 2, 3):
        found = json.loads(cluster.cli("get", "b", "k", "--r", "3", "--json", node=number).stdout)
        assert "3" in [sibling["value"] for sibling in found.get("siblings", [found])]


# --- Peers recognise an older copy of a stopped node's disk. Compare scylladb#14991, #11217, #5164.

Snapshot = dict[tuple[Space, bytes], bytes]


def restart_node(cluster: SmallCluster, number: int, disk: Snapshot | None = None) -> None:
    cluster.kill(number)
    if disk is not None:
        cluster.engines[number].data = dict(disk)
    cluster.join(number)
    cluster.world.run(100)


def copy_disk(cluster: SmallCluster, number: int) -> Snapshot:
    """A copy of a node's disk, made while the node is stopped."""
    cluster.nodes[number].stop()
    cluster.kill(number)
    disk = dict(cluster.engines[number].data)
    cluster.join(number)
    cluster.world.run(100)
    return disk


def put(cluster: SmallCluster, number: int, value: bytes, context: Context | None = None) -> None:
    assert isinstance(cluster.put(number, KEY, value, context), PutResult)
    cluster.world.run(100)


def with_a_copy_of_n2() -> tuple[SmallCluster, Snapshot]:
    cluster = SmallCluster()
    put(cluster, 2, b"1")
    return cluster, copy_disk(cluster, 2)


def test_a_node_restored_from_an_older_copy_gives_its_next_write_a_new_version() -> None:
    cluster, disk = with_a_copy_of_n2()
    add_sibling(cluster, 2, b"2")
    restart_node(cluster, 2, disk)
    add_sibling(cluster, 2, b"3")
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3"]
    assert cluster.nodes[2].ports.counters["former_incarnations_found"] >= 1


@pytest.mark.parametrize("restarts", [1, 3])
def test_a_restart_is_not_mistaken_for_a_restored_disk(restarts: int) -> None:
    """Each restart reserves more epochs. That is no sign of a restored disk, so the node keeps its actor id."""
    cluster, _ = with_a_copy_of_n2()
    for _ in range(restarts):
        restart_node(cluster, 2)
        put(cluster, 2, b"x")
    record = record_at(cluster, 2, KEY)
    assert record is not None
    assert len(record.clock) == 1
    assert "former_incarnations_found" not in cluster.nodes[2].ports.counters


def test_a_new_connection_is_not_mistaken_for_a_restored_disk() -> None:
    cluster, _ = with_a_copy_of_n2()
    for _ in range(3):
        cluster.cut(1, 2)
        cluster.heal()
        cluster.world.run(100)
    assert "former_incarnations_found" not in cluster.nodes[2].ports.counters


def test_restarted_peers_still_detect_a_restored_disk() -> None:
    cluster, disk = with_a_copy_of_n2()
    add_sibling(cluster, 2, b"2")
    for peer in (1, 3):
        assert (Space.META, INCARNATIONS_KEY) in cluster.engines[peer].data
        restart_node(cluster, peer)
    restart_node(cluster, 2, disk)
    add_sibling(cluster, 2, b"3")
    assert cluster.values(1, KEY, r=3) == [b"1", b"2", b"3"]


def test_a_restored_node_reissues_no_epoch_even_if_peers_never_saw_that_epoch() -> None:
    """The node died before peers learned of all its reserved epochs. The elapsed time bounds how many it used."""
    cluster, disk = with_a_copy_of_n2()
    epochs = cluster.nodes[2].storage.epochs
    cluster.muted |= {1, 3}
    used = {epochs.mint() for _ in range(40_000)}
    cluster.world.run(10)
    cluster.muted.clear()
    cluster.world.run(1_000)
    restart_node(cluster, 2, disk)
    fresh = cluster.nodes[2].storage.epochs
    assert min(fresh.mint() for _ in range(100)) > max(used)


def test_a_restored_disk_is_detected_only_once() -> None:
    """Once the node has recovered, the same evidence from its peers must not trigger another recovery."""
    cluster, disk = with_a_copy_of_n2()
    restart_node(cluster, 2, disk)
    found = cluster.nodes[2].ports.counters["former_incarnations_found"]
    cluster.cut(1, 2)
    cluster.heal()
    cluster.world.run(100)
    assert cluster.nodes[2].ports.counters["former_incarnations_found"] == found


# --- A machine that is restored with its memory begins a new incarnation when it reconnects.


class MachineSnapshot(NamedTuple):
    """A snapshot of a machine's disk and of its memory."""

    data: dict[Any, bytes]
    incarnations: list[int]
    floor: int
    epochs: tuple[int, int]
    """The next epoch, and the first one that is not reserved."""
    frames: dict[tuple[int, int, str], int]


def take_machine_snapshot(cluster: SmallCluster, number: int) -> MachineSnapshot:
    node = cluster.nodes[number]
    epochs = node.storage.epochs
    return MachineSnapshot(
        dict(cluster.engines[number].data),
        list(node.incarnations._incarnations),
        epochs.floor,
        (epochs._counter.next_epoch, epochs._counter.ceiling),
        {place: count for place, count in cluster.frames.items() if place[0] == number},
    )


def restore_snapshot(cluster: SmallCluster, number: int, picture: MachineSnapshot) -> None:
    """Resume the machine from the snapshot: the same process, with the memory that it had then."""
    cluster.kill(number)
    cluster.engines[number].data = dict(picture.data)
    cluster.engines[number]._witness = Witness.AGREES
    cluster.boot(number)
    node = cluster.nodes[number]
    node.incarnations._incarnations = list(picture.incarnations)
    epochs = node.storage.epochs
    counter = EpochCounter(number, picture.epochs[0])
    counter.reserve(picture.epochs[1] - picture.epochs[0])
    epochs._counter, epochs.floor = counter, picture.floor
    cluster.frames.update(picture.frames)
    for other in cluster.nodes:
        if other != number:
            cluster.connect(other, number)


@pytest.mark.parametrize("since", [[b"2", b"3"], [b"2"]], ids=["several messages", "one message"])
def test_a_machine_resumed_from_a_snapshot_loses_no_write(since: list[bytes]) -> None:
    cluster = SmallCluster(anti_entropy=len(since) > 1)
    add_sibling(cluster, 2, b"1")
    picture = take_machine_snapshot(cluster, 2)
    for value in since:
        add_sibling(cluster, 2, value)
    restore_snapshot(cluster, 2, picture)
    cluster.world.run(2_000)
    assert cluster.counter("incarnations_begun_anew") == 1, "once, for all peers"
    add_sibling(cluster, 2, b"4")
    for wait_ms in (0, 60_000):
        cluster.world.run(wait_ms)
        assert [cluster.values(number, KEY, r=3) for number in (1, 2, 3)] == [[b"1", *since, b"4"]] * 3


def test_a_node_keeps_its_incarnation_number_when_it_loses_a_connection() -> None:
    cluster = SmallCluster()
    add_sibling(cluster, 2, b"1")
    for _ in range(3):
        cluster.cut(1, 2)
        cluster.world.run(2_000)
        cluster.heal()
        add_sibling(cluster, 2, b"2")
    assert cluster.counter("incarnations_begun_anew") == 0


def test_a_restored_machine_cannot_undo_its_metadata_vote() -> None:
    """The machine's earlier votes count as forgotten, as they do after a disk restore."""
    cluster = SmallCluster()
    picture = take_machine_snapshot(cluster, 2)
    cluster.kill(3)

    def set_ttl(node: int, bucket: bytes) -> Any:
        return cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(bucket, {"ttl": "60"}, reply))

    assert isinstance(set_ttl(1, b"sessions"), Admin)
    cluster.world.run(1_000)
    restore_snapshot(cluster, 2, picture)
    cluster.kill(1)
    cluster.world.run(100)
    cluster.join(3)
    cluster.world.run(1_000)
    replies: list[Admin | Failure] = []
    cluster.nodes[3].admin.set_bucket(b"carts", {"ttl": "60"}, replies.append)
    cluster.world.run(60_000)
    cluster.join(1)
    cluster.world.run(5_000)
    assert all(b"sessions" in node.buckets() for node in cluster.nodes.values())


# --- All nodes may be restored at once, from snapshots of different moments.


@pytest.mark.parametrize("order", [(2, 1, 3), (3, 1, 2), (1, 3, 2)])
def test_restoring_all_nodes_keeps_both_the_snapshot_data_and_later_writes(order: tuple[int, int, int]) -> None:
    cluster = SmallCluster(anti_entropy=True)
    add_sibling(cluster, 2, b"before")
    snapshots = {}
    for number in order:
        snapshots[number] = dict(cluster.engines[number].data)
        add_sibling(cluster, 2, b"after the snapshot of n%d" % number)
        cluster.world.run(1_000)
    for number in order:
        cluster.kill(number)
    for number in order:
        cluster.engines[number].data = snapshots[number]
        cluster.join(number)
    cluster.world.run(1_000)
    held = {value for number in order for value in cluster.values(number, KEY, r=1)}
    assert b"before" in held
    add_sibling(cluster, 2, b"new")
    cluster.world.run(60_000)
    for number in order:
        assert set(cluster.values(number, KEY, r=3)) == held | {b"new"}


@pytest.mark.sources
def test_the_tests_catch_a_store_that_ignores_what_its_peers_remember() -> None:
    with caught("the-members-memory-counts-for-nothing"):
        test_a_machine_resumed_from_a_snapshot_loses_no_write([b"2"])
