"""A region joins and leaves a running cluster."""

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.repair.messages import LeafKeysReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, Region, RenameRegion
from quorate.metadata.placement.regions import owners_by_region
from quorate.metadata.plans.plan import plan_join, plan_leave, plan_rename, plan_replace, start
from quorate.net.messages import PeerMessage
from quorate.node.admin.service import LINGER_MAX_MS
from quorate.node.common.regions.messages import FarWrite
from quorate.node.upkeep.repair.bootstrap import FIRST_REPLICA_WAIT_MS
from quorate.replica.tombstones.messages import HoldsAsk, HoldsTreesAsk
from tests.property.transition_model import member
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

EU, US, AP = (1, 4, 7), (2, 5, 8), (3, 6, 9)


def with_second_region(**more: object) -> MembershipCluster:
    """Three nodes in eu, and then three in us."""
    cluster = MembershipCluster(3, regions=("eu",), **more)
    cluster.stock()
    for index in (4, 5, 6):
        cluster.wait_to_join(index, region="us")
        cluster.begin(1, Join(f"n{index}"))
        cluster.until_steady()
        cluster.check_all()
        assert bool(cluster.held(4)) == (index == 6)
    return cluster


def remove_region(cluster: MembershipCluster, node: int, numbers: list[int]) -> None:
    reconfiguration = cluster.nodes[node].ring_service.reconfiguration
    reconfiguration._members_named = lambda name: numbers
    cluster.begin(node, Leave("region"))


@pytest.mark.slow
def test_a_region_gets_all_data_once_it_has_n_nodes() -> None:
    cluster = with_second_region()
    ring = cluster.ring_now()
    assert list(owners_by_region(ring)) == ["eu", "us"]
    assert ring.owners == cluster.ring.owners, "nothing moves in the other region"
    for number in (4, 5, 6):
        assert all(placement.coordinates for placement in cluster.nodes[number].view.bucket(b"b").placements)
    for one in (1, 2, 3):
        for other in (4, 5, 6):
            cluster.cut(one, other)
    for number in (4, 5, 6):
        assert cluster.values(number, b"k1") == [b"v-k1"]


@pytest.mark.slow
def test_data_for_a_new_region_crosses_the_link_between_regions_once() -> None:

    cluster, far, near = with_second_region(), [], []
    for sender, target, message in cluster.sent:
        if isinstance(message, LeafKeysReply):
            within = cluster.own[sender].region == cluster.own[target].region
            (near if within else far).extend(key for key, _ in message.records)
    assert sorted(far) == sorted(set(far)), "each record once"
    assert (len(far), len(near)) == (len(KEYS), 2 * len(KEYS)), "and from there to the others"


@pytest.mark.slow
@pytest.mark.parametrize("region", [[4, 5, 6], [1, 2, 3]])
def test_a_removed_region_hands_over_its_data(region: list[int]) -> None:
    cluster = with_second_region()
    left = [number for number in (1, 2, 3, 4, 5, 6) if number not in region]
    for one in region:
        for other in left:
            cluster.cut(one, other)
    cluster.put(region[0], b"late", b"only there")
    cluster.heal()
    remove_region(cluster, left[0], region)
    cluster.run_until(lambda: sorted(cluster.ended) == region, "they hand over what they hold, and end")
    cluster.check_all()
    assert [member.number for member in cluster.ring_now().members] == left
    assert cluster.values(left[1], b"late") == [b"only there"]


