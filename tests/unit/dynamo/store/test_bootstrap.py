"""A bootstrapping node's "not found" never counts towards a quorum, and the node recovers all its data."""

from functools import partial

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Read, ReadReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import decode_record
from quorate.interface.store import KeysPage, KeysRequest
from quorate.net.messages import Status
from quorate.node.queries.listing.messages import Scan, ScanPosition, ScanReply
from tests.support.clusters.bootstrap_cluster import (
    KEYS,
    cluster_with_data,
    filled,
    is_marked_as_filling,
    restart_with_empty_disk,
    set_bucket,
    trees_equal,
    until_filled,
)
from tests.support.clusters.exchange_cluster import put_raw, stored_bodies, stored_key
from tests.support.clusters.small_cluster import SmallCluster

pytestmark = pytest.mark.cheap_cases


def acknowledged_by_two(cluster: SmallCluster, first: int, second: int, third: int, key: bytes = b"k") -> None:
    """Make a put that `first` and `second` acknowledge, and that `third` gets neither directly nor as a hint."""
    cluster.cut(first, third)
    cluster.cut(second, third)
    assert isinstance(cluster.put(first, key, b"v", w=2), PutResult)
    cluster.world.run(50)
    cluster.wipe(first)  # The hint for the third replica is lost too.
    assert not cluster.nodes[second].storage.hints.backlog_by_replica


def reply_of(cluster: SmallCluster, number: int, message: Read | Scan) -> ReadReply | ScanReply:
    """Send `message` to node `number` as if from a peer, and return its reply."""
    sender = 1 if number != 1 else 2
    cluster.sent.clear()
    cluster.nodes[number].on_message(sender, message, 0.0)
    cluster.world.run(0)
    (reply,) = [
        sent for source, _, sent in cluster.sent if source == number and isinstance(sent, ReadReply | ScanReply)
    ]
    return reply


# --- which nodes must bootstrap ---


def test_a_new_cluster_needs_no_bootstrap() -> None:
    cluster = SmallCluster(anti_entropy=True)
    assert all(filled(cluster, number) and not is_marked_as_filling(cluster, number) for number in cluster.nodes)
    assert cluster.values(1, b"k", r=3) == []


@pytest.mark.extended
def test_a_new_cluster_does_not_report_keys_as_absent_until_all_nodes_have_started() -> None:
    """Two empty nodes cannot tell a new cluster from an old one that has lost two disks."""
    cluster = SmallCluster(anti_entropy=True)
    for number in cluster.nodes:
        cluster.wipe(number)
    cluster.nodes.clear()  # No node has served a request yet.
    cluster.join(1)
    cluster.join(2)
    cluster.world.run(60_000)
    assert not filled(cluster, 1) and not filled(cluster, 2)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    assert cluster.values(2, b"k", r=2) == [b"v"], "it serves what it has"
    assert isinstance(cluster.get(1, b"other"), Failure)
    cluster.join(3)
    for number in cluster.nodes:
        until_filled(cluster, number)
    assert cluster.values(1, b"other", r=3) == []


def test_a_node_that_restarts_with_all_its_data_needs_no_bootstrap() -> None:
    cluster = cluster_with_data()
    cluster.kill(2)
    cluster.join(2)
    assert filled(cluster, 2)


def test_a_bootstrap_does_not_treat_a_peer_that_holds_hints_as_empty() -> None:
    """The hints hold acknowledged writes that exist nowhere else."""
    cluster = SmallCluster(size=4, anti_entropy=True)
    write_replicas, (fallback,) = cluster.preference_list(b"k")
    for home in write_replicas[1:]:
        cluster.cut(write_replicas[0], home)
        cluster.cut(fallback, home)
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=2), PutResult)
    cluster.world.run(50)
    assert cluster.hints()[fallback]
    cluster.wipe(write_replicas[0])
    for other in write_replicas[1:]:
        cluster.cut(write_replicas[0], other)
    cluster.join(write_replicas[0])
    cluster.world.run(100)
    assert not filled(cluster, write_replicas[0])
    cluster.heal()
    until_filled(cluster, write_replicas[0])
    cluster.world.run(5_000)
    assert cluster.values(write_replicas[0], b"k", r=3) == [b"v"]


# --- answers during a bootstrap ---


def test_a_bootstrapping_node_answers_not_ready_to_peers() -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    key = stored_key(cluster, KEYS[0])
    read = Read(7, 1_000, 1, key, True)
    assert reply_of(cluster, 3, read) == ReadReply(7, Status.NOT_READY)
    assert isinstance(cluster.put(3, KEYS[0], b"new", w=3), PutResult)
    given = reply_of(cluster, 3, read)
    assert isinstance(given, ReadReply)
    assert given.status == Status.NOT_READY, "what it holds by now is told, and not called all there is"
    assert [sibling.value for sibling in decode_record(given.body).siblings] == [b"new"]
    scan = Scan(8, 1_000, 1, b"b", b"", [ScanPosition(key[0] << 8 | key[1], b"")], 10, 0)
    assert reply_of(cluster, 3, scan) == ScanReply(8, Status.NOT_READY, [])
    until_filled(cluster, 3)
    assert reply_of(cluster, 3, read).status == Status.OK
    assert reply_of(cluster, 3, scan).status == Status.OK


