"""Joining: a candidate becomes a member and bootstraps, and the others delete the partitions that they gave up."""

from quorate.dynamo.ring.transition import Stage
from tests.support.clusters.membership_cluster import JOIN, KEYS, joining


def test_a_fourth_node_joins_automatically_once_it_is_accepted() -> None:
    cluster = joining()
    cluster.begin(1, JOIN)
    stages = []
    for _ in range(6_000):
        stage = cluster.stage(1)
        if stage not in stages:
            stages.append(stage)
        if stage is None:
            break
        cluster.world.run(10)
    assert stages == [Stage.CONNECT, Stage.READ_OLD, Stage.READ_NEW, None]
    cluster.check_all()
    ring = cluster.ring_now()
    assert [member.number for member in ring.members] == [1, 2, 3, 4]
    assert ring.version == cluster.ring.version + 4
    assert cluster.held(4), "it holds something"
    for number in (1, 2, 3):
        assert len(cluster.held(number)) < len(KEYS), "and they hold less than all"


def test_a_node_joins_while_anti_entropy_runs_constantly() -> None:
    cluster = joining(anti_entropy=True)
    cluster.begin(2, JOIN)
    cluster.check_all()
