"""When a store is restored to an older state, deleted values stay deleted, and nothing else is touched."""

from typing import Any

import pytest

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.repair.messages import LeafKeysReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.messages import PeerMessage, Status
from quorate.node.common.introductions.messages import Introduction, IntroductionReply, StoreState
from quorate.replica.tombstones.messages import HoldsAsk, HoldsReply
from quorate.replica.tombstones.stamps import make_stamp
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import GRACE_HOURS, QUIET_MS, collect_tombstones, sweep
from tests.support.scenarios.planted_bugs import caught

OPTIONS = NodeOptions(collect_quiet_ms=QUIET_MS)
KEYS = [b"k%d" % index for index in range(40)]
DELETED, KEPT = KEYS[:10], KEYS[10:]

Disk = dict[tuple[Space, bytes], bytes]


def cluster_with_data(size: int = 3, **more: Any) -> SmallCluster:
    cluster = SmallCluster(size=size, partitions=64, options=OPTIONS, anti_entropy=True, **more)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v", w=3), PutResult)
    cluster.world.run(100)
    return cluster


def copy_disks(cluster: SmallCluster) -> dict[int, Disk]:
    for node in cluster.nodes.values():
        node.storage.commits.flush()
    return {number: dict(engine.data) for number, engine in cluster.engines.items()}


def delete_and_collect(cluster: SmallCluster, keys: list[bytes]) -> None:
    for key in keys:
        read = cluster.get(1, key, r=3)
        assert isinstance(read, GetResult)
        assert isinstance(cluster.delete(1, key, read.context), PutResult)
    cluster.world.run(100)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert all(cluster.bodies(key) == [None] * len(cluster.nodes) for key in keys)


def restore_disks(cluster: SmallCluster, disks: dict[int, Disk], *numbers: int) -> None:
    """Stop these nodes, put the older disks in, and start them again."""
    for number in numbers:
        cluster.kill(number)
        cluster.engines[number].data = dict(disks[number])
    cluster.come_back(*numbers)


def withheld_partitions(cluster: SmallCluster, number: int) -> dict[int, bool]:
    return cluster.nodes[number].bootstrap.held_back


def have_all_caught_up(cluster: SmallCluster) -> bool:
    return not any(node.storage.stamps.missed for node in cluster.nodes.values())


def values_everywhere(cluster: SmallCluster, key: bytes) -> list[bytes]:
    """Return what the nodes read from all replicas, which must be the same at every node."""
    found = [cluster.values(number, key, r=3) for number in cluster.nodes]
    assert all(values == found[0] for values in found)
    return found[0]


@pytest.mark.extended
@pytest.mark.parametrize("size", [3, 5])
def test_a_node_restored_from_an_old_disk_drops_only_deleted_keys_and_revives_none(size: int) -> None:
    cluster = cluster_with_data(size)
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED)
    number = cluster.preference_list(DELETED[0])[0][1]
    mine = [key for key in DELETED if number in cluster.preference_list(key)[0]]
    cluster.sent.clear()
    restore_disks(cluster, disks, number)
    cluster.world.run(20_000)
    assert have_all_caught_up(cluster)
    assert [values_everywhere(cluster, key) for key in DELETED] == [[]] * len(DELETED)
    assert [values_everywhere(cluster, key) for key in KEPT] == [[b"v"]] * len(KEPT)
    assert cluster.counter("old_copies_removed") == len(mine)
    moved = [m.records for _, _, m in cluster.sent if isinstance(m, LeafKeysReply) and m.records]
    assert moved == [], "what the others hold just so stays where it is"


@pytest.mark.sources
def test_the_tests_catch_a_restored_disk_that_keeps_collected_keys() -> None:
    with caught("a-store-that-was-set-back-keeps-all"):
        test_a_node_restored_from_an_old_disk_drops_only_deleted_keys_and_revives_none(3)


@pytest.mark.extended
def test_a_tombstone_collection_that_never_ran_does_not_count_as_missed() -> None:
    """The collection was confirmed before a member was restored. That member must confirm it again, and cannot."""
    cluster = cluster_with_data()
    for key in DELETED:
        read = cluster.get(1, key, r=3)
        assert isinstance(read, GetResult)
        cluster.delete(1, key, read.context)
    cluster.wait(hours=GRACE_HOURS + 1)
    disks = copy_disks(cluster)
    sweep(cluster)
    restore_disks(cluster, disks, 2)
    cluster.world.run(QUIET_MS + 1_000)
    for number in (1, 3):
        cluster.nodes[number].introductions.reintroduce()
    cluster.world.run(100)
    assert not any(node.bootstrap.held_back or node.storage.stamps.missed for node in cluster.nodes.values())


