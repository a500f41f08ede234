"""`placement=together`: all keys of a bucket have the same replicas."""

from collections import Counter
from typing import Any

import msgspec
import pytest

from quorate.base.keyspace import slot_of_name, split_storage_key
from quorate.base.ports import Space
from quorate.client.policy.housekeeping import placement_of_buckets
from quorate.client.policy.routing import Node, Router
from quorate.client.wire.commands import ring_of_reply
from quorate.data.tables.idempotency import Attempt
from quorate.data.tables.table import bucket_of
from quorate.dynamo.ring.buckets import DEFAULTS, BucketTable
from quorate.dynamo.ring.pins import NAMED_PINS
from quorate.dynamo.ring.preference import PreferenceLists
from quorate.dynamo.ring.schemes import Quorum, is_scheme_unchanged, pins_of, regions_kept, replica_counts_of
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, SetWeight
from quorate.interface.store import Admin
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.placement.create import create_ring
from quorate.server.cluster.cluster_file import found_cluster
from quorate.server.configuration import NodeConfiguration
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster, member
from tests.support.clusters.table_cluster import TABLE, TableCluster, item, values
from tests.support.clusters.transaction_cluster import TransactionCluster

TOGETHER_PLACEMENT = {"placement": "together"}


def set_bucket(cluster: SmallCluster, bucket: bytes, **changes: str) -> Any:
    return cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(bucket, changes, reply))


def replica_sets(cluster: SmallCluster, bucket: bytes = b"b", node: int = 1) -> set[tuple[int, ...]]:
    return {placement.read_replicas for placement in cluster.nodes[node].view.bucket(bucket).placements}


def key_counts_by_node(cluster: MembershipCluster) -> dict[int, int]:
    """The number of keys on each node that has any, once former replicas have dropped theirs."""
    cluster.until_steady()
    cluster.world.run(20_000)
    cluster.check_data(KEYS, lambda key: b"v-" + key)
    return {number: len(cluster.held(number)) for number in cluster.running() if cluster.held(number)}


def test_a_buckets_pinned_slot_is_0_if_inherited_and_otherwise_depends_on_its_name() -> None:
    table = BucketTable().changed(DEFAULTS, TOGETHER_PLACEMENT).changed(b"brief", {"ttl": "5"})
    table = table.changed(b"wide", {"placement": "spread"})
    assert [table.properties(name).pin for name in (DEFAULTS, b"any", b"brief", b"wide")] == [0, 0, 0, None]
    # Stored data depends on these values.
    assert [table.changed(name, TOGETHER_PLACEMENT).properties(name).pin for name in (b"jobs", b"locks")] == [15, 12]


@pytest.mark.parametrize("size", [3, 4, 6, 8])
def test_the_first_replicas_of_pinned_buckets_are_spread_over_the_members(size: int) -> None:
    lists = PreferenceLists(create_ring("c", [member(number) for number in range(1, size + 1)], 1024, 3))
    first = Counter(lists.replicas(pin, 3)[0] for pin in range(NAMED_PINS))
    assert len(first) == size and max(first.values()) <= 2 * NAMED_PINS // size


@pytest.mark.parametrize("pins", [(None, None), (None, 0), (0, None), (23, 0), (5, 5), (255, 16_383), (16_383, 254)])
def test_a_placement_scheme_encodes_replica_counts_regions_and_pinned_slots(
    pins: tuple[int | None, int | None],
) -> None:
    scheme = Quorum(3, 2, 2, Quorum(3, 2, 2, regions=255, pinned_to=pins[0]), 255, pinned_to=pins[1]).scheme
    assert (replica_counts_of(scheme), regions_kept(scheme), pins_of(scheme)) == ((3, 3), (255, 255), pins)
    assert is_scheme_unchanged(scheme) == (pins[0] == pins[1])


@pytest.mark.extended
@pytest.mark.parametrize("bucket", [b"b", pytest.param(DEFAULTS, marks=pytest.mark.extended)])
def test_changing_the_placement_moves_keys_to_one_replica_set_and_back(bucket: bytes) -> None:
    cluster = MembershipCluster(6)
    cluster.stock()
    assert isinstance(set_bucket(cluster, bucket, **TOGETHER_PLACEMENT), Admin)
    held = key_counts_by_node(cluster)
    (replicas,) = replica_sets(cluster)
    assert held == dict.fromkeys(replicas, len(KEYS))
    assert isinstance(set_bucket(cluster, bucket, placement="default"), Admin)
    held = key_counts_by_node(cluster)
    assert len(held) == 6 and sum(held.values()) == 3 * len(KEYS)


@pytest.mark.extended
def test_a_pinned_bucket_stays_on_one_replica_set_through_a_leave_and_a_join() -> None:
    cluster = MembershipCluster(5)
    set_bucket(cluster, DEFAULTS, **TOGETHER_PLACEMENT)
    cluster.stock()
    (replicas,) = replica_sets(cluster)
    leave = Leave(f"n{max(replicas)}")
    copies = {one["name"]: one["copies_before"] for one in cluster.plan(1, leave)["members"]}
    assert copies == {f"n{number}": 16 * (number in replicas) for number in range(1, 6)}
    cluster.begin(1, leave)
    cluster.until_steady()
    cluster.wait_to_join(6)
    cluster.begin(1, Join("n6"))
    cluster.until_stage(Stage.READ_OLD)
    held = key_counts_by_node(cluster)
    (replicas,) = replica_sets(cluster)
    assert held == dict.fromkeys(replicas, len(KEYS))


