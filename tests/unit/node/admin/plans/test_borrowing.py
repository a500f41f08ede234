"""A joining node and one member are down. Without a fallback, a plan's old and new replica sets stand in for each other
(`dynamo.quorum.put_tally`)."""

import pytest

from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster


def cluster_with_dead_newcomer(size: int, stage: Stage) -> tuple[MembershipCluster, int]:
    """Return a cluster whose joining node has died in this stage, and that node's number."""
    cluster = MembershipCluster(size)
    cluster.stock()
    newcomer = size + 1
    cluster.wait_to_join(newcomer)
    cluster.begin(1, Join(f"n{newcomer}"))
    cluster.until_stage(stage)
    cluster.run_until(lambda: newcomer in cluster.nodes, "it enters", step_ms=1)
    cluster.kill(newcomer)
    return cluster, newcomer


def write_and_read_all(cluster: MembershipCluster, through: list[int]) -> None:
    for key in KEYS:
        for number in through:
            put = cluster.put(number, key, b"%d " % number + key, w=2)
            assert isinstance(put, PutResult), (number, key, put)
            got = cluster.get(number, key, 2)
            assert isinstance(got, GetResult), (number, key, got)
            assert b"%d " % number + key in [sibling.value for sibling in got.siblings]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("stage", [Stage.READ_OLD, Stage.READ_NEW])
def test_all_partitions_stay_available_while_a_joining_node_is_down(stage: Stage) -> None:
    cluster, _ = cluster_with_dead_newcomer(3, stage)
    write_and_read_all(cluster, [1, 2, 3])


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("dead", [1, 2, 3])
@pytest.mark.parametrize("size", [3, 5])
def test_all_partitions_stay_available_while_a_joining_node_and_one_member_are_down(size: int, dead: int) -> None:
    """The joining node has no data yet. With three members and R=W=2, one member may fail, as it may without a plan."""
    cluster, newcomer = cluster_with_dead_newcomer(size, Stage.READ_OLD)
    cluster.kill(dead)
    write_and_read_all(cluster, [number for number in range(1, size + 1) if number != dead])
    cluster.join(dead)
    cluster.join(newcomer)
    cluster.until_steady()
    cluster.check_agreement()
    for key in KEYS:
        values = {number: cluster.values(number, key, r=3) for number in cluster.running()}
        assert len(set(map(tuple, values.values()))) == 1 and values[1], key


def test_writes_made_while_two_nodes_were_away_still_have_two_copies_after_they_return() -> None:
    """Each write counted towards both the old and the new quorum, so it must survive an abort of the plan."""
    cluster, _ = cluster_with_dead_newcomer(3, Stage.READ_OLD)
    cluster.kill(3)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"late " + key, w=2), PutResult)
    for key in KEYS:
        assert cluster.values(2, key, r=1) == [b"late " + key]
    cluster.abort(1)
    cluster.join(3)
    cluster.until_steady()
    cluster.check_data(KEYS, lambda key: b"late " + key)