@pytest.mark.parametrize("staged", [False, True])
@pytest.mark.slow
def test_a_departed_region_hands_over_its_last_writes_after_a_partition_heals(staged: bool) -> None:
    """With `staged`, the leaving region served the clients of a third region, so its plan has several stages. It is
    also the first region, so that plan copies its writes."""
    lost = (FarWrite, HoldsAsk, HoldsTreesAsk, Write)

    def is_lost(sender: int, target: int, message: PeerMessage) -> bool:
        return isinstance(message, lost) and (sender - 1) // 3 != (target - 1) // 3  # Each region has three nodes.

    cluster, left, stay = with_second_region(drops=is_lost), [4, 5, 6], [1, 2, 3]
    if staged:
        left, stay = stay, [*left, 7]
        cluster.wait_to_join(7, region="ap")
        cluster.begin(1, Join("n7"))
        cluster.until_steady()
    cluster.put(left[0], b"late", b"only there")
    remove_region(cluster, stay[0], left)
    cluster.run_until(lambda: left[0] not in cluster.nodes[stay[0]].view.names, "the region leaves")
    for one in left:
        for other in stay:
            cluster.cut(one, other)
    cluster.kill(left[0])  # Its hints for the other regions are lost too.
    lost = ()
    cluster.world.run(LINGER_MAX_MS + 60_000)
    assert cluster.values(stay[0], b"late") == ([b"only there"] if staged else [])
    cluster.heal()
    cluster.run_until(lambda: sorted(cluster.ended) == left[1:], "they hand over what they hold, and end")
    assert cluster.values(stay[0], b"late") == [b"only there"]


@pytest.mark.slow
def test_w_each_still_reaches_every_region_while_one_region_leaves() -> None:
    cluster = with_second_region()
    cluster.wait_to_join(7, region="ap")
    cluster.begin(1, Join("n7"))
    cluster.until_steady()
    set_bucket(cluster, b"b", w="each")
    cluster.reports_plan_progress = False
    remove_region(cluster, 4, [1, 2, 3])
    cluster.until_stage(Stage.READ_OLD)
    cluster.muted = {5, 6}
    assert isinstance(cluster.put(1, b"k1", b"on one node there", w=1), Failure)
    cluster.muted = set()
    assert isinstance(cluster.put(1, b"k1", b"everywhere"), PutResult)
    for one in (1, 2, 3):
        for other in (4, 5, 6, 7):
            cluster.cut(one, other)
    refused = cluster.put(1, b"k1", b"not everywhere")
    assert isinstance(refused, Failure) and refused.kind == "unavailable", "hints in a region that leaves are no copy"


@pytest.mark.slow
def test_a_node_cannot_leave_if_its_region_would_have_fewer_than_n_nodes() -> None:
    cluster = with_second_region()
    ring = cluster.ring_now()
    with pytest.raises(CallerError, match="n=3 needs 3 nodes"):
        plan_leave(ring, [5], cluster.nodes[1].view.quorums)


def test_a_new_node_without_a_region_is_refused_if_all_members_have_one() -> None:
    cluster = MembershipCluster(3, regions=["eu"])
    ring, quorums = cluster.ring_now(), cluster.nodes[1].view.quorums
    with pytest.raises(CallerError, match=r"Start it again with --region \(regions: eu\)"):
        plan_join(ring, [member(4)], quorums)
    with pytest.raises(CallerError, match="only 2 would remain in eu"):
        plan_replace(ring, [2], [msgspec.structs.replace(member(4), region="us")], quorums)


def test_naming_an_unnamed_region_moves_no_data() -> None:
    cluster = MembershipCluster(3)
    ring = cluster.ring_now()
    plan = plan_rename(ring, "", "eu", cluster.nodes[1].view.quorums)
    assert plan.moves == [] and plan.after.owners == ring.owners
    begun = start(ring, plan)
    assert begun.transition is None and {member.region for member in begun.members} == {"eu"}
    cluster.begin(1, RenameRegion("", "eu"))
    cluster.until_steady()
    assert owners_by_region(cluster.ring_now()) == {"eu": ring.owners}
    with pytest.raises(CallerError, match="named 'eu' already exists"):
        plan_rename(begun, "eu", "eu", cluster.nodes[1].view.quorums)
    with pytest.raises(CallerError, match="already have a region, which cannot be changed: eu"):
        plan_rename(begun, "", "us", cluster.nodes[1].view.quorums)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("changes", [{"conflicts": "none"}, {"regions": "eu"}])
def test_a_region_can_join_a_cluster_whose_buckets_are_stored_in_only_some_regions(changes: dict[str, str]) -> None:
    cluster = MembershipCluster(3, regions=["eu"])
    cluster.stock()
    set_bucket(cluster, b"carts", **changes)
    for index in (4, 5, 6):
        cluster.wait_to_join(index, region="us")
    cluster.begin(1, Join(Region("us")))
    cluster.until_steady()
    cluster.check_all()
    assert isinstance(cluster.put(4, b"key", b"value", bucket=b"carts"), PutResult)


