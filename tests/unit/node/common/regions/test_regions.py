"""Several regions: each serves its clients by itself, and gets the writes of the others a little later."""

from types import SimpleNamespace

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.quorum.messages import WriteReply
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.calls.reports import LocateKey
from quorate.metadata.placement.joint import JointPlacements
from quorate.net.messages import Status
from quorate.node.common.regions.cross_region import _RelayedWrite
from quorate.node.common.regions.messages import FarWrite
from tests.support.clusters.bootstrap_cluster import fill_disks
from tests.support.clusters.small_cluster import SmallCluster

EU, US, AP = (1, 4, 7), (2, 5, 8), (3, 6, 9)
REGION_NAMES = ("eu", "us", "ap")


def three_region_cluster(**how: object) -> SmallCluster:
    """Nine nodes in three regions."""
    return SmallCluster(9, regions=REGION_NAMES, **how)  # type: ignore[arg-type]


def cut_off(nodes: SmallCluster, region: tuple[int, ...]) -> None:
    for one in region:
        for other in nodes.nodes:
            if other not in region:
                nodes.cut(one, other)


def nodes_holding(nodes: SmallCluster, key: bytes) -> list[int]:
    """Return the nodes that hold the key."""
    return [number for number, body in zip(nodes.nodes, nodes.bodies(key), strict=True) if body is not None]


def replicas_agree(nodes: SmallCluster, key: bytes) -> bool:
    bodies = nodes.bodies(key)
    return None not in bodies and len(set(bodies)) == 1


def test_each_region_stores_n_replicas_of_a_key() -> None:
    nodes = three_region_cluster()
    for name, region in zip(REGION_NAMES, (EU, US, AP), strict=True):
        placements = JointPlacements(nodes.ring, name)
        for partition in range(nodes.ring.partitions):
            found = placements.of(partition, 3)
            assert sorted(found.read_replicas) == sorted(region)
            assert sorted(map(sorted, found.far)) == sorted(map(sorted, {EU, US, AP} - {region}))
            assert sorted(found.all_replicas) == list(range(1, 10))


def test_a_write_is_sent_once_to_each_other_region_and_replicated_there() -> None:
    nodes = three_region_cluster()
    assert isinstance(nodes.put(EU[0], b"key", b"value"), PutResult)
    nodes.world.run(10)
    far = [(sender, target) for sender, target, message in nodes.sent if isinstance(message, FarWrite)]
    assert len(far) == 2 and {target in US for _, target in far} == {True, False}
    assert replicas_agree(nodes, b"key")
    assert nodes.values(US[2], b"key") == [b"value"]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("region", [US, EU])
def test_a_region_that_is_cut_off_keeps_serving_and_converges(region: tuple[int, ...]) -> None:
    nodes = three_region_cluster()
    nodes.put(1, b"old", b"before")
    nodes.world.run(10)
    cut_off(nodes, region)
    for number in (*EU, *US, *AP):
        assert isinstance(nodes.put(number, b"key%d" % number, b"value"), PutResult)
        assert nodes.values(number, b"old") == [b"before"]
    assert isinstance(nodes.put(EU[0], b"both", b"here"), PutResult)
    assert isinstance(nodes.put(US[0], b"both", b"there"), PutResult)
    nodes.heal()
    nodes.world.run(10_000)
    for number in (*EU, *US, *AP):
        assert replicas_agree(nodes, b"key%d" % number)
    assert sorted(nodes.values(AP[0], b"both")) == [b"here", b"there"]
    assert replicas_agree(nodes, b"both")
    assert nodes.hints() == {}


def test_a_write_with_the_quorum_w_each_waits_for_all_regions() -> None:
    nodes = three_region_cluster(defaults=BucketProperties(every_region=True))
    assert isinstance(nodes.put(EU[0], b"key", b"value"), PutResult)
    for region in (EU, US, AP):
        assert len({*nodes_holding(nodes, b"key")} & {*region}) > 1
    cut_off(nodes, US)
    refused = nodes.put(EU[0], b"key", b"later")
    assert isinstance(refused, Failure) and refused.kind == "unavailable" and "us cannot be reached" in refused.message
    assert nodes.values(EU[0], b"key") == [b"value"]


