"""Exchanges between whole nodes make differing replicas identical. Equal replicas exchange only root hashes."""

import pytest

from quorate.base.errors import StorageError
from quorate.base.limits import (
    EXCHANGE_BYTES_MAX,
    EXCHANGE_KEYS_MAX,
    EXCHANGE_RECORDS_MAX,
    EXCHANGE_WRITES_IN_FLIGHT_MAX,
)
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.repair.exchange import SETTLE_MS
from quorate.dynamo.repair.messages import ChosenKeys, LeafKeys, LeafKeysReply, TreeSums
from quorate.dynamo.versions.record import Record, Sibling, decode_record
from quorate.net.messages import PeerMessage
from quorate.values.versions.algebra import sync
from tests.support.clusters.exchange_cluster import (
    KEY_TRANSFER_MESSAGES,
    ROOT_HASH_MESSAGES,
    damage_record,
    diverged_replicas,
    encoded_size,
    numbered_keys,
    plant_record,
    put_raw,
    record_of,
    run_exchange,
    sent_messages,
    start_exchange,
    stored_bodies,
    stored_key,
    version_vectors,
)
from tests.support.clusters.small_cluster import SmallCluster

pytestmark = pytest.mark.cheap_cases


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(6))
def test_an_exchange_makes_diverged_replicas_identical_and_creates_no_new_versions(seed: int) -> None:
    cluster = diverged_replicas(seed)
    before = [stored_bodies(cluster, number) for number in (1, 2)]
    expected = {
        key: sync(*(decode_record(side.get(key, before[1 - place].get(key, b""))) for place, side in enumerate(before)))
        for key in before[0] | before[1]
    }
    assert before[0] != before[1]
    figures = run_exchange(cluster, 1, 2)
    assert figures.complete, figures.ended_because
    assert figures.received > 0
    assert figures.sent > 0
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    assert version_vectors(cluster, 1) == {key: record.clock for key, record in sorted(expected.items())}
    again = run_exchange(cluster, 2, 1)
    assert (again.complete, again.differed, again.received, again.sent) == (True, 0, 0, 0)


def test_equal_replicas_exchange_only_root_hashes() -> None:
    cluster = SmallCluster(size=3)
    for key in numbered_keys(50):
        cluster.put(1, key, b"v")
    cluster.world.run(50)
    cluster.sent.clear()
    figures = run_exchange(cluster, 1, 3)
    assert (figures.complete, figures.compared, figures.differed) == (True, 16, 0)
    assert [type(message) for _, _, message in cluster.sent] == list(ROOT_HASH_MESSAGES)


@pytest.mark.slow
def test_repair_traffic_is_proportional_to_the_difference_between_replicas() -> None:
    moved: dict[int, int] = {}
    for lost in (5, 50):
        cluster = SmallCluster(size=2, partitions=64)
        for key in numbered_keys(2_000):
            for number in (1, 2):
                plant_record(cluster, number, key, record_of(b"v" * 50))
        cluster.world.run(10)
        for key in numbered_keys(lost, b"x"):
            plant_record(cluster, 2, key, record_of(b"v" * 50))
        cluster.world.run(10)
        cluster.sent.clear()
        figures = run_exchange(cluster, 1, 2)
        assert figures.received == lost
        moved[lost] = encoded_size([message for _, _, message in cluster.sent])
        assert 0.5 < figures.payload_bytes / moved[lost] < 1.5, "the counter tells about what moves"
    # The root hashes are always sent, but the 2,000 records of 100 bytes are not.
    assert moved[5] < 10_000
    assert moved[50] < 10 * moved[5]


def test_a_repair_exchange_ignores_writes_in_flight() -> None:
    cluster = SmallCluster(size=2)
    plant_record(cluster, 2, b"late", record_of(b"v"))
    under_way = start_exchange(cluster, 1, 2)
    cluster.world.run(SETTLE_MS / 2)
    plant_record(cluster, 1, b"late", record_of(b"v"))
    figures = under_way.finish()
    assert (figures.complete, figures.differed) == (True, 0)
    assert not sent_messages(cluster, TreeSums, *KEY_TRANSFER_MESSAGES)