@pytest.mark.slow
@pytest.mark.parametrize("regions", ["ap", "eu,ap", "us,ap"])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_removing_a_region_keeps_the_data_of_buckets_that_name_other_regions(regions: str, conflicts: str) -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    cluster.stock()
    set_bucket(cluster, b"carts", regions=regions, conflicts=conflicts)
    cluster.until_steady()
    assert isinstance(cluster.put(1, b"key", b"value", bucket=b"carts"), PutResult)
    cluster.begin(1, Leave(Region("us")))
    cluster.until_steady()
    cluster.check_all()
    for node in (EU[0], AP[0]):
        found = cluster.get(node, b"key", bucket=b"carts")
        assert isinstance(found, GetResult) and [sibling.value for sibling in found.siblings] == [b"value"]


@pytest.mark.slow
def test_writes_decided_by_three_regions_stay_readable_after_one_region_leaves() -> None:
    together = BucketProperties(conflicts="none", strict=True, regions="eu,us,ap")
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"], defaults=together)
    for value in (b"old", b"new"):  # The new values reach the region `us`, and one node of each other region.
        for key in KEYS:
            assert isinstance(cluster.put(US[0], key, value), PutResult)
        cluster.world.run(100)
        for one in (*EU[:2], *AP[:2]):
            for other in cluster.nodes:
                cluster.cut(one, other)
    cluster.heal(introduced=True)
    cluster.begin(EU[2], Leave(Region("us")))
    while not cluster.steady():
        for node in EU + AP:
            assert cluster.read(node, KEYS[0]) in ([b"new"], None)
    for node in EU + AP:
        for key in KEYS:
            assert cluster.read(node, key) == [b"new"]


@pytest.mark.slow
def test_a_region_reads_its_own_writes_while_a_bucket_moves_away() -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"], anti_entropy=True)
    for one in US:
        for other in EU:
            cluster.cut(one, other)
    for key in KEYS:
        assert isinstance(cluster.put(US[0], key, b"value"), PutResult)
    cluster.kill(US[0])  # Its hints for eu are lost too.
    cluster.kill(EU[2])  # This keeps the region `us` from handing over the partitions that it gave up.
    cluster.heal(introduced=True)
    set_bucket(cluster, b"b", regions="eu")
    while not cluster.steady():
        assert cluster.read(US[1], KEYS[0]) in ([b"value"], None)
    for key in KEYS:
        assert cluster.read(US[1], key) == [b"value"]


@pytest.mark.slow
def test_a_restarted_node_still_hands_over_partitions_that_it_no_longer_owns() -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    cluster.stock()
    cluster.kill(EU[1])  # This keeps the other regions from handing over their partitions yet.
    cluster.world.run(5_000)
    set_bucket(cluster, b"b", regions="eu")
    cluster.until_steady()
    cluster.kill(US[0])
    cluster.come_back(EU[1], US[0])
    cluster.world.run(30_000)
    assert cluster.held(AP[0]) == cluster.held(US[0]) == []


@pytest.mark.slow
def test_a_new_replica_that_cannot_reach_its_sources_does_not_block_the_plan() -> None:
    cluster = MembershipCluster(6, regions=["eu", "us"])
    set_bucket(cluster, b"b", regions="eu")
    cluster.until_steady()
    cluster.stock()
    for other in (1, 3, 5):
        cluster.cut(2, other)
    cluster.world.run(3_000)
    set_bucket(cluster, b"b", regions="eu,us")
    cluster.until_steady(FIRST_REPLICA_WAIT_MS + 20_000)
    assert cluster.values(4, b"k1") == [b"v-k1"]


@pytest.mark.extended
def test_leaving_members_do_not_wait_for_one_dead_node() -> None:
    cluster = MembershipCluster(8, regions=["eu", "us"])
    cluster.stock()
    cluster.kill(6)
    cluster.world.run(3_000)
    cluster.put(1, b"late", b"only there")
    remove_region(cluster, 2, [1, 3, 5, 7])
    cluster.run_until(lambda: len(cluster.ended) == 4, "they hand over what they hold to those that live, and end")
    assert cluster.values(2, b"late") == [b"only there"]
