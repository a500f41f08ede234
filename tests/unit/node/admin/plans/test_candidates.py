"""Candidates: which nodes may wait to join, which are refused and why, and how long they are remembered."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.interface.membership import Join, Leave, MembershipChange
from quorate.metadata.contents import without_secrets
from quorate.metadata.messages import CandidacyReply
from quorate.node.admin.plans.candidates import CANDIDATE_EXPIRY_MS, CANDIDATES_MAX
from tests.support.clusters.membership_cluster import MembershipCluster, ask, candidacy


def candidate_names(cluster: MembershipCluster) -> list[str]:
    return [row["name"] for row in cluster.call(cluster.nodes[1].admin.progress.members).document["candidates"]]


def plan_refusal(cluster: MembershipCluster, change: MembershipChange) -> str:
    result = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(change, reply))
    assert isinstance(result, Failure) and result.kind == "caller"
    return result.message


def test_a_node_that_asks_to_join_is_listed_as_a_candidate_and_receives_the_ring() -> None:
    cluster = MembershipCluster(3)
    reply = ask(cluster, candidacy())
    assert (reply.refused, reply.ring) == ("", without_secrets(cluster.founding))
    assert reply.grace_s == cluster.options.grace_ms // 1000
    assert candidate_names(cluster) == ["n7"]


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"id": "7"}, "malformed"),
        ({"name": ""}, "malformed"),
        ({"name": "x" * 261}, "malformed"),
        ({"host": "x" * 261}, "malformed"),
        ({"software": "x" * 261}, "malformed"),
        ({"weight": 0}, "weight must be from 1"),
        ({"weight": 1_001}, "weight must be from 1"),
        ({"peer_address": "nowhere"}, "address"),
        ({"client_address": "127.0.0.1:99999"}, "address"),
        ({"http_address": ""}, "address"),
        ({"peer_address": "h" * 256 + ":7601"}, "more than 260 characters"),
        ({"client_address": "h" * 256 + ":7401"}, "more than 260 characters"),
        ({"http_address": "h" * 256 + ":7501"}, "more than 260 characters"),
    ],
)
def test_an_invalid_join_request_is_refused_with_the_reason(changes: dict[str, Any], reason: str) -> None:
    cluster = MembershipCluster(3)
    assert reason in ask(cluster, candidacy(**changes)).refused
    assert candidate_names(cluster) == []


def test_a_join_request_with_values_exactly_at_the_limits_is_accepted() -> None:
    cluster = MembershipCluster(3)
    address = "h" * 255 + ":7601"
    bounds: list[dict[str, Any]] = [
        {"weight": 1_000},
        {"host": "x" * 260},
        {"name": "y" * 260},
        {"peer_address": address},
    ]
    for index, changes in enumerate(bounds, 10):
        assert ask(cluster, candidacy(index, **changes)).refused == ""
    assert len(candidate_names(cluster)) == 4


def ask_for_identity(cluster: MembershipCluster, name: str) -> CandidacyReply:
    """Return n1's answer to a node with an empty disk and the name of a member."""
    reply: CandidacyReply = cluster.call(lambda answer: cluster.nodes[1].on_candidacy(candidacy(name=name), answer))
    return reply


def test_a_member_whose_disk_was_lost_gets_its_identity_back() -> None:
    cluster = MembershipCluster(3)
    cluster.kill(2)
    cluster.world.run(5_000)
    reply = ask_for_identity(cluster, "n2")
    assert (reply.refused, reply.waits_for, reply.returns_as) == ("", "", cluster.own[2].id)
    assert candidate_names(cluster) == [], "no operator has to accept it"


def test_an_empty_node_cannot_take_the_identity_of_a_reachable_member() -> None:
    """Node n1 cannot reach n2, but n3 can."""
    cluster = MembershipCluster(3)
    cluster.cut(1, 2)
    cluster.world.run(5_000)
    reply = ask_for_identity(cluster, "n2")
    assert "'n2' is running at 127.0.0.1:7602 and answered n3 just now" in reply.refused
    assert reply.returns_as == ""