@pytest.mark.parametrize("coordinator", [1, 3])
def test_a_not_found_answer_from_a_bootstrapping_node_does_not_count_towards_the_read_quorum(coordinator: int) -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    assert cluster.values(coordinator, KEYS[0], r=2) == [b"v-" + KEYS[0]]
    assert cluster.values(coordinator, KEYS[0], r=3) == [b"v-" + KEYS[0]], "a value is found with its help"
    assert cluster.values(coordinator, b"none", r=2) == []
    failure = cluster.get(coordinator, b"none", r=3)
    assert isinstance(failure, Failure) and failure.kind == "unavailable" and failure.message.endswith(": n3")
    until_filled(cluster, 3)
    assert cluster.values(coordinator, b"none", r=3) == []


@pytest.mark.parametrize("coordinator", [1, 3])
def test_a_record_from_a_bootstrapping_node_does_not_count_towards_a_strict_read_quorum(coordinator: int) -> None:
    cluster = cluster_with_data()
    set_bucket(cluster, b"b", strict="true")
    restart_with_empty_disk(cluster, 3)
    assert cluster.values(coordinator, KEYS[0], r=2) == [b"v-" + KEYS[0]]
    failure = cluster.get(coordinator, KEYS[0], r=3)
    assert isinstance(failure, Failure) and failure.kind == "unavailable" and failure.message.endswith(": n3")
    until_filled(cluster, 3)
    assert cluster.values(coordinator, KEYS[0], r=3) == [b"v-" + KEYS[0]]


@pytest.mark.sample(1)
@pytest.mark.parametrize("late_ms", [0, 40, 1_500])
@pytest.mark.parametrize("late", ["second", "third", "neither"])
def test_a_quorum_read_is_correct_at_every_moment_of_a_bootstrap(late: str, late_ms: int) -> None:
    """This covers writes that the wiped node and one other acknowledged, whichever peer connects first, and however
    late."""
    cluster = SmallCluster(anti_entropy=True)
    wiped, second, third = cluster.preference_list(b"k")[0]
    acknowledged_by_two(cluster, wiped, second, third)
    cluster.cut_links.clear()
    cluster.cut(second, third)  # Otherwise the third replica gets the write from the second, which hides the problem.
    if late != "neither":
        cluster.cut(wiped, second if late == "second" else third)
    cluster.join(wiped)
    answers: list[GetResult | Failure] = []
    for elapsed_ms in range(0, 4_000, 20):
        if elapsed_ms == late_ms:
            late_peer = second if late == "second" else third
            cluster.cut_links -= {(wiped, late_peer), (late_peer, wiped)}
            cluster.nodes[wiped].on_connected(late_peer)
            cluster.nodes[late_peer].on_connected(wiped)
        for number in (wiped, second, third):
            cluster.nodes[number].get(GetRequest(b"b", b"k", 2), answers.append)
        cluster.world.run(20)
    cluster.world.run(5_000)
    assert len(answers) == 600, "each is answered"
    for answer in answers:
        if isinstance(answer, GetResult):
            assert [sibling.value for sibling in answer.siblings] == [b"v"]
    assert isinstance(answers[-1], GetResult), "and in the end they are answered with the value"


def test_a_bootstrap_waits_for_a_briefly_lost_connection() -> None:
    cluster = SmallCluster(anti_entropy=True)
    wiped, second, third = cluster.preference_list(b"k")[0]
    acknowledged_by_two(cluster, wiped, second, third)
    cluster.cut_links.clear()
    cluster.cut(second, third)
    cluster.cut(wiped, second)
    cluster.join(wiped)
    for _ in range(10):
        cluster.world.run(5_000)
        assert not filled(cluster, wiped)
        cluster.cut(wiped, third)
        cluster.heal()  # All are connected.
        cluster.cut(second, third)
        cluster.muted.add(second)
        cluster.world.run(20)
        cluster.muted.clear()
        cluster.cut(wiped, second)
    cluster.cut_links -= {(wiped, second), (second, wiped)}
    cluster.nodes[wiped].on_connected(second)
    cluster.nodes[second].on_connected(wiped)
    until_filled(cluster, wiped)
    assert cluster.values(wiped, b"k", r=2) == [b"v"]


