"""A counter reset stores its markers in a tree if they would not fit into the record."""

import pytest

from quorate.base.limits import ELEMENTS_BYTES_MAX
from quorate.dynamo.requests import PutResult
from quorate.values.elements.changes import ADD, Change
from quorate.values.elements.elements import HASH
from quorate.values.requests import ChangeElements
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.outcome_cluster import KEY, execute, outcome_cluster

NAME_BYTES = 32_000
FIELDS = [HASH + b"%03d" % number + b"." * NAME_BYTES for number in range(ELEMENTS_BYTES_MAX // NAME_BYTES + 2)]
HALVES = FIELDS[::2], FIELDS[1::2]


def with_counters_of_the_second_replica() -> MembershipCluster:
    cluster = outcome_cluster(3, "siblings")
    second = cluster.replicas[1]
    for half in HALVES:
        request = ChangeElements(b"b", KEY, tuple([Change(ADD, field, 50) for field in half]))
        # Send it as a forwarded request, so that the second replica coordinates it.
        done = cluster.call(lambda reply, put=request: cluster.coordinate(second, put, reply, 1_000))
        assert isinstance(done, PutResult)
    cluster.world.run(100)
    return cluster


@pytest.mark.extended
def test_a_hash_with_many_counters_from_another_node_can_be_given_a_ttl_copied_and_deleted() -> None:
    cluster = with_counters_of_the_second_replica()
    lines = ("EXPIRE b:k 100", "COPY b:k b:new", "DEL b:k", "HLEN b:new", "EXISTS b:k")
    assert [execute(cluster, cluster.replicas[0], line) for line in lines] == [1, 1, 1, len(FIELDS), 0]
