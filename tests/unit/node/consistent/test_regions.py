"""conflicts=none buckets in several regions: non-voting copies, and regions that come, go or are lost."""

from collections.abc import Sequence
from typing import Any

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.base.options import NodeOptions
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join, Leave, MembershipChange, Region, RenameRegion
from quorate.interface.store import Admin, KeysRequest
from tests.support.clusters.bootstrap_cluster import set_bucket
from tests.support.clusters.consensus_cluster import cut_off, kill_and_wait
from tests.support.clusters.membership_cluster import MembershipCluster

EU, US, AP = (1, 4, 7), (2, 5, 8), (3, 6, 9)
KEYS = [b"k%d" % index for index in range(10)]
LOST_EU = Leave(Region("eu"), stopped=True)


def cluster_with_values(
    size: int = 9, regions: Sequence[str] = ("eu", "us", "ap"), named: str = "", **more: Any
) -> MembershipCluster:
    """A cluster with values in the conflicts=none bucket `b`."""
    cluster = MembershipCluster(size, regions=regions, **more)
    cluster.world.run(2_000)
    set_bucket(cluster, b"b", conflicts="none", **({"regions": named} if named else {}))
    cluster.until_steady()
    write_all_keys(cluster, 2, b"first")
    return cluster


def write_all_keys(cluster: MembershipCluster, node: int, value: bytes) -> None:
    for key in KEYS:
        assert isinstance(cluster.put(node, key, value), PutResult)
    cluster.world.run(250)  # Other regions get a write at the next checkpoint.


def check_all_keys(cluster: MembershipCluster, value: bytes) -> None:
    for node in [one.number for one in cluster.ring_now().members]:
        assert [cluster.values(node, key) for key in KEYS] == [[value]] * len(KEYS), node


def nodes_with_data(cluster: MembershipCluster) -> set[int]:
    running = cluster.running()
    return {node for node in running if any(split_storage_key(key)[1] == b"b" for key in cluster.held(node))}


def replicas_agree(cluster: MembershipCluster) -> bool:
    return all(len(set(cluster.bodies(key))) == 1 for key in KEYS)


def kill_and_force_out(cluster: MembershipCluster, node: int, numbers: Sequence[int]) -> dict[str, Any]:
    kill_and_wait(cluster, numbers)
    result = cluster.call(
        lambda reply: cluster.nodes[node].admin.plans.force([f"n{number}" for number in numbers], reply)
    )
    assert isinstance(result, Admin), result
    cluster.until_steady()
    return result.document


def losses_by_bucket(document: dict[str, Any]) -> dict[str | None, str]:
    return {loss["bucket"]: loss["loses"] for loss in document["losses"]}


def add_region(cluster: MembershipCluster, region: str, count: int = 3) -> MembershipChange:
    first = cluster.ring_now().last_number + 1
    for index in range(first, first + count):
        cluster.wait_to_join(index, region=region)
    return Join(Region(region))


@pytest.mark.extended
def test_other_regions_copy_decided_writes_but_do_not_answer_reads() -> None:
    cluster = cluster_with_values()
    assert replicas_agree(cluster)
    cut_off(cluster, EU)
    assert isinstance(cluster.get(US[0], KEYS[0]), Failure)
    assert isinstance(cluster.put(US[0], KEYS[0], b"second"), Failure)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("away", [US, US[:1]])
def test_hints_deliver_the_last_of_several_writes_to_other_regions(away: Sequence[int]) -> None:
    cluster = cluster_with_values()
    cut_off(cluster, away)
    for node, value in ((1, b"second"), (4, b"third"), (7, b"last")):
        write_all_keys(cluster, node, value)
    cluster.heal()
    cluster.run_until(lambda: replicas_agree(cluster) and not cluster.hints(), "hints are delivered", step_ms=200)
    check_all_keys(cluster, b"last")


@pytest.mark.extended
def test_listings_do_not_use_the_copies_in_other_regions() -> None:
    cluster = cluster_with_values()
    node = cluster.nodes[US[0]]
    assert sorted(cluster.call(lambda reply: node.keys(KeysRequest(b"b"), reply)).keys) == KEYS
    cut_off(cluster, EU)
    assert isinstance(cluster.call(lambda reply: node.keys(KeysRequest(b"b"), reply)), Failure)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("node", [EU[0], US[0]])