@pytest.mark.extended
def test_a_pinned_bucket_has_one_replica_set_in_each_region() -> None:
    cluster = MembershipCluster(8, regions=("eu", "us"))
    cluster.stock()
    set_bucket(cluster, b"b", **TOGETHER_PLACEMENT)
    held = key_counts_by_node(cluster)
    (eu,), (us,) = replica_sets(cluster, node=1), replica_sets(cluster, node=2)
    assert held == dict.fromkeys(eu + us, len(KEYS)) and len(held) == 6


def test_a_new_cluster_can_use_together_placement_as_its_default() -> None:
    file = found_cluster("c", [member(1)], NodeConfiguration(partitions=16, as_redis=True))
    assert decode_ring_value(file.founding()).buckets.properties(b"any").pin == 0


def test_the_trees_of_a_pinned_bucket_are_saved_and_loaded() -> None:
    cluster = MembershipCluster(3)
    set_bucket(cluster, b"b", **TOGETHER_PLACEMENT)
    cluster.stock()
    scheme = cluster.bucket_view().scheme
    cluster.nodes[1].stop()
    roots = cluster.nodes[1].storage.trees.forests[scheme].roots
    cluster.kill(1)
    cluster.boot(1)
    assert any(roots) and cluster.nodes[1].storage.trees.forests[scheme].roots == roots


def test_clients_are_routed_to_the_replicas_of_a_pinned_bucket_and_any_node_lists_all_its_keys() -> None:
    cluster = TransactionCluster(6)
    set_bucket(cluster, DEFAULTS, **TOGETHER_PLACEMENT)
    set_bucket(cluster, b"jobs", **TOGETHER_PLACEMENT)
    (usual,), (own,) = replica_sets(cluster), replica_sets(cluster, b"jobs")
    client = cluster.client(min(set(cluster.nodes) - {*usual}))
    ((first, last, master),) = client.call("CLUSTER", "SLOTS")
    leader = cluster.nodes[1].view.leaders.in_order(tuple(sorted(usual)))[0]
    assert (first, last) == (0, 16383) and member(leader).client_address.endswith(f":{master[1]}")

    router: Router[Node] = Router(Node)
    ring, default_n, defaults = ring_of_reply(client.call("KV.RING"))
    router.install(ring, None, default_n, defaults)
    buckets = client.call("KV.BUCKETS")
    router.set_buckets(placement_of_buckets(buckets))
    for bucket, replicas in ((b"any", usual), (b"jobs", own)):
        found = {tuple(node.address for node in router.replicas(bucket, slot_of_name(key))) for key in KEYS}
        assert found == {tuple(member(number).client_address for number in replicas)}

    names = [b"%b:%d" % (bucket, number) for bucket in (b"any", b"jobs") for number in range(10)]
    for name in names:
        client.call("SET", name, "v")
    assert sorted(client.call("KEYS", "*")) == names and client.call("DBSIZE") == len(names)
    assert msgspec.json.decode(client.call("KV.BUCKET", "jobs"))["placement"] == "together"


STREAM_OPTIONS = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}}
HIGH_THROUGHPUT = {
    "BillingMode": "PROVISIONED",
    "ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 2_000},
}


@pytest.mark.parametrize(
    ("more", "together"), [(STREAM_OPTIONS, True), (STREAM_OPTIONS | HIGH_THROUGHPUT, False), ({}, False)]
)
def test_a_table_item_has_the_same_replicas_as_its_update_records(more: dict[str, Any], together: bool) -> None:
    cluster = TableCluster(5)
    cluster.create(**more)
    for number in range(8):
        update = {"UpdateExpression": "ADD n :one", "TableName": TABLE, "Key": item(pk=str(number))}
        replies = cluster.send("UpdateItem", update | values(one=1), attempt=Attempt(str(number), is_retry=False))
        cluster.until(replies.copy)
    cluster.apply_tails()
    stored = {key for engine in cluster.engines.values() for key, _ in engine.scan(Space.DATA, b"", b"\xff")}
    view, bucket = cluster.nodes[1].view, bucket_of(TABLE)
    placed = {
        split_storage_key(key)[2]: view.placement_of(key).read_replicas
        for key in stored
        if split_storage_key(key)[1] == bucket
    }
    items = [key for key in placed if key.startswith(b"i")]
    assert len(items) == 8 and all(placed[key] == placed[b"r" + key[1:]] for key in items)
    assert (len(set(placed.values())) == 1) == together


@pytest.mark.extended
@pytest.mark.parametrize("obstacle", ["member down", "operator"])
def test_a_table_stays_spread_over_all_nodes_if_it_cannot_be_pinned(obstacle: str) -> None:
    cluster = TableCluster(5)
    if obstacle == "member down":
        cluster.kill(5)
        cluster.world.run(100)
    elif obstacle == "operator":
        set_bucket(cluster, bucket_of(TABLE), placement="spread")
    cluster.create(**STREAM_OPTIONS)
    cluster.ask("PutItem", Item=item(pk="a"))
    assert len(replica_sets(cluster, bucket_of(TABLE))) > 1


@pytest.mark.extended
def test_a_plan_counts_spread_buckets_even_if_the_default_placement_is_together() -> None:
    cluster = MembershipCluster(5)
    for bucket, placement in ((DEFAULTS, "together"), (b"wide", "spread")):
        set_bucket(cluster, bucket, placement=placement)
        cluster.until_steady()
    members = cluster.plan(1, SetWeight("n1", weight=2))["members"]
    for field in ("copies_before", "copies_after"):
        copies = [one[field] for one in members]
        assert min(copies) > 0 and sum(copies) == 2 * 3 * 16
