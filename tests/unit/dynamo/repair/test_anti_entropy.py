"""When nodes compare their replicas automatically, what they report about it, and `repair` on one node."""

import json

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.dynamo.gossip.gossip import GossipSyn
from quorate.dynamo.repair.anti_entropy import MANY_RECORDS_MOVED
from quorate.dynamo.repair.messages import TreeRoots
from quorate.net.waits import Wait, admission, pause, run, together
from quorate.node.upkeep.repair.anti_entropy import format_ranges
from tests.support.clusters.exchange_cluster import (
    ROOT_HASH_MESSAGES,
    damage_record,
    numbered_keys,
    plant_record,
    record_of,
    sent_messages,
    stored_bodies,
)
from tests.support.clusters.small_cluster import SmallCluster


def replicas_agree(cluster: SmallCluster) -> bool:
    return all(stored_bodies(cluster, number) == stored_bodies(cluster, 1) for number in cluster.nodes)


@pytest.mark.extended
def test_replicas_converge_automatically_and_then_exchange_only_root_hashes() -> None:
    cluster = SmallCluster(anti_entropy=True)
    for index, key in enumerate(numbered_keys(300)):
        plant_record(cluster, 1 + index % 3, key, record_of(b"v"))
    cluster.world.run(30_000)
    assert replicas_agree(cluster)
    cluster.world.run(30_000)
    cluster.sent.clear()
    cluster.world.run(100_000)
    assert {type(message) for _, _, message in cluster.sent} == {*ROOT_HASH_MESSAGES, GossipSyn}
    assert 3 * 6 <= len(sent_messages(cluster, TreeRoots)) <= 3 * 21, (
        "one in an interval of 10 s, jittered, on each node"
    )


@pytest.mark.extended
def test_anti_entropy_visits_each_peer_in_turn_and_a_returning_one_first() -> None:
    cluster = SmallCluster(size=4, anti_entropy=True)
    cluster.world.run(10_000)  # New connections trigger exchanges ahead of schedule.
    cluster.sent.clear()
    cluster.world.run(120_000)
    asked = [target for sender, target, message in cluster.sent if sender == 1 and isinstance(message, TreeRoots)]
    assert all(sorted(asked[place : place + 3]) == [2, 3, 4] for place in range(len(asked) - 2))
    cluster.kill(3)
    cluster.world.run(5_000)
    cluster.sent.clear()
    cluster.join(3)
    cluster.world.run(2_500)
    asked = [target for sender, target, message in cluster.sent if sender == 1 and isinstance(message, TreeRoots)]
    assert asked[:1] == [3]


def test_anti_entropy_skips_an_unusable_peer() -> None:
    cluster = SmallCluster(anti_entropy=True)
    cluster.kill(2)
    cluster.kill(3)
    cluster.world.run(20_000)
    before = cluster.counter("exchanges")
    cluster.world.run(60_000)
    assert cluster.counter("exchanges") == before


def test_a_large_difference_between_replicas_triggers_another_repair_exchange_immediately() -> None:
    cluster = SmallCluster(options=NodeOptions(anti_entropy_interval_ms=1_000_000), anti_entropy=True)
    cluster.world.run(10_000)
    for index, key in enumerate(numbered_keys(6 * MANY_RECORDS_MOVED)):
        plant_record(cluster, 1 + index % 2, key, record_of(b"v"))
    cluster.nodes[3].upkeep.anti_entropy._due_ms = 0.0
    cluster.world.run(30_000)
    assert replicas_agree(cluster)


@pytest.mark.extended
def test_a_stopped_or_fenced_node_starts_no_exchange() -> None:
    cluster = SmallCluster(anti_entropy=True)
    cluster.nodes[1].on_disk_failed(StorageError("Input/output error"))
    cluster.nodes[2].ports.tasks["anti-entropy"].stop()
    cluster.nodes[3].stop()
    cluster.sent.clear()
    cluster.world.run(60_000)
    assert not sent_messages(cluster, TreeRoots)