def test_a_restored_node_withholds_only_partitions_where_it_missed_a_tombstone_collection() -> None:
    cluster = cluster_with_data()
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED[:1])
    transmit = cluster.transmit
    cluster.transmit = lambda *m: None if isinstance(m[2], HoldsReply) else transmit(*m)  # type: ignore[method-assign]
    restore_disks(cluster, disks, 3)
    partition = cluster.nodes[1].router.place(cluster.bucket_view(), b"b", DELETED[0])[0]
    assert list(withheld_partitions(cluster, 3)) == [partition]


@pytest.mark.extended
def test_fallbacks_take_the_writes_of_a_partition_that_a_restored_node_withholds() -> None:
    cluster = cluster_with_data(4)
    key = DELETED[0]
    write_replicas, (fallback,) = cluster.preference_list(key)
    disks = copy_disks(cluster)
    delete_and_collect(cluster, [key])
    transmit = cluster.transmit
    cluster.transmit = lambda *m: None if isinstance(m[2], HoldsReply) else transmit(*m)  # type: ignore[method-assign]
    restore_disks(cluster, disks, write_replicas[2])
    assert withheld_partitions(cluster, write_replicas[2])
    assert isinstance(cluster.put(write_replicas[0], key, b"again", w=3), PutResult)
    assert isinstance(cluster.put(write_replicas[2], key, b"and again", w=1), PutResult), "another coordinates it"
    for number in cluster.nodes:
        read = cluster.get(number, key, r=2)
        assert isinstance(read, GetResult) and b"v" not in [sibling.value for sibling in read.siblings]
    assert isinstance(cluster.get(write_replicas[2], key, r=3), Failure), "two can tell"
    assert cluster.hints()[fallback] == {write_replicas[2]: 1}
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.world.run(60_000)
    assert have_all_caught_up(cluster) and cluster.hints() == {}
    assert b"v" not in values_everywhere(cluster, key) != []


@pytest.mark.extended
def test_a_restored_node_resumes_catching_up_on_missed_tombstone_collections_after_a_crash() -> None:
    cluster = cluster_with_data()
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED)
    transmit = cluster.transmit
    answered: list[int] = []

    def one_answer(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, HoldsReply):
            answered.append(sender)
        if not isinstance(message, HoldsReply) or len(answered) <= 2:
            transmit(sender, target, message)

    cluster.transmit = one_answer  # type: ignore[method-assign]
    restore_disks(cluster, disks, 3)
    cluster.world.run(5_000)
    assert 0 < cluster.counter("old_copies_removed") < len(DELETED)
    cluster.kill(3)
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.boot(3)
    assert withheld_partitions(cluster, 3), "it knows before anybody has told it again"
    cluster.kill(3)
    cluster.come_back(3)
    cluster.world.run(20_000)
    assert have_all_caught_up(cluster)
    assert [values_everywhere(cluster, key) for key in KEYS] == [[]] * 10 + [[b"v"]] * 30


# --- several nodes are restored at the same time ---


def test_restoring_all_nodes_to_the_same_snapshot_keeps_all_of_its_keys() -> None:
    cluster = cluster_with_data()
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED)
    for number in cluster.nodes:
        cluster.kill(number)
    restore_disks(cluster, disks, 1, 2, 3)
    cluster.world.run(20_000)
    assert [values_everywhere(cluster, key) for key in KEYS] == [[b"v"]] * len(KEYS)


@pytest.mark.extended
def test_stores_restored_to_different_days_converge_on_the_latest_snapshot() -> None:
    """Deletes that were collected before the latest of the snapshots stay deleted; later ones are undone."""
    cluster = cluster_with_data()
    disks = {1: copy_disks(cluster)[1]}
    delete_and_collect(cluster, DELETED[:5])
    disks[2] = copy_disks(cluster)[2]
    delete_and_collect(cluster, DELETED[5:])
    disks[3] = copy_disks(cluster)[3]
    delete_and_collect(cluster, KEPT[:1])
    for number in cluster.nodes:
        cluster.kill(number)
    restore_disks(cluster, disks, 1, 2, 3)
    cluster.world.run(60_000)
    assert have_all_caught_up(cluster)
    assert [values_everywhere(cluster, key) for key in KEYS] == [[]] * 10 + [[b"v"]] * 30


