"""Joins and restores move records in blocks, with the same guarantees as single writes."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.base.errors import DamagedBlock, PeerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.base.limits import BLOCK_RECORDS_MAX, BLOCKS_WAITING_MAX, EXCHANGE_KEYS_MAX, EXCHANGE_RECORDS_MAX
from quorate.base.ports import Space
from quorate.base.ranges import STORAGE_KEY_BYTES_MAX
from quorate.dynamo.quorum.messages import Read, Write
from quorate.dynamo.repair.exchange import SETTLE_MS, SHORT_SETTLE_PARTITIONS_MIN
from quorate.dynamo.repair.messages import FillKeys, LeafKeysReply, TreeRoots
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import decode_record, encode_record
from quorate.interface.calls.restores import RestoredKeys
from quorate.interface.membership import Join, Replace
from quorate.net.codec import encode_messages
from quorate.net.messages import PeerMessage, Status
from quorate.node.messages import CODEC
from quorate.node.upkeep.restore.messages import BlockReply, WriteBlock
from tests.support.clusters.bootstrap_cluster import restart_with_empty_disk, until_filled
from tests.support.clusters.exchange_cluster import (
    damage_record,
    plant_record,
    record_of,
    sent_messages,
    stored_bodies,
    stored_key,
)
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, messages_of
from tests.support.clusters.tree_model import digests_in, mismatched_trees
from tests.support.protocols.cluster_client import call
from tests.support.scenarios.bucket_commands import restore

KEYS = [b"k%d" % number for number in range(700)]
RECORD_BODY = encode_record(record_of(b"v"))


def cluster_during_replacement(**more: Any) -> MembershipCluster:
    """Return a cluster whose plan has just begun to replace node 2, which holds all `KEYS`, with node 3."""
    cluster = MembershipCluster(2, partitions=2, defaults=BucketProperties(n=2, r=1, w=2), **more)
    for key in KEYS:
        for number in (1, 2):
            plant_record(cluster, number, key, record_of(b"v"))
    cluster.wait_to_join(3)
    cluster.begin(1, Replace("n2", by="n3"))
    return cluster


def trees_are_exact(cluster: SmallCluster, number: int) -> bool:
    cluster.nodes[number].storage.commits.flush()
    return not mismatched_trees(cluster.nodes[number], digests_in(cluster.engines[number]))


def send_block(cluster: SmallCluster, block: list[tuple[bytes, bytes]], remaining_ms: int = 1_000) -> None:
    node = cluster.nodes[1]
    node.on_message(2, WriteBlock(7, remaining_ms, node.view.version, msgspec.msgpack.encode(block)), 0.0)


def wait_for_block_reply(cluster: SmallCluster) -> Any:
    cluster.world.run(20)
    (reply,) = sent_messages(cluster, BlockReply)
    return reply


@pytest.mark.extended
def test_peers_push_no_repair_records_to_a_member_that_is_being_filled() -> None:

    cluster = cluster_during_replacement(drops=messages_of(FillKeys), anti_entropy=True)
    cluster.world.run(30_000)
    assert any(target == 3 and isinstance(message, TreeRoots) for _, target, message in cluster.sent)
    assert not stored_bodies(cluster, 3)


@pytest.mark.extended
def test_a_refill_copies_the_records_of_a_consistent_bucket_with_their_ballots() -> None:
    cluster = SmallCluster(partitions=4, anti_entropy=True, defaults=BucketProperties(conflicts="none", strict=True))
    for key in KEYS[:20]:
        cluster.put(1, key, b"v")
    cluster.world.run(3_000)
    cluster.apply_tails()
    restart_with_empty_disk(cluster, 3)
    until_filled(cluster, 3)
    assert stored_bodies(cluster, 3) == stored_bodies(cluster, 1) and len(stored_bodies(cluster, 3)) == 20
    assert trees_are_exact(cluster, 3)


def test_a_new_region_is_filled_with_blocks_of_records() -> None:
    cluster = MembershipCluster(1, partitions=2, regions=("eu",), defaults=BucketProperties(n=1, r=1, w=1))
    for key in KEYS:
        plant_record(cluster, 1, key, record_of(b"v"))
    cluster.wait_to_join(2, region="us")
    cluster.begin(1, Join("n2"))
    cluster.until_steady()
    assert stored_bodies(cluster, 2) == stored_bodies(cluster, 1)
    assert max(len(reply.records) for reply in sent_messages(cluster, LeafKeysReply)) > BLOCK_RECORDS_MAX


@pytest.mark.extended
def test_an_empty_disk_is_refilled_in_blocks_without_the_usual_repair_delay() -> None:
    cluster = SmallCluster(partitions=SHORT_SETTLE_PARTITIONS_MIN, anti_entropy=True)
    for key in KEYS:
        for number in (1, 2):
            plant_record(cluster, number, key, record_of(b"v"))
    restart_with_empty_disk(cluster, 3)
    assert until_filled(cluster, 3) < SETTLE_MS
    assert stored_bodies(cluster, 3) == stored_bodies(cluster, 1)
    assert sent_messages(cluster, FillKeys)


@pytest.mark.extended
def test_a_block_transfer_keeps_newer_writes_and_skips_damaged_records() -> None:
    cluster = cluster_during_replacement()
    damage_record(cluster, 1, KEYS[0])
    damage_record(cluster, 2, KEYS[1])
    genuine = cluster.transmit
    overtaken: list[bytes] = []

    def transmit(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, LeafKeysReply) and target == 3 and len(message.records) > EXCHANGE_RECORDS_MAX:
            overtaken.append(message.records[0][0])
            plant_record(cluster, 3, overtaken[-1][4:], record_of(b"concurrent", member=2))
        genuine(sender, target, message)

    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.until_steady()
    values = {
        key: [one.value for one in decode_record(body).siblings] for key, body in stored_bodies(cluster, 3).items()
    }
    assert overtaken and len(values) == len(KEYS)
    assert all(found == ([b"v", b"concurrent"] if key in overtaken else [b"v"]) for key, found in values.items())
    assert trees_are_exact(cluster, 3)


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_restore_reads_back_only_the_keys_that_already_existed(conflicts: Any) -> None:
    cluster = SmallCluster(4, defaults=BucketProperties(conflicts=conflicts, strict=True))
    records = [(b"b", key, RECORD_BODY) for key in KEYS[:100]]
    assert restore(cluster, records[:99]) == RestoredKeys(99)
    assert sent_messages(cluster, WriteBlock) and not sent_messages(cluster, Write, Read)
    assert sum(len(stored_bodies(cluster, number)) for number in cluster.nodes) == 3 * 99
    cluster.delete(1, KEYS[0], None)
    assert restore(cluster, records, 2) == RestoredKeys(99, deleted_since=1)
    assert all(trees_are_exact(cluster, number) for number in cluster.nodes)


def test_two_records_of_one_key_in_the_same_block_are_merged() -> None:
    cluster = SmallCluster()
    key = stored_key(cluster, b"k")
    send_block(cluster, [(key, RECORD_BODY), (key, encode_record(record_of(b"other", member=2)))])
    assert wait_for_block_reply(cluster).status == Status.OK
    assert len(decode_record(stored_bodies(cluster, 1)[key]).siblings) == 2
    assert trees_are_exact(cluster, 1)


def test_one_unreadable_record_does_not_stop_the_rest_of_its_block() -> None:
    cluster = SmallCluster()
    send_block(cluster, [(stored_key(cluster, b"bad"), b"no record"), (stored_key(cluster, b"good"), RECORD_BODY)])
    assert wait_for_block_reply(cluster).status != Status.OK
    assert list(stored_bodies(cluster, 1)) == [stored_key(cluster, b"good")]


def test_a_block_of_records_is_stored_even_if_a_local_table_file_is_damaged() -> None:
    cluster = SmallCluster()

    def get_many(space: Space, keys: list[bytes]) -> list[bytes | None]:
        raise DamagedBlock("block checksum mismatch", "000007.sst")

    cluster.engines[1].get_many = get_many  # type: ignore[method-assign]
    send_block(cluster, [(stored_key(cluster, b"k"), RECORD_BODY)])
    assert wait_for_block_reply(cluster) == BlockReply(7, Status.OK, [0])
    assert list(stored_bodies(cluster, 1).values()) == [RECORD_BODY]


@pytest.mark.parametrize("failure", [None, StorageError("Input/output error")])
def test_a_block_of_records_is_acknowledged_only_after_its_fsync(failure: StorageError | None) -> None:
    cluster = SmallCluster(defaults=BucketProperties(durability="fsync"))
    syncs = cluster.engines[1].held_syncs = []
    send_block(cluster, [(stored_key(cluster, key), RECORD_BODY) for key in KEYS[:50]])
    cluster.world.run(20)
    assert not sent_messages(cluster, BlockReply)
    (done,) = syncs
    done(failure)
    assert (wait_for_block_reply(cluster).status == Status.OK) == (failure is None)


def _advance_ring_version(cluster: SmallCluster) -> None:
    cluster.nodes[1].view.version += 1
    cluster.nodes[1].view.changes.invalidate_before(cluster.nodes[1].view.version)


def _pass_deadline(cluster: SmallCluster) -> None:
    cluster.ports[1].frozen_ms -= 1_000


def _hold_back_partition(cluster: SmallCluster) -> None:
    cluster.nodes[1].bootstrap.held_back[stored_key(cluster, b"k")[1]] = True


def _fail_disk(cluster: SmallCluster) -> None:
    cluster.nodes[1].on_disk_failed(StorageError("Input/output error"))


@pytest.mark.parametrize("event", [_advance_ring_version, _pass_deadline, _hold_back_partition, _fail_disk])
def test_a_queued_block_of_records_is_refused_if_the_node_can_no_longer_accept_it(
    event: Callable[[SmallCluster], None],
) -> None:
    cluster = SmallCluster()
    send_block(cluster, [(stored_key(cluster, b"k"), RECORD_BODY)])
    event(cluster)
    assert wait_for_block_reply(cluster).status != Status.OK
    assert not stored_bodies(cluster, 1)


def test_a_block_is_no_larger_on_the_wire_than_its_estimate() -> None:
    key, block = bytes(STORAGE_KEY_BYTES_MAX), [(bytes(300), bytes(1 << 16))] * BLOCK_RECORDS_MAX
    reply = LeafKeysReply(1 << 62, Status.OK, block, [key] * EXCHANGE_KEYS_MAX, key)
    for message in (reply, WriteBlock(1 << 62, 1_000, 1 << 62, msgspec.msgpack.encode(block))):
        assert len(encode_messages([message])) <= CODEC.weigh(message)


def test_the_number_of_queued_record_blocks_is_limited() -> None:
    cluster = SmallCluster()
    for _ in range(BLOCKS_WAITING_MAX + 1):
        send_block(cluster, [(stored_key(cluster, b"k"), RECORD_BODY)])
    cluster.world.run(20)
    statuses = [reply.status for reply in sent_messages(cluster, BlockReply)]
    assert statuses == [Status.OVERLOADED] + [Status.OK] * BLOCKS_WAITING_MAX


@pytest.mark.parametrize(
    "block", [[(b"\xff\xff\x01bk", RECORD_BODY)], [(b"\0\0\x01bk", RECORD_BODY)] * (BLOCK_RECORDS_MAX + 1), [1]]
)
def test_an_invalid_block_closes_the_peers_connection(block: Any) -> None:
    with pytest.raises(PeerError):
        send_block(SmallCluster(), block)


def test_a_restore_fails_if_too_few_replicas_store_their_blocks() -> None:
    cluster = SmallCluster()
    for number in (2, 3):
        cluster.engines[number].failure = StorageError("Input/output error")
    answer = restore(cluster, [(b"b", key, RECORD_BODY) for key in KEYS[:10]])
    assert isinstance(answer, Failure) and answer.kind == "unavailable"


@pytest.mark.sources
@pytest.mark.parametrize(("indexed", "merged"), [("b", 3), ("other", 0)])
def test_only_the_records_of_an_indexed_bucket_are_merged_one_by_one(indexed, merged, monkeypatch) -> None:
    cluster, merges = SmallCluster(), []
    call(cluster, "KV.INDEX", "CREATE", indexed, "f", "f")
    cluster.world.run(100)
    cluster.sent.clear()
    storage = cluster.nodes[1].storage
    monkeypatch.setattr(storage, "merge", lambda *given, merge=storage.merge: merges.append(given) or merge(*given))
    send_block(cluster, [(storage_key(0, b"b", key), RECORD_BODY) for key in KEYS[:3]])
    assert wait_for_block_reply(cluster).status == Status.OK
    assert (len(merges), cluster.bodies(KEYS[2])[0]) == (merged, RECORD_BODY)
