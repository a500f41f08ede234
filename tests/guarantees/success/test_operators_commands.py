"""An operator's command that cannot finish names the member that it waits for, and the advice works."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, MembershipChange, Replace, SetWeight
from quorate.interface.store import Admin
from quorate.node.common.ring.obstacles import MAJORITY_WAIT_MS
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.scenarios.steps import add_members

# --- A change of members needs a node that is down.


def with_single_copies() -> MembershipCluster:
    """Return a cluster of five members with a bucket that has n=1. The member n2 is dead."""
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"one", {"n": "1", "r": "1", "w": "1"}, reply))
    cluster.world.run(100)
    cluster.kill(2)
    cluster.world.run(1_000)
    return cluster


def fetch_transfer_report(cluster: MembershipCluster, number: int) -> dict[str, Any]:
    found = cluster.call(cluster.nodes[number].admin.progress.transfers)
    assert isinstance(found, Admin)
    return found.document


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["leave", "replace"])
def test_a_plan_blocked_by_a_dead_member_names_it_and_suggests_a_command_that_works(kind: str) -> None:
    cluster = with_single_copies()
    cluster.wait_to_join(6)
    change = Replace("n2", by="n6") if kind == "replace" else Leave("n2")
    plan = cluster.plan(1, change)
    assert "n2: not answering" in plan["warnings"][-1] and plan["options"] == ["stopped"]
    begun = cluster.commit(1, change)
    assert isinstance(begun, Admin)
    cluster.world.run(60_000)
    for document in (begun.document, fetch_transfer_report(cluster, 1), fetch_transfer_report(cluster, 4)):
        (blocked,) = document["blocked"]
        assert "n2: not answering" in blocked and "`quorate abort`" in blocked and "--stopped" in blocked
    assert isinstance(cluster.abort(1), Admin)
    cluster.until_steady()
    cluster.wait_to_join(7)
    change = Replace("n2", by="n7", stopped=True) if kind == "replace" else Leave("n2", stopped=True)
    cluster.begin(1, change)
    cluster.until_steady()
    cluster.check_data(KEYS, lambda key: b"v-" + key)


@pytest.mark.extended
@pytest.mark.parametrize("single_copies", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        Join("n6"),
        Leave("n2"),
        Leave("n2", stopped=True),
        Leave("n3"),
        Replace("n2", by="n6"),
        Replace("n3", by="n6"),
        SetWeight("n3", weight=2),
    ],
    ids=lambda change: f"{type(change).__name__} {change.target} {getattr(change, 'stopped', False)}",
)
def test_the_preview_of_a_membership_plan_predicts_whether_a_dead_member_will_block_it(
    change: MembershipChange, single_copies: bool
) -> None:
    """The operator needs the warning before the plan starts, because a node whose join is aborted cannot join again."""
    cluster = with_single_copies() if single_copies else MembershipCluster(5)
    if not single_copies:
        cluster.kill(2)
        cluster.world.run(1_000)
    cluster.wait_to_join(6)
    foreseen = cluster.plan(1, change)["blocked"]
    assert isinstance(cluster.commit(1, change), Admin)
    cluster.world.run(90_000)
    document = fetch_transfer_report(cluster, 1)
    assert bool(foreseen) == (document["plan"] is not None), "it has ended unless that was foreseen"


@pytest.mark.extended
def test_the_preview_of_a_blocked_membership_plan_gives_advice() -> None:
    cluster = with_single_copies()
    cluster.wait_to_join(6)
    text = "n2: not answering, and this change needs data from it. Start it first. If it is lost for good, "
    replace = Replace("n2", by="n6")
    assert cluster.plan(1, replace)["blocked"] == [f"{text}declare it stopped"]
    way_out = "run `quorate replace n2 --by NEW --stopped` or `quorate leave n2 --stopped`"
    assert cluster.plan(1, Leave("n3"))["blocked"] == [text + way_out]
    cluster.join(2)
    cluster.world.run(1_000)
    assert cluster.plan(1, replace)["blocked"] == []


def test_a_blocked_join_names_the_new_node_that_never_connects() -> None:
    cluster = MembershipCluster(3)
    cluster.stock()
    cluster.wait_to_join(4)
    cluster.waiting.clear()  # The member's machine dies at this moment.
    begun = cluster.commit(1, Join("n4"))
    assert isinstance(begun, Admin) and begun.document["blocked"] == [], "it is about to connect"
    cluster.world.run(15_000)
    (blocked,) = fetch_transfer_report(cluster, 1)["blocked"]
    assert "n4: not answering" in blocked and "abort" in blocked
    assert isinstance(cluster.abort(1), Admin)
    cluster.until_steady()


@pytest.mark.extended
def test_a_membership_plan_reports_that_a_majority_of_members_is_lost() -> None:
    cluster = with_single_copies()
    cluster.begin(1, Leave("n5"))
    for number in (3, 4):
        cluster.kill(number)
    cluster.world.run(10_000)
    blocked = fetch_transfer_report(cluster, 1)["blocked"]
    assert "no majority" in blocked[0] and "`quorate force --lost n2 --lost n3 --lost n4`" in blocked[0]
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n2", "n3", "n4"], reply)), Admin)
    cluster.until_steady()


@pytest.mark.extended
def test_a_plan_that_waits_for_a_dead_leaving_member_says_how_long_it_will_wait() -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.kill(2)
    cluster.begin(1, Leave("n2"))
    cluster.world.run(20_000)
    (blocked,) = fetch_transfer_report(cluster, 1)["blocked"]
    assert "n2: not answering" in blocked and "a minute" in blocked
    cluster.until_steady()


@pytest.mark.extended
def test_a_quorum_change_that_a_dead_member_blocks_can_be_aborted() -> None:
    """The change waits for the dead member: with r=1, that member could return and answer a read under the old ring."""
    cluster = MembershipCluster(4)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"one", {"n": "3", "r": "1", "w": "3"}, reply))
    cluster.until_steady()
    cluster.nodes[1].admin.set_bucket(b"one", {"r": "2", "w": "2"}, lambda _: None)
    cluster.kill(2)
    cluster.world.run(60_000)
    assert cluster.stage(1) == Stage.READ_OLD
    (blocked,) = fetch_transfer_report(cluster, 1)["blocked"]
    assert "n2: not answering" in blocked and "`quorate abort`" in blocked
    assert isinstance(cluster.abort(1), Admin)
    cluster.run_until(lambda: cluster.stage(1) is None, "it is taken back")


@pytest.mark.parametrize("slow", [[2], [2, 3, 4]])
def test_a_plan_never_recommends_removing_members_that_are_only_slow(slow: list[int]) -> None:
    cluster = MembershipCluster(5)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"one", {"n": "1", "r": "1", "w": "1"}, reply))
    cluster.until_steady()
    cluster.nodes[1].peers.detector.suspects.update(dict.fromkeys(slow, True))
    preview = cluster.plan(1, Leave("n2"))
    begun = cluster.commit(1, Leave("n2"))
    assert isinstance(begun, Admin)
    for document in preview, begun.document:
        (blocked,) = document["blocked"]
        assert blocked.startswith("n2") and "connected but slow" in blocked
        assert "--stopped" not in str(document) and "--lost" not in str(document)


# --- One of two nodes is lost.


def two_nodes_with_one_lost() -> MembershipCluster:
    cluster = MembershipCluster(1, anti_entropy=True)
    add_members(cluster, 2)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    cluster.wipe(2)
    return cluster


def test_operator_commands_fail_promptly_and_suggest_force_if_there_is_no_majority() -> None:
    cluster = two_nodes_with_one_lost()
    node, leave = cluster.nodes[1], Leave("n2", stopped=True)
    for command in (
        lambda reply: node.admin.set_bucket(DEFAULTS, {"n": "1"}, reply),
        lambda reply: node.admin.plans.plan(leave, reply),
        lambda reply: node.admin.plans.commit(leave, "0" * 16, reply),
    ):
        began_ms = cluster.world.now_ms
        refused = cluster.call(command)
        assert isinstance(refused, Failure) and refused.kind == "unavailable"
        assert "n2: not answering" in refused.message and "`quorate force --lost n2`" in refused.message
        assert cluster.world.now_ms - began_ms <= MAJORITY_WAIT_MS + 100


def test_force_and_status_advise_resetting_the_replica_count_while_writes_fail() -> None:
    cluster = two_nodes_with_one_lost()
    forced = cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n2"], reply))
    assert isinstance(forced, Admin)
    assert "quorate bucket set --defaults n=default" in forced.document["warnings"][0]
    cluster.until_steady()
    assert isinstance(cluster.put(1, b"k", b"second"), Failure), "w=2"
    status = cluster.call(cluster.nodes[1].admin.inspection.status)
    assert isinstance(status, Admin)
    (warning,) = status.document["warnings"]
    assert warning["refused"] and "quorate bucket set --defaults n=default" in warning["remedy"]
    lowered = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(DEFAULTS, {"n": "default"}, reply))
    assert isinstance(lowered, Admin) and lowered.document["n"] == 1
    cluster.until_steady()
    assert cluster.values(1, b"k") == [b"v"]
    assert isinstance(cluster.put(1, b"k", b"second"), PutResult)
    status = cluster.call(cluster.nodes[1].admin.inspection.status)
    assert isinstance(status, Admin) and not any(one["refused"] for one in status.document["warnings"])
    add_members(cluster, 3)
    assert cluster.nodes[1].bucket_properties(DEFAULTS).n == 2, "and it follows the number of hosts again"


def test_adding_a_node_after_a_forced_removal_makes_the_cluster_writable_again() -> None:
    cluster = two_nodes_with_one_lost()
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n2"], reply)), Admin)
    cluster.until_steady()
    add_members(cluster, 3)
    assert cluster.values(3, b"k") == [b"v"]
    assert isinstance(cluster.put(3, b"k", b"second"), PutResult)
