"""After real nodes are killed during writes, their hash trees still match the records on disk."""

from pathlib import Path

import msgspec
import pytest

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.ports import Space
from quorate.cli.connections.link import Link
from quorate.dynamo.store.journal import checkpoint_key
from quorate.dynamo.store.merkle import Forest, leaves_per_partition
from quorate.storage.documents import strip_checksum
from quorate.storage.envelope import unpack
from tests.support.processes.background_load import BackgroundClients
from tests.support.processes.cluster import PATIENT_TIMEOUT_MS, Cluster, MakeCluster
from tests.support.processes.settled import eventually, wait_until_all_connected, wait_until_hints_are_delivered

pytestmark = pytest.mark.integration

KILL_COUNT = 3


def ready_trees(link: Link) -> dict[str, int]:
    """How many trees of each node are ready."""
    members = link.document("KV.STATUS")["members"]
    return {member["name"]: member["report"].get("trees", {"ready": 0})["ready"] for member in members}


def stored_and_computed_trees(path: Path, partitions: int) -> tuple[Forest, Forest, int]:
    """Return the trees that a clean stop saved under `path`, the trees computed from its records, and the record
    count."""
    leaf_count = leaves_per_partition(partitions)
    saved, made = Forest(partitions, leaf_count), Forest(partitions, leaf_count)
    engine = RocksDbEngine(path, lambda callback: None)
    try:
        assert engine.report.clean
        for row, stored in engine.scan(Space.META, checkpoint_key(0), checkpoint_key(partitions)):
            for leaves in msgspec.msgpack.decode(strip_checksum(stored, row))[2].values():
                saved.set_leaves(int.from_bytes(row[-2:], "big"), leaves)
        records = 0
        for key, stored in engine.scan(Space.DATA, b"", b"\xff\xff"):
            made.update(key, unpack(key, stored)[0])
            records += 1
    finally:
        engine.close()
    return saved, made, records


def test_hash_trees_match_the_records_after_kills_during_writes(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(3, patient=True)
    partitions = len(cluster.plan.cluster.ring.owners)
    everyone = [member.name for member in cluster.members]
    with BackgroundClients(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as users:
        for kill in range(KILL_COUNT):
            users.wait_for(100)
            cluster.node(1 + kill).kill()
            users.wait_for(50)
            cluster.restart(1 + kill)
            with Link(cluster.address(1)) as link:
                wait_until_all_connected(link, names=everyone)
        users.wait_for(100)
    with Link(cluster.address(1)) as link:
        wait_until_hints_are_delivered(link)
        eventually("all trees are ready", lambda: ready_trees(link) == dict.fromkeys(everyone, partitions))
    for member in cluster.members:
        assert cluster.node(member.number).terminate() == 0
    for member in cluster.members:
        saved, made, records = stored_and_computed_trees(cluster.plan.data_path(member) / "store", partitions)
        assert records >= len(users.written), "every node has every key, and so the check had something to see"
        assert saved.roots == made.roots
        assert all(saved.leaves(partition) == made.leaves(partition) for partition in range(partitions))
    cluster.start()
    with Link(cluster.address(1)) as link:
        assert ready_trees(link) == dict.fromkeys(everyone, partitions), "loaded, without any walk"
    assert "this is a bug" not in cluster.logs()
