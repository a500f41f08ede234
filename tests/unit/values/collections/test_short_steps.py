"""Work that depends on a collection's size or history takes short turns of the event loop too."""

import json
from typing import Any

import pytest

from quorate.dynamo.ring.buckets import Conflicts
from quorate.dynamo.versions.record import decode_record
from quorate.net.waits import pause
from quorate.values.crdt.sums import observed_resets_in
from quorate.values.elements.elements import HASH
from quorate.values.elements.media_types import MEDIA_TYPES
from tests.support.clusters.paged_cluster import both_bucket_kinds, client, cluster_of, field_arguments
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.scenarios.long_commands import PageCounter, calls_per_turn, while_running

pytestmark = pytest.mark.sources

COLLECTION_SIZE = 800
PAGES_PER_STEP_MAX = 130
"""The most pages that one step may touch. A tree of `COLLECTION_SIZE` members has about 270."""


@pytest.fixture
def watch(pages_per_turn: PageCounter) -> PageCounter:
    """A short name for the fixture `pages_per_turn`."""
    return pages_per_turn


def slow_down(monkeypatch: pytest.MonkeyPatch, module: str, step_ms: int) -> None:
    """Give the steps in `module` a duration, so that messages and timeouts come between them."""
    monkeypatch.setattr(f"{module}.pause", lambda ports, _: pause(ports, step_ms))


def run_transaction(cluster: SmallCluster, redis: ClusterClient, commands: list[list[Any]]) -> list[Any]:
    """Run the commands in MULTI, and return EXEC's replies. A command pipelined after EXEC must not overtake it."""
    words = [["MULTI"], *commands, ["EXEC"], ["EXISTS", commands[-1][1]]]
    *_, replies, exists = redis.pipeline(*words)
    assert exists == 1
    return replies


def zadd_arguments(prefix: str, count: int) -> list[Any]:
    return [word for number in range(count) for word in (number * 7 % count, f"{number:04}{prefix}")]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("at_replica", [True, False])
def test_rewriting_an_expired_collection_does_not_block_the_event_loop(at_replica: bool, watch: PageCounter):
    cluster = cluster_of("siblings", 4, fanout=4)
    redis = client(cluster, cluster.preference_list(b"k")[not at_replica][0])
    redis.call("ZADD", "b:k", *zadd_arguments("old", 60))
    redis.call("PEXPIRE", "b:k", 50)
    cluster.world.run(100)
    counts = watch(cluster)
    assert redis.call("ZADD", "b:k", *zadd_arguments("new", 400)) == redis.call("ZCARD", "b:k") == 400
    assert redis.call("ZREM", "b:k", "0000new") == 1
    before = len(counts)
    assert redis.call("ZRANK", "b:k", "0001new") == 6
    assert sum(counts[before:]) < PAGES_PER_STEP_MAX  # Only the changed pages are read.
    cluster.wait(0.2)
    assert redis.call("ZADD", "b:k", -1, "last") == 1
    assert decode_record(cluster.bodies(b"k")[0]).elements[-1].value.count == redis.call("ZCARD", "b:k") == 400
    assert max(counts) < PAGES_PER_STEP_MAX


RESET_COMMANDS = [["DEL"], ["EXPIRE", 100], ["SET", "text"], ["KV.DEL", "OP", "one"], ["KV.DEL", "CTX"]]


