"""A member's new address enters the ring without a plan, even while another plan is under way."""

import msgspec
import pytest

from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Leave
from tests.support.clusters.membership_cluster import MembershipCluster


def restart_at_new_address(cluster: MembershipCluster, number: int) -> None:
    """Restart the node at other addresses."""
    cluster.kill(number)
    cluster.own[number] = msgspec.structs.replace(
        cluster.own[number],
        peer_address="127.0.0.1:17600",
        client_address="127.0.0.1:17400",
        http_address="127.0.0.1:17500",
    )
    cluster.join(number)


def test_the_ring_records_a_members_new_address() -> None:
    cluster = MembershipCluster(3)
    cluster.stock()
    restart_at_new_address(cluster, 2)
    cluster.run_until(lambda: all(node.ring().version == 2 for node in cluster.nodes.values()), "it is told to all")
    ring = cluster.nodes[1].ring()
    assert ring.member(2) == cluster.own[2]
    assert (ring.owners, ring.transition) == (cluster.ring.owners, None)
    cluster.check_all()
    assert cluster.ring_now().version == 2, "and once is enough"


def test_a_member_at_an_unchanged_address_proposes_nothing() -> None:
    cluster = MembershipCluster(3)
    cluster.kill(2)
    cluster.join(2)
    cluster.world.run(20_000)
    assert cluster.ring_now().version == 1


def test_a_new_address_is_recorded_as_soon_as_there_is_a_majority() -> None:
    cluster = MembershipCluster(3)
    cluster.kill(1)
    cluster.kill(3)
    restart_at_new_address(cluster, 2)
    cluster.world.run(120_000)
    assert cluster.nodes[2].ring().version == 1
    report = cluster.nodes[2].admin.inspection.report().document
    assert report["state"] == "up" and "restart them with their new peer addresses" in report["reason"]
    cluster.join(3)
    assert cluster.nodes[2].admin.inspection.report().document["reason"] == ""
    cluster.run_until(lambda: cluster.nodes[3].ring().version == 2, "it is told to the other one")
    assert cluster.nodes[3].ring().member(2) == cluster.own[2]


@pytest.mark.extended
def test_a_member_can_change_its_address_during_a_plan() -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    cluster.begin(1, Leave("n4"))
    cluster.until_stage(Stage.READ_OLD)
    restart_at_new_address(cluster, 2)
    cluster.until_steady()
    cluster.check_all()
    ring = cluster.ring_now()
    assert [member.number for member in ring.members] == [1, 2, 3]
    assert ring.member(2) == cluster.own[2]
    assert ring.version == 5