@pytest.mark.extended
def test_no_write_is_lost_during_a_repair_exchange() -> None:
    cluster = diverged_replicas(seed=9, count=400)
    under_way = start_exchange(cluster, 1, 2)
    step = 0
    while not under_way.ended:
        cluster.world.run(5)
        step += 1
        assert step < 5_000
        plant_record(cluster, 1 + step % 2, b"k%05d" % (step % 500), record_of(b"during", member=3, counter=1 + step))
    run_exchange(cluster, 1, 2)
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)


@pytest.mark.extended
def test_a_wiped_replica_gets_all_records_in_an_exchange() -> None:
    cluster = SmallCluster(size=3, partitions=8)
    for key in numbered_keys(600):
        cluster.put(1, key, b"v", w=3)
    before = version_vectors(cluster, 1)
    cluster.wipe(3)
    cluster.join(3)
    cluster.world.run(20)
    cluster.sent.clear()
    figures = run_exchange(cluster, 3, 1)
    assert figures.complete, figures.ended_because
    assert figures.received == 600
    assert stored_bodies(cluster, 3) == stored_bodies(cluster, 1)
    assert version_vectors(cluster, 3) == before
    assert not sent_messages(cluster, TreeSums), "an empty tree differs everywhere"
    assert all(len(reply.records) <= EXCHANGE_RECORDS_MAX for reply in sent_messages(cluster, LeafKeysReply))


def test_an_exchange_sends_all_records_to_a_wiped_peer() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    for key in numbered_keys(1_500):
        plant_record(cluster, 1, key, record_of(b"v"))
    in_flight = most = 0
    genuine = cluster.transmit

    def transmit(sender: int, target: int, message: PeerMessage) -> None:
        nonlocal in_flight, most
        in_flight += isinstance(message, Write) - isinstance(message, WriteReply)
        most = max(most, in_flight)
        genuine(sender, target, message)

    cluster.transmit = transmit  # type: ignore[method-assign]
    figures = run_exchange(cluster, 1, 2)
    assert figures.complete
    assert figures.sent == 1_500
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    assert most == EXCHANGE_WRITES_IN_FLIGHT_MAX
    assert all(len(question.entries) <= EXCHANGE_KEYS_MAX for question in sent_messages(cluster, LeafKeys, ChosenKeys))


def test_truncated_repair_answers_are_continued() -> None:
    """Both replicas hold many different records of one partition, so each answer soon reaches its size limit."""
    cluster = SmallCluster(size=2, partitions=2)
    for index, key in enumerate(numbered_keys(900)):
        plant_record(cluster, 1 + index % 2, key, record_of(b"v" * 8_000))
    bulk = cluster.nodes[2].router.parts.bulk
    bulk.reply = lambda member, message, lane: cluster.transmit(2, member, message)  # Whole, to be inspected.
    figures = run_exchange(cluster, 1, 2)
    assert (figures.complete, figures.received, figures.sent) == (True, 450, 450)
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    cut = [reply for reply in sent_messages(cluster, LeafKeysReply) if reply.covered]
    assert len(cut) >= 2
    sizes = [sum(len(body) for _, body in reply.records) for reply in sent_messages(cluster, LeafKeysReply)]
    assert max(sizes) < EXCHANGE_BYTES_MAX + 9_000


def test_a_damaged_record_is_reported_and_repaired_within_one_exchange() -> None:
    cluster = SmallCluster(size=3)
    for key in numbered_keys(30):
        cluster.put(1, key, b"v", w=3)
    before = stored_bodies(cluster, 1)
    damage_record(cluster, 2, b"k00007")
    assert run_exchange(cluster, 2, 1).received == 0, "nobody has read it yet"
    cluster.nodes[2].storage.trees.rebuild_all()
    cluster.world.run(3_000)
    figures = run_exchange(cluster, 2, 1)
    assert (figures.complete, figures.received, figures.sent) == (True, 1, 0)
    assert stored_bodies(cluster, 2) == before
    assert cluster.counter("records_damaged") >= 1


