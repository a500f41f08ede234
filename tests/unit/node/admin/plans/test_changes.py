"""The ring, the data and the nodes after a leave, a replacement, a weight change or an abort."""

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, MembershipChange, Relocate, Replace, SetWeight
from quorate.interface.store import Admin
from quorate.metadata.paxos.protocol import Prepare
from quorate.net.messages import PeerMessage
from tests.support.clusters.membership_cluster import MembershipCluster

N2_LEAVES = Leave("n2")


def cluster_with_data(size: int, **more: object) -> MembershipCluster:
    cluster = MembershipCluster(size, **more)
    cluster.stock()
    return cluster


@pytest.mark.extended
def test_a_leaving_member_exits_when_it_is_no_longer_needed() -> None:
    cluster = cluster_with_data(4)
    cluster.begin(2, N2_LEAVES)
    cluster.run_until(lambda: cluster.ended == [2], "it says that it has nothing more to do")
    cluster.check_all()
    assert [member.number for member in cluster.ring_now().members] == [1, 3, 4]
    assert [gone.number for gone in cluster.ring_now().departed] == [2]


def test_a_member_that_has_stopped_leaves_without_being_waited_for() -> None:
    cluster = cluster_with_data(4)
    cluster.kill(2)
    cluster.begin(1, Leave("n2", stopped=True))
    cluster.check_all()
    assert [member.number for member in cluster.ring_now().members] == [1, 3, 4]


@pytest.mark.extended
def test_a_removed_node_that_returns_is_not_a_member_and_exits() -> None:
    cluster = cluster_with_data(4)
    cluster.kill(2)
    cluster.begin(1, Leave("n2", stopped=True))
    cluster.check_agreement()
    cluster.join(2)
    cluster.run_until(lambda: cluster.ended == [2], "it hands over what it holds, and ends")
    cluster.check_all()


@pytest.mark.sample(1)
@pytest.mark.parametrize("stopped", [False, True])
def test_a_new_node_can_replace_a_member(stopped: bool) -> None:
    cluster = cluster_with_data(3)
    cluster.wait_to_join(4)
    if stopped:
        cluster.kill(2)
    before = cluster.ring.owners
    cluster.begin(1, Replace("n2", by="n4", stopped=stopped))
    cluster.until_steady()
    if not stopped:
        cluster.run_until(lambda: cluster.ended == [2], "the one that was replaced ends")
    cluster.check_all()
    assert cluster.ring_now().owners == [4 if owner == 2 else owner for owner in before]


