"""A delete of a counter or HyperLogLog permanently removes the additions that it has seen, and keeps the others."""

import pytest

from quorate.base.hyperloglog import REGISTER_COUNT, estimate, registers_of
from quorate.dynamo.versions.record import decode_record
from quorate.values.collections.reset_trees import MANY_TREES, trees_in
from quorate.values.crdt.sketches import SHORT_LOG_BYTES, SKETCHES_MAX
from quorate.values.crdt.sums import CONTEXT_SUMS_MAX
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.paged_cluster import cluster_of
from tests.support.clusters.redis_cluster import RedisCluster, race, tagged_cluster
from tests.support.scenarios.commands import each_always_writable_kind
from tests.support.scenarios.counted_members import heal_and_converge, increment_scores, run_command
from tests.support.scenarios.links import DELAY_MS, EU, US, between_regions, two_regions
from tests.support.scenarios.steps import record_at

pytestmark = pytest.mark.cheap_cases

# --- HyperLogLogs.


def element_names(begin: int, end: int) -> list[str]:
    return [f"e{number}" for number in range(begin, end)]


def pfadd_command(begin: int, end: int) -> str:
    return "PFADD b:{k} " + " ".join(element_names(begin, end))


def expected_count(begin: int, end: int) -> int:
    return estimate(registers_of(name.encode() for name in element_names(begin, end)))


def sketch_sizes(cluster: RedisCluster) -> list[int]:
    record = record_at(cluster, cluster.first, b"{k}")
    return [len(element.value) for element in record.elements if element.name == b"l"]


@each_always_writable_kind
@pytest.mark.parametrize(
    "creation",
    [
        f"{pfadd_command(0, 50)}; {pfadd_command(50, 99)}",
        f"{pfadd_command(0, 99)}; COPY b:{{k}} b:{{k}}2; COPY b:{{k}}2 b:{{k}} REPLACE",
    ],
    ids=["added", "copied"],
)
@pytest.mark.parametrize("reset", ["DEL b:{k}", "KV.DEL b:{k}", "KV.DEL b:{k} CTX @", "PEXPIRE b:{k} 5; wait 10"])
def test_a_hyperloglog_reset_keeps_only_the_elements_that_it_has_not_seen(
    conflicts: str, creation: str, reset: str
) -> None:
    cluster = tagged_cluster(f"conflicts={conflicts}")
    cluster.call(cluster.first, creation)
    context = cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()
    cluster.on_both_sides(reset.replace("@", context), f"{pfadd_command(97, 98)}; {pfadd_command(98, 103)}")
    assert [cluster.call(node, "PFCOUNT b:{k}") for node in cluster.nodes] == [6] * 4
    assert cluster.call(cluster.first, f"{pfadd_command(0, 1)}; PFCOUNT b:{{k}}") == 7


@pytest.mark.extended
def test_a_hyperloglog_delete_keeps_the_additions_from_across_a_long_partition() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, f"{pfadd_command(0, 20_000)}; {pfadd_command(20_000, 40_000)}")
    adds = [pfadd_command(begin, begin + 1_500) for begin in range(40_000, 46_000, 1_500)]
    cluster.on_both_sides("DEL b:{k}", "; wait 7000; ".join(adds))
    assert cluster.call(cluster.second, "PFCOUNT b:{k}") == expected_count(40_000, 46_000)


@pytest.mark.extended
def test_a_hyperloglog_count_stays_exact_through_many_network_partitions() -> None:
    cluster = tagged_cluster()
    for number in range(SKETCHES_MAX + 1):
        cluster.on_both_sides("PING", pfadd_command(number, number + 1))
    cluster.on_both_sides("DEL b:{k}", f"{pfadd_command(10, 2_000)}; wait 7000; {pfadd_command(0, 10)}")
    assert cluster.call(cluster.second, "PFCOUNT b:{k}") == expected_count(0, 2_000)
    assert len(sketch_sizes(cluster)) <= SKETCHES_MAX


@pytest.mark.parametrize("delay_ms", range(4))
def test_a_hyperloglog_reset_that_races_with_an_add_removes_the_earlier_elements(delay_ms: int) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, pfadd_command(0, 50))
    race(cluster, (0, cluster.second, "KV.DEL b:{k}"), (delay_ms, cluster.first, pfadd_command(50, 51)))
    assert cluster.call(cluster.second, "PFCOUNT b:{k}") in (0, 1)


@pytest.mark.parametrize(("end", "first_left"), [(53, 48), (3_000, 0)])
def test_a_hyperloglog_delete_with_a_context_removes_the_elements_read_or_is_refused(end: int, first_left: int) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, pfadd_command(0, 50))
    context = cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()
    reply = cluster.call(
        cluster.first, f"{pfadd_command(48, end)}; wait 7000; {pfadd_command(48, 49)}; KV.DEL b:{{k}} CTX {context}"
    )
    assert isinstance(reply, Exception) == (first_left == 0)
    assert cluster.call(cluster.second, "PFCOUNT b:{k}") == expected_count(first_left, end)


def test_old_hyperloglog_sketches_are_dropped_once_no_reset_can_be_in_flight() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, pfadd_command(0, 5))
    cluster.on_both_sides("PING", f"{pfadd_command(5, 10)}; {pfadd_command(10, 3_000)}")
    assert len(sketch_sizes(cluster)) == 2
    cluster.pass_time_in_touch()
    assert cluster.call(cluster.first, f"wait 2000; {pfadd_command(0, 1)}") == 0
    (size,) = sketch_sizes(cluster)
    assert size < REGISTER_COUNT + SHORT_LOG_BYTES and cluster.call(cluster.second, "PFCOUNT b:{k}") == expected_count(
        0, 3_000
    )