def test_an_exchange_also_repairs_a_damaged_record_on_the_responding_peer() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    for key in numbered_keys(30):
        for number in (1, 2):
            plant_record(cluster, number, key, record_of(b"v"))
    before = stored_bodies(cluster, 1)
    damage_record(cluster, 2, b"k00007")
    cluster.nodes[2].storage.trees.rebuild_all()
    cluster.world.run(3_000)
    figures = run_exchange(cluster, 1, 2)
    assert (figures.complete, figures.received, figures.sent) == (True, 0, 1)
    assert stored_bodies(cluster, 2) == before


@pytest.mark.extended
def test_an_unreadable_record_does_not_block_others() -> None:
    """The record's checksum is valid, but its content is not."""
    for node, peer in ((1, 2), (2, 1)):
        cluster = SmallCluster(size=2, partitions=2)
        put_raw(cluster, 2, b"k00003", b"\xc1 this is no record")
        for key in numbered_keys(800, b"x"):
            plant_record(cluster, 2, key, record_of(b"v"))
        figures = run_exchange(cluster, node, peer)
        assert (figures.received + figures.sent, figures.failed, figures.complete) == (800, 1, False)
        assert figures.ended_because == ""
        assert cluster.counter("records_not_repaired") == 1
        assert len(stored_bodies(cluster, 1)) == len(stored_bodies(cluster, 2)) - 1


@pytest.mark.parametrize("after_messages", range(1, 12))
def test_an_exchange_ends_if_the_peer_disconnects_and_the_next_exchange_completes_the_repair(
    after_messages: int,
) -> None:
    cluster = diverged_replicas(seed=4, count=120, partitions=2)
    under_way = start_exchange(cluster, 1, 2)
    while len(cluster.sent) < after_messages:
        cluster.world.run(1)
    cluster.cut(1, 2)
    figures = under_way.finish(limit_ms=5_000)
    assert not figures.complete
    assert cluster.counter("exchanges_given_up") == 1
    cluster.heal()
    cluster.world.run(100)
    assert run_exchange(cluster, 1, 2).complete
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    assert not any(node.peers.requests.pending for node in cluster.nodes.values())


def test_an_exchange_with_a_silent_peer_ends_after_one_timeout() -> None:
    cluster = diverged_replicas(seed=4, count=20)
    cluster.muted = {2}
    figures = run_exchange(cluster, 1, 2)
    assert figures.ended_because == "the peer did not answer in time"
    assert figures.compared == 0


def test_a_repair_exchange_ends_if_the_peers_ring_has_moved_keys() -> None:
    cluster = diverged_replicas(seed=4, count=20)
    view = cluster.nodes[2].view
    view.version += 1
    view.changes.invalidate_before(view.version)
    before = stored_bodies(cluster, 1)
    figures = run_exchange(cluster, 1, 2)
    assert "STALE_RING" in figures.ended_because
    assert stored_bodies(cluster, 1) == before


def test_a_fenced_node_takes_no_part_in_repair_exchanges() -> None:
    cluster = diverged_replicas(seed=4, count=20)
    cluster.nodes[2].on_disk_failed(StorageError("Input/output error"))
    assert "FENCED" in run_exchange(cluster, 1, 2).ended_because
    assert "fenced" in run_exchange(cluster, 2, 1).ended_because or run_exchange(cluster, 2, 1).compared == 0


def test_a_tree_that_is_being_rebuilt_is_not_compared_on_either_side() -> None:
    for node, peer in ((1, 2), (2, 1)):
        cluster = diverged_replicas(seed=4, count=20)
        trees = cluster.nodes[1].storage.trees
        cluster.nodes[1].ports.tasks["merkle-trees"].stop()  # No scan runs, so the tree stays unchanged.
        trees.rebuild(2)
        figures = run_exchange(cluster, node, peer)
        assert (figures.unhashed, figures.compared, figures.complete) == (1, 3, False)


