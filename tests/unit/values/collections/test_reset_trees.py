"""Resetting or expiring many counters of another node takes short steps, and every increment still counts once."""

from typing import Any

import pytest

from quorate.base.limits import PAGES_STAGED_MS
from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import decode_record
from quorate.interface.membership import Leave
from quorate.replica.tombstones.messages import Collect
from quorate.values.collections.merge import synced
from quorate.values.collections.reset_trees import trees_in
from quorate.values.crdt.sums import observed_resets_in
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.paged_cluster import client, cluster_of, page_keys_at
from tests.support.scenarios.collecting import GRACE_HOURS, QUIET_MS, collect_tombstones, sweep
from tests.support.scenarios.counted_members import MEMBER_COUNT, heal_and_converge, increment_scores, part, run_command
from tests.support.scenarios.long_commands import PageCounter

PAGES_PER_STEP_MAX = 130
"""The most pages that one step may touch. The two trees of `MEMBER_COUNT` members have about 400."""
RESET_COMMANDS = [
    "DEL",
    "SET text",
    "KV.DEL OP one",
    "KV.DEL CTX",
    "ZREMRANGEBYRANK 0 -1",
    "PEXPIRE 500",
]


def cluster_with_leaderboard(size: int = 5, **more: Any) -> tuple[MembershipCluster, int, int]:
    """Return the cluster and two replicas of a sorted set. The second replica has given each member 50 points."""
    cluster = cluster_of("siblings", size, fanout=4, anti_entropy=True, **more)
    first, second, *_ = cluster.preference_list(b"k")[0]
    increment_scores(cluster, second, range(MEMBER_COUNT), 50)
    cluster.world.run(1_000)
    return cluster, first, second


@pytest.mark.slow
@pytest.mark.parametrize("line", RESET_COMMANDS)
def test_increments_on_the_other_side_of_a_partition_do_not_revive_reset_counts(line: str):
    cluster, first, second = cluster_with_leaderboard()
    part(cluster, second)
    run_command(cluster, first, line)
    cluster.world.run(1_000)
    increment_scores(cluster, second, range(100, 400), 3)
    increment_scores(cluster, second, range(200, 201), -1)
    heal_and_converge(cluster)
    assert len(observed_resets_in(decode_record(cluster.bodies(b"k")[first - 1]).elements)) < 110
    assert run_command(cluster, second, "ZINCRBY 4 m300") == b"7"
    for node in cluster.nodes:
        assert [run_command(cluster, node, one) for one in ("ZCARD", "ZCOUNT 3 3", "ZRANGE 0 0")] == [
            300,
            298,
            [b"m200"],
        ]


@pytest.mark.sample(1)
@pytest.mark.sources
@pytest.mark.parametrize("line", [line for line in RESET_COMMANDS if line.split()[0] != "ZREMRANGEBYRANK"])
def test_resetting_and_rewriting_many_counters_reads_few_pages_per_loop_turn(line: str, pages_per_turn: PageCounter):
    cluster, first, _ = cluster_with_leaderboard(3)
    if line.endswith("CTX"):
        line += " " + client(cluster, first).call("KV.GET", "b:k")[0].decode()
    counts = pages_per_turn(cluster)
    run_command(cluster, first, line)
    cluster.world.run(1_000)
    run_command(cluster, first, "DEL")
    assert [run_command(cluster, first, one) for one in ("ZINCRBY 1 m7", "ZRANGE 0 -1", "EXPIRE 100")] == [
        b"1",
        [b"m7"],
        1,
    ]
    assert max(counts) < PAGES_PER_STEP_MAX


@pytest.mark.sources
def test_merging_a_reset_reads_only_the_pages_that_have_changed_since(pages_per_turn: PageCounter):
    cluster, first, second = cluster_with_leaderboard()
    part(cluster, second)
    run_command(cluster, first, "DEL")
    increment_scores(cluster, second, range(1), 3)
    cluster.world.run(1_000)
    records = [decode_record(cluster.bodies(b"k")[node - 1]) for node in (first, second)]
    pages = cluster.nodes[second].pages(b"b", b"k")
    counts = pages_per_turn(cluster)
    assert synced(pages, *records).elements[-1].value.count == 1
    cluster.world.at(0, lambda: None)
    cluster.world.run(1)
    assert 0 < max(counts) < 30


@pytest.mark.extended
def test_a_concurrent_ttl_extension_keeps_the_full_scores_of_a_sorted_set():
    cluster, first, second = cluster_with_leaderboard()
    part(cluster, second)
    run_command(cluster, first, "PEXPIRE 500")
    cluster.world.run(1_000)
    increment_scores(cluster, second, range(10), 3)
    run_command(cluster, second, "EXPIRE 1000")
    heal_and_converge(cluster)
    assert [run_command(cluster, first, one) for one in ("ZCARD", "ZSCORE m7")] == [MEMBER_COUNT, b"53"]


@pytest.mark.slow
def test_reset_markers_survive_rebalancing_and_page_garbage_collection():
    cluster, first, second = cluster_with_leaderboard()
    run_command(cluster, first, "DEL")
    heir = cluster.preference_list(b"k")[1][0]
    cluster.begin(heir, Leave(f"n{first}"))
    cluster.until_steady()
    cluster.world.run(2 * PAGES_STAGED_MS)
    assert trees_in(decode_record(cluster.bodies(b"k")[heir - 1]).elements)
    assert (
        set(page_keys_at(cluster, second)) >= set(page_keys_at(cluster, heir))
        and len(page_keys_at(cluster, heir)) > MEMBER_COUNT // 8
    )