@pytest.mark.parametrize("copied", [False, True])
def test_a_hyperloglog_context_is_refused_once_its_sketch_has_been_merged_away(copied: bool) -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, pfadd_command(0, 50) + "; COPY b:{k} b:{k}2; COPY b:{k}2 b:{k} REPLACE" * copied)
    context = cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()
    cluster.on_both_sides("PING", pfadd_command(50, 51))
    later = cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()
    for node in cluster.nodes.values():
        node.peers._became_unusable_ms -= 600_000
    assert isinstance(cluster.call(cluster.first, f"{pfadd_command(51, 52)}; KV.DEL b:{{k}} CTX {context}"), Exception)
    assert len(sketch_sizes(cluster)) == 1
    assert cluster.call(cluster.first, f"KV.DEL b:{{k}} CTX {later}; PFCOUNT b:{{k}}") == 1


@pytest.mark.slow
def test_a_hyperloglog_delete_with_a_context_is_exact_after_many_expiries() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, "PFADD b:{k} a; PEXPIRE b:{k} 2; wait 4; " * CONTEXT_SUMS_MAX + pfadd_command(0, 50))
    context = cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()
    assert cluster.call(cluster.first, f"{pfadd_command(50, 51)}; KV.DEL b:{{k}} CTX {context}; PFCOUNT b:{{k}}") == 1


@pytest.mark.slow
def test_a_hyperloglog_count_is_exact_if_a_region_slows_down_right_after_a_disconnect() -> None:
    cluster = two_regions()
    cluster.cut(EU, 3)
    cluster.cut(EU, 5)
    cluster.cut(3, 5)
    cluster.world.run(50)
    cluster.heal()
    cluster.call(EU, f"wait 2000; {pfadd_command(0, 50)}; wait 2000")
    cluster.postpones = between_regions(900)
    assert cluster.call(US, "wait 8000; DEL b:{k}") == 1
    cluster.call(EU, f"{pfadd_command(50, 3_000)}; wait 21000; {pfadd_command(3_000, 3_100)}")
    assert not cluster.nodes[EU].peers.usable(US) and cluster.nodes[EU].peers.connected(US)
    cluster.postpones = between_regions(DELAY_MS)
    cluster.world.run(20_000)
    assert [cluster.call(node, "PFCOUNT b:{k}") for node in (EU, US)] == [expected_count(50, 3_100)] * 2


@pytest.mark.extended
def test_a_hyperloglog_count_is_exact_if_a_clock_steps_back_before_a_partition() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, pfadd_command(0, 50))
    cluster.ports[cluster.first].skew_ms -= 20_000
    cluster.on_both_sides("DEL b:{k}", f"{pfadd_command(50, 3_000)}; wait 30000; {pfadd_command(3_000, 3_050)}")
    assert cluster.call(cluster.second, "PFCOUNT b:{k}") == expected_count(50, 3_050)


def test_a_hyperloglog_context_is_refused_once_the_log_of_later_additions_is_dropped() -> None:
    cluster = tagged_cluster()
    cluster.call(cluster.first, pfadd_command(0, 5))
    context = cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()
    cluster.call(cluster.first, pfadd_command(5, 10))
    context = cluster.call(cluster.second, f"KV.DEL b:{{k}} CTX {context}; KV.GET b:{{k}}")[0].decode()
    cluster.call(cluster.first, f"{pfadd_command(10, 3_000)}; wait 7000; {pfadd_command(10, 11)}")
    assert isinstance(cluster.call(cluster.second, f"KV.DEL b:{{k}} CTX {context}"), Exception)


# --- Counters in large collections.


NEAR, FAR = (1, 3, 5), (2, 4, 6)


def count_page_trees(cluster: MembershipCluster, node: int) -> int:
    return len(trees_in(decode_record(cluster.bodies(b"k")[node - 1]).elements))


@pytest.mark.extended
@pytest.mark.sources
@pytest.mark.parametrize("reason", ["many", "large"])
def test_replaced_page_trees_are_kept_until_the_other_region_has_caught_up(
    reason: str, monkeypatch: pytest.MonkeyPatch
):
    if reason == "large":
        monkeypatch.setattr("quorate.values.collections.reset_trees.ELEMENTS_BYTES_MAX", 100)
    cluster = cluster_of("siblings", 6, regions=("eu", "us"), anti_entropy=True)
    first, second, third = [node for node in cluster.preference_list(b"k")[0] if node in NEAR]
    increment_scores(cluster, FAR[0], range(10), 50)
    cluster.world.run(1_000)
    for near in NEAR:
        for far in FAR:
            cluster.cut(near, far)
    increment_scores(cluster, FAR[0], range(1), 3)
    run_command(cluster, first, "DEL")
    for _ in range(MANY_TREES // 2 + 1 if reason == "many" else 0):
        increment_scores(cluster, second, range(1, 2), 1)
        run_command(cluster, first, "DEL")
    cluster.wait(hours=2)
    cluster.world.run(1_000)

    # The third node has coordinated nothing during the partition, and its links return first.
    cluster.heal(introduced=True)
    for near in (first, second):
        for far in FAR:
            cluster.cut(near, far)
    increment_scores(cluster, third, range(1, 2), 1)
    heal_and_converge(cluster)
    assert run_command(cluster, first, "ZSCORE m0") == b"3"

    before = count_page_trees(cluster, third)
    cluster.wait(hours=2)
    cluster.pass_time_in_touch()
    increment_scores(cluster, third, range(1, 2), 1)
    assert count_page_trees(cluster, third) < before