@pytest.mark.slow
def test_a_bucket_with_a_non_default_n_is_compared_only_among_its_own_replicas() -> None:
    cluster = SmallCluster(size=4, partitions=8)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"two", {"n": "2", "r": "1", "w": "1"}, reply))
    cluster.world.run(3_000)
    shared = cluster.nodes[1]
    assert shared.storage.trees.schemes() == [3, 2]
    for index, key in enumerate(numbered_keys(200)):
        bucket = (b"b", b"two")[index % 2]
        place = stored_key(cluster, key, bucket)
        replicas = shared.view.bucket(bucket).placements[place[0] << 8 | place[1]].read_replicas
        plant_record(cluster, replicas[index % len(replicas)], key, record_of(b"v"), bucket)
    cluster.world.run(10)
    for node in cluster.nodes:
        for peer in cluster.nodes:
            if node < peer:
                figures = run_exchange(cluster, node, peer)
                assert figures.complete, figures.ended_because
    for index, key in enumerate(numbered_keys(200)):
        bucket = (b"b", b"two")[index % 2]
        place = stored_key(cluster, key, bucket)
        replicas = shared.view.bucket(bucket).placements[place[0] << 8 | place[1]].read_replicas
        assert [number for number in cluster.nodes if place in stored_bodies(cluster, number)] == sorted(replicas)


def test_a_bucket_where_the_last_write_wins_ends_with_one_value_everywhere() -> None:
    cluster = SmallCluster(size=2)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": "lww"}, reply))
    cluster.world.run(100)
    for key in numbered_keys(40):
        plant_record(cluster, 1, key, record_of(b"early", member=1, counter=1))
        plant_record(cluster, 2, key, record_of(b"late", member=2, counter=2))
    assert run_exchange(cluster, 1, 2).complete
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    for body in stored_bodies(cluster, 1).values():
        record = decode_record(body)
        assert [sibling.value for sibling in record.siblings] == [b"late"]
        assert len(record.clock) == 2


def test_a_repair_of_one_bucket_repairs_only_that_bucket() -> None:
    cluster = SmallCluster(size=2, partitions=4)
    for bucket in (b"carts", b"cart", b"cartt", b"cas\xff", b"z"):
        for index, key in enumerate(numbered_keys(60)):
            plant_record(cluster, 1 + index % 2, key, record_of(b"v"), bucket)
    cluster.world.run(10)
    figures = run_exchange(cluster, 1, 2, b"carts")
    assert (figures.complete, figures.received, figures.sent) == (True, 30, 30)

    def of(number: int, bucket: bytes) -> list[bytes]:
        return [key for key in stored_bodies(cluster, number) if key[3:].startswith(bucket) and key[2] == len(bucket)]

    for number in (1, 2):
        assert [len(of(number, bucket)) for bucket in (b"carts", b"cart", b"cartt", b"cas\xff", b"z")] == [
            60,
            *(30,) * 4,
        ]


def test_an_exchange_keeps_siblings_from_two_epochs_of_the_same_member() -> None:
    """A member writes under a new epoch after a wipe. That sibling is merged with its earlier one, and does not replace
    it."""
    cluster = SmallCluster(size=2, partitions=2)
    plant_record(cluster, 1, b"k", record_of(b"first life", member=1))
    second = record_of(b"second life", member=1)
    actor = next(iter(second.clock)) + 1
    plant_record(cluster, 2, b"k", Record({actor: 1}, [Sibling(actor, 1, 5 << 16, b"second life")]))
    assert run_exchange(cluster, 1, 2).complete
    (body,) = stored_bodies(cluster, 1).values()
    assert sorted(sibling.value for sibling in decode_record(body).siblings) == [b"first life", b"second life"]
    assert stored_bodies(cluster, 1) == stored_bodies(cluster, 2)
    assert all(space != Space.HINTS for space, _ in cluster.engines[1].data)