def test_restored_records_reach_the_copies_in_other_regions(node: int) -> None:
    source = cluster_with_values(3, ["eu"])
    records = [(b"b", key, source.bodies(key)[0] or b"") for key in KEYS]
    cluster = MembershipCluster(9, regions=["eu", "us", "ap"])
    set_bucket(cluster, b"b", conflicts="none")
    cluster.until_steady()
    assert isinstance(cluster.call(lambda reply: cluster.nodes[node].admin.restore(records, reply)), Admin)
    cluster.world.run(100)
    assert replicas_agree(cluster)
    kill_and_force_out(cluster, 2, EU)
    check_all_keys(cluster, b"first")


@pytest.mark.extended
@pytest.mark.sources
def test_a_node_in_another_region_refuses_a_copied_record_if_its_disk_is_failing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*arguments: object) -> None:
        raise StorageError("input/output error")

    cluster = cluster_with_values()
    with monkeypatch.context() as patches:
        patches.setattr(cluster.nodes[US[0]].storage.consensus_records, "held", fail)
        write_all_keys(cluster, 1, b"second")
    assert [cluster.values(1, key) for key in KEYS] == [[b"second"]] * len(KEYS)


def test_a_deleted_key_is_collected_in_all_regions() -> None:
    options = NodeOptions(grace_ms=1_000, collect_quiet_ms=1_000, sweep_interval_ms=2_000)
    cluster = cluster_with_values(6, ("eu", "us"), options=options, anti_entropy=True)
    for key in KEYS:
        assert isinstance(cluster.delete(2, key, None), PutResult)
    cluster.run_until(lambda: not nodes_with_data(cluster), "tombstones are collected", step_ms=500)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("named", ["eu", "us,ap"])
def test_a_bucket_is_stored_only_in_the_regions_that_its_properties_name(named: str) -> None:
    cluster = cluster_with_values(anti_entropy=True)
    set_bucket(cluster, b"b", regions=named)
    cluster.until_steady()
    write_all_keys(cluster, 3, b"second")
    expected = set(EU if named == "eu" else US + AP)
    cluster.run_until(lambda: nodes_with_data(cluster) == expected, "other regions drop their copies", step_ms=500)
    check_all_keys(cluster, b"second")


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("forced", [True, False])
def test_the_latest_copy_survives_the_loss_of_the_deciding_region(forced: bool) -> None:
    cluster = cluster_with_values()
    cut_off(cluster, US)
    write_all_keys(cluster, 1, b"only ap has a copy")
    kill_and_wait(cluster, EU)
    cluster.heal()
    if forced:
        document = kill_and_force_out(cluster, 2, EU)
    else:
        document = cluster.plan(2, LOST_EU)
        cluster.begin(2, LOST_EU)
        cluster.until_steady()
    assert losses_by_bucket(document)["b"] == "last_writes" and "'b'" in str(document["warnings"])
    check_all_keys(cluster, b"only ap has a copy")
    write_all_keys(cluster, 3, b"second")
    check_all_keys(cluster, b"second")


@pytest.mark.extended
def test_a_region_that_is_too_small_does_not_become_the_deciding_region() -> None:
    cluster = cluster_with_values(7, ("eu", "af", "us", "eu", "us", "eu", "us"))
    kill_and_force_out(cluster, 3, (1, 4, 6))
    check_all_keys(cluster, b"first")


@pytest.mark.extended
def test_another_region_takes_over_from_one_that_has_too_few_nodes_left() -> None:
    cluster = cluster_with_values()
    assert losses_by_bucket(kill_and_force_out(cluster, 2, EU[:2]))["b"] == "last_writes"
    check_all_keys(cluster, b"first")


