"""A whole region joins or leaves in a single plan."""

import msgspec
import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.interface.membership import Join, Leave, MembershipChange, Region
from quorate.interface.reports.buckets import show_properties
from quorate.server.configuration import NodeConfiguration
from quorate.server.settings.reloading import ConfigurationReloader
from tests.property.transition_model import member
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster

JOIN_US_REGION = Join(Region("us"))
LEAVE_US_REGION = Leave(Region("us"))


def member_names(cluster: MembershipCluster) -> list[str]:
    return [member.name for member in cluster.ring_now().members]


def with_waiting_region() -> MembershipCluster:
    """Return a cluster with data on three members in eu, and three candidates in us."""
    cluster = MembershipCluster(3, regions=["eu"])
    cluster.stock()
    for index in (6, 4, 5):
        cluster.wait_to_join(index, region="us")
    return cluster


def plan_refusal(cluster: MembershipCluster, change: MembershipChange) -> str:
    result = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(change, reply))
    assert isinstance(result, Failure) and result.kind == "caller", result
    return result.message


@pytest.mark.extended
def test_a_region_joins_in_one_plan_and_leaves_in_one_plan() -> None:
    cluster = with_waiting_region()
    cluster.wait_to_join(7, region="ap")
    plan = cluster.plan(1, JOIN_US_REGION)
    assert [one["name"] for one in plan["joining"]] == ["n4", "n5", "n6"]
    assert plan["consequences"] == ["us gets a copy of all data. Until it is complete, eu serves the clients in us"]
    cluster.begin(1, JOIN_US_REGION)
    cluster.check_all()
    assert member_names(cluster) == ["n1", "n2", "n3", "n4", "n5", "n6"]
    plan = cluster.plan(2, LEAVE_US_REGION)
    assert [one["name"] for one in plan["leaving"]] == ["n4", "n5", "n6"]
    assert plan["consequences"] == [
        "All data stays in eu. Connect the clients in us to another region before the nodes there stop"
    ]
    cluster.begin(2, LEAVE_US_REGION)
    cluster.until_steady()
    assert member_names(cluster) == ["n1", "n2", "n3"]
    cluster.check_data(KEYS, lambda key: b"v-" + key)


def test_plans_within_one_region_report_no_effect_on_regions() -> None:
    cluster = MembershipCluster(3)
    cluster.wait_to_join(4)
    assert "consequences" not in cluster.plan(1, Join("n4"))


@pytest.mark.slow
def test_a_region_cannot_leave_while_it_alone_stores_a_bucket() -> None:
    cluster = MembershipCluster(6, regions=["eu", "us"])
    cluster.stock()
    leaving = Leave(Region("eu"))
    for conflicts in ("siblings", "none"):
        set_bucket(cluster, b"carts", conflicts=conflicts)
        cluster.until_steady()
        set_bucket(cluster, b"carts", regions="eu")
        cluster.until_steady()
        message = plan_refusal(cluster, leaving)
        assert "only eu stores bucket 'carts'" in message
        assert "`quorate bucket set carts regions=us`" in message
        set_bucket(cluster, b"carts", regions="us")
        cluster.until_steady()
        assert cluster.plan(1, leaving)["leaving"]
        set_bucket(cluster, b"carts", regions="default")
        cluster.until_steady()


def test_a_region_does_not_leave_if_the_others_are_too_small_for_the_data() -> None:
    cluster = MembershipCluster(3, regions=["eu"])
    cluster.wait_to_join(4, region="us")
    plan = cluster.plan(1, JOIN_US_REGION)
    assert plan["consequences"] == [
        "us stores no data yet: n=3 needs 3 nodes in a region, and it has 1. eu serves the clients in us"
    ]
    cluster.begin(1, JOIN_US_REGION)
    cluster.until_steady()
    assert "n=3 needs 3 nodes in a region, and us has 1. Add nodes there" in plan_refusal(cluster, Leave(Region("eu")))


def test_unknown_regions_are_refused_with_their_name() -> None:
    cluster = with_waiting_region()
    assert "no node in region 'ap' is waiting to join (waiting nodes: n4 in us" in plan_refusal(
        cluster, Join(Region("ap"))
    )
    assert "no member is in region 'us'. Regions: eu" in plan_refusal(cluster, LEAVE_US_REGION)


@pytest.mark.parametrize(
    ("configured", "known", "advice"),
    [
        ("eu", "", "run `quorate relocate --region=eu`"),
        ("eu", "us", "has 'us': a node cannot change its region"),
        ("eu", "eu", ""),
        ("", "eu", ""),
    ],
)
def test_a_node_reports_that_its_configured_region_differs_from_the_ring(
    configured: str, known: str, advice: str, caplog: pytest.LogCaptureFixture
) -> None:
    reloading = ConfigurationReloader(NodeConfiguration(region=configured), None)
    reloading.check_labels(msgspec.structs.replace(member(1), region=known, weight=1))
    assert advice in caplog.text and bool(advice) == bool(caplog.records)


@pytest.mark.extended
def test_a_region_that_is_lost_for_good_is_removed_as_a_whole() -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    cluster.stock()
    for number in (2, 5, 8):
        cluster.kill(number)
    cluster.world.run(5_000)
    assert cluster.plan(1, LEAVE_US_REGION)["options"] == ["stopped"]
    cluster.begin(1, Leave(Region("us"), stopped=True))
    cluster.until_steady()
    assert member_names(cluster) == ["n1", "n3", "n4", "n6", "n7", "n9"]
    cluster.check_data(KEYS, lambda key: b"v-" + key)


def test_a_bucket_that_moves_to_another_region_reports_the_move_until_it_is_complete() -> None:
    cluster = MembershipCluster(6, regions=["eu", "us"])
    cluster.reports_plan_progress = False
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"carts", {"regions": "us"}, reply))
    assert cluster.call(cluster.nodes[1].admin.progress.transfers).document["buckets"] == [
        {
            "bucket": "carts",
            "before": {"n": 3, "r": 2, "w": 2, "regions": "eu,us"},
            "after": {"n": 3, "r": 2, "w": 2, "regions": "us"},
        }
    ]
    now, after = (cluster.nodes[1].bucket_properties(b"carts", after=after) for after in (False, True))
    assert show_properties(now, after).document["becomes"] == {"n": 3, "r": 2, "w": 2, "regions": "us"}
    cluster.reports_plan_progress = True
    cluster.until_steady()
    assert "becomes" not in show_properties(now, now).document


@pytest.mark.extended
def test_a_lost_region_can_be_removed_even_if_it_was_the_only_one_to_store_a_bucket() -> None:
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    cluster.stock()
    set_bucket(cluster, b"locks", regions="eu")
    cluster.until_steady()
    for number in (1, 4, 7):
        cluster.kill(number)
    cluster.world.run(5_000)
    leaving = Leave(Region("eu"), stopped=True)
    consequences = cluster.plan(2, leaving)["consequences"]
    assert consequences[0] == "Only eu had the data of bucket 'locks'. It is lost"
    cluster.begin(2, leaving)
    cluster.until_steady()
    cluster.check_data(KEYS, lambda key: b"v-" + key)
    for node in (2, 3):
        assert isinstance(cluster.put(node, b"lock", b"%d" % node, bucket=b"locks"), PutResult)
    found = [cluster.get(node, b"lock", bucket=b"locks").siblings[0].value for node in (2, 3)]
    assert found == [b"3", b"3"]
