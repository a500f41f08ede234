"""A node was cut off for longer than `grace`, and brought deleted values back after the replicas had
changed.

Collections were proven by the replicas of the moment, and the node that was cut off was none of them: a spare had taken
its place, or the bucket's `n` was lower for a while. Now every member of the ring has to confirm.
"""

from __future__ import annotations

from quorate.core.store import Admin, GetResult, MembershipChange, PutResult
from quorate.node.options import NodeOptions
from tests.unit.collecting import GRACE_HOURS, QUIET_MS, collect
from tests.unit.membership_cluster import MembershipCluster

OPTIONS = NodeOptions(collect_quiet_ms=QUIET_MS)
SECRETS = [b"k%d" % index for index in range(30)]
ABSENT = 3


def cluster_without_one() -> MembershipCluster:
    cluster = MembershipCluster(3, options=OPTIONS, anti_entropy=True)
    for key in SECRETS:
        assert isinstance(cluster.put(1, key, b"secret", w=3), PutResult)
    for other in (1, 2):
        cluster.cut(ABSENT, other)
    cluster.world.run(3_000)
    return cluster


def delete_all_and_wait(cluster: MembershipCluster) -> None:
    for key in SECRETS:
        read = cluster.get(1, key)
        assert isinstance(read, GetResult)
        assert isinstance(cluster.delete(1, key, read.context), PutResult)
    for _ in range(3):
        cluster.wait(hours=GRACE_HOURS)
        cluster.world.run(2_000)
    collect(cluster)


def check_nothing_comes_back(cluster: MembershipCluster) -> None:
    cluster.heal()
    for other in list(cluster.nodes):
        if other != ABSENT:
            cluster.connect(other, ABSENT)
    cluster.world.run(60_000)
    for number in cluster.running():
        assert [key for key in SECRETS if cluster.values(number, key, r=2)] == []


def test_another_n_and_back() -> None:
    """The change waits for the node that is cut off, so the operator takes it back in the end."""
    cluster = cluster_without_one()
    changes = {"n": "2", "r": "1", "w": "2"}
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", changes, reply)), Admin)
    delete_all_and_wait(cluster)
    assert isinstance(cluster.abort(1), Admin)
    check_nothing_comes_back(cluster)


def test_a_spare_comes_and_goes() -> None:
    cluster = cluster_without_one()
    cluster.wait_to_join(4)
    cluster.begin(1, MembershipChange("join", "n4"))
    cluster.run_until(lambda: 4 in cluster.nodes, "it enters")
    cluster.cut(ABSENT, 4)
    there = (1, 2, 4)
    cluster.run_until(
        lambda: all(cluster.stage(n) is None and cluster.nodes[n].ring().version > 1 for n in there), "joined", 200_000
    )
    delete_all_and_wait(cluster)
    cluster.begin(1, MembershipChange("leave", "n4"))
    cluster.world.run(60_000)
    check_nothing_comes_back(cluster)