@pytest.mark.slow
def test_force_reports_which_data_each_bucket_loses() -> None:
    cluster = cluster_with_values()
    for name, changes in {
        b"confined": {"conflicts": "none", "regions": "eu"},
        b"elsewhere": {"conflicts": "none", "regions": "us"},
        b"spread": {"conflicts": "none", "regions": "eu,us,ap"},
        b"each": {"w": "each"},
        b"carts": {"regions": "eu"},
    }.items():
        set_bucket(cluster, name, **changes)
        cluster.until_steady()
    kill_and_wait(cluster, EU)
    version = cluster.ring_now().version
    preview = cluster.call(
        lambda reply: cluster.nodes[2].admin.plans.preview_force([f"n{one}" for one in EU], reply)
    ).document
    assert cluster.ring_now().version == version
    assert sum("regions=eu," in warning for warning in preview["warnings"]) == 2
    assert (preview.pop("options"), preview.pop("delete_buckets")) == ([], [])
    document = kill_and_force_out(cluster, 2, EU)
    assert preview.items() <= document.items()
    assert losses_by_bucket(document) == {None: "last_writes", "b": "last_writes", "confined": "all", "carts": "all"}


@pytest.mark.extended
def test_a_deciding_region_that_lost_all_disks_is_refilled_from_other_regions() -> None:
    cluster = cluster_with_values(anti_entropy=True)
    for number in EU:
        cluster.wipe(number)
    for number in EU:
        cluster.join(number)
    cluster.run_until(lambda: isinstance(cluster.get(2, KEYS[0]), GetResult), "eu votes again", step_ms=500)
    cluster.world.run(10_000)
    check_all_keys(cluster, b"first")


@pytest.mark.extended
def test_a_wiped_node_in_another_region_does_not_wait_for_the_deciding_region() -> None:
    cluster = cluster_with_values(anti_entropy=True)
    kill_and_wait(cluster, EU)
    cluster.wipe(US[0])
    cluster.join(US[0])
    node = cluster.nodes[US[0]]
    cluster.run_until(lambda: node.view.serves and not node.router.bootstrap.partitions, "filled", step_ms=500)
    assert US[0] in nodes_with_data(cluster)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("bucket", [b"b", DEFAULTS])
def test_a_second_region_serves_conflicts_none_keys_after_a_force(bucket: bytes) -> None:
    cluster = MembershipCluster(3, regions=["eu"])
    set_bucket(cluster, bucket, conflicts="none")
    write_all_keys(cluster, 1, b"first")
    cluster.begin(1, add_region(cluster, "ap"))
    cluster.until_steady()
    assert nodes_with_data(cluster) == {1, 2, 3, 4, 5, 6}
    kill_and_force_out(cluster, 4, (1, 2, 3))
    check_all_keys(cluster, b"first")


@pytest.mark.slow
def test_no_write_is_lost_when_the_deciding_region_leaves() -> None:
    cluster = cluster_with_values()
    cluster.reports_plan_progress = False
    cluster.begin(2, Leave(Region("eu")))
    for stage in (Stage.READ_OLD, Stage.READ_NEW, None):
        cluster.until_stage(stage)
        cluster.world.run(10)
        write_all_keys(cluster, 3, b"%r" % stage)
    cluster.until_steady()
    check_all_keys(cluster, b"None")


@pytest.mark.slow
@pytest.mark.parametrize("aborted", [False, True])
@pytest.mark.parametrize("named", ["eu", "eu,af"])
def test_a_lost_region_that_a_bucket_names_can_be_rebuilt(named: str, aborted: bool) -> None:
    cluster = cluster_with_values(10, ("eu", "us", "ap") * 3 + ("af",), named)
    kill_and_force_out(cluster, 2, (*EU, 10))
    write_all_keys(cluster, 2, b"second")
    cluster.reports_plan_progress = False
    cluster.begin(2, add_region(cluster, "eu"))
    cluster.until_stage(Stage.READ_OLD)
    assert [cluster.values(3, key) for key in KEYS[:3]] == [[b"second"]] * 3
    assert isinstance(cluster.put(3, b"during", b"the plan"), PutResult)
    if aborted:
        assert isinstance(cluster.abort(2), Admin)
        cluster.world.run(1_000)
    else:
        cluster.until_steady()
    check_all_keys(cluster, b"second")
    assert cluster.values(2, b"during") == [b"the plan"]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("region", ["eu", "us"])
def test_a_region_is_renamed_without_moving_anything(region: str) -> None:
    cluster = cluster_with_values()
    version = cluster.ring_now().version
    cluster.begin(1, RenameRegion(region, "af"))
    cluster.until_steady()
    assert cluster.ring_now().version == version + 1
    check_all_keys(cluster, b"first")