@pytest.mark.extended
def test_the_report_shows_when_each_partition_was_compared_and_what_differed() -> None:
    cluster = SmallCluster(partitions=16, anti_entropy=True)
    for number in (1, 2, 3):
        cluster.kill(number)
    cluster.boot(1)
    report = cluster.nodes[1].admin.inspection.report().document["anti_entropy"]
    assert (report["partitions"], report["compared"], report["all_compared_within_s"]) == (16, 0, None)
    cluster.join(2)
    cluster.join(3)
    for key in numbered_keys(3):
        plant_record(cluster, 2, key, record_of(b"v"))
    cluster.world.run(60_000)
    report = json.loads(json.dumps(cluster.nodes[1].admin.inspection.report().document["anti_entropy"]))
    assert (report["partitions"], report["compared"], report["trees_being_built"]) == (16, 16, 0)
    assert report["all_compared_within_s"] < 30
    (comparisons,) = report["comparisons"].values()
    moved: dict[int, int] = {}
    for entry in comparisons:
        for part in entry["partitions"].split():
            first, _, last = part.partition("-")
            for partition in range(int(first), int(last or first) + 1):
                moved[partition] = entry["received"] + entry["sent"]
        assert (entry["differed_unix_s"] is not None) == (entry["received"] + entry["sent"] > 0)
    assert sorted(moved) == list(range(16))
    assert sum(moved.values()) == report["received"] + report["sent"] > 0


@pytest.mark.parametrize(
    ("numbers", "text"), [([], ""), ([4], "4"), ([1, 2, 3, 7], "1-3 7"), ([0, 2, 3, 5], "0 2-3 5"), ([1, 2], "1-2")]
)
def test_partitions_are_summarised_as_ranges(numbers: list[int], text: str) -> None:
    assert format_ranges(numbers) == text


# --- repair ---


def test_repair_verifies_and_compares_everything_and_reports_its_progress() -> None:
    cluster = SmallCluster(partitions=8)
    for key in numbered_keys(40):
        cluster.put(1, key, b"v", w=3)
    for key in numbered_keys(5, b"x"):
        plant_record(cluster, 1, key, record_of(b"v"))
    for key in numbered_keys(7, b"y"):
        plant_record(cluster, 3, key, record_of(b"v"))
    damage_record(cluster, 1, b"k00011")
    cluster.world.run(10)
    begun = cluster.call(lambda reply: cluster.nodes[1].admin.repair.start(b"", reply)).document
    assert (begun["state"], begun["complete"]) == ("verifying", False)
    states = []
    while True:
        document = cluster.call(cluster.nodes[1].admin.repair.status).document
        states.append(document["state"])
        if document["state"] == "done":
            break
    assert set(states) <= {"verifying", "comparing", "done"}
    assert document["complete"]
    assert (document["verified"], document["damaged"]) == (8, 1)
    assert document["received"] == 1 + 7
    assert document["sent"] == 5 + 5
    assert {name: peer["state"] for name, peer in document["peers"].items()} == {"n2": "done", "n3": "done"}
    json.dumps(document)
    cluster.nodes[2].admin.repair.start(b"", lambda result: None)
    cluster.world.run(10_000)
    assert replicas_agree(cluster), "what node 3 alone had came to node 1 after that had compared with node 2"


def test_a_repair_is_reported_as_incomplete_if_one_peer_is_unreachable() -> None:
    cluster = SmallCluster()
    cluster.kill(2)
    cluster.nodes[1].admin.repair.start(b"", lambda result: None)
    cluster.world.run(30_000)
    document = cluster.call(cluster.nodes[1].admin.repair.status).document
    assert (document["state"], document["complete"]) == ("done", False)
    assert {name: peer["state"] for name, peer in document["peers"].items()} == {"n2": "unreachable", "n3": "done"}


