"""Rotating the cluster's secrets: the two decisions, the nodes that they wait for, and those that get no new secret."""

from typing import Any

import pytest

from quorate.base.failure import Failure
from quorate.cli.inspection.problems import problems_of
from quorate.interface.calls.access import BeginRotation, FinishRotation, Rotation, ShowRotation
from quorate.interface.membership import Join, Leave
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.store import Admin
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.paxos.protocol import Announcement, RingAsk
from quorate.metadata.secrets import ClusterSecret, node_id_of_key
from quorate_testing.sim.base.founding import SECRET
from tests.support.clusters.membership_cluster import MembershipCluster, ask, candidacy
from tests.support.protocols.partial_replies import typed

STEPS = {
    "status": ShowRotation(),
    "begin": BeginRotation(),
    "finish": FinishRotation(),
    "finish now": FinishRotation(now=True),
}


def run_rotation_step(cluster: MembershipCluster, step: str, node: int = 1) -> Admin | Failure:
    result: Admin | Failure = cluster.call(lambda reply: cluster.nodes[node].admin.call(STEPS[step], reply))
    return result


def admin_document(result: Admin | Failure) -> dict[str, Any]:
    assert isinstance(result, Admin), result
    return result.document


def secrets_of(cluster: MembershipCluster, number: int) -> list[ClusterSecret]:
    return cluster.nodes[number].view.metadata.secrets


def test_all_members_accept_both_secrets_before_the_old_one_is_dropped() -> None:
    cluster = MembershipCluster()
    assert run_rotation_step(cluster, "status") == Rotation(1, rotating=False)
    begun = admin_document(run_rotation_step(cluster, "begin"))
    assert begun["rotating"] and begun["missing"] in ([], ["n2", "n3"])
    cluster.world.run(50)
    (old, new), *others = [secrets_of(cluster, number) for number in (1, 2, 3)]
    assert old == SECRET and new != SECRET and others == [[old, new]] * 2
    assert admin_document(run_rotation_step(cluster, "finish", node=2)) == {
        "ring_version": 3,
        "rotating": False,
        "missing": [],
        "owes": False,
    }
    cluster.world.run(50)
    assert [secrets_of(cluster, number) for number in (1, 2, 3)] == [[new]] * 3


def test_status_shows_an_unfinished_secret_rotation() -> None:
    cluster = MembershipCluster()
    shown = []
    for step in ("status", "begin", "finish"):
        run_rotation_step(cluster, step)  # type: ignore[arg-type]
        cluster.world.run(50)
        status = cluster.call(cluster.nodes[2].admin.inspection.status).document
        shown.append(
            [line for line in problems_of(typed(ClusterDocument, status)) if "`quorate secret rotate`" in line]
        )
    assert [len(lines) for lines in shown] == [0, 1, 0]


def test_each_rotation_step_can_be_repeated() -> None:
    cluster = MembershipCluster()
    for step in ("finish", "begin", "begin", "finish", "finish"):
        result = run_rotation_step(cluster, step)  # type: ignore[arg-type]
        cluster.world.run(50)
        admin_document(result)
    assert cluster.ring_now().version == 3


def test_a_secret_rotation_waits_for_a_member_that_is_down() -> None:
    cluster = MembershipCluster()
    cluster.kill(3)
    run_rotation_step(cluster, "begin")
    cluster.world.run(50)
    assert admin_document(run_rotation_step(cluster, "status"))["missing"] == ["n3"]
    refused = run_rotation_step(cluster, "finish")
    assert isinstance(refused, Failure) and refused.kind == "caller" and "still needed by n3" in refused.message
    cluster.come_back(3)
    cluster.world.run(50)
    assert not admin_document(run_rotation_step(cluster, "finish"))["rotating"]


def test_an_operator_can_finish_a_rotation_without_a_member_that_is_down() -> None:
    cluster = MembershipCluster()
    cluster.kill(3)
    run_rotation_step(cluster, "begin")
    cluster.world.run(50)
    assert not admin_document(run_rotation_step(cluster, "finish now"))["rotating"]


def test_a_secret_rotation_changes_nothing_without_a_majority() -> None:
    cluster = MembershipCluster()
    cluster.kill(2)
    cluster.kill(3)
    refused = run_rotation_step(cluster, "begin")
    assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert secrets_of(cluster, 1) == [SECRET]


def test_a_node_that_has_left_gets_no_new_secrets() -> None:
    """A node that has left may stay connected for a while to hand over its data, and then asks for newer rings."""
    cluster = MembershipCluster(4)
    cluster.begin(1, Leave("n4"))
    cluster.run_until(lambda: 4 not in cluster.nodes[1].view.names, "it has left")
    run_rotation_step(cluster, "begin")
    cluster.world.run(50)
    cluster.sent.clear()
    cluster.nodes[1].on_message(4, RingAsk(0, 1), 0.0)
    (answer,) = [message for sender, to, message in cluster.sent if (sender, to) == (1, 4)]
    assert isinstance(answer, Announcement) and decode_ring_value(answer.ring).secrets == [SECRET]
    assert cluster.linked(1, 4)
    assert not admin_document(run_rotation_step(cluster, "finish now"))["rotating"]
    cluster.run_until(lambda: not cluster.linked(1, 4), "it would be sent the new secret as well", 100)


@pytest.mark.parametrize("key", ["", "a guess"])
def test_only_a_member_that_proves_its_id_is_sent_the_secrets(key: str) -> None:
    cluster = MembershipCluster()
    for index in (2, 7):
        assert decode_ring_value(ask(cluster, candidacy(index, key=key)).ring).secrets == []


def test_a_newly_joined_node_is_sent_the_secrets() -> None:
    cluster = MembershipCluster()
    newcomer = cluster.wait_to_join(4, id=node_id_of_key("its key"))
    cluster.begin(1, Join(newcomer.name))
    cluster.run_until(lambda: 4 in cluster.nodes[1].view.names, "it is a member")
    found = decode_ring_value(ask(cluster, candidacy(4, id=newcomer.id, key="its key")).ring)
    assert found.secrets == [SECRET]


def test_a_departed_node_is_disconnected_even_if_secrets_rotate_in_one_step() -> None:
    """The member learns of the whole rotation in one step, and never sees a ring with both the old and the new
    secrets."""
    cluster = MembershipCluster(5)
    cluster.begin(1, Leave("n5"))
    cluster.run_until(lambda: all(5 not in cluster.nodes[n].view.names for n in (1, 2, 3, 4)), "it has left")
    service = cluster.nodes[1].ring_service
    service._secrets = [SECRET.derived("before")]
    assert cluster.linked(1, 5)
    service._update_transport_members()
    cluster.run_until(lambda: not cluster.linked(1, 5), "it would be sent the new secret", 100)
