"""After a majority is lost for good, an operator forces the ring, and the survivors continue."""

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.interface.membership import Join, Leave
from quorate.interface.store import Admin
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster


def cluster_with_one_survivor() -> MembershipCluster:
    """Return a cluster of three in which only one member is left."""
    cluster = MembershipCluster(3)
    cluster.stock()
    cluster.kill(2)
    cluster.kill(3)
    return cluster


def force_ring(cluster: MembershipCluster, node: int, lost: list[str]) -> Admin | Failure:
    result: Admin | Failure = cluster.call(lambda reply: cluster.nodes[node].admin.plans.force(lost, reply))
    return result


def test_a_bucket_change_fails_without_a_majority_and_the_error_says_so() -> None:
    cluster = cluster_with_one_survivor()
    answers: list[Admin | Failure] = []
    cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "9"}, answers.append)
    cluster.run_until(lambda: bool(answers), "it gives up", 180_000, 100)
    (answer,) = answers
    assert isinstance(answer, Failure) and answer.kind == "unavailable" and "majority" in answer.message
    assert cluster.nodes[1].ring().version == 1


def test_the_last_of_three_nodes_continues_alone_with_all_its_data() -> None:
    cluster = cluster_with_one_survivor()
    assert isinstance(force_ring(cluster, 1, ["n2", "n3"]), Admin)
    cluster.until_steady()
    ring = cluster.nodes[1].ring()
    assert [member.number for member in ring.members] == [1]
    assert sorted(gone.number for gone in ring.departed) == [2, 3]
    assert ring.version > FORCED_VERSION_JUMP
    for key in KEYS:
        assert cluster.read(1, key, 1) == [b"v-" + key]
        assert isinstance(cluster.put(1, key, b"new", w=1), PutResult)
    lowered = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"r": "1", "w": "1"}, reply))
    assert isinstance(lowered, Admin), "and it decides by itself"


def test_members_that_were_forced_out_return_as_non_members() -> None:
    cluster = cluster_with_one_survivor()
    force_ring(cluster, 1, ["n2", "n3"])
    cluster.until_steady()
    for number in (2, 3):
        cluster.join(number)
    cluster.world.run(1_000)
    for number in (2, 3):
        assert not cluster.nodes[number].view.is_member
        assert isinstance(cluster.put(number, KEYS[0], b"late", w=1), PutResult), "handed on"
    cluster.run_until(lambda: cluster.ended == [2, 3], "and then they end")
    assert cluster.read(1, KEYS[0], 1) == [b"late"]
    assert [member.number for member in cluster.nodes[1].ring().members] == [1]


def test_new_members_can_join_the_surviving_node_after_a_ring_was_forced() -> None:
    cluster = cluster_with_one_survivor()
    force_ring(cluster, 1, ["n2", "n3"])
    cluster.until_steady()
    for index in (4, 5):
        cluster.wait_to_join(index)
        cluster.begin(1, Join(f"n{index}"))
        cluster.run_until(lambda index=index: index in cluster.nodes, "it enters")  # type: ignore[misc]
        cluster.until_steady()
    cluster.check_agreement()
    cluster.check_data(KEYS, lambda key: b"v-" + key)
    assert [member.number for member in cluster.ring_now().members] == [1, 4, 5]


def test_if_one_survivor_forces_a_ring_the_other_survivors_adopt_it() -> None:
    cluster = MembershipCluster(5)
    cluster.stock()
    for number in (3, 4, 5):
        cluster.kill(number)
    assert isinstance(force_ring(cluster, 1, ["n3", "n4", "n5"]), Admin)
    cluster.until_steady()
    cluster.check_agreement()
    assert [member.number for member in cluster.ring_now().members] == [1, 2]
    for key in KEYS:
        # Each key had three replicas among five nodes, so it may have survived on these two, or been lost.
        values = cluster.read(1, key, 2)
        assert values in ([b"v-" + key], [])


def test_an_invalid_request_to_force_a_ring_is_refused() -> None:
    cluster = cluster_with_one_survivor()
    for lost, reason in (
        (["n1"], "Run the command on another node"),
        ([], "name the members"),
        (["n9"], "no member is named 'n9'"),
    ):
        refused = force_ring(cluster, 1, lost)
        assert isinstance(refused, Failure) and refused.kind == "caller" and reason in refused.message
    assert cluster.nodes[1].ring() == cluster.ring


def test_forcing_a_ring_ends_a_plan_that_has_lost_its_majority() -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    cluster.begin(1, Leave("n4"))
    for number in (2, 3, 4):
        cluster.kill(number)
    assert isinstance(force_ring(cluster, 1, ["n2", "n3", "n4"]), Admin)
    cluster.until_steady()
    assert [member.number for member in cluster.nodes[1].ring().members] == [1]
