"""Tombstone collection on whole nodes: every replica must confirm, a quiet time follows, and late replicas catch up."""

import msgspec
import pytest

from quorate.base.errors import StorageError
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT, decode_record
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import run
from quorate.replica.tombstones.messages import Collect, CollectAsk, CollectReply
from quorate.replica.tombstones.stamp_store import PREFIX as STAMPS
from quorate.storage.documents import strip_checksum
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    lose_hints,
    put_and_delete,
    sweep,
)


def stored_sibling_values(cluster: SmallCluster, key: bytes = b"k") -> list[list[bytes]]:
    """Return the values that each node stores. A tombstone appears as an empty value."""
    return [[s.value for s in decode_record(body).siblings] if body else [] for body in cluster.bodies(key)]


def test_a_tombstone_is_collected_from_all_replicas_after_the_grace_period_and_not_before() -> None:
    cluster = SmallCluster(options=OPTIONS)
    put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS - 0.01)
    collect_tombstones(cluster)
    assert None not in cluster.bodies(b"k")
    assert cluster.counter("records_collected") == 0
    cluster.wait(hours=0.02)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert cluster.counter("records_collected") == 3
    for engine in cluster.engines.values():
        assert not any(space == Space.DATA for space, _ in engine.data)
        (stamps,) = [strip_checksum(stored) for (_, key), stored in engine.data.items() if key.startswith(STAMPS)]
        assert stamps is not None
        confirmed, known = msgspec.msgpack.decode(stamps)
        assert confirmed == known > 0, "it took part in it"


def test_a_quiet_period_separates_the_confirmation_of_a_tombstone_from_its_removal() -> None:
    cluster = SmallCluster(options=OPTIONS)
    put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    sweep(cluster)
    cluster.world.run(QUIET_MS - 1_500)
    assert None not in cluster.bodies(b"k")
    assert not any(isinstance(message, Collect) for _, _, message in cluster.sent)
    cluster.world.run(2_000)
    assert is_gone_everywhere(cluster)


def test_nodes_collect_tombstones_automatically() -> None:
    options = NodeOptions(collect_quiet_ms=QUIET_MS, sweep_interval_ms=20_000, anti_entropy_interval_ms=0)
    cluster = SmallCluster(options=options)
    put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(40_000)
    assert is_gone_everywhere(cluster)
    assert all(node.upkeep.sweep.task.report().steps >= 1 for node in cluster.nodes.values())


def test_no_tombstone_is_collected_while_a_replica_is_down_however_long_that_lasts() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.kill(write_replicas[2])
    for _ in range(3):
        cluster.wait(hours=10 * GRACE_HOURS)
        collect_tombstones(cluster)
    assert None not in cluster.bodies(b"k")
    assert cluster.counter("collections_without_proof") >= 3


@pytest.mark.parametrize("silent", [CollectAsk, CollectReply])
def test_a_tombstone_is_not_collected_if_the_confirmation_request_or_its_answer_is_lost(
    silent: type[PeerMessage],
) -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    transmit = cluster.transmit

    def losing(sender: int, target: int, message: PeerMessage) -> None:
        if not (isinstance(message, silent) and write_replicas[1] in (sender, target)):
            transmit(sender, target, message)

    cluster.transmit = losing  # type: ignore[method-assign]
    run(cluster.nodes[write_replicas[0]].upkeep.sweep.sweep_once(), lambda _: None)
    cluster.world.run(2 * QUIET_MS + 5_000)
    assert None not in cluster.bodies(b"k")


def test_a_tombstone_is_not_collected_while_one_replica_holds_a_different_record() -> None:
    """A replica that has missed the delete still holds the value, which is why every replica must confirm."""
    cluster = SmallCluster(options=OPTIONS)
    first, _, third = cluster.preference_list(b"k")[0]
    cluster.put(first, b"k", b"v")
    read = cluster.get(first, b"k", r=3)
    assert isinstance(read, GetResult)
    cluster.kill(third)
    cluster.delete(first, b"k", read.context)
    for number in cluster.preference_list(b"k")[0][:2]:
        lose_hints(cluster, number)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.join(third)
    cluster.world.run(3_000)
    before = cluster.bodies(b"k")
    assert before[third - 1] != before[first - 1]
    collect_tombstones(cluster)
    assert cluster.bodies(b"k") == before
    cluster.get(first, b"k", r=3)  # A read repairs it; now all agree.
    cluster.world.run(100)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert cluster.values(third, b"k") == []


