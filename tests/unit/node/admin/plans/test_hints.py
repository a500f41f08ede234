"""Hints when a member leaves: those that are addressed to it, and those that it holds for others."""

import pytest

from quorate.base.read_only import Cause
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Leave, Replace
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

ABSENT_REPLICA = 2
"""A replica that is down."""
LEAVING_NODE = 5
REPLACE_N5_BY_N6 = Replace("n5", by="n6")
"""Replaces n5 by n6. Only n6 gains partitions, so the plan does not wait for `ABSENT_REPLICA`."""


def with_hints() -> MembershipCluster:
    """Return a cluster in which `ABSENT_REPLICA` has missed every write, and `LEAVING_NODE` holds some of the hints for
    it."""
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.kill(ABSENT_REPLICA)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"new", w=3), PutResult)
    assert cluster.hints()[LEAVING_NODE][ABSENT_REPLICA] > 0
    return cluster


def run_replacement(cluster: MembershipCluster) -> None:
    cluster.wait_to_join(6)
    cluster.begin(1, REPLACE_N5_BY_N6)
    cluster.until_steady()


def test_hints_for_a_member_that_left_go_to_the_replicas_that_replace_it() -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.kill(ABSENT_REPLICA)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"new", w=3), PutResult)
    assert sum(by_replica.get(ABSENT_REPLICA, 0) for by_replica in cluster.hints().values()) > 0
    cluster.begin(1, Leave("n2", stopped=True))
    cluster.until_steady()
    cluster.run_until(lambda: cluster.hints() == {}, "no hint stays for one that is gone")
    assert cluster.counter("hints_delivered") > 0
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new")
    cluster.check_places()


@pytest.mark.extended
def test_a_leaving_member_hands_over_its_hints_before_it_exits() -> None:
    cluster = with_hints()
    kept = cluster.hints()[LEAVING_NODE][ABSENT_REPLICA]
    cluster.wait_to_join(6)
    cluster.begin(1, REPLACE_N5_BY_N6)
    cluster.until_stage(Stage.READ_NEW)
    assert cluster.hints()[LEAVING_NODE] == {ABSENT_REPLICA: kept}
    cluster.join(ABSENT_REPLICA)
    seen: list[int] = []
    while not cluster.ended:
        seen.append(len(cluster.hints().get(LEAVING_NODE, {})))
        cluster.world.run(10)
        assert len(seen) < 10_000, "it ends"
    assert cluster.ended == [LEAVING_NODE] and seen[-1] == 0
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new")
    for key in KEYS:
        if ABSENT_REPLICA in cluster.preference_list(key)[0]:
            assert cluster.read(ABSENT_REPLICA, key, 1) == [b"new"]


@pytest.mark.extended
def test_a_leaving_member_does_not_wait_for_an_absent_replica() -> None:
    """The leaver delivers its hints to the key's other replicas instead."""
    cluster = with_hints()
    run_replacement(cluster)
    cluster.run_until(lambda: LEAVING_NODE not in cluster.hints(), "they are handed over")
    cluster.run_until(lambda: cluster.ended == [LEAVING_NODE], "it ends", 180_000)
    cluster.join(ABSENT_REPLICA)
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"new")


@pytest.mark.extended
def test_a_leaving_member_that_is_killed_resumes_handing_over_its_hints_after_a_restart() -> None:
    cluster = with_hints()
    kept = cluster.hints()[LEAVING_NODE]
    cluster.wait_to_join(6)
    cluster.begin(1, REPLACE_N5_BY_N6)
    cluster.until_stage(None)
    cluster.kill(LEAVING_NODE)
    cluster.world.run(5_000)
    assert cluster.hints()[LEAVING_NODE] == kept
    cluster.join(LEAVING_NODE)
    cluster.run_until(lambda: cluster.ended == [LEAVING_NODE], "it ends")
    assert LEAVING_NODE not in cluster.hints()


@pytest.mark.extended
def test_a_leaving_member_never_removes_the_only_copy_of_a_write() -> None:
    """The leaver acknowledged the write with W=1 as a fallback, and one of the key's replicas stays down."""
    cluster = MembershipCluster(5)
    keys = [
        key
        for key in KEYS
        if LEAVING_NODE in cluster.preference_list(key)[1] and ABSENT_REPLICA in cluster.preference_list(key)[0]
    ]
    assert len(keys) > 3
    cluster.kill(ABSENT_REPLICA)
    for number in (1, 3, 4):
        cluster.cut(LEAVING_NODE, number)
    for key in keys:
        assert isinstance(cluster.put(LEAVING_NODE, key, b"only here", w=1), PutResult)
    hints = cluster.hints()[LEAVING_NODE]
    # Lose the hints for the reachable replicas, as a bad sector would. Only the hint for the absent one remains.
    cluster.nodes[LEAVING_NODE].storage.commits.flush()
    for place in [place for place in cluster.engines[LEAVING_NODE].data if place[0].name == "HINTS"]:
        if int.from_bytes(place[1][:2], "big") != ABSENT_REPLICA:
            del cluster.engines[LEAVING_NODE].data[place]
    cluster.kill(LEAVING_NODE)
    cluster.join(LEAVING_NODE)
    for number in (1, 3, 4):
        cluster.cut_links -= {(LEAVING_NODE, number), (number, LEAVING_NODE)}
        cluster.connect(LEAVING_NODE, number)
    assert ABSENT_REPLICA in hints and cluster.hints()[LEAVING_NODE] == {ABSENT_REPLICA: len(keys)}
    run_replacement(cluster)
    cluster.run_until(lambda: cluster.ended == [LEAVING_NODE], "it ends", 180_000)
    for key in keys:
        assert cluster.read(1, key, 2) == [b"only here"]


@pytest.mark.slow
def test_a_leaving_member_keeps_hints_that_their_replica_refuses() -> None:
    """The replica is reachable, but its disk accepts no writes for now."""
    cluster = with_hints()
    kept = cluster.hints()[LEAVING_NODE][ABSENT_REPLICA]
    cluster.wait_to_join(6)
    cluster.begin(1, REPLACE_N5_BY_N6)
    cluster.until_stage(Stage.READ_NEW)
    cluster.join(ABSENT_REPLICA)
    home = cluster.nodes[ABSENT_REPLICA]
    home.read_only_mode.enter(Cause.RESERVE_USED, "a test")
    cluster.until_steady()
    cluster.world.run(40_000)
    assert cluster.hints()[LEAVING_NODE] == {ABSENT_REPLICA: kept} and cluster.ended == []
    home.read_only_mode.remove_cause(Cause.RESERVE_USED)
    cluster.run_until(lambda: cluster.ended == [LEAVING_NODE], "it ends")
    assert LEAVING_NODE not in cluster.hints()


@pytest.mark.slow
def test_a_leaving_member_keeps_all_its_data_while_it_can_reach_no_other_node() -> None:
    cluster = with_hints()
    kept = cluster.hints()[LEAVING_NODE][ABSENT_REPLICA]
    cluster.wait_to_join(6)
    cluster.begin(1, REPLACE_N5_BY_N6)
    cluster.until_stage(None)
    cluster.world.run(1)
    for number in (1, 3, 4, 6):
        cluster.cut(LEAVING_NODE, number)
    assert not cluster.nodes[LEAVING_NODE].view.is_member
    cluster.world.run(40_000)
    assert cluster.ended == []
    cluster.world.run(120_000)
    assert cluster.hints()[LEAVING_NODE] == {ABSENT_REPLICA: kept}, "whether it ends at last or not"