def test_w_each_counts_both_old_and_new_replicas_in_other_regions_during_a_plan() -> None:
    """The write must reach the replicas that serve reads, and not just one of them and two new ones."""
    said: list[Status] = []
    far = SimpleNamespace(
        ports=SimpleNamespace(
            number=1, transport=SimpleNamespace(send=lambda target, message: said.append(message.status))
        ),
        peers=SimpleNamespace(requests=SimpleNamespace(open=lambda *_: 7, close=lambda _: None)),
        read_only_mode=SimpleNamespace(reason=""),
    )
    placement = SimpleNamespace(sides=((1, 2, 3), (1, 4, 5)), neighbours=(2, 3, 4, 5))
    bucket = SimpleNamespace(w=2, flags=0, needed=lambda w, placement: (2, 2))
    passed_on = _RelayedWrite(far, 9, FarWrite(1, 1_000, 1, b"key", b"", 0), bucket, placement)  # type: ignore[arg-type]
    passed_on.on_committed(True)
    for member in (4, 5):
        passed_on.on_reply(member, WriteReply(7, Status.OK))
    assert said == []
    passed_on.on_reply(3, WriteReply(7, Status.OK))
    assert said == [Status.OK]


@pytest.mark.extended
def test_a_write_with_w_each_has_an_unknown_outcome_if_one_region_does_not_answer() -> None:
    nodes = three_region_cluster(defaults=BucketProperties(every_region=True))
    nodes.muted = set(US)
    result = nodes.put(EU[0], b"key", b"value")
    assert isinstance(result, Failure) and result.kind == "unknown" and "regions" in result.message


def test_writes_to_a_conflicts_none_bucket_are_decided_in_one_region() -> None:
    nodes = three_region_cluster(defaults=BucketProperties(conflicts="none", strict=True))
    assert isinstance(nodes.put(US[0], b"key", b"value"), PutResult)
    assert nodes.values(AP[1], b"key") == [b"value"]
    cut_off(nodes, EU)
    assert isinstance(nodes.put(EU[0], b"key", b"next"), PutResult)
    assert isinstance(nodes.put(US[0], b"key", b"other"), Failure)


def test_a_failed_write_names_the_region_that_it_needs() -> None:
    nodes = three_region_cluster(defaults=BucketProperties(regions="us,ap"))
    cut_off(nodes, EU)
    refused = nodes.put(EU[0], b"key", b"value")
    assert isinstance(refused, Failure) and refused.kind == "unavailable"
    assert "stored in us" in refused.message and refused.missing


def test_a_bucket_is_stored_only_in_the_regions_that_it_names() -> None:
    nodes = three_region_cluster(defaults=BucketProperties(regions="us,ap"))
    assert isinstance(nodes.put(EU[0], b"key", b"value"), PutResult)
    nodes.world.run(10)
    kept = nodes_holding(nodes, b"key")
    assert sorted(kept) == sorted(US + AP)
    assert nodes.values(EU[1], b"key") == [b"value"]


@pytest.mark.extended
def test_a_deleted_key_stays_deleted_in_a_region_that_was_away() -> None:
    nodes = three_region_cluster()
    nodes.put(EU[0], b"key", b"value")
    nodes.world.run(10)
    cut_off(nodes, US)
    assert isinstance(nodes.delete(EU[0], b"key", None), PutResult)
    nodes.heal()
    nodes.world.run(10_000)
    assert nodes.values(US[0], b"key") == []
    assert replicas_agree(nodes, b"key")


@pytest.mark.slow
def test_a_region_that_has_lost_all_disks_reports_no_key_as_absent_until_it_is_refilled() -> None:
    nodes = three_region_cluster(anti_entropy=True)
    nodes.put(EU[0], b"key", b"value")
    nodes.world.run(20)
    for number in US:
        nodes.wipe(number)
    for number in US:
        nodes.join(number)
    found = [nodes.get(US[0], b"key") for _ in range(20)]
    assert all(isinstance(result, Failure) or result.found for result in found), "never: not found"
    nodes.world.run(60_000)
    assert nodes.values(US[1], b"key") == [b"value"]


def test_pending_hints_in_another_region_do_not_prevent_a_not_found_reply() -> None:
    nodes = three_region_cluster()
    cut_off(nodes, US)
    nodes.put(EU[0], b"key", b"value")
    nodes.heal()
    nodes.world.run(2)
    missing = nodes.get(US[0], b"nothing")
    assert not isinstance(missing, Failure) and not missing.found


