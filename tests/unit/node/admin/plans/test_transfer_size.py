"""A plan's estimate matches the data that it then copies, whichever node makes it."""

import pytest

from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Leave
from tests.support.clusters.membership_cluster import MembershipCluster

TOGETHER = BucketProperties(conflicts="none", placement="together", strict=True)


@pytest.mark.parametrize("defaults", [None, TOGETHER])
def test_every_node_estimates_the_data_of_a_leaving_member(defaults):
    cluster = MembershipCluster(5, defaults=defaults)
    for index in range(100):
        cluster.put(1, b"k%d" % index, bytes(10_000))
    cluster.world.run(3_000)
    before = {number: set(cluster.held(number)) for number in cluster.nodes}
    leaving = max(before, key=lambda number: len(before[number]))
    (estimate,) = {cluster.plan(number, Leave(f"n{leaving}"))["bytes"] for number in before}
    cluster.begin(1, Leave(f"n{leaving}"))
    cluster.until_steady()
    copied = sum(len(set(cluster.held(number)) - before[number]) for number in before if number != leaving)
    assert copied > 0 and estimate == pytest.approx(10_000 * copied, rel=0.2)


def test_a_plan_reports_that_its_size_is_unknown_if_some_data_cannot_be_counted():
    cluster = MembershipCluster(5, defaults=BucketProperties(n=1, r=1, w=1))
    assert "bytes_unknown" not in cluster.plan(1, Leave("n2"))
    cluster.kill(5)
    assert cluster.plan(1, Leave("n2"))["bytes_unknown"]