@pytest.mark.extended
def test_sorted_set_scores_survive_a_conversion_to_conflicts_none_and_back():
    cluster, first, second = cluster_with_leaderboard()
    part(cluster, second)
    run_command(cluster, first, "DEL")
    increment_scores(cluster, second, range(10), 3)
    heal_and_converge(cluster)
    for conflicts, score in (("none", b"4"), ("siblings", b"5")):
        cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, lambda result: None)
        cluster.run_until(lambda: cluster.nodes[1].view.bucket(b"b").properties.conflicts == conflicts, conflicts)  # noqa: B023
        cluster.until_steady()
        assert (run_command(cluster, second, "ZINCRBY 1 m7"), run_command(cluster, first, "ZCOUNT 3 3")) == (score, 9)


@pytest.mark.extended
def test_another_region_can_keep_incrementing_its_counters_after_a_reset():
    cluster = cluster_of("siblings", 6, fanout=4, regions=("eu", "us"), anti_entropy=True)
    for number in range(20):
        run_command(cluster, 2, f"ZINCRBY 50 m{number}")
    cluster.world.run(1_000)
    for near in (1, 3, 5):
        for far in (2, 4, 6):
            cluster.cut(near, far)
    assert (run_command(cluster, 1, "DEL"), run_command(cluster, 2, "ZINCRBY 3 m7")) == (1, b"53")
    heal_and_converge(cluster)
    assert (
        run_command(cluster, 1, "ZRANGE 0 -1 WITHSCORES")
        == run_command(cluster, 2, "ZRANGE 0 -1 WITHSCORES")
        == [b"m7", b"3"]
    )


def leaderboard_with_fast_gc() -> tuple[MembershipCluster, int, int]:
    options = NodeOptions(page_fanout=4, collect_quiet_ms=QUIET_MS)
    cluster = MembershipCluster(5, options=options, defaults=BucketProperties(conflicts="siblings"), anti_entropy=True)
    first, second, *_ = cluster.preference_list(b"k")[0]
    increment_scores(cluster, second, range(40), 50)
    cluster.world.run(1_000)
    return cluster, first, second


def count_trees_per_replica(cluster: MembershipCluster) -> list[int]:
    return [len(trees_in(decode_record(body).elements)) for body in cluster.bodies(b"k") if body]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("lines", [["SET text"], ["EXPIRE 9999999", "KV.PUT text OP one"]])
def test_replacing_a_collection_of_counters_with_a_string_frees_its_pages(lines: list[str]):
    cluster, first, second = leaderboard_with_fast_gc()
    for line in lines:
        run_command(cluster, first, line)
    collect_tombstones(cluster, first)
    assert count_trees_per_replica(cluster) == [len(lines)] * 3
    cluster.wait(GRACE_HOURS + 1)
    collect_tombstones(cluster, first)
    cluster.run_until(lambda: not any(page_keys_at(cluster, node) for node in cluster.nodes), "the pages are removed")
    assert count_trees_per_replica(cluster) == [0] * 3 and run_command(cluster, second, "GET") == b"text"


@pytest.mark.extended
def test_reset_markers_stay_until_a_replica_that_was_cut_off_has_merged_them():
    cluster, first, second = leaderboard_with_fast_gc()
    part(cluster, second)
    run_command(cluster, first, "DEL")
    run_command(cluster, first, "ZADD 1 new")
    cluster.wait(GRACE_HOURS + 1)
    collect_tombstones(cluster, first)
    increment_scores(cluster, second, range(10), 3)
    heal_and_converge(cluster)
    collect_tombstones(cluster, first)
    assert count_trees_per_replica(cluster) == [0] * 3
    increment_scores(cluster, second, range(5, 15), 1)
    assert [run_command(cluster, first, f"ZSCORE m{number}") for number in (0, 7, 12, 20)] == [b"3", b"4", b"1", None]


@pytest.mark.extended
def test_old_reset_markers_that_a_replica_brings_back_do_not_reset_new_counters():
    cluster, first, second = leaderboard_with_fast_gc()
    run_command(cluster, first, "SET text")
    cluster.wait(GRACE_HOURS + 1)
    sweep(cluster, first)
    third = cluster.preference_list(b"k")[0][2]
    cluster.run_until(lambda: any(isinstance(sent[2], Collect) for sent in cluster.sent[-5:]), "it is sent", step_ms=1)
    part(cluster, third)
    cluster.world.run(1_000)
    assert sorted(count_trees_per_replica(cluster)) == [0, 0, 1]
    run_command(cluster, second, "DEL")
    increment_scores(cluster, second, range(40), 60)
    heal_and_converge(cluster)
    assert count_trees_per_replica(cluster) == [1] * 3 and run_command(cluster, third, "ZCOUNT 60 60") == 40


@pytest.mark.extended
def test_tombstone_collection_keeps_the_ttl_checkpoints_of_a_live_collection():
    cluster, first, _ = leaderboard_with_fast_gc()
    run_command(cluster, first, "EXPIRE 9999999")
    cluster.wait(GRACE_HOURS + 1)
    collect_tombstones(cluster, first)
    assert count_trees_per_replica(cluster) == [1] * 3
