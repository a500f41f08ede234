"""A host with several workers joins, leaves and is replaced as a unit. These tests run full nodes with data."""

import pytest

from quorate.base.failure import Failure
from quorate.interface.membership import Join, Leave, Replace
from tests.support.clusters.membership_cluster import MembershipCluster


def with_waiting_host(name: str, *indices: int, host: str = "h9") -> MembershipCluster:
    """Three members with data, and the workers of a host that waits to join."""
    cluster = MembershipCluster(3)
    cluster.stock()
    for place, index in enumerate(indices, start=1):
        cluster.wait_to_join(index, name=f"{name}.{place}", host=host)
    return cluster


def member_names(cluster: MembershipCluster) -> list[str]:
    return [member.name for member in cluster.ring_now().members]


@pytest.mark.extended
def test_all_workers_of_a_host_join_in_one_plan_and_leave_in_one_plan() -> None:
    cluster = with_waiting_host("n9", 5, 4)
    before = cluster.ring_now().version
    plan = cluster.plan(1, Join("n9"))
    assert [one["name"] for one in plan["joining"]] == ["n9.1", "n9.2"] and plan["leaving"] == []
    cluster.begin(1, Join("n9"))
    cluster.check_all()
    assert member_names(cluster) == ["n1", "n2", "n3", "n9.1", "n9.2"]
    assert cluster.ring_now().version == before + 4, "one plan"
    assert cluster.held(4) and cluster.held(5)
    plan = cluster.plan(2, Leave("n9"))
    assert [one["name"] for one in plan["leaving"]] == ["n9.1", "n9.2"]
    cluster.begin(2, Leave("n9"))
    cluster.until_steady()
    assert member_names(cluster) == ["n1", "n2", "n3"]


@pytest.mark.extended
def test_a_host_can_replace_a_node() -> None:
    cluster = with_waiting_host("n9", 4, 5)
    cluster.begin(1, Replace("n2", by="n9"))
    cluster.check_all()
    assert member_names(cluster) == ["n1", "n9.1", "n3", "n9.2"]


def test_a_membership_change_can_name_a_single_worker() -> None:
    cluster = with_waiting_host("n9", 4, 5)
    assert [one["name"] for one in cluster.plan(1, Join("n9.2"))["joining"]] == ["n9.2"]


def test_a_join_plan_is_refused_if_the_host_has_gained_a_worker() -> None:
    cluster = with_waiting_host("n9", 4)
    plan = cluster.plan(1, Join("n9"))
    cluster.wait_to_join(5, name="n9.2", host="h9")
    refused = cluster.commit(1, Join("n9"), plan["id"])
    assert isinstance(refused, Failure) and "Make a new plan" in refused.message


def test_two_candidates_of_one_name_are_told_apart_by_their_ids() -> None:
    cluster = with_waiting_host("n9", 4, 5)
    cluster.wait_to_join(6, name="n9.2", host="h9")
    refused = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(Join("n9"), reply))
    assert isinstance(refused, Failure) and "2 waiting nodes are named 'n9.2'" in refused.message


@pytest.mark.extended
def test_lost_workers_can_be_named_by_their_host() -> None:
    cluster = with_waiting_host("n9", 4, 5)
    cluster.begin(1, Join("n9"))
    cluster.check_all()
    for number in (4, 5):
        cluster.kill(number)
    result = cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n9"], reply))
    assert not isinstance(result, Failure), result
    cluster.until_steady()
    assert member_names(cluster) == ["n1", "n2", "n3"]
