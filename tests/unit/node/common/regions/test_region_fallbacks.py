"""While a bucket moves to another region, the nodes there do not yet have the values that their writes would
replace."""

import pytest

from quorate.base.failure import Failure
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.membership_cluster import MembershipCluster

US, AP = (2, 5, 8), (3, 6, 9)


@pytest.mark.extended
def test_keys_deleted_while_a_bucket_moved_do_not_return() -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    set_bucket(cluster, b"b", regions="ap")
    cluster.until_steady()
    cluster.put(AP[0], b"key", b"value")
    cluster.reports_plan_progress = False  # This keeps the plan at its first stage.
    cluster.nodes[US[0]].admin.set_bucket(b"b", {"regions": "us"}, lambda reply: None)
    cluster.world.run(20)
    for one in AP:
        for other in cluster.nodes:
            if other not in AP:
                cluster.cut(one, other)
    deleted = cluster.delete(US[0], b"key", None)
    cluster.reports_plan_progress = True
    cluster.heal()
    cluster.until_steady()
    assert isinstance(deleted, Failure) and deleted.kind == "unavailable"
    assert cluster.values(US[0], b"key") == [b"value"]
