"""Records stay small when a put resets counters that its coordinator has missed, or a key has many reset trees."""

from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import Conflicts
from quorate.dynamo.versions.record import decode_record
from quorate.replica.pages.messages import PagesAsk
from quorate.values.collections import reset_trees
from quorate.values.crdt.sums import observed_resets_in
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.paged_cluster import client, cluster_of
from tests.support.scenarios.counted_members import (
    MEMBER_COUNT,
    erase_key_at,
    filter_messages,
    heal_and_converge,
    increment_scores,
    part,
    run_command,
)
from tests.support.scenarios.long_commands import (
    PageCounter,
    put_at_coordinator,
)

SET_REQUEST = PutRequest(b"b", b"k", b"text")
DELETE_REQUEST = PutRequest(b"b", b"k", delete=True, operation=7)


def cluster_with_missed_counters(
    conflicts: Conflicts = "siblings", size: int = 5, **more: Any
) -> tuple[MembershipCluster, int, int, int]:
    """Return the cluster and three replicas. The second has given each member 50 points, and the third has missed the
    writes."""
    cluster = cluster_of(conflicts, size, fanout=4, **more)
    first, second, third = cluster.preference_list(b"k")[0]
    increment_scores(cluster, second, range(MEMBER_COUNT), 50)
    cluster.world.run(1_000)
    erase_key_at(cluster, third)
    return cluster, first, second, third


def most_reset_markers(cluster: MembershipCluster) -> int:
    """Return the largest number of reset markers in any stored record or conflict reply."""
    told = [len(one.others.marks) for _, _, one in cluster.sent if isinstance(one, Conflict)]
    return max(told + [len(observed_resets_in(decode_record(body).elements)) for body in cluster.bodies(b"k") if body])


def heal_and_repair(cluster: MembershipCluster) -> None:
    cluster.heal()
    for node in cluster.nodes:
        cluster.get(node, b"k", 3)
    heal_and_converge(cluster)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.sources
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_overwriting_counters_that_the_coordinator_missed_reads_few_pages_per_loop_turn(
    conflicts: Conflicts, pages_per_turn: PageCounter
):
    cluster, first, _, third = cluster_with_missed_counters(conflicts)
    counts = pages_per_turn(cluster)
    assert isinstance(put_at_coordinator(cluster, third, SET_REQUEST), PutResult)
    assert cluster.counter("puts_in_two_rounds") == 1 and most_reset_markers(cluster) == 0
    assert [run_command(cluster, first, one) for one in ("GET", "DEL", "ZINCRBY 1 m7", "ZCARD")] == [
        b"text",
        1,
        b"1",
        1,
    ]
    assert max(counts) < 30  # The two trees have about 400 pages.


@pytest.mark.slow
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_increments_on_the_other_side_of_a_partition_do_not_revive_reset_counts(conflicts: Conflicts):
    cluster, _, second, third = cluster_with_missed_counters(conflicts)
    part(cluster, second)
    increment_scores(cluster, second, range(100, 400), 3)
    assert (
        isinstance(put_at_coordinator(cluster, third, DELETE_REQUEST), PutResult) and most_reset_markers(cluster) == 0
    )
    heal_and_repair(cluster)
    for node in cluster.nodes:
        assert [run_command(cluster, node, one) for one in ("ZCARD", "ZCOUNT 3 3")] == [300, 300]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.sources
@pytest.mark.parametrize("continued", [1, 300])
def test_increments_between_the_rounds_of_a_put_do_not_revive_reset_counts(continued: int, pages_per_turn: PageCounter):
    cluster, _, second, third = cluster_with_missed_counters()
    part(cluster, second)
    increment_scores(cluster, second, range(continued), 3)
    cluster.world.run(100)
    store, key = cluster.nodes[third].storage, cluster.nodes[third].pages(b"b", b"k").key
    later, fetched = cluster.bodies(b"k")[second - 1], store.page_merges.fetched

    def after_repair(*wanted: Any) -> Any:
        for (space, name), page in list(cluster.engines[second].data.items()):
            if key in name and name != key:
                cluster.engines[third].data[space, name] = page
        store.records.merge(key, later, False, False, lambda *_: None, None)
        counts.append(pages_per_turn(cluster))
        return fetched(*wanted)

    counts: list[list[int]] = []
    store.page_merges.fetched = after_repair
    assert isinstance(put_at_coordinator(cluster, third, DELETE_REQUEST), PutResult)
    assert max(counts[0]) < 130 and most_reset_markers(cluster) == 0
    assert [run_command(cluster, third, one) for one in ("ZCARD", "ZCOUNT 3 3")] == [continued, continued]
    heal_and_repair(cluster)
    assert [run_command(cluster, second, one) for one in ("ZCARD", "ZCOUNT 3 3")] == [continued, continued]


