"""The disk of a running node was restored from a snapshot, and acknowledged writes disappeared.

A file system's snapshot (ZFS, btrfs, LVM, a cloud volume) needs no stop of the node. The store in it is whole, and the
store that it replaces reserved no more epochs since, so no peer noticed anything: the node issued the dots of its later
incarnation again.

Now the machine's memory knows how far a store had come. A store that is not there trusts none of its markers, and takes
new actors. `tests/unit/adapters/test_rocksdb_crash.py` has the same with RocksDB's files.
"""

from __future__ import annotations

import json
import shutil

import pytest

from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import Failure, PutResult
from tests.conftest import Cluster
from tests.unit.small_cluster import SmallCluster

KEY = b"k"


def put(cluster: SmallCluster, number: int, value: bytes) -> None:
    """A write that stands beside the others: each of them counts."""
    assert isinstance(cluster.put(number, KEY, value, EMPTY_CONTEXT), PutResult)
    cluster.world.run(100)


@pytest.mark.parametrize("anti_entropy", [False, True])
def test_neither_what_others_have_nor_the_next_write_is_lost(anti_entropy: bool) -> None:
    cluster = SmallCluster(anti_entropy=anti_entropy)
    put(cluster, 2, b"1")
    snapshot = dict(cluster.engines[2].data)
    put(cluster, 2, b"2")
    put(cluster, 2, b"3")
    cluster.kill(2)
    cluster.engines[2].data = dict(snapshot)
    cluster.join(2)
    cluster.world.run(100)
    put(cluster, 2, b"4")
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3", b"4"]


def test_it_serves_nobody_before_it_has_met_its_peers() -> None:
    """What it holds may be outdated, and nobody could say so."""
    cluster = SmallCluster(anti_entropy=True)
    put(cluster, 2, b"1")
    snapshot = dict(cluster.engines[2].data)
    put(cluster, 2, b"2")
    cluster.kill(2)
    cluster.engines[2].data = dict(snapshot)
    cluster.cut(1, 2)
    cluster.cut(2, 3)
    cluster.join(2)
    cluster.world.run(20_000)
    refused = cluster.put(2, KEY, b"3", EMPTY_CONTEXT, w=1)
    assert isinstance(refused, Failure) and "set back to an earlier state" in refused.message
    assert isinstance(cluster.get(2, KEY, r=1), Failure)
    cluster.heal()
    cluster.world.run(1_000)
    put(cluster, 2, b"3")
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3"]


@pytest.mark.integration
def test_a_real_node_whose_directory_is_put_back(cluster: Cluster) -> None:
    directory = cluster.plan.data_path(cluster.members[1])

    def put_through_n2(value: str) -> None:
        done = cluster.cli("put", "b", "k", value, node=2)
        assert done.returncode == 0, done.stderr.decode()

    put_through_n2("1")
    cluster.node(2).stop()
    snapshot = shutil.copytree(directory, directory.with_name("snapshot"))
    cluster.node(2).cont()
    put_through_n2("2")
    cluster.node(2).kill()
    shutil.rmtree(directory)
    shutil.move(snapshot, directory)
    cluster.restart(2)
    put_through_n2("3")
    for number in (1, 2, 3):
        found = json.loads(cluster.cli("get", "b", "k", "--r", "3", "--json", node=number).stdout)
        assert "3" in [sibling["value"] for sibling in found.get("siblings", [found])]
