"""Nodes join and leave a cluster whose members are 1, 40 and 150 ms apart."""

import pytest

from quorate.interface.membership import Join, Leave
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

REGION_BY_NODE = {1: "eu", 2: "us", 3: "ap"}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("place", ["eu", "ap"])
def test_distant_nodes_join_and_leave(place: str) -> None:
    cluster = MembershipCluster(len(REGION_BY_NODE), places=REGION_BY_NODE)
    cluster.places |= dict.fromkeys(range(4, 10), place)
    cluster.reply_limit_ms = 20_000  # An operator's command may take some seconds.
    cluster.stock()
    found = cluster.wait_to_join(4)
    cluster.begin(1, Join(found.name))
    cluster.check_agreement()
    assert len(cluster.ring_now().members) == 4
    cluster.begin(3, Leave("n1"))
    cluster.check_agreement()
    assert [member.number for member in cluster.ring_now().members] == [2, 3, 4]
    cluster.check_data(KEYS, lambda key: b"v-" + key)