@pytest.mark.sample(1)
@pytest.mark.parametrize("words", RESET_COMMANDS, ids=str)
def test_resetting_a_collection_with_another_nodes_counters_does_not_block_the_event_loop(
    words: list[Any], watch: PageCounter, monkeypatch
):
    cluster = cluster_of("siblings", fanout=4)
    first, second, _ = cluster.preference_list(b"k")[0]
    cluster.kill(first)
    client(cluster, second).call("HSET", "b:k", *field_arguments(range(COLLECTION_SIZE)))
    for number in (1, 400, 799):
        client(cluster, second).call("HINCRBY", "b:k", f"f{number:05}n", 5)
    cluster.come_back(first)
    cluster.run_until(lambda: len(set(cluster.bodies(b"k"))) == 1, "the replicas agree")
    redis = client(cluster, first)
    if words[-1] == "CTX":
        words = [*words, redis.call("KV.GET", "b:k")[0].decode()]
        redis.call("HSET", "b:k", "unseen", 1)
    if words[0] in ("DEL", "EXPIRE"):  # Make the search for counters outlast the usual request timeout.
        slow_down(monkeypatch, "quorate.replica.pages.selections", 30)
    counts = watch(cluster)
    assert isinstance(redis.call(words[0], "b:k", *words[1:]), int | bytes)
    assert [mark.amount for mark in observed_resets_in(decode_record(cluster.bodies(b"k")[0]).elements)] == [5, 5, 5]
    assert max(counts) < PAGES_PER_STEP_MAX
    if "CTX" in words:
        assert redis.call("HKEYS", "b:k") == [b"unseen"]


@both_bucket_kinds
def test_a_large_write_at_an_outdated_coordinator_does_not_block_the_event_loop(
    conflicts: Conflicts, watch: PageCounter
):
    cluster = cluster_of(conflicts, fanout=4)
    first, second, third = cluster.preference_list(b"k")[0]
    redis = client(cluster, first)
    redis.call("HSET", "b:k", *field_arguments(range(5)))
    cluster.cut(first, second)
    cluster.cut(first, third)
    cluster.world.run(100)
    assert client(cluster, second).call("HSET", "b:k", *field_arguments(range(10))) == 5
    cluster.heal()
    cluster.run_until(lambda: cluster.nodes[first].peers.usable(second), "they are connected")
    counts = watch(cluster)
    assert redis.call("HSET", "b:k", *field_arguments(range(COLLECTION_SIZE), "new")) == COLLECTION_SIZE - 10
    assert max(counts) < PAGES_PER_STEP_MAX


@pytest.mark.slow
def test_merging_a_large_write_with_writes_from_two_regions_does_not_block_the_event_loop(
    watch: PageCounter, monkeypatch: pytest.MonkeyPatch
):
    cluster = cluster_of("siblings", 6, fanout=4, regions=("eu", "us"))
    near, far = client(cluster, 1), client(cluster, 2)
    near.call("HSET", "b:k", *field_arguments(range(5)))
    slow_down(monkeypatch, "quorate.node.common.pages.incremental_writes", 1)
    counts, increments = watch(cluster), 0
    for _ in while_running(cluster, near, "HSET", "b:k", *field_arguments(range(COLLECTION_SIZE))):
        increments += 1
        assert far.call("HINCRBY", "b:k", "n", 1) == increments
    assert near.reply() == COLLECTION_SIZE - 5
    for _ in range(10):
        increments += 1
        assert far.call("HINCRBY", "b:k", "n", 1) == increments
    cluster.world.run(1_000)
    for redis in (near, far):
        assert (redis.call("HLEN", "b:k"), int(redis.call("HGET", "b:k", "n"))) == (COLLECTION_SIZE + 1, increments)
    assert max(counts) < PAGES_PER_STEP_MAX