def test_a_put_between_the_confirmation_and_the_removal_of_a_tombstone_is_kept() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    sweep(cluster)
    assert isinstance(cluster.put(write_replicas[1], b"k", b"new"), PutResult)
    cluster.world.run(QUIET_MS + 1_000)
    assert cluster.values(write_replicas[0], b"k", r=3) == [b"new"]
    assert None not in cluster.bodies(b"k")
    collect_tombstones(cluster)
    assert stored_sibling_values(cluster) == [[b"new"]] * 3, "the tombstone beside it goes, the value stays"


def test_a_put_concurrent_with_a_delete_is_kept_when_the_tombstone_is_collected() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"v")
    read = cluster.get(1, b"k", r=3)
    assert isinstance(read, GetResult)
    cluster.delete(1, b"k", read.context)
    cluster.put(2, b"k", b"w", context=read.context)
    cluster.get(1, b"k", r=3)
    cluster.world.run(100)
    assert [sorted(found) for found in stored_sibling_values(cluster)] == [[b"", b"w"]] * 3
    clocks = [decode_record(body).clock for body in cluster.bodies(b"k") if body]
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert stored_sibling_values(cluster) == [[b"w"]] * 3
    assert [decode_record(body).clock for body in cluster.bodies(b"k") if body] == clocks, "what was seen stays known"
    assert cluster.counter("records_collected") == 0


def test_an_expired_value_is_removed_after_the_grace_period_and_its_live_sibling_stays() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"short", ttl_ms=60_000)
    cluster.put(1, b"k", b"long", EMPTY_CONTEXT)
    cluster.put(1, b"only", b"short", ttl_ms=60_000)
    cluster.world.run(100)
    cluster.wait(hours=0.1)
    assert cluster.values(1, b"k") == [b"long"]
    assert cluster.values(1, b"only") == []
    cluster.wait(hours=GRACE_HOURS - 0.1)
    collect_tombstones(cluster)
    assert sorted(stored_sibling_values(cluster)[0]) == [b"long", b"short"], "not before the horizon"
    cluster.wait(hours=0.1)
    collect_tombstones(cluster)
    assert stored_sibling_values(cluster) == [[b"long"]] * 3
    assert is_gone_everywhere(cluster, b"only")


def test_tombstones_are_also_collected_in_a_last_write_wins_bucket() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": "lww"}, reply))
    cluster.put(1, b"k", b"loser")
    cluster.world.run(10)
    put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)


def test_a_replica_whose_clock_is_behind_refuses_to_confirm_a_tombstone() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 0.01)
    cluster.ports[write_replicas[2]].skew_ms -= 3_600_000
    collect_tombstones(cluster)
    assert None not in cluster.bodies(b"k")
    assert cluster.counter("collections_refused_by_clock") > 0
    cluster.wait(hours=1)
    collect_tombstones(cluster)
    assert None not in cluster.bodies(b"k"), "it is still behind, and says so"
    cluster.ports[write_replicas[2]].skew_ms += 3_600_000
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)


def test_a_fenced_replica_confirms_no_tombstone() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.nodes[write_replicas[1]].on_disk_failed(StorageError("Input/output error"))
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert None not in cluster.bodies(b"k")


def test_a_replica_confirms_only_once_the_tombstone_is_on_its_disk() -> None:
    """If a power loss undid an unsynced tombstone, the deleted value would remain with no tombstone on any replica."""
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    engine = cluster.engines[write_replicas[1]]
    engine.held_syncs = []
    cluster.sent.clear()
    run(cluster.nodes[write_replicas[0]].upkeep.sweep.sweep_once(), lambda _: None)
    cluster.world.run(1_000)
    answered = [sender for sender, _, message in cluster.sent if isinstance(message, CollectReply)]
    assert answered == [write_replicas[2]]
    held, engine.held_syncs = engine.held_syncs, None
    for done in held:
        done(None)
    cluster.world.run(QUIET_MS + 2_000)
    assert is_gone_everywhere(cluster)


