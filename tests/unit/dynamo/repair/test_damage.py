"""A damaged record is removed only once it is certain that no replica has an intact copy."""

from quorate.base.errors import DamagedRecord
from quorate.base.ports import Space
from quorate.dynamo.versions.record import encode_record
from quorate.storage.envelope import digest_of
from tests.support.clusters.exchange_cluster import (
    damage_record,
    plant_record,
    record_of,
    run_exchange,
    start_exchange,
    stored_key,
)
from tests.support.clusters.small_cluster import SmallCluster

KEY = b"k"


def cluster_with_damage_at_n3(holders: tuple[int, ...]) -> SmallCluster:
    """Return a cluster in which node 3 has found its copy damaged, and the nodes in `holders` have an intact copy."""
    cluster = SmallCluster()
    for number in (*holders, 3):
        plant_record(cluster, number, KEY, record_of(b"v"))
    cluster.world.run(100)
    damage_record(cluster, 3, KEY)
    read_damaged_record(cluster)
    cluster.world.run(2_000)  # The tree is rebuilt.
    return cluster


def read_damaged_record(cluster: SmallCluster) -> None:
    try:
        cluster.nodes[3].storage.records.read(stored_key(cluster, KEY))
    except DamagedRecord:
        return
    raise AssertionError("it is damaged")


def bytes_at_3(cluster: SmallCluster) -> bytes | None:
    cluster.nodes[3].storage.commits.flush()
    return cluster.engines[3].data.get((Space.DATA, stored_key(cluster, KEY)))


def test_a_damaged_record_is_removed_only_after_all_other_replicas_are_found_to_lack_it() -> None:
    cluster = cluster_with_damage_at_n3(holders=())
    run_exchange(cluster, 3, 1)
    assert bytes_at_3(cluster) is not None, "node 2 may have it"
    run_exchange(cluster, 3, 1)
    assert bytes_at_3(cluster) is not None, "node 1 twice is not node 2"
    run_exchange(cluster, 3, 2)
    assert bytes_at_3(cluster) is None
    assert cluster.nodes[3].storage.trees.damaged_keys() == []
    assert cluster.get(3, KEY, r=3).siblings == []


def test_a_damaged_record_is_restored_from_any_replica_that_has_it() -> None:
    cluster = cluster_with_damage_at_n3(holders=(2,))
    run_exchange(cluster, 3, 1)
    run_exchange(cluster, 3, 2)
    stored = cluster.nodes[3].storage.records.read(stored_key(cluster, KEY))
    assert stored is not None and stored[2] == encode_record(record_of(b"v"))


def test_a_damaged_record_is_not_removed_on_the_evidence_of_an_earlier_exchange() -> None:
    cluster = SmallCluster()
    for number in (1, 2, 3):
        plant_record(cluster, number, KEY, record_of(b"v"))
    cluster.world.run(100)
    damage_record(cluster, 3, KEY)
    under_way = [start_exchange(cluster, 3, 1)]
    cluster.world.run(1)
    read_damaged_record(cluster)
    under_way[0].finish()
    cluster.world.run(2_000)
    for number in (1, 2):
        records = cluster.nodes[number].storage.records
        place = stored_key(cluster, KEY)
        digest = digest_of(place, encode_record(record_of(b"v")))
        if number == 2:
            assert records.remove(place, digest, lambda argument, durable: None, None)
    run_exchange(cluster, 3, 2)
    assert bytes_at_3(cluster) is not None, "node 1 has it, and was asked before the damage was known"
    run_exchange(cluster, 3, 1)
    assert cluster.values(3, KEY, r=2) == [b"v"]