def test_a_bootstrapping_node_forwards_puts_to_a_complete_replica() -> None:
    """A plain SET replaces only the values that its coordinator has, and an empty node has none."""
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    for key in KEYS:
        assert isinstance(cluster.put(3, key, b"new"), PutResult)
        assert not filled(cluster, 3)
        assert cluster.values(1, key, r=2) == [b"new"], "no sibling"
    actors = [actor for record in stored_bodies(cluster, 1).values() for actor in decode_record(record).clock]
    assert all(actor >> 48 != 3 for actor in actors), "it has coordinated none of them"


def test_a_bootstrapping_node_never_forwards_a_put_to_itself() -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    cluster.sent.clear()
    for key in KEYS:
        cluster.put(3, key, b"new")
    assert all(source != target for source, target, _ in cluster.sent)


def test_a_bootstrapping_node_accepts_a_put_if_no_other_replica_is_up() -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    cluster.kill(1)
    cluster.kill(2)
    assert isinstance(cluster.put(3, b"new", b"v", w=1), PutResult)
    assert cluster.values(3, b"new", r=1) == [b"v"]
    failure = cluster.get(3, b"other", r=1)
    assert isinstance(failure, Failure), "what else there may be, it does not know"
    for number in (1, 2):
        cluster.join(number)
    until_filled(cluster, 3)
    assert cluster.values(3, b"new", r=3) == [b"v"]
    assert all(cluster.values(3, key, r=3) == [b"v-" + key] for key in KEYS)


def test_a_bootstrapping_node_asks_others_for_a_listing() -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    for node in cluster.nodes.values():
        page = cluster.call(partial(node.keys, KeysRequest(b"b")))
        assert isinstance(page, KeysPage) and sorted(page.keys) == sorted(KEYS)
    assert not filled(cluster, 3)
    cluster.kill(1)
    failure = cluster.call(lambda reply: cluster.nodes[3].keys(KeysRequest(b"b"), reply))
    assert isinstance(failure, Failure) and failure.kind == "unavailable"


def test_a_listing_through_a_bootstrapping_node_does_not_miss_keys() -> None:
    cluster = SmallCluster(anti_entropy=True)
    wiped, second, third = cluster.preference_list(b"k")[0]
    acknowledged_by_two(cluster, wiped, second, third)
    cluster.cut_links.clear()
    cluster.cut(second, third)
    cluster.cut(second, wiped)
    restart_with_empty_disk(cluster, wiped)
    page = cluster.call(partial(cluster.nodes[wiped].keys, KeysRequest(b"b")))
    assert isinstance(page, Failure) and page.kind == "unavailable", "an empty page would be a lie"


def test_a_bootstrapping_node_receives_hints() -> None:
    cluster = SmallCluster(size=5, anti_entropy=True)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    cluster.wipe(write_replicas[1])
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=3), PutResult)
    assert cluster.hints() == {fallbacks[0]: {write_replicas[1]: 1}}
    cluster.cut(write_replicas[1], write_replicas[0])
    cluster.cut(write_replicas[1], write_replicas[2])
    cluster.join(write_replicas[1])
    cluster.world.run(8_000)  # A majority answers, and the wait for the others times out.
    assert not filled(cluster, write_replicas[1]) and cluster.hints() == {}
    assert cluster.bodies(b"k")[write_replicas[1] - 1] is not None
    cluster.heal()
    until_filled(cluster, write_replicas[1])
    assert cluster.values(write_replicas[1], b"k", r=3) == [b"v"]


def test_a_wiped_node_reuses_no_version_number_from_before_the_wipe() -> None:
    cluster = cluster_with_data()
    wiped = cluster.preference_list(KEYS[0])[0][0]
    for key in KEYS:
        read = cluster.get(wiped, key)
        assert isinstance(read, GetResult)
        cluster.put(wiped, key, b"second", context=read.context)
    cluster.world.run(2_000)  # A store's epochs start at the second of its creation.
    before = {actor for body in stored_bodies(cluster, 1).values() for actor in decode_record(body).clock}
    assert any(actor >> 48 == wiped for actor in before)
    restart_with_empty_disk(cluster, wiped)
    for other in cluster.nodes:
        if other != wiped:
            cluster.cut(wiped, other)
    assert not filled(cluster, wiped)
    for key in KEYS:
        assert isinstance(cluster.put(wiped, key, b"alone", w=1), PutResult)
    cluster.heal()
    until_filled(cluster, wiped)
    cluster.world.run(3_000)
    for key in KEYS:
        assert cluster.values(wiped, key, r=3) == [b"alone", b"second"], "an old dot would hide one of them"
        read = cluster.get(wiped, key)
        assert isinstance(read, GetResult)
        assert isinstance(cluster.put(wiped, key, b"third", context=read.context), PutResult)
    minted = {
        sibling.actor
        for body in stored_bodies(cluster, wiped).values()
        for sibling in decode_record(body).siblings
        if sibling.actor >> 48 == wiped
    }
    assert not minted & before


