"""A node with a full disk refuses writes, but still hands over data and deletes what other nodes now store."""

import pytest

from tests.support.clusters.bootstrap_cluster import fill_disks
from tests.support.clusters.membership_cluster import JOIN, joining
from tests.support.clusters.small_cluster import SmallCluster


@pytest.mark.slow
def test_a_new_node_takes_data_from_members_whose_disks_are_full() -> None:
    cluster = joining()
    fill_disks(cluster, 1, 2, 3)
    before = {number: len(cluster.held(number)) for number in (1, 2, 3)}
    cluster.begin(1, JOIN)
    cluster.world.run(300_000)
    assert cluster.stage(1) is None, "the change is complete"
    assert cluster.held(4)
    for number in (1, 2, 3):
        assert len(cluster.held(number)) < before[number], "it has deleted what it no longer replicates"


def test_a_fallback_with_a_full_disk_still_delivers_its_hints() -> None:
    cluster = SmallCluster(4)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    cluster.kill(write_replicas[2])
    cluster.put(write_replicas[0], b"k", b"v")
    assert cluster.hints() == {fallbacks[0]: {write_replicas[2]: 1}}
    fill_disks(cluster, fallbacks[0])
    cluster.come_back(write_replicas[2])
    cluster.world.run(60_000)
    assert cluster.hints() == {}
