"""Records of a backup are restored into another cluster, where all guarantees for a key still hold."""

from functools import partial
from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import RESTORE_BATCHES_MAX
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.epochs import EPOCHS_PER_BLOCK
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Record, Sibling, decode_record, encode_record
from quorate.interface.calls.restores import RestoredKeys
from quorate.interface.store import Admin, RestoredRecord
from quorate.node.upkeep.restore.restoring import EPOCHS_AHEAD_MAX
from quorate.values.elements.changes import ADD, ASSIGN, Change
from quorate.values.elements.elements import COUNTER, SET
from quorate.values.requests import ChangeElements
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.bucket_commands import records_of, restore

RECORD = encode_record(Record({1: 1}, [Sibling(1, 1, 1 << 16, b"v")]))


def begin_restore_everywhere(target: SmallCluster, known_epoch: int, bucket: bytes = b"") -> list[bool]:
    answers = [target.call(partial(node.admin.restores.begin, bucket, known_epoch)) for node in target.nodes.values()]
    return [answer.document["empty"] for answer in answers]


def put(cluster: SmallCluster, value: bytes, node: int = 1, **more: object) -> PutResult:
    result = cluster.put(node, b"k", value, **more)  # type: ignore[arg-type]
    assert isinstance(result, PutResult), result
    return result


def restore_into_new_cluster(old: SmallCluster, records: list[RestoredRecord], size: int = 3) -> SmallCluster:
    """Create a cluster in the same millisecond as the old one, restore these records into it, and return it."""
    new = SmallCluster(size)
    assert (
        begin_restore_everywhere(new, max(node.storage.epochs.reserved for node in old.nodes.values())) == [True] * size
    )
    answer = restore(new, records)
    assert answer == RestoredKeys(len(records))
    return new


@pytest.mark.parametrize("size", [1, 3, 5])
def test_every_replica_gets_the_restored_record_unchanged(size: int) -> None:
    old = SmallCluster()
    put(old, b"one", 1, context=EMPTY_CONTEXT)
    put(old, b"two", 2, context=EMPTY_CONTEXT)
    old.world.run(100)
    new = restore_into_new_cluster(old, records_of(old), size)
    bodies = [body for body in new.bodies(b"k") if body is not None]
    assert len(bodies) == min(size, 3) and set(bodies) == set(old.bodies(b"k"))
    assert new.get(1, b"k") == old.get(1, b"k")


def test_a_context_from_the_backed_up_cluster_does_not_replace_writes_made_after_the_restore() -> None:
    """A client holds the context of a write that came after the backup, and is lost. In the new cluster, that context
    must not cover other writes, which would get the same actor and number if epochs began alike."""
    old = SmallCluster()
    put(old, b"in the backup")
    old.world.run(100)
    records = records_of(old)
    lost = put(old, b"lost").context
    new = restore_into_new_cluster(old, records)
    put(new, b"new")
    put(new, b"by the old client", context=lost)
    assert new.values(2, b"k") == [b"by the old client", b"new"]


def test_a_context_from_before_the_backup_still_covers_the_restored_value() -> None:
    old = SmallCluster()
    context = put(old, b"in the backup").context
    old.world.run(100)
    new = restore_into_new_cluster(old, records_of(old))
    put(new, b"by the old client", context=context)
    assert new.values(2, b"k") == [b"by the old client"]


def test_later_writes_and_deletes_win_over_a_repeated_restore() -> None:
    old = SmallCluster()
    put(old, b"old")
    old.world.run(100)
    records = records_of(old)
    new = restore_into_new_cluster(old, records)
    put(new, b"new", 2)
    assert restore(new, records, 3) == RestoredKeys(0, written_since=1)
    assert new.values(1, b"k") == [b"new"]
    new.delete(1, b"k", None)
    assert restore(new, records) == RestoredKeys(0, deleted_since=1)
    assert new.values(2, b"k") == []
    assert restore(SmallCluster(), records_of(new)) == RestoredKeys(0, tombstones=1)


@pytest.mark.parametrize(("conflicts", "outcome"), [("siblings", "restored"), ("none", "written_since")])
@pytest.mark.parametrize(
    "changes", [[Change(ADD, COUNTER, n) for n in (5, 1)], [Change(ASSIGN, SET + name, b"") for name in (b"a", b"b")]]
)
def test_a_restore_merges_or_reports_a_key_that_a_client_wrote_first(
    conflicts: Any, outcome: str, changes: list[Change]
) -> None:
    old, new = (SmallCluster(defaults=BucketProperties(conflicts=conflicts, strict=True)) for _ in range(2))
    begin_restore_everywhere(new, max(node.storage.epochs.reserved for node in old.nodes.values()))
    for cluster, change in zip((old, new), changes, strict=True):
        cluster.world.run(1_000)
        result = cluster.call(partial(cluster.nodes[1].put, ChangeElements(b"b", b"k", (change,))))
        assert isinstance(result, PutResult)
    assert restore(new, records_of(old)) == RestoredKeys(0).amended(**{outcome: 1})