# --- the end of a bootstrap ---


def test_after_a_bootstrap_the_trees_are_equal_and_the_store_is_no_longer_marked_as_filling() -> None:
    cluster = cluster_with_data(size=4)
    restart_with_empty_disk(cluster, 2)
    assert not filled(cluster, 2) and is_marked_as_filling(cluster, 2)
    until_filled(cluster, 2)
    assert not is_marked_as_filling(cluster, 2)
    assert trees_equal(cluster)


@pytest.mark.sample(2)
@pytest.mark.parametrize("after_ms", [0, 500, 1_000, 1_010, 1_040, 1_100])
def test_a_crash_half_way_does_not_mark_the_bootstrap_as_complete(after_ms: int) -> None:
    cluster = cluster_with_data(size=4)
    restart_with_empty_disk(cluster, 2)
    cluster.world.run(after_ms)
    if filled(cluster, 2):
        pytest.skip("it was faster than that")
    cluster.kill(2)
    assert is_marked_as_filling(cluster, 2)
    cluster.join(2)
    assert not filled(cluster, 2)
    until_filled(cluster, 2)
    assert trees_equal(cluster)


def test_the_bootstrap_continues_even_if_anti_entropy_is_switched_off() -> None:
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 2)
    cluster.kill(2)
    cluster.anti_entropy = False
    cluster.join(2)
    assert not filled(cluster, 2)
    until_filled(cluster, 2)
    assert trees_equal(cluster)


def test_no_partition_finishes_its_bootstrap_without_a_peer() -> None:
    cluster = cluster_with_data()
    for number in (1, 2):
        cluster.kill(number)
    restart_with_empty_disk(cluster, 3)
    cluster.world.run(60_000)
    assert not filled(cluster, 3)
    assert isinstance(cluster.get(3, KEYS[0], r=1), Failure)


def test_a_record_that_no_replica_can_read_does_not_block_a_bootstrap() -> None:
    cluster = cluster_with_data()
    put_raw(cluster, 1, b"bad", b"\xc1")
    restart_with_empty_disk(cluster, 3)
    until_filled(cluster, 3)
    assert all(cluster.values(3, key, r=3) == [b"v-" + key] for key in KEYS)


def test_a_local_read_failure_blocks_the_bootstrap_of_its_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    """The partition stays incomplete because a later exchange may be able to store the record."""
    cluster = cluster_with_data()
    restart_with_empty_disk(cluster, 3)
    failing = stored_key(cluster, KEYS[0])
    commits = cluster.nodes[3].storage.commits

    def fails(space: Space, key: bytes) -> bytes | None:
        if key == failing:
            raise StorageError("input/output error")
        return cluster.engines[3].get(space, key)

    with monkeypatch.context() as patch:
        patch.setattr(commits, "_engine_get", fails)
        patch.setattr(cluster.engines[3], "get_many", lambda space, keys: [fails(space, key) for key in keys])
        cluster.world.run(10_000)
        assert list(cluster.nodes[3].bootstrap.partitions) == [failing[0] << 8 | failing[1]]
    until_filled(cluster, 3)
    assert stored_bodies(cluster, 3) == stored_bodies(cluster, 1)


def test_repairing_one_bucket_on_demand_does_not_complete_a_bootstrap() -> None:
    cluster = cluster_with_data(options=NodeOptions())
    cluster.wipe(3)
    for other in (1, 2):
        cluster.muted.add(other)
    cluster.join(3)
    cluster.world.run(100)
    cluster.muted.clear()
    before = len(cluster.nodes[3].bootstrap.partitions)
    cluster.nodes[3].admin.repair.start(b"other", lambda reply: None)
    cluster.world.run(600)
    assert len(cluster.nodes[3].bootstrap.partitions) == before


@pytest.mark.sample(1)
@pytest.mark.parametrize("was_held_back", [False, True])
def test_a_bootstrap_that_begins_between_anti_entropy_rounds_starts_immediately(was_held_back: bool) -> None:
    cluster = cluster_with_data()
    cluster.world.run(30_000)
    bootstrap, counters = cluster.nodes[1].bootstrap, cluster.nodes[1].ports.counters
    if was_held_back:
        bootstrap.held_back[0] = True
        bootstrap.begin([0])
        cluster.world.run(30_000)
    exchanges = counters["exchanges"]
    while counters["exchanges"] == exchanges:
        cluster.world.run(10)
    if was_held_back:
        bootstrap.release(0)
    else:
        bootstrap.begin()
    assert not filled(cluster, 1)
    until_filled(cluster, 1, limit_ms=1_000)
    exchanges = counters["exchanges"]
    cluster.world.run(3_000)
    assert counters["exchanges"] <= exchanges + 1, "it returns to its usual pace"