@pytest.mark.slow
def test_restoring_all_replicas_from_snapshots_brings_back_a_deleted_key() -> None:
    """A rack is restored from its backups. The other nodes know that keys were deleted, and hold none of them."""
    cluster = cluster_with_data(6)
    key = DELETED[0]
    write_replicas, _ = cluster.preference_list(key)
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED)
    for number in write_replicas:
        cluster.kill(number)
    restore_disks(cluster, disks, *write_replicas)
    cluster.world.run(60_000)
    assert have_all_caught_up(cluster)
    assert values_everywhere(cluster, key) == [b"v"]
    assert [values_everywhere(cluster, kept) for kept in KEPT] == [[b"v"]] * len(KEPT)


@pytest.mark.slow
def test_replicas_restored_to_different_days_converge_on_the_latest_snapshot() -> None:
    """None of the replicas is complete, because the other nodes know of later collections."""
    cluster = cluster_with_data(6)
    key = DELETED[0]
    (first, *others), _ = cluster.preference_list(key)
    disks = {first: copy_disks(cluster)[first]}
    delete_and_collect(cluster, [key])
    disks |= {number: copy_disks(cluster)[number] for number in others}
    partition = cluster.nodes[1].router.place(cluster.bucket_view(), b"b", key)[0]
    same = next(other for other in more_keys(cluster, partition) if other != key)
    assert isinstance(cluster.put(1, same, b"w", w=3), PutResult)
    delete_and_collect(cluster, [same])
    for number in disks:
        cluster.kill(number)
    restore_disks(cluster, disks, *disks)
    cluster.world.run(60_000)
    assert have_all_caught_up(cluster)
    assert values_everywhere(cluster, key) == []


def more_keys(cluster: SmallCluster, partition: int) -> list[bytes]:
    """Return more keys in this partition."""
    place, view = cluster.nodes[1].router.place, cluster.bucket_view()
    return [key for key in (b"more%d" % index for index in range(1_000)) if place(view, b"b", key)[0] == partition]


@pytest.mark.extended
def test_keys_with_a_single_replica_survive_the_restore_of_an_old_disk() -> None:
    cluster = SmallCluster(partitions=64, options=OPTIONS, anti_entropy=True)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"n": "1", "r": "1", "w": "1"}, reply))
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v"), PutResult)
    disks = copy_disks(cluster)
    for key in DELETED:
        read = cluster.get(1, key)
        assert isinstance(read, GetResult)
        cluster.delete(1, key, read.context)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    (home,) = cluster.preference_list(KEPT[0])[0]
    restore_disks(cluster, disks, home)
    cluster.world.run(20_000)
    assert have_all_caught_up(cluster)
    for key in KEPT:
        assert cluster.values(1, key) == [b"v"]


@pytest.mark.slow
def test_a_restored_store_waits_while_no_peer_can_confirm_its_state() -> None:
    """The only connected peer was restored too, to a later state. The third replica may have seen more deletes."""
    cluster = cluster_with_data()
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED)
    later = copy_disks(cluster)
    delete_and_collect(cluster, KEPT[:1])
    cluster.kill(3)
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[1].data, cluster.engines[2].data = dict(disks[1]), dict(later[2])
    cluster.come_back(1, 2)
    cluster.world.run(30_000)
    assert not any(getattr(cluster.get(2, key, r=1), "siblings", None) for key in DELETED), "it took part in these"
    cluster.come_back(3)
    cluster.world.run(60_000)
    assert have_all_caught_up(cluster)
    assert [values_everywhere(cluster, key) for key in KEYS] == [[]] * 11 + [[b"v"]] * 29


# --- peers that the restored node connects to ---


@pytest.mark.slow
def test_two_restored_nodes_that_meet_first_do_not_spread_deleted_values() -> None:
    """Two old copies first connect to each other. Then one of them meets an up-to-date node."""
    cluster = cluster_with_data()
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED)
    for number in (1, 2):
        cluster.kill(number)
        cluster.engines[number].data = dict(disks[number])
        cluster.cut_links |= {(number, 3), (3, number)}
    cluster.come_back(1, 2)
    cluster.world.run(3_000)
    assert cluster.bodies(DELETED[0])[0] is not None, "nobody knows better yet"
    cluster.cut_links -= {(1, 3), (3, 1)}
    cluster.connect(1, 3)
    cluster.world.run(40_000)
    assert not any(cluster.bodies(key)[2] for key in DELETED)
    cluster.heal()
    cluster.world.run(40_000)
    assert have_all_caught_up(cluster)
    assert [values_everywhere(cluster, key) for key in KEYS] == [[]] * 10 + [[b"v"]] * 30


