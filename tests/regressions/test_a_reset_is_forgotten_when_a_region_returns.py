"""The first write after a partition dropped old trees of marks, before the other region's increments had arrived.
These then counted again what the reset had removed."""

from __future__ import annotations

import pytest

from quorate.core.pages.mark_trees import MANY_TREES, trees_in
from quorate.core.record import decode_record
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.node.serving.test_mark_trees import agree, count, do
from tests.unit.node.test_paged_collections import cluster_of

NEAR, FAR = (1, 3, 5), (2, 4, 6)


def trees(cluster: MembershipCluster, node: int) -> int:
    return len(trees_in(decode_record(cluster.bodies(b"k")[node - 1]).cells))


@pytest.mark.sources
@pytest.mark.parametrize("reason", ["many", "large"])
def test_trees_stay_until_the_other_region_has_caught_up(reason: str, monkeypatch: pytest.MonkeyPatch):
    if reason == "large":
        monkeypatch.setattr("quorate.core.pages.mark_trees.CELLS_BYTES_MAX", 100)
    cluster = cluster_of("siblings", 6, regions=("eu", "us"), anti_entropy=True)
    first, second, third = [node for node in cluster.preference_list(b"k")[0] if node in NEAR]
    count(cluster, FAR[0], range(10), 50)
    cluster.world.run(1_000)
    for near in NEAR:
        for far in FAR:
            cluster.cut(near, far)
    count(cluster, FAR[0], range(1), 3)
    do(cluster, first, "DEL")
    for _ in range(MANY_TREES // 2 + 1 if reason == "many" else 0):
        count(cluster, second, range(1, 2), 1)
        do(cluster, first, "DEL")
    cluster.wait(hours=2)
    cluster.world.run(1_000)

    # The third node has coordinated nothing during the partition, and its links return first.
    cluster.heal(introduced=True)
    for near in (first, second):
        for far in FAR:
            cluster.cut(near, far)
    count(cluster, third, range(1, 2), 1)
    agree(cluster)
    assert do(cluster, first, "ZSCORE m0") == b"3"

    before = trees(cluster, third)
    cluster.wait(hours=2)
    cluster.pass_time_in_touch()
    count(cluster, third, range(1, 2), 1)
    assert trees(cluster, third) < before
