"""During a plan, the bucket properties that its safety depends on stay fixed, and all others may change."""

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Leave, Replace
from quorate.interface.store import Admin
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster


def set_bucket(cluster: MembershipCluster, node: int, bucket: bytes, **changes: str) -> Admin | Failure:
    result: Admin | Failure = cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(bucket, changes, reply))
    return result


@pytest.mark.sample(1)
@pytest.mark.parametrize("changes", [{"n": "2"}, {"r": "1"}, {"w": "1"}, {"w": "3", "ttl": "7"}])
def test_properties_that_a_plan_depends_on_stay_fixed_during_it(changes: dict[str, str]) -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    cluster.wait_to_join(5)
    cluster.begin(1, Replace("n4", by="n5"))
    cluster.run_until(lambda: 5 in cluster.nodes, "it joins")
    cluster.kill(5)  # The plan waits for this node.
    before = cluster.nodes[2].bucket_properties(b"b")
    refused = set_bucket(cluster, 2, b"b", **changes)
    assert isinstance(refused, Failure) and refused.kind == "caller"
    assert "cannot be changed while plan" in refused.message
    assert cluster.nodes[2].bucket_properties(b"b") == before
    assert isinstance(cluster.abort(1), Admin)
    assert isinstance(set_bucket(cluster, 2, b"b", **changes), Admin)


def test_a_change_that_would_wait_for_a_dead_member_is_refused_without_a_plan() -> None:
    cluster = MembershipCluster(3)
    cluster.world.run(3_000)
    cluster.kill(3)
    cluster.world.run(100)
    refused = set_bucket(cluster, 1, b"b", n="2")
    assert isinstance(refused, Failure) and refused.kind == "unavailable" and "n3" in refused.message
    assert cluster.ring_now().transition is None
    assert isinstance(set_bucket(cluster, 1, b"b", r="3", ttl="7"), Admin)


@pytest.mark.parametrize("stage", [Stage.READ_OLD, Stage.READ_NEW])
def test_a_bucket_change_during_a_short_plan_runs_after_it(stage: Stage) -> None:
    cluster = MembershipCluster(4)
    cluster.begin(1, Leave("n4"))
    cluster.until_stage(stage)
    done = set_bucket(cluster, 2, b"b", n="2")
    assert isinstance(done, Admin) and done.document["n"] == 2
    assert len(cluster.ring_now().members) == 3


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("stage", [Stage.READ_OLD, Stage.READ_NEW])
def test_properties_that_a_plan_does_not_depend_on_can_change_while_it_runs(stage: Stage) -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    cluster.begin(1, Leave("n4"))
    cluster.until_stage(stage)
    cluster.world.run(5)
    done = set_bucket(cluster, 3, b"other", ttl="7", conflicts="lww")
    assert isinstance(done, Admin) and done.document["ttl"] == 7
    cluster.check_all()
    assert cluster.ring_now().version == (5 if stage == Stage.READ_OLD else 7), "after the plan, conflicts has its own"
    for number in cluster.running():
        assert cluster.nodes[number].bucket_properties(b"other").ttl == 7


@pytest.mark.extended
def test_a_plan_also_moves_buckets_with_a_non_default_n() -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    set_bucket(cluster, 1, b"single", n="1", r="1", w="1")
    set_bucket(cluster, 1, b"double", n="2", r="1", w="2")
    for key in KEYS:
        for bucket in (b"single", b"double"):
            assert not isinstance(cluster.put(2, key, b"x-" + key, bucket=bucket), Failure)
    cluster.begin(1, Leave("n4"))
    cluster.run_until(lambda: cluster.ended == [4], "it ends")
    cluster.check_all()
    for number in cluster.running():
        for key in KEYS:
            for bucket in (b"single", b"double"):
                read = cluster.get(number, key, 1, bucket)
                assert not isinstance(read, Failure)
                assert [sibling.value for sibling in read.siblings] == [b"x-" + key], (number, bucket, key)


def test_a_previewed_plan_must_be_made_again_after_a_bucket_has_changed() -> None:
    """The plan was made for another ring, and perhaps for other numbers of replicas."""
    cluster = MembershipCluster(4)
    change = Leave("n4")
    plan = cluster.plan(1, change)["id"]
    set_bucket(cluster, 2, b"b", w="1")
    cluster.world.run(10)
    refused = cluster.commit(1, change, plan)
    assert isinstance(refused, Failure) and "Make a new plan" in refused.message
    assert isinstance(cluster.commit(1, change), Admin)