def test_clients_cannot_write_to_a_held_bucket_until_the_hold_expires() -> None:
    cluster = SmallCluster()
    for node in cluster.nodes.values():
        cluster.call(partial(node.admin.restores.hold, b"b", 1_000))
    for refused in (cluster.put(1, b"k", b"early"), cluster.delete(2, b"k", None)):
        assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert isinstance(cluster.put(1, b"k", b"v", bucket=b"other"), PutResult)
    assert restore(cluster, [(b"b", b"k", RECORD)]) == RestoredKeys(1)
    cluster.world.run(1_000)
    put(cluster, b"after the hold has expired")


def test_a_bucket_can_be_restored_under_another_name_in_the_same_cluster() -> None:
    """The bucket's keys have the actors of the original. New writes must not continue those actors."""
    cluster = SmallCluster()
    put(cluster, b"old")
    cluster.world.run(100)
    copy = [(b"before", key, body) for _, key, body in records_of(cluster)]
    put(cluster, b"present")
    assert begin_restore_everywhere(cluster, 0) == [False] * 3
    assert begin_restore_everywhere(cluster, 0, b"before") == [True] * 3
    assert restore(cluster, copy) == RestoredKeys(1)
    assert cluster.values(1, b"k") == [b"present"]
    assert [sibling.value for sibling in cluster.get(2, b"k", bucket=b"before").siblings] == [b"old"]  # type: ignore[union-attr]
    put(cluster, b"changed", 2, bucket=b"before")
    later = [(b"before", key, body) for _, key, body in records_of(cluster) if _ == b"b"]
    assert restore(cluster, later) == RestoredKeys(1)
    found = cluster.get(3, b"k", bucket=b"before")
    assert sorted(sibling.value for sibling in found.siblings) == [b"changed", b"present"]  # type: ignore[union-attr]
    assert begin_restore_everywhere(cluster, 0, b"before") == [False] * 3


def test_a_restore_into_a_last_write_wins_bucket_keeps_one_value() -> None:
    new = SmallCluster(defaults=BucketProperties(conflicts="lww"))
    body = encode_record(Record({1: 1, 2: 1}, [Sibling(1, 1, 1 << 16, b"old"), Sibling(2, 1, 2 << 16, b"new")]))
    assert restore(new, [(b"b", b"k", body)]) == RestoredKeys(1)
    assert [[one.value for one in decode_record(stored or b"").siblings] for stored in new.bodies(b"k")] == [
        [b"new"]
    ] * 3


def test_a_restore_needs_w_replicas() -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    assert restore(cluster, [(b"b", b"k", RECORD)]) == RestoredKeys(1)
    cluster.kill(2)
    answer = restore(cluster, [(b"b", b"k", RECORD)])
    assert isinstance(answer, Failure) and answer.kind == "unavailable" and "1 of 1 records" in answer.message


def test_invalid_restores_are_refused() -> None:
    cluster = SmallCluster()
    answer = restore(cluster, [(b"b", b"k", b"no record")])
    assert isinstance(answer, Failure) and answer.kind == "caller"
    node = cluster.nodes[1]
    epoch = node.storage.epochs.reserved + EPOCHS_AHEAD_MAX + EPOCHS_PER_BLOCK
    answer = cluster.call(lambda reply: node.admin.restores.begin(b"", epoch, reply))
    assert isinstance(answer, Failure) and "clock" in answer.message
    cluster.engines[2].failure = StorageError("the disk is gone")
    answer = cluster.call(lambda reply: cluster.nodes[2].admin.restores.begin(b"", 0, reply))
    assert isinstance(answer, Failure) and "the disk is gone" in answer.message
    replies: list[Admin | Failure] = []
    for _ in range(RESTORE_BATCHES_MAX + 1):
        node.admin.restore([(b"b", b"k", RECORD)], replies.append)
    assert [reply.kind for reply in replies if isinstance(reply, Failure)] == ["overloaded"]
    cluster.world.run(100)
    assert len(replies) == RESTORE_BATCHES_MAX + 1


def test_a_backup_can_be_restored_into_a_deciding_region_of_one_node() -> None:
    defaults = BucketProperties(conflicts="none", strict=True)
    new = SmallCluster(4, defaults=defaults, regions=("eu", "us", "us", "us"))
    new.world.run(3_000)
    assert isinstance(restore(new, [(b"b", b"k", RECORD)], 2), Admin)
    assert new.values(3, b"k") == [b"v"]