@pytest.mark.slow
@pytest.mark.parametrize("late_ms", [0, 4_500])
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_restored_nodes_pass_on_news_of_missed_tombstone_collections(order: tuple[int, int], late_ms: int) -> None:
    """n1 is restored to a time before the key was written, so it never asks about the key. n2 still has the value."""
    cluster = SmallCluster(partitions=64, options=OPTIONS, anti_entropy=True)
    key = DELETED[0]
    disks = {1: copy_disks(cluster)[1]}
    assert isinstance(cluster.put(1, key, b"v", w=3), PutResult)
    disks[2] = copy_disks(cluster)[2]
    delete_and_collect(cluster, [key])
    for number in (1, 2):
        cluster.kill(number)
        cluster.engines[number].data = dict(disks[number])
    cluster.cut(2, 3)
    transmit = cluster.transmit

    def late(*sent: Any) -> None:
        """Delay the messages in which n1 sends its collection timestamps to n2."""
        delayed = sent[:2] == (1, 2) and isinstance(sent[2], Introduction | IntroductionReply) and sent[2].state.stamps
        cluster.world.at(late_ms if delayed else 0, lambda: transmit(*sent))

    cluster.transmit = late  # type: ignore[method-assign]
    cluster.come_back(*order)
    cluster.world.run(30_000)
    assert [body is None for body in cluster.bodies(key)] == [True, False, True], (
        "nobody can tell n2 whether it may stay"
    )
    cluster.heal()
    cluster.world.run(30_000)
    assert have_all_caught_up(cluster) and values_everywhere(cluster, key) == []


@pytest.mark.extended
def test_a_refilled_node_can_report_missed_tombstone_collections_to_peers() -> None:
    cluster = cluster_with_data()
    disks = copy_disks(cluster)
    delete_and_collect(cluster, DELETED[:5])
    cluster.wipe(2)
    cluster.come_back(2)
    cluster.world.run(20_000)
    assert have_all_caught_up(cluster)
    assert cluster.nodes[2].storage.stamps.stamps.keys() == cluster.nodes[1].storage.stamps.stamps.keys()
    delete_and_collect(cluster, DELETED[5:])
    cluster.kill(1)
    restore_disks(cluster, disks, 3)  # Only the node with the new disk can inform it.
    cluster.world.run(20_000)
    cluster.come_back(1)
    cluster.world.run(20_000)
    assert [values_everywhere(cluster, key) for key in KEYS] == [[]] * 10 + [[b"v"]] * 30


@pytest.mark.extended
def test_a_hint_from_before_a_missed_tombstone_collection_is_not_delivered() -> None:
    cluster = cluster_with_data(4)
    key = DELETED[0]
    write_replicas, (fallback,) = cluster.preference_list(key)
    cluster.kill(write_replicas[2])
    assert isinstance(cluster.put(write_replicas[0], key, b"w", w=3), PutResult)
    disks = copy_disks(cluster)
    assert cluster.hints() == {fallback: {write_replicas[2]: 1}}
    cluster.come_back(write_replicas[2])
    cluster.world.run(3_000)
    delete_and_collect(cluster, [key])
    cluster.sent.clear()
    restore_disks(cluster, disks, fallback)
    cluster.world.run(20_000)
    assert cluster.hints() == {} and have_all_caught_up(cluster)
    assert not any(isinstance(message, Write) for sender, _, message in cluster.sent if sender == fallback)
    assert values_everywhere(cluster, key) == []


def test_a_tombstone_collection_timestamp_for_an_unknown_partition_is_refused() -> None:
    cluster = SmallCluster(options=OPTIONS)
    with pytest.raises(PeerError, match="named partition 16"):
        cluster.nodes[1].on_message(2, Introduction(1, StoreState(False, {16: (1, 1)})), 0.0)


def test_a_node_replies_not_ready_on_learning_that_it_missed_a_tombstone_collection() -> None:
    """The peer's request carries the timestamp of a tombstone collection that the node has missed."""
    cluster = cluster_with_data()
    place = next(key for space, key in cluster.engines[2].data if space == Space.DATA)
    cluster.sent.clear()
    cluster.nodes[2].on_message(1, HoldsAsk(7, 1_000, cluster.ring.version, [(place, 1)], make_stamp(3, 1_000)), 0.0)
    cluster.world.run(5)
    assert HoldsReply(7, Status.NOT_READY, [], 0) in [message for _, _, message in cluster.sent]
    assert list(withheld_partitions(cluster, 2)) == [int.from_bytes(place[:2], "big")]