@pytest.mark.extended
def test_a_conflicts_none_bucket_that_names_several_regions_decides_by_their_majority() -> None:
    nodes = three_region_cluster(defaults=BucketProperties(conflicts="none", strict=True, regions="eu,us,ap"))
    assert isinstance(nodes.put(US[0], b"key", b"value"), PutResult)
    assert len(nodes_holding(nodes, b"key")) >= 5
    cut_off(nodes, EU)
    assert isinstance(nodes.put(AP[0], b"key", b"later"), PutResult)
    assert nodes.values(US[1], b"key") == [b"later"]
    alone = nodes.put(EU[0], b"key", b"never")
    assert isinstance(alone, Failure) and alone.kind == "unavailable"
    nodes.heal(introduced=True)
    assert nodes.values(EU[1], b"key") == [b"later"]


@pytest.mark.extended
def test_a_region_with_one_node_left_still_receives_writes() -> None:
    nodes = three_region_cluster()
    nodes.kill(US[0])
    nodes.kill(US[1])
    nodes.put(EU[0], b"key", b"value")
    nodes.world.run(10)
    assert nodes.bodies(b"key")[US[2] - 1] is not None
    assert {home for write_replicas in nodes.hints().values() for home in write_replicas} >= {US[0], US[1], US[2]}
    nodes.come_back(US[0], US[1])
    nodes.world.run(20_000)
    assert replicas_agree(nodes, b"key")
    assert nodes.hints() == {}


@pytest.mark.extended
def test_the_where_command_reports_the_copies_in_all_regions() -> None:
    nodes = three_region_cluster()
    nodes.put(EU[0], b"key", b"value")
    nodes.world.run(10)
    found = nodes.call(lambda reply: nodes.nodes[US[0]].admin.call(LocateKey(b"key", b"b"), reply)).document
    assert sorted(row["node"] for row in found["replicas"]) == [f"n{number}" for number in range(1, 10)]
    assert {row["region"] for row in found["replicas"][:3]} == {"us"}
    assert {row["state"] for row in found["replicas"]} == {"holds"}


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("defaults", [BucketProperties(), BucketProperties(every_region=True)])
def test_a_node_with_a_full_disk_does_not_block_writes_to_its_region(defaults: BucketProperties) -> None:
    nodes = three_region_cluster(defaults=defaults)
    fill_disks(nodes, US[0])
    for number in range(20):
        assert isinstance(nodes.put(EU[0], b"key%d" % number, b"value"), PutResult)
    nodes.world.run(100)
    for number in range(20):
        assert nodes.values(US[1], b"key%d" % number) == [b"value"]


@pytest.mark.extended
def test_nodes_of_a_region_that_is_cut_off_for_days_can_restart() -> None:
    nodes = three_region_cluster()
    nodes.put(EU[0], b"old", b"before")
    nodes.world.run(100)
    cut_off(nodes, US)
    nodes.wait(hours=50)
    nodes.world.run(5_000)
    for number in US:
        nodes.kill(number)
    for number in US:
        nodes.join(number)
    nodes.world.run(5_000)
    assert isinstance(nodes.put(US[0], b"key", b"value"), PutResult)
    assert nodes.values(US[1], b"old") == [b"before"]
    nodes.heal()
    nodes.world.run(30_000)
    assert replicas_agree(nodes, b"key")


@pytest.mark.slow
def test_hints_for_a_cut_off_region_leave_room_for_the_hints_of_nearby_nodes() -> None:
    nodes = SmallCluster(10, regions=REGION_NAMES[:2], options=NodeOptions(hints_bytes_max=20_000), anti_entropy=True)
    here, there = [number for number in nodes.nodes if number % 2], [2, 4, 6, 8, 10]
    cut_off(nodes, tuple(there))
    keys = [b"key%d" % number for number in range(200)]
    for number, key in enumerate(keys):
        assert isinstance(nodes.put(here[number % 5], key, bytes(500)), PutResult)
    write_replicas, _ = nodes.preference_list(b"key")
    nodes.kill(write_replicas[1])
    nodes.kill(write_replicas[2])
    assert isinstance(nodes.put(write_replicas[0], b"key", bytes(500)), PutResult)
    nodes.come_back(write_replicas[1], write_replicas[2])
    nodes.heal()
    nodes.world.run(400_000)
    assert all(nodes.values(there[0], key) == [bytes(500)] for key in keys)
