"""Every node has the cluster's users, and no change of members or buckets loses them."""

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.metadata.contents import decode_ring_value, without_secrets
from quorate.metadata.users import PasswordHash, UserChange
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.user_examples import make_password_hash


def set_user(
    cluster: MembershipCluster, node: int, name: str, change: UserChange | None = None, password: int = 1
) -> Admin | Failure:
    new: PasswordHash | None = make_password_hash(salt=password) if password else None
    result: Admin | Failure = cluster.call(
        lambda reply: cluster.nodes[node].admin.users.set(name, change or UserChange(), new, reply)
    )
    return result


def user_names(cluster: MembershipCluster, node: int) -> list[str]:
    return sorted(cluster.nodes[node].view.metadata.users)


def test_a_user_change_applies_on_all_nodes_by_the_time_it_is_answered() -> None:
    cluster = MembershipCluster(3)
    seen: list[int] = []
    cluster.nodes[3].watch_ring(lambda _: seen.append(len(user_names(cluster, 3))))
    assert isinstance(set_user(cluster, 1, "shop"), dict)
    assert [user_names(cluster, number) for number in (1, 2, 3)] == [["shop"]] * 3
    assert seen == [0, 1]
    deleted = cluster.call(lambda reply: cluster.nodes[2].admin.users.delete("shop", reply))
    assert deleted == {}
    assert [user_names(cluster, number) for number in (1, 2, 3)] == [[]] * 3


def test_two_users_that_are_created_concurrently_through_two_nodes_both_exist() -> None:
    cluster = MembershipCluster(3)
    replies: list[Admin | Failure] = []
    for node, name in ((1, "shop"), (2, "ops")):
        cluster.nodes[node].admin.users.set(name, UserChange(), make_password_hash(), replies.append)
    cluster.run_until(lambda: len(replies) == 2, "both are answered")
    assert all(isinstance(reply, dict) for reply in replies)
    assert user_names(cluster, 3) == ["ops", "shop"]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("end", ["finished", "aborted", "forced"])
def test_users_survive_all_other_metadata_changes(end: str) -> None:
    cluster = MembershipCluster(4)
    set_user(cluster, 1, "shop")
    cluster.begin(1, Leave("n4"))
    assert isinstance(set_user(cluster, 2, "ops"), dict), "also while a plan is under way"
    if end == "aborted":
        cluster.abort(1)
    elif end == "forced":
        cluster.kill(4)
        cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n4"], reply))
    cluster.run_until(lambda: cluster.ring_now().transition is None, "the plan ends")
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"n": "2", "ttl": "9"}, reply))
    cluster.run_until(lambda: cluster.ring_now().transition is None, "the buckets have changed")
    assert cluster.nodes[1].bucket_properties(b"b") == BucketProperties(
        2, 2, 2, ttl=9, durability="fsync", read_lease=True, undo=3_600
    )
    assert user_names(cluster, 1) == ["ops", "shop"]


def test_a_minority_cannot_change_users() -> None:
    cluster = MembershipCluster(3)
    cluster.kill(2)
    cluster.kill(3)
    refused = set_user(cluster, 1, "shop")
    assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert user_names(cluster, 1) == []


def test_a_non_member_gets_no_password_hashes() -> None:
    cluster = MembershipCluster(3)
    set_user(cluster, 1, "shop")
    told = decode_ring_value(without_secrets(cluster.nodes[1].rings.chain.confirmed))
    assert list(told.users) == ["shop"] and told.users["shop"].passwords == []