def test_a_minority_cannot_restore_a_members_identity() -> None:
    """The others may all be healthy, on the other side of a network partition."""
    cluster = MembershipCluster(5)
    for number in (3, 4, 5):
        cluster.kill(number)
    cluster.world.run(5_000)
    reply = ask_for_identity(cluster, "n3")
    assert (reply.refused, reply.returns_as) == ("", "")
    assert "only n1, n2 can be reached" in reply.waits_for
    assert "quorate force --lost n3 --lost n4 --lost n5" in reply.waits_for


def test_a_members_identity_is_not_restored_during_a_network_partition() -> None:
    """n4 and n5 may both be running and acknowledging writes. Their stores would later clash with the new ones."""
    cluster = MembershipCluster(5)
    cluster.kill(4)
    cluster.kill(5)
    cluster.world.run(5_000)
    reply = ask_for_identity(cluster, "n4")
    assert (reply.refused, reply.returns_as) == ("", "")
    assert "n5 cannot be reached either" in reply.waits_for
    assert "`quorate leave n5 --stopped`" in reply.waits_for
    cluster.come_back(5)
    cluster.world.run(5_000)
    assert ask_for_identity(cluster, "n4").returns_as == cluster.own[4].id


def test_a_member_that_asks_to_join_again_is_not_listed_as_waiting() -> None:
    cluster = MembershipCluster(3)
    assert ask(cluster, candidacy(2)).refused == ""
    assert candidate_names(cluster) == []


def test_a_node_that_was_removed_is_refused_forever() -> None:
    cluster = MembershipCluster(4)
    cluster.begin(1, Leave("n4"))
    cluster.until_steady()
    assert "was removed" in ask(cluster, candidacy(4)).refused
    assert "was removed" in ask(cluster, candidacy(4, name="other")).refused
    assert "no node named 'n4' is waiting" in plan_refusal(cluster, Join("n4"))
    assert ask(cluster, candidacy(8, name="n4")).refused == "", "its name is free again"


def test_a_candidate_that_stops_asking_to_join_is_forgotten() -> None:
    cluster = MembershipCluster(3)
    ask(cluster, candidacy())
    cluster.world.run(CANDIDATE_EXPIRY_MS - 100)
    assert candidate_names(cluster) == ["n7"]
    cluster.world.run(200)
    assert candidate_names(cluster) == []
    assert "waiting nodes: none" in plan_refusal(cluster, Join("n7"))


def test_a_full_candidate_list_drops_the_candidate_that_was_silent_longest() -> None:
    """Anyone with the cluster secret can invent candidates. Those must not keep real ones out."""
    cluster = MembershipCluster(3)
    for index in range(10, 10 + CANDIDATES_MAX):
        ask(cluster, candidacy(index))
    ask(cluster, candidacy(10))
    ask(cluster, candidacy(7))
    present = candidate_names(cluster)
    assert len(present) == CANDIDATES_MAX and {"n7", "n10"} <= set(present) and "n11" not in present


def test_two_candidates_with_one_name_are_distinguished_by_id() -> None:
    cluster = MembershipCluster(3)
    ask(cluster, candidacy(7))
    ask(cluster, candidacy(8, name="n7"))
    assert "2 waiting nodes are named 'n7'" in plan_refusal(cluster, Join("n7"))
    assert cluster.plan(1, Join(f"{8:032x}"))["kind"] == "join"


def test_a_join_or_leave_of_an_unknown_node_is_refused_with_advice() -> None:
    cluster = MembershipCluster(3)
    message = plan_refusal(cluster, Join("n9"))
    assert "quorate start --name n9" in message and "127.0.0.1:7601" in message
    assert "no member is named 'n9'. Members: n1, n2, n3" in plan_refusal(cluster, Leave("n9"))


@pytest.mark.parametrize(("partitions", "warns"), [(16, True), (32, False)])
def test_a_join_warns_if_members_would_have_too_few_partitions(partitions: int, warns: bool) -> None:
    cluster = MembershipCluster(3, partitions=partitions)
    ask(cluster, candidacy(7))
    assert (f"{partitions} partitions" in str(cluster.plan(1, Join("n7"))["warnings"])) == warns