def test_a_change_that_gets_no_votes_at_first_is_retried_without_replanning(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planning can stall a busy node until its peers disconnect. If each attempt planned again, none would succeed."""
    cluster = cluster_with_data(4)
    change = SetWeight("n2", weight=3)
    plan_id = cluster.plan(1, change)["id"]
    reconfiguration = cluster.nodes[1].ring_service.reconfiguration
    plan, transmit = reconfiguration._plan, cluster.transmit
    planned: list[MembershipChange] = []
    lost: list[PeerMessage] = []

    def lose_first(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, Prepare) and len(lost) < 3:
            lost.append(message)
        else:
            transmit(sender, target, message)

    monkeypatch.setattr(cluster, "transmit", lose_first)
    monkeypatch.setattr(reconfiguration, "_plan", lambda *arguments: planned.append(arguments[1]) or plan(*arguments))
    assert isinstance(cluster.commit(1, change, plan_id), Admin)
    assert len(lost) == 3 and planned == [change]


@pytest.mark.extended
def test_a_weight_change_moves_tokens_and_keeps_the_members() -> None:
    cluster = cluster_with_data(5)
    owned = cluster.ring.owners.count(2)
    cluster.begin(3, SetWeight("n2", weight=3))
    cluster.check_all()
    ring = cluster.ring_now()
    assert ring.owners.count(2) > owned and ring.member(2).weight == 3
    assert len(ring.members) == 5 and ring.departed == []


@pytest.mark.slow
def test_a_zone_change_moves_replicas_and_keeps_the_tokens() -> None:
    cluster = cluster_with_data(6)
    for name, zone in (("n2", "b"), ("n4", "b"), ("n6", "c")):
        cluster.begin(3, Relocate(name, zone=zone))
        cluster.check_all()
    ring = cluster.ring_now()
    assert [member.zone for member in ring.members] == ["z", "b", "z", "b", "z", "c"]
    assert ring.owners == cluster.ring.owners
    zones = {member.number: member.zone for member in ring.members}
    view = cluster.nodes[1].view
    assert all(len({zones[number] for number in found.read_replicas}) == 3 for found in view.bucket(b"b").placements)


def test_a_host_change_that_leaves_too_few_hosts_is_refused() -> None:
    cluster = MembershipCluster(3)
    result = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(Relocate("n1", host="h2"), reply))
    assert isinstance(result, Failure)
    assert result.message == "n=3 needs 3 hosts, and only 2 would remain. Choose another host"


@pytest.mark.parametrize("change", [{}, {"zone": "z"}, {"zone": "z" * 261}, {"host": "a\nb"}])
def test_unchanged_or_invalid_hosts_and_zones_are_refused(change: dict[str, str]) -> None:
    cluster = MembershipCluster(3)
    result = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(Relocate("n1", **change), reply))
    assert isinstance(result, Failure) and result.kind == "caller"


@pytest.mark.parametrize("weight", [0, -1, 1_001, 1 << 70])
def test_an_invalid_weight_is_refused_with_the_reason(weight: int) -> None:
    """A weight of 1 << 70 cannot be encoded, and must give an error instead of an exception without a reply."""
    cluster = MembershipCluster(3)
    change, node = SetWeight("n1", weight=weight), cluster.nodes[2]
    for result in (
        cluster.call(lambda reply: node.admin.plans.plan(change, reply)),
        cluster.call(lambda reply: node.admin.plans.commit(change, "0" * 16, reply)),
    ):
        assert isinstance(result, Failure) and result.kind == "caller" and "from 1 to 1000" in result.message


def test_a_weight_change_that_moves_no_replica_needs_no_stages() -> None:
    """A single member stores every partition, whatever its weight."""
    cluster = MembershipCluster(1)
    cluster.begin(1, SetWeight("n1", weight=2))
    ring = cluster.nodes[1].ring()
    assert (ring.version, ring.transition, ring.member(1).weight) == (2, None, 2)


@pytest.mark.extended
def test_a_plan_can_be_aborted_while_reads_use_the_old_replicas() -> None:
    cluster = cluster_with_data(3)
    candidate = cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_stage(Stage.CONNECT)
    assert isinstance(cluster.abort(3), Admin)
    ring = cluster.nodes[3].ring()
    assert (ring.version, ring.transition, ring.departed, ring.last_number) == (3, None, [], 4)
    assert ring.owners == cluster.ring.owners
    assert 4 not in cluster.nodes, "it did not even hear of it"
    cluster.check_all()
    # The node may join again, and then gets another number.
    cluster.begin(2, Join(candidate.id))
    cluster.check_all()
    assert [member.number for member in cluster.ring_now().members] == [1, 2, 3, 5]


@pytest.mark.extended
def test_a_joining_node_exits_when_its_plan_is_aborted() -> None:
    cluster = cluster_with_data(3)
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.run_until(lambda: 4 in cluster.nodes, "it enters")
    cluster.world.run(50)
    assert isinstance(cluster.abort(1), Admin)
    cluster.world.run(5)
    assert cluster.nodes[4].ring().version == 4, "it is told at once"
    cluster.run_until(lambda: cluster.ended == [4], "it has nothing to do here")
    cluster.wait_to_join(5)
    cluster.begin(2, Join("n5"))
    cluster.check_all()
    assert [member.number for member in cluster.ring_now().members] == [1, 2, 3, 5]


def test_writes_during_an_aborted_plan_are_not_lost() -> None:
    cluster = cluster_with_data(3)
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_stage(Stage.READ_OLD)
    for index in range(20):
        assert not isinstance(cluster.put(1 + index % 3, b"new%d" % index, b"v", w=2), Failure)
    assert isinstance(cluster.abort(1), Admin)
    cluster.until_steady()
    for index in range(20):
        for number in (1, 2, 3):
            assert cluster.read(number, b"new%d" % index) == [b"v"]


@pytest.mark.extended
def test_a_plan_cannot_be_aborted_once_reads_have_moved() -> None:
    cluster = cluster_with_data(3)
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.until_stage(Stage.READ_NEW)
    number = next(number for number in cluster.running() if cluster.stage(number) == Stage.READ_NEW)
    refused = cluster.abort(number)
    assert isinstance(refused, Failure) and "can no longer be aborted" in refused.message
    cluster.check_all()
    nothing = cluster.abort(1)
    assert isinstance(nothing, Failure) and "no plan is in progress" in nothing.message


def test_previewing_a_plan_changes_nothing() -> None:
    cluster = cluster_with_data(4)
    document = cluster.plan(1, N2_LEAVES)
    assert document["id"] == cluster.plan(3, N2_LEAVES)["id"], "every member makes the same plan"
    assert all(node.ring() == cluster.ring for node in cluster.nodes.values())
    wrong = cluster.commit(1, N2_LEAVES, "0" * 16)
    assert isinstance(wrong, Failure) and "the ring has changed" in wrong.message
