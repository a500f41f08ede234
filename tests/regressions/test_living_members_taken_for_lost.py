"""An operator removed members that were still running, and their acknowledged writes were lost.

The same kind of fault as scylladb#15833. `force --lost` and `leave --stopped` believed a wrong
name, and an operator on the wrong side of a partition. Now every member in reach is asked whether it hears those that
are named, and if one does, the command is refused. If members are removed all the same, they hand over what they hold
when they come back, without the values that were deleted meanwhile.
"""

from __future__ import annotations

import pytest

from quorate.core.ring.transition import Stage
from quorate.core.store import Admin, Failure, GetResult, MembershipChange, PutResult
from tests.unit.collecting import GRACE_HOURS, OPTIONS, collect
from tests.unit.membership_cluster import KEYS, MembershipCluster

LOST = (3, 4, 5)


def cut_off(cluster: MembershipCluster) -> None:
    """The operator sits with n1 and n2, on the wrong side of a partition."""
    for one in (1, 2):
        for other in LOST:
            cluster.cut(one, other)
    cluster.world.run(2_000)


def reconnect(cluster: MembershipCluster) -> None:
    cluster.heal()
    for one in (1, 2):
        for other in LOST:
            cluster.connect(one, other)


def force(cluster: MembershipCluster, **more: bool) -> Admin | Failure:
    result: Admin | Failure = cluster.call(
        lambda reply: cluster.nodes[1].force([f"n{number}" for number in LOST], reply, **more)
    )
    return result


def force_and_wait(cluster: MembershipCluster) -> None:
    assert isinstance(force(cluster), Admin)
    rings = [cluster.nodes[number].ring for number in (1, 2)]
    cluster.run_until(lambda: all(len(ring().members) == 2 for ring in rings), "the two go on alone")


def test_members_that_answer_are_not_lost() -> None:
    cluster = MembershipCluster(5)
    refused = force(cluster)
    assert isinstance(refused, Failure) and refused.kind == "caller"
    assert "n3, n4, n5 are running" in refused.message and "--even-if-running" in refused.message
    assert cluster.ring_now().transition is None
    assert isinstance(force(cluster, even_if_running=True), Admin)


@pytest.mark.parametrize(
    "change", [MembershipChange("leave", "n3", stopped=True), MembershipChange("replace", "n3", by="n6", stopped=True)]
)
def test_a_member_that_answers_has_not_stopped(change: MembershipChange) -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.wait_to_join(6)
    cluster.kill(4)  # This one has, and the operator types the wrong name.
    assert "still running" in cluster.plan(1, change)["warnings"][-1]
    refused = cluster.commit(1, change)
    assert isinstance(refused, Failure) and "n3 is running" in refused.message
    cluster.kill(3)
    assert isinstance(cluster.commit(1, change), Admin)


def test_one_node_that_cannot_reach_it_does_not_decide() -> None:
    cluster = MembershipCluster(5)
    cluster.cut(1, 3)
    refused = cluster.commit(1, MembershipChange("leave", "n3", stopped=True))
    assert isinstance(refused, Failure) and "answered n2, n4, n5" in refused.message


def test_what_they_had_acknowledged_is_handed_over() -> None:
    """Also of partitions of which the others had no replica."""
    cluster = MembershipCluster(5)
    cluster.stock()
    cut_off(cluster)
    for key in KEYS:
        assert isinstance(cluster.put(3, key, b"later", w=2), PutResult)
    force_and_wait(cluster)
    reconnect(cluster)
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they have nothing left, and end")
    assert [member.number for member in cluster.ring_now().members] == [1, 2]
    for key in KEYS:
        assert cluster.read(1, key) == [b"later"]


@pytest.mark.parametrize("stage", [Stage.CONNECT, Stage.READ_OLD])
def test_those_that_come_back_during_another_plan_end_after_it(stage: Stage) -> None:
    """They waited for that plan for ever, and no tombstone was removed any more."""
    cluster = MembershipCluster(5, anti_entropy=True)
    cluster.stock()
    cut_off(cluster)
    for key in KEYS:
        assert isinstance(cluster.put(3, key, b"later", w=2), PutResult)
    force_and_wait(cluster)
    cluster.run_until(lambda: all(cluster.stage(number) is None for number in (1, 2)), "the two are steady")
    cluster.wait_to_join(6)
    cluster.in_haste = False
    cluster.begin(1, MembershipChange("join", "n6"))
    cluster.run_until(lambda: cluster.stage(1) == stage, "the plan is under way", step_ms=1)
    reconnect(cluster)
    cluster.run_until(lambda: all(cluster.stage(number) == stage for number in LOST), "they hear of it", step_ms=1)
    cluster.in_haste = True
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they hand over, and end")
    assert cluster.stage(1) is None
    for key in KEYS:
        assert cluster.read(1, key) == [b"later"]


def test_what_was_deleted_meanwhile_stays_deleted() -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    cut_off(cluster)
    force_and_wait(cluster)
    deleted = []
    for key in KEYS:
        read = cluster.get(1, key, 2)
        assert isinstance(read, GetResult)
        if read.siblings:
            assert isinstance(cluster.delete(1, key, read.context), PutResult)
            deleted.append(key)
    assert deleted
    reconnect(cluster)
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they end")
    for key in KEYS:
        assert cluster.read(1, key) == ([] if key in deleted else [b"v-" + key])


def test_one_that_was_down_is_let_in_when_it_is_back() -> None:
    """However late that is: its last writes may be nowhere else."""
    cluster = MembershipCluster(5)
    homes, _ = cluster.preference_list(b"k")
    holder, other = homes[0], homes[1]
    cluster.cut(holder, other)
    cluster.cut(holder, homes[2])
    assert isinstance(cluster.put(holder, b"k", b"v", w=1, strict=True), PutResult)
    cluster.kill(holder)
    cluster.begin(other, MembershipChange("leave", f"n{holder}", stopped=True))
    cluster.until_steady()
    for number in cluster.running():  # Nobody remembers in memory that it has left.
        cluster.kill(number)
        cluster.join(number)
    cluster.heal()
    cluster.join(holder)
    cluster.run_until(lambda: cluster.ended == [holder], "it hands over, and ends")
    assert cluster.read(other, b"k") == [b"v"]


def removed_with_old_data() -> MembershipCluster:
    """All values are older than `grace`, and some were deleted before that; then three of five members are removed."""
    cluster = MembershipCluster(5, options=OPTIONS)
    cluster.stock()
    for key in KEYS[::2]:
        read = cluster.get(1, key, 3)
        assert isinstance(read, GetResult)
        assert isinstance(cluster.delete(1, key, read.context), PutResult)
    cluster.world.run(100)
    cluster.wait(hours=GRACE_HOURS + 1)
    cut_off(cluster)
    force_and_wait(cluster)
    return cluster


def test_old_values_are_handed_over_as_well() -> None:
    """Nothing is forgotten for as long as `grace`, or an old value would pass for one that was deleted meanwhile."""
    cluster = removed_with_old_data()
    collect(cluster, 1, 2)
    assert not cluster.counter("records_collected")
    reconnect(cluster)
    cluster.run_until(lambda: sorted(cluster.ended) == list(LOST), "they end")
    for place, key in enumerate(KEYS):
        assert cluster.read(1, key) == ([b"v-" + key] if place % 2 else [])


def test_members_that_stay_away_do_not_keep_tombstones_for_ever() -> None:
    cluster = removed_with_old_data()
    cluster.wait(hours=GRACE_HOURS + 1)
    collect(cluster, 1, 2)
    assert cluster.counter("records_collected")
