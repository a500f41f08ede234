"""A founding node started with an empty disk, and formed a new cluster.

The file that it was started with was from the day when the founder was alone. All members
that the file names agreed that they remember nothing, as those of a new cluster do. So the founder answered "not found"
for acknowledged keys and acknowledged writes on its one disk: until the others connected, or for good while they were
down. Siblings and deleted values followed.

A cluster is new only until a node has served by its file. Members that begin empty later wait for one that remembers.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from quorate.core.store import Admin, Failure, MembershipChange, PutResult
from quorate.node.ring.keeper import WIPED
from quorate.node.ring.voter_recovery import PATIENCE_MS
from quorate.server.cluster.cluster_file import (
    ClusterFile,
    found_cluster,
    mark_served,
    read_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.identity import establish, identify
from quorate.server.cluster.ring_copy import RingCopy
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import DataDirectory, Identity
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.small_cluster import SECRET, member

KEYS = [b"k%d" % index for index in range(20)]


def grown(founders: int) -> MembershipCluster:
    cluster = MembershipCluster(founders, anti_entropy=True)
    for number in range(founders + 1, founders + 3):
        cluster.wait_to_join(number)
        cluster.begin(1, MembershipChange("join", f"n{number}"))
        cluster.until_steady()
    for key in KEYS:
        assert isinstance(cluster.put(founders + 1, key, b"v"), PutResult)
    return cluster


@pytest.mark.parametrize("founders", [1, 2])
def test_refilled_founders_wait_for_a_member_that_remembers(founders: int) -> None:
    """Two founders: the workers of one host, whose disk is lost."""
    cluster = grown(founders)
    for number in range(1, founders + 3):
        cluster.wipe(number) if number <= founders else cluster.kill(number)
    for number in range(1, founders + 1):
        cluster.join(number)
    for restarted in (False, True):
        if restarted:
            cluster.kill(1)
            cluster.join(1)
        cluster.world.run(2 * PATIENCE_MS)
        for result in (cluster.get(1, KEYS[0], 1), cluster.put(1, KEYS[0], b"second", w=1)):
            assert isinstance(result, Failure) and (result.kind, result.message) == ("unavailable", WIPED)
        assert not cluster.nodes[1].reachable(1), "/readyz"
        status = cluster.call(cluster.nodes[1].status)
        assert isinstance(status, Admin)
        report = status.document["members"][0]["report"]
        assert (report["state"], report["reason"], status.document["warnings"]) == ("waiting", WIPED, [])
    cluster.come_back(founders + 1, founders + 2)
    cluster.run_until(lambda: cluster.nodes[1].serves, "it is told of the newest ring")
    cluster.world.run(5_000)
    for key in KEYS:
        assert cluster.values(1, key) == [b"v"]


def test_nothing_is_answered_before_the_others_have_connected() -> None:
    cluster = grown(1)
    cluster.wipe(1)
    cluster.boot(1)
    cluster.world.run(300)
    assert isinstance(cluster.get(1, KEYS[0], 1), Failure)


# The node's own cluster file.


def file_of(members: int) -> ClusterFile:
    return found_cluster("c" * 32, [member(number) for number in range(1, members + 1)], 16, "rocksdb")


def test_a_file_is_new_until_a_node_has_served_by_it(tmp_path: Path) -> None:
    path = tmp_path / "cluster.json"
    write_cluster_file(path, file_of(1))
    directory = DataDirectory.open(tmp_path / "n1")
    configuration = NodeConfiguration(name="n1", cluster=str(path))
    first = identify(configuration, directory)
    establish(first, directory)
    assert first.new_cluster and identify(configuration, directory).new_cluster, "it was killed before it served"

    async def serve() -> None:
        copy = RingCopy(directory, first.founding, 1)
        copy.on_ring(first.founding.founding())
        await copy.written()

    asyncio.run(serve())
    assert not identify(configuration, directory).new_cluster, "only its store is lost"
    mark_served(path)
    other = DataDirectory.open(tmp_path / "empty")
    assert not identify(configuration, other).new_cluster
    directory.close()
    other.close()


def test_a_node_keeps_its_file_up_to_date(tmp_path: Path) -> None:
    """So that a copy of any node's file starts any other member on an empty disk, also one that joined later."""
    cluster = grown(1)
    rings = [cluster.founding, cluster.nodes[2].rings.chain.confirmed]
    kept = file_of(1)
    directory = DataDirectory.open(tmp_path / "n1")
    write_cluster_file(directory.cluster_path, kept)

    async def follow(number: int) -> ClusterFile | None:
        copy = RingCopy(directory, kept, number)
        for ring in rings:
            copy.on_ring(ring)
        await copy.written()
        return read_cluster_file(directory.cluster_path)

    assert asyncio.run(follow(1)) == kept, "this is no node's directory (any more)"
    directory.claim(Identity(kept.cluster_id, member(1).id, "n1", 1, "rocksdb"))
    assert asyncio.run(follow(9)) == kept, "a member that has left may still have to hand over what it holds"
    renewed = asyncio.run(follow(1))
    assert renewed is not None and renewed.founding() == rings[-1]
    assert (renewed.secret, renewed.new, renewed.member_named("n3").number) == (SECRET.secret, False, 3)
    directory.close()