def test_a_delete_resets_the_counters_of_both_replicas_when_their_trees_differ():
    cluster, first, second, third = cluster_with_missed_counters(size=3)
    cluster.cut(first, second)
    for node in (first, second):
        increment_scores(cluster, node, range(MEMBER_COUNT, MEMBER_COUNT + 20), 5)
    erase_key_at(cluster, third)
    assert isinstance(put_at_coordinator(cluster, third, replace(DELETE_REQUEST, w=3)), PutResult)
    assert len(reset_trees.trees_in(decode_record(cluster.bodies(b"k")[third - 1]).elements)) == 2
    assert (run_command(cluster, first, "EXISTS"), most_reset_markers(cluster)) == (0, 0)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("assigned", [False, True])
def test_a_delete_that_cannot_fetch_counter_pages_resets_nothing(assigned: bool):
    cluster, first, _, third = cluster_with_missed_counters()
    if assigned:
        run_command(cluster, first, "ZADD 1 plain")
        erase_key_at(cluster, third)
    filter_messages(cluster, lambda sender, one: not (sender == third and isinstance(one, PagesAsk)))
    failure = put_at_coordinator(cluster, third, DELETE_REQUEST)
    assert isinstance(failure, Failure) and failure.kind == "unknown"
    del cluster.transmit
    cluster.world.run(30_000)
    heal_and_repair(cluster)
    assert run_command(cluster, third, "ZCOUNT 50 50") == MEMBER_COUNT
    again = put_at_coordinator(cluster, third, replace(DELETE_REQUEST, repeated=True, age_ms=40_000))
    assert isinstance(again, Failure) and again.kind == "unknown"
    assert run_command(cluster, first, "ZCARD") == MEMBER_COUNT + assigned
    assert isinstance(
        put_at_coordinator(cluster, third, replace(DELETE_REQUEST, operation=DELETE_REQUEST.operation + 1)), PutResult
    )
    assert (run_command(cluster, first, "ZCARD"), most_reset_markers(cluster)) == (0, 0)


def test_a_put_at_a_fallback_resets_counters_held_by_another_fallback():
    cluster = cluster_of("siblings", 5, fanout=4)
    write_replicas, (one, other) = cluster.preference_list(b"k")
    part(cluster, write_replicas[0])
    increment_scores(cluster, write_replicas[0], range(20), 5)
    cluster.heal()
    for home in write_replicas:
        cluster.cut(home, one)
        cluster.cut(home, other)
    cluster.world.run(5_000)
    assert isinstance(put_at_coordinator(cluster, other, SET_REQUEST), PutResult)
    assert any(message.held for _, _, message in cluster.sent if isinstance(message, Conflict))
    heal_and_repair(cluster)
    assert (run_command(cluster, one, "GET"), most_reset_markers(cluster)) == (b"text", 0)
    assert len(decode_record(cluster.bodies(b"k")[write_replicas[0] - 1]).elements) == 1


@pytest.mark.sources
def test_a_counter_reset_is_refused_and_changes_nothing_if_the_key_has_too_many_reset_trees(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(reset_trees, "MANY_TREES", 2)
    monkeypatch.setattr(reset_trees, "TREES_MAX", 4)
    cluster = cluster_of("siblings", fanout=4)
    first, second, _ = cluster.preference_list(b"k")[0]
    for number in range(4):
        increment_scores(cluster, second, range(40), 5)
        cluster.world.run(50)
        run_command(cluster, first, "KV.DEL OP one" if number == 3 else "DEL")
        assert most_reset_markers(cluster) == 0
    increment_scores(cluster, second, range(40), 5)
    cluster.world.run(50)
    redis, before = client(cluster, first), cluster.bodies(b"k")
    for line in ("DEL", "SET v", "KV.DEL OP two", "EXPIRE 100"):
        name, *words = line.split()
        assert str(redis.call(name, "b:k", *words)).startswith("ERR this key keeps"), line
    assert cluster.bodies(b"k") == before
    assert run_command(cluster, first, "ZREMRANGEBYRANK 0 19") == 20 and most_reset_markers(cluster) <= 3
    cluster.wait(0.5)
    assert run_command(cluster, first, "DEL") == 1