@pytest.mark.extended
def test_a_transaction_with_large_writes_of_several_keys_does_not_block_the_event_loop(
    watch: PageCounter, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("quorate.data.workspaces.workspace.PAGE_FANOUT", 4)
    slow_down(monkeypatch, "quorate.node.common.pages.incremental_writes", 20)  # Longer than most requests may take.
    cluster = cluster_of("none", fanout=4)
    redis, keys = client(cluster, 1), ["b:a", "b:c"]
    counts = watch(cluster)
    assert run_transaction(
        cluster, redis, [["HSET", key, *field_arguments(range(COLLECTION_SIZE))] for key in keys]
    ) == [COLLECTION_SIZE, COLLECTION_SIZE]
    assert [redis.call("HLEN", key) for key in keys] == [COLLECTION_SIZE, COLLECTION_SIZE]
    assert max(counts) < PAGES_PER_STEP_MAX


def test_a_large_write_after_many_small_ones_in_a_transaction_does_not_block_the_event_loop(
    watch: PageCounter, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("quorate.data.workspaces.draft_puts._READ_PER_STEP", 64)
    monkeypatch.setattr("quorate.data.workspaces.workspace.PAGE_FANOUT", 4)
    cluster = cluster_of("none", fanout=4)
    redis, counts = client(cluster, 1), watch(cluster)
    commands = [["SADD", "b:k", *range(begin, begin + 100)] for begin in range(0, COLLECTION_SIZE, 100)]
    commands += [["SREM", "b:k", *range(300)], ["SCARD", "b:k"]]
    assert (
        run_transaction(cluster, redis, commands)[-2:]
        == [300, redis.call("SCARD", "b:k")]
        == [300, COLLECTION_SIZE - 300]
    )
    assert max(counts) < PAGES_PER_STEP_MAX


def test_a_large_write_of_an_expired_conflicts_none_key_does_not_block_the_event_loop(watch: PageCounter):
    cluster = cluster_of("none", fanout=4)
    redis = client(cluster, 1)
    redis.call("SET", "b:k", "text", "PX", 10)
    cluster.world.run(20)
    counts = watch(cluster)
    assert redis.call("HSET", "b:k", *field_arguments(range(COLLECTION_SIZE))) == COLLECTION_SIZE
    assert max(counts) < PAGES_PER_STEP_MAX


@pytest.mark.extended
def test_a_transaction_of_many_commands_does_not_block_the_event_loop(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("quorate.api.resp.exec_plans._COMMANDS_PER_STEP", 100)
    cluster = cluster_of("none", fanout=32)
    planned = calls_per_turn(cluster, monkeypatch, "quorate.api.resp.exec_plans", "_key_usage_of")
    looked_up = calls_per_turn(cluster, monkeypatch, "quorate.data.workspaces.draft_puts", "_element_change")
    redis = client(cluster, 1)
    redis.call("HSET", "b:k", 0, 0)
    commands = [["HINCRBY", "b:k", number, 2] for number in range(600)] + [["INCR", "b:n"]] * 300
    assert run_transaction(cluster, redis, commands) == [2] * 600 + list(range(1, 301))
    assert (redis.call("HVALS", "b:k"), redis.call("GET", "b:n")) == ([b"2"] * 600, b"300")
    assert max(planned) == 100 and 0 < max(looked_up) <= 256


@both_bucket_kinds
def test_a_batch_of_many_commands_is_divided_and_measured_in_steps(
    conflicts: Conflicts, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("quorate.api.resp.exec_plans._COMMANDS_PER_STEP", 100)
    cluster = cluster_of(conflicts, fanout=32)
    counts = calls_per_turn(cluster, monkeypatch, "quorate.api.resp.exec_plans", "held_bytes_of", "_key_usage_of")
    commands = [["ECHO", "between"], ["INCR", "b:n"]] * 450
    found = run_transaction(cluster, client(cluster, 1), commands)
    assert (found[::2], found[1::2]) == ([b"between"] * 450, list(range(1, 451)))
    assert 100 <= max(counts) <= 201


def test_a_collection_is_converted_to_and_from_json_in_steps(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("quorate.data.typed.typed_values._MEMBERS_PER_STEP", 50)
    cluster = cluster_of("siblings", fanout=32)
    counts = calls_per_turn(cluster, monkeypatch, "quorate.data.typed.typed_values", "_text", "_bytes")
    redis, document = client(cluster, 1), {f"f{number}": f"\udcff{number}" for number in range(500)}
    assert isinstance(redis.call("KV.PUT", "b:k", json.dumps(document), "TYPE", MEDIA_TYPES[HASH]), bytes)
    assert json.loads(redis.call("KV.GET", "b:k")[1][0][0]) == document
    assert 0 < max(counts) <= 100
