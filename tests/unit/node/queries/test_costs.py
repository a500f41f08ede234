"""Listings, index queries and the expiry of items ask only the members that they need."""

from functools import partial

import pytest

from quorate.data.tables.upkeep import TableUpkeep
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import Admin
from quorate.node.queries.indexes.cover import spare_members
from quorate.node.queries.indexes.messages import IndexAsk, ItemsExpired
from quorate.node.queries.listing.listing import Listing
from quorate.node.queries.listing.messages import RootsAsk, Scan
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.table_cluster import TableCluster, item
from tests.support.protocols.cluster_client import ClusterClient, call, server_of
from tests.support.scenarios.indexed_bucket import KEYS, create_index, fill_bucket


def asked(cluster: MembershipCluster, kinds: object) -> set[int]:
    return {target for _, target, message in cluster.sent if isinstance(message, kinds)}


def together_but_for(spread: bytes) -> MembershipCluster:
    cluster = MembershipCluster(5, defaults=BucketProperties(conflicts="none", strict=True))
    for name, placement in ((b"", "together"), (spread, "spread")):
        change = partial(cluster.nodes[1].admin.set_bucket, name, {"placement": placement})
        assert isinstance(cluster.call(change), Admin)
        cluster.until_steady()
    return cluster


@pytest.mark.extended
@pytest.mark.parametrize("buckets", ["az", "amz"])
def test_buckets_with_different_replicas_are_listed_in_bulk(buckets: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = together_but_for(b"m")
    names = [f"{bucket}:{number}".encode() for bucket in buckets for number in range(30)]
    for name in names:
        call(cluster, "SET", name, "v")
    for name in names[::2]:
        call(cluster, "DEL", name)
    cluster.world.run(2_000)
    cluster.sent.clear()
    doubtful: list[bytes] = []
    read = Listing._read_with_quorum
    monkeypatch.setattr(
        Listing, "_read_with_quorum", lambda self, keys, found: doubtful.extend(keys) or read(self, keys, found)
    )
    for node in cluster.nodes:
        assert sorted(call(cluster, "KEYS", "*", node=node)) == sorted(names[1::2])
    assert all(message.horizon_ms for _, _, message in cluster.sent if isinstance(message, Scan)), "deletes are skipped"
    client = ClusterClient(cluster, server_of(cluster, 4))
    cursor, found = client.call("SCAN", 0, "COUNT", 2)
    while cursor != b"0":
        cursor, more = client.call("SCAN", cursor, "COUNT", 2)
        found += more
    assert sorted(found) == sorted(names[1::2])
    assert not doubtful


@pytest.mark.extended
def test_a_listing_of_database_0_spares_the_replicas_of_other_databases() -> None:
    cluster = together_but_for(b"redis-db-1")
    call(cluster, "SET", "key", "v")
    call(cluster, "SET", "redis-db-1:key", "v")
    cluster.sent.clear()
    assert call(cluster, "KEYS", "*") == [b"key"]
    assert asked(cluster, (Scan, RootsAsk)) <= set(cluster.preference_list(b"key")[0])


def test_a_cover_of_three_hosts_spares_one() -> None:
    groups = [(worker, 16 + worker, 32 + worker) for worker in range(16)]
    assert sorted(spare_members(range(48), groups, 2)) == list(range(32, 48))
    assert sorted(spare_members(range(1, 48), groups, 2)) == list(range(33, 48))


@pytest.mark.parametrize("fault", ["", "frozen", "killed"])
def test_an_index_query_asks_a_spare_replica_only_if_another_fails(fault: str) -> None:
    cluster = MembershipCluster()
    create_index(cluster)
    fill_bucket(cluster)
    cluster.sent.clear()
    if fault == "frozen":
        cluster.muted.add(2)
    elif fault == "killed":
        cluster.postpones = lambda sender, target, message: isinstance(message, IndexAsk) and 20
        cluster.world.at(10, lambda: cluster.kill(2))
    began_ms = cluster.world.now_ms
    assert call(cluster, "KV.QUERY", "b", "n")[1] == [key.encode() for key in KEYS]
    assert cluster.world.now_ms - began_ms < 300
    assert (3 in asked(cluster, IndexAsk)) == bool(fault)


@pytest.mark.extended
def test_a_ttl_index_is_queried_only_while_items_have_expired() -> None:
    cluster = TableCluster(5)
    cluster.create()
    cluster.ask("UpdateTimeToLive", TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})

    async def keep_up(upkeep: TableUpkeep) -> float:
        await upkeep.round()
        return 1_000

    for number, node in cluster.nodes.items():
        node.ports.tasks.add("tables", partial(keep_up, TableUpkeep(node, *cluster.parts(number))), 0)
    for key in "abcd":
        cluster.ask("PutItem", Item=item(pk=key, ends=cluster.ports[1].wall_ms() // 1000 + 22))
        cluster.world.run(10_000)
        cluster.sent.clear()
        cluster.world.run(11_000)
        assert not cluster.count_sent((IndexAsk, ItemsExpired))
        cluster.world.run(8_000)
        assert cluster.items() == []