def test_a_replica_that_missed_a_tombstone_removal_is_asked_again_and_repeats_are_harmless() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    transmit = cluster.transmit
    lost: list[int] = []

    def losing(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, CollectReply) and any(isinstance(m, Collect) for _, _, m in cluster.sent) and not lost:
            lost.append(sender)  # The removal succeeds there, but the first node gets no reply.
        else:
            transmit(sender, target, message)

    cluster.transmit = losing  # type: ignore[method-assign]
    sweep(cluster, write_replicas[0])
    cluster.world.run(QUIET_MS + 25_000)
    assert lost and is_gone_everywhere(cluster)
    orders = [target for _, target, message in cluster.sent if isinstance(message, Collect)]
    assert sorted(orders) == sorted([*write_replicas[1:], lost[0]])
    assert cluster.counter("records_collected") == 3


def test_a_replica_that_missed_a_tombstone_removal_does_not_revive_the_value() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    transmit = cluster.transmit

    def losing(sender: int, target: int, message: PeerMessage) -> None:
        if not (isinstance(message, Collect) and target == write_replicas[2]):
            transmit(sender, target, message)

    cluster.transmit = losing  # type: ignore[method-assign]
    collect_tombstones(cluster)
    cluster.world.run(60_000)
    cluster.transmit = transmit  # type: ignore[method-assign]
    held = cluster.bodies(b"k")
    assert [held[number - 1] is None for number in write_replicas] == [True, True, False]
    assert isinstance(cluster.put(write_replicas[0], b"k", b"new life"), PutResult)
    assert cluster.values(write_replicas[0], b"k", r=3) == [b"new life"], "the old clock does not cover a new life"
    cluster.world.run(100)
    collect_tombstones(cluster)
    assert stored_sibling_values(cluster) == [[b"new life"]] * 3
    assert cluster.counter("collections_missed") == 1


def test_a_tombstone_removal_request_that_is_late_or_from_another_ring_version_removes_nothing() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    node = cluster.nodes[write_replicas[1]]
    key = next(key for space, key in cluster.engines[write_replicas[1]].data if space == Space.DATA)
    stored = node.storage.records.read(key)
    assert stored is not None
    horizon_ms = node.upkeep.collector.horizon_ms()
    cluster.sent.clear()
    node.on_message(write_replicas[0], Collect(7, 1_000, cluster.ring.version - 1, horizon_ms, [(key, stored[0])]), 0.0)
    node.on_message(write_replicas[0], Collect(8, 1_000, cluster.ring.version, horizon_ms, [(key, stored[0])]), 1_000.0)
    node.on_message(write_replicas[0], Collect(9, 1_000, cluster.ring.version, horizon_ms, [(key, stored[0] ^ 1)]), 0.0)
    cluster.world.run(100)
    replies = [message for _, _, message in cluster.sent if isinstance(message, CollectReply)]
    assert replies == [CollectReply(7, Status.STALE_RING, []), CollectReply(9, Status.OK, [])]
    assert None not in cluster.bodies(b"k")


def test_tombstone_collection_creates_no_version_and_writes_no_other_record() -> None:
    cluster = SmallCluster(options=OPTIONS)
    put_and_delete(cluster)
    ceilings = [engine.data[Space.META, b"epochs"] for engine in cluster.engines.values()]
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.sent.clear()
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert not any(isinstance(message, Write) for _, _, message in cluster.sent)
    assert [engine.data[Space.META, b"epochs"] for engine in cluster.engines.values()] == ceilings


def test_hash_trees_stay_exact_through_tombstone_collections() -> None:
    cluster = SmallCluster(options=OPTIONS)
    for index in range(20):
        put_and_delete(cluster, b"k%d" % index)
        cluster.put(1, b"both%d" % index, b"short", ttl_ms=1)
        cluster.put(2, b"both%d" % index, b"long")
    cluster.get(1, b"both0", r=3)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert cluster.counter("records_collected") == 60
    for node in cluster.nodes.values():
        trees = node.storage.trees
        kept = [trees.root(partition, 3) for partition in range(cluster.ring.partitions)]
        trees.rebuild_all()
        cluster.world.run(5_000)
        assert kept == [trees.root(partition, 3) for partition in range(cluster.ring.partitions)]
        assert any(kept)