def test_repair_waits_for_a_peer_that_is_rebuilding_its_trees() -> None:
    cluster = SmallCluster(size=2)
    trees = cluster.nodes[2].storage.trees
    trees._task.wake(6_000)  # This delays the rebuild.
    trees.rebuild(3)
    cluster.nodes[1].admin.repair.start(b"", lambda result: None)
    cluster.world.run(5_000)
    document = cluster.call(cluster.nodes[1].admin.repair.status).document
    assert document["state"] == "comparing"
    cluster.world.run(5_000)
    document = cluster.call(cluster.nodes[1].admin.repair.status).document
    assert document["complete"]


def test_a_running_bucket_repair_is_not_widened_by_a_second_request() -> None:
    cluster = SmallCluster(size=2, partitions=4)
    for bucket in (b"carts", b"other"):
        for key in numbered_keys(20):
            plant_record(cluster, 2, key, record_of(b"v"), bucket)
    cluster.nodes[1].admin.repair.start(b"carts", lambda result: None)
    cluster.nodes[1].admin.repair.start(b"", lambda result: None)
    cluster.world.run(10_000)
    document = cluster.call(cluster.nodes[1].admin.repair.status).document
    assert (document["bucket"], document["complete"], document["received"]) == ("carts", True, 20)


def test_repair_waits_for_the_exchange_in_progress() -> None:
    cluster = SmallCluster(anti_entropy=True)
    cluster.muted = {2, 3}
    while not cluster.nodes[1].upkeep.anti_entropy.is_exchanging:
        cluster.world.run(100)
    cluster.muted = set()
    cluster.nodes[1].admin.repair.start(b"", lambda result: None)
    cluster.world.run(2_000)
    assert cluster.call(cluster.nodes[1].admin.repair.status).document["state"] == "verifying"
    cluster.world.run(20_000)
    assert cluster.call(cluster.nodes[1].admin.repair.status).document["complete"]


def test_a_fenced_node_refuses_to_repair() -> None:
    cluster = SmallCluster()
    cluster.nodes[1].on_disk_failed(StorageError("Input/output error"))
    found = cluster.call(lambda reply: cluster.nodes[1].admin.repair.start(b"", reply))
    assert isinstance(found, Failure)
    assert "Input/output error" in found.message


def test_a_repair_is_reported_as_failed_if_the_node_is_fenced_during_it() -> None:
    cluster = SmallCluster()
    cluster.nodes[1].ports.tasks["merkle-trees"].stop()
    cluster.nodes[1].admin.repair.start(b"", lambda result: None)
    cluster.nodes[1].on_disk_failed(StorageError("Input/output error"))
    cluster.world.run(1_000)
    document = cluster.call(cluster.nodes[1].admin.repair.status).document
    assert (document["state"], document["complete"]) == ("failed", False)
    assert "Input/output error" in document["reason"]


# --- steps ---


def test_a_coroutine_can_await_thousands_of_steps_in_a_row_without_overflowing_the_stack() -> None:
    cluster = SmallCluster()
    node = cluster.nodes[1]
    done: list[int] = []

    async def count() -> int:
        total = 0
        for number in range(5_000):
            total += await Wait(lambda resume, number=number: resume(number))  # type: ignore[misc]
        await pause(node.ports, 0)
        await pause(node.ports, 25)
        await admission(node.ports, node.load.background, 3)
        return total

    begin_ms = cluster.world.now_ms
    run(count(), done.append)
    assert not done
    while not done:
        cluster.world.run(1)
    assert done == [sum(range(5_000))]
    assert cluster.world.now_ms - begin_ms >= 25


def test_parallel_steps_all_finish_and_return_their_results_in_order() -> None:
    resumes = []
    done: list[list[int]] = []

    async def both() -> list[int]:
        return await together([Wait(resumes.append), Wait(lambda resume: resume(1)), Wait(resumes.append)])

    run(both(), done.append)
    resumes[1](2)
    assert not done
    resumes[0](0)
    assert done == [[0, 1, 2]]
    run(run_no_steps_in_parallel(), done.append)
    assert done[1] == []


async def run_no_steps_in_parallel() -> list[int]:
    return await together([])
