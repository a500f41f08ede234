"""A deleted table gives back its bucket's properties, and a full ring refuses new tables promptly."""

from functools import partial

import pytest

from quorate.metadata import bucket_epochs, contents
from quorate.node.upkeep.buckets.deleted_tables import DeletedTables
from tests.support.clusters.table_cluster import TABLE, Refused, TableCluster, item
from tests.support.scenarios.bucket_commands import admin_document, delete_buckets

pytestmark = pytest.mark.extended
STREAM = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}}


def tables_in_ring(cluster):
    return {name.decode().partition(".")[2] for name in cluster.nodes[2].buckets()} - {""}


def until_ring_has(cluster, *names):
    cluster.run_until(lambda: tables_in_ring(cluster) == set(names), "the properties are removed", step_ms=100)


def set_bucket(cluster, name, **changes):
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, name, changes)))
    cluster.until_steady()


def test_only_deleted_tables_with_unchanged_properties_lose_them():
    cluster = TableCluster(4)
    for name in ("plain", "pinned", "again", "tuned", "imported"):
        cluster.create(TableName=name, **STREAM if name == "pinned" else {})
        cluster.ask("PutItem", TableName=name, Item=item(pk="a"))
        cluster.ask("DeleteTable", TableName=name)
    set_bucket(cluster, b"dynamodb.tuned", durability="fsync")
    cluster.create(TableName="again")
    cluster.wait(hours=1)  # Until the deletions can no longer be undone.
    until_ring_has(cluster, "again", "tuned")
    assert not cluster.nodes[1].view.bucket_epochs.freed, "earlier backups can still be merged"
    set_bucket(cluster, b"dynamodb.imported", conflicts="none")
    cluster.create(TableName="plain")
    cluster.world.run(15_000)
    assert tables_in_ring(cluster) == {"again", "tuned", "imported", "plain"}
    assert cluster.items(TableName="plain") == []


@pytest.mark.parametrize("bucket", [b"", b"dynamodb.things"])
def test_tables_that_an_earlier_release_deleted_are_cleaned_up(monkeypatch, bucket):
    with monkeypatch.context() as earlier:
        earlier.setattr(DeletedTables, "on_ring", lambda self: None)
        cluster = TableCluster()
        cluster.create()
        delete_buckets(cluster, bucket)
    cluster.kill(1)
    cluster.come_back(1)
    until_ring_has(cluster)


@pytest.mark.parametrize("defaults", [{"r": "1", "w": "1"}, {"conflicts": "none"}])
@pytest.mark.parametrize("delay_ms", [0, 4, 8, 12])
def test_a_table_can_be_created_while_its_name_is_being_freed(defaults, delay_ms):
    cluster = TableCluster()
    set_bucket(cluster, b"", **defaults)
    cluster.create()
    cluster.ask("DeleteTable")
    cluster.wait(hours=1)  # Until the deletion can no longer be undone.
    cluster.until(lambda: cluster.nodes[1].view.bucket_epochs.closed)
    cluster.world.run(delay_ms)
    cluster.create()
    cluster.ask("PutItem", 2, Item=item(pk="a"))
    cluster.world.run(1_000)
    assert cluster.items() == [item(pk="a")] and cluster.ask("ListTables", 3)["TableNames"] == [TABLE]


def test_properties_are_removed_while_other_tables_are_being_created():
    cluster = TableCluster()
    set_bucket(cluster, b"", r="1", w="1")
    cluster.create()
    cluster.ask("DeleteTable")
    cluster.wait(hours=1)  # Until the deletion can no longer be undone.
    cluster.until(lambda: cluster.nodes[1].view.bucket_epochs.closed)
    for number in range(5):
        cluster.create(TableName=f"other-{number}")
    assert TABLE not in tables_in_ring(cluster)


@pytest.mark.parametrize("limit", ["BUCKETS_MAX", "RING_BYTES_MAX", "ENTRIES_MAX"])
def test_a_full_ring_refuses_promptly(monkeypatch, limit):
    cluster = TableCluster()
    cluster.create()
    monkeypatch.setattr(bucket_epochs if limit == "ENTRIES_MAX" else contents, limit, 0)
    began_ms = cluster.ports[1].monotonic_ms()
    with pytest.raises(Refused, match=r"(?i)limit") as refused:
        cluster.ask("DeleteTable") if limit == "ENTRIES_MAX" else cluster.create(TableName="more")
    assert cluster.ports[1].monotonic_ms() - began_ms < 200
    assert limit == "ENTRIES_MAX" or refused.value.kind == "LimitExceededException"


def test_deleting_a_table_makes_room_for_another(monkeypatch):
    cluster = TableCluster()
    cluster.create(**STREAM)
    monkeypatch.setattr(contents, "BUCKETS_MAX", len(cluster.nodes[1].buckets()))
    cluster.ask("DeleteTable")
    cluster.wait(hours=1)  # Until the deletion can no longer be undone.
    until_ring_has(cluster)
    assert cluster.create(TableName="more")["TableName"] == "more"
