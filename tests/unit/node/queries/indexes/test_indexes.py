"""Secondary indexes on a small cluster: a query finds what a scan finds, whatever has happened to the replicas."""

import json
import random
from functools import partial
from typing import Any

import pytest
from hiredis import ReplyError
from msgspec.structs import replace

from quorate.base.keyspace import stored_bucket
from quorate.base.options import NodeOptions
from quorate.base.steps import Wait
from quorate.data import paged_reads
from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.membership import Join
from quorate.node.queries.indexes import cover, entries, lookup
from quorate.node.queries.indexes.builds import STATE_KEY_PREFIX
from quorate.values.requests import PutRequest
from quorate.values.step_types import Apply, Commit
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import call
from tests.support.scenarios.indexed_bucket import (
    KEYS,
    change_something,
    create_index,
    fill_bucket,
    index_rows,
    list_indexes,
    put,
    query_all_pages,
    until_ready,
)


def expected_index_entries(cluster: MembershipCluster) -> list[tuple[int, str]]:
    """Read every key, and return the entries that the index should hold."""
    found = set()
    for key in KEYS:
        if call(cluster, "TYPE", f"b:{key}") == b"hash":
            number = call(cluster, "HGET", f"b:{key}", "n")
            found |= set() if number is None else {(int(number), key)}
        else:
            found |= {(json.loads(row[0])["n"], key) for row in call(cluster, "KV.GET", f"b:{key}")[1]}
    return sorted(found)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conflicts", "seed", "regions"),
    [
        ("siblings", 1, 1),
        ("none", 2, 1),
        *[
            pytest.param(conflicts, seed, regions, marks=pytest.mark.slow)
            for conflicts, seed, regions in [("lww", 3, 1), ("siblings", 4, 2), ("none", 5, 2)]
        ],
    ],
)
def test_an_index_matches_a_full_scan_despite_node_kills_partitions_and_a_join(
    conflicts: Any, seed: int, regions: int
) -> None:
    rng, size = random.Random(seed), 2 + 2 * regions
    cluster = MembershipCluster(
        size,
        anti_entropy=True,
        defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"),
        options=NodeOptions(page_fanout=2),
        regions=["eu", "us"][:regions],
    )

    def work() -> None:
        for _ in range(25):
            change_something(cluster, rng)

    def check() -> None:
        cluster.world.run(3_000)
        expected, node = expected_index_entries(cluster), rng.choice(cluster.running())
        assert expected
        assert query_all_pages(cluster, "LIMIT", 5, node=node) == list(dict.fromkeys(key for _, key in expected))
        within = list(dict.fromkeys(key for number, key in reversed(expected) if 0 <= number < 7))
        assert query_all_pages(cluster, "FROM", 0, "TO", 7, "REV", "LIMIT", 3, node=node) == within

    work()
    cluster.kill(3)  # It learns of the index when it returns.
    call(cluster, "KV.INDEX", "CREATE", "b", "n", "n", "NUMBER")
    work()
    until_ready(cluster)
    cluster.come_back(3)
    check()
    for other in range(1, size):
        cluster.cut(other, size)
    work()
    cluster.heal()
    check()
    cluster.begin(1, Join(cluster.wait_to_join(size + 1, region="eu").name))
    work()
    cluster.until_steady()
    check()
    cluster.wipe(2)
    work()
    cluster.come_back(2)
    cluster.world.run(10_000)
    check()


def test_a_query_sees_each_acknowledged_write_and_no_outdated_entry() -> None:
    cluster = MembershipCluster(defaults=BucketProperties(strict=True))
    create_index(cluster)
    put(cluster, "k", 1)
    cluster.kill(3)
    put(cluster, "k", 2)
    cluster.kill(1)
    cluster.come_back(3)
    assert query_all_pages(cluster, "EQ", 1, node=3) == []
    assert query_all_pages(cluster, "EQ", 2, node=3) == ["k"]
    cluster.kill(2)
    assert isinstance(call(cluster, "KV.QUERY", "b", "n", node=3), ReplyError)


@pytest.mark.sources
@pytest.mark.parametrize("remembered_bytes", [1 << 20, 0])
def test_an_index_query_finds_a_key_that_moves_backwards_between_pages(
    monkeypatch: pytest.MonkeyPatch, remembered_bytes: int
) -> None:
    """If the replicas no longer have the key's former index entry, the page ends before its second listing."""
    monkeypatch.setattr(entries, "KEPT_BYTES_MAX", remembered_bytes)
    monkeypatch.setattr(cover, "SPARE_ENTRIES", -118)  # Each listing has at most three entries.
    cluster = MembershipCluster(3)
    create_index(cluster)
    for number, key in enumerate(KEYS[:5], start=1):
        put(cluster, key, number)
    cluster.world.run(2_000)
    page, moved = lookup.IndexLookup.page, []

    async def page_after_a_move(self: lookup.IndexLookup, request: Any) -> Any:
        if request.age_ms and not moved:
            write = PutRequest(b"b", KEYS[4].encode(), b'{"n": 0}', w=3)
            moved.append(await Wait(partial(cluster.nodes[2].put, write)))
        return await page(self, replace(request, limit=101))

    monkeypatch.setattr(lookup.IndexLookup, "page", page_after_a_move)
    cursor, keys = call(cluster, "KV.QUERY", "b", "n", "FROM", 0)
    expected = [KEYS[4], *KEYS[:4]] if remembered_bytes else KEYS[:3]
    assert ([key.decode() for key in keys], bool(cursor)) == (expected, not remembered_bytes)


@pytest.mark.sources
def test_a_hash_that_is_too_large_to_send_does_not_end_a_query(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paged_reads, "ONE_VALUE_BYTES_MAX", 10)
    cluster = MembershipCluster(3, options=NodeOptions(page_fanout=2))
    create_index(cluster)
    call(cluster, "HSET", "b:large", "n", 1, *[part for field in range(20) for part in (field, "x")])
    put(cluster, "small", 2)
    _, found = call(cluster, "KV.QUERY", "b", "n", "FROM", 0, "VALUES")
    assert [(key, len(siblings)) for key, (_, siblings) in found] == [(b"large", 0), (b"small", 1)]


def test_a_query_removes_index_entries_of_expired_keys_and_a_new_write_restores_them() -> None:
    cluster = MembershipCluster(3)
    create_index(cluster)
    for number, key in enumerate(KEYS):
        put(cluster, key, number, "PX", 3_600_000 if number >= 20 else 1_000)
    cluster.world.run(2_000)
    before = len(index_rows(cluster))
    for _ in range(2):
        for node in (1, 3):  # Each asks two replicas.
            assert query_all_pages(cluster, "FROM", 0, "LIMIT", 2, node=node) == KEYS[20:]
        assert len(index_rows(cluster)) < before // 3
    put(cluster, KEYS[10], 10)
    assert query_all_pages(cluster, "FROM", 0, "LIMIT", 2) == [KEYS[10], *KEYS[20:]]


def test_keys_return_to_the_index_after_a_fast_clock_is_corrected() -> None:
    cluster = MembershipCluster(1)
    create_index(cluster)
    for number, key in enumerate(KEYS):
        put(cluster, key, number, "EX", 9_000 if number >= 20 else 600)
    cluster.world.run(5_000)
    cluster.wait(hours=1)
    assert query_all_pages(cluster, "FROM", 0, "LIMIT", 2) == KEYS[20:]
    cluster.kill(1)
    cluster.wait(hours=-1)
    cluster.come_back(1)
    cluster.world.run(5_000)
    assert "being built" in str(call(cluster, "KV.QUERY", "b", "n", "FROM", 0))
    until_ready(cluster)
    assert query_all_pages(cluster, "FROM", 0) == KEYS


def test_a_field_of_a_paged_hash_is_indexed() -> None:
    cluster = MembershipCluster(4, options=NodeOptions(page_fanout=2))
    call(cluster, "HSET", "b:k", "n", 1, *range(200))
    create_index(cluster)
    call(cluster, "HINCRBY", "b:k", "n", 2)
    found = cluster.get(1, b"k")
    assert isinstance(found, GetResult) and found.collection is not None and found.collection.is_paged
    for node in cluster.nodes:
        assert (query_all_pages(cluster, "EQ", 1, node=node), query_all_pages(cluster, "EQ", 3, node=node)) == (
            [],
            ["k"],
        )


def test_an_index_lists_a_key_under_the_term_of_each_sibling() -> None:
    cluster = MembershipCluster()
    create_index(cluster)
    for number in (1, 2):
        call(cluster, "KV.PUT", "b:k", json.dumps({"n": number}), "CTX", "")
    assert query_all_pages(cluster, "EQ", 1) == query_all_pages(cluster, "EQ", 2) == query_all_pages(cluster) == ["k"]


@pytest.mark.parametrize(("step", "shown"), [(Commit, 1), (Apply, 2)])
def test_a_query_sees_an_interrupted_transaction_whole_or_not_at_all(step: int, shown: int) -> None:
    cluster = TransactionCluster()
    create_index(cluster)
    for key in "xy":
        put(cluster, key, 1)
    call(cluster, "HSET", "b:z", "n", 1)
    commands = [("SET", "b:x", '{"n": 2}'), ("SET", "b:y", '{"n": 2}'), ("HINCRBY", "b:z", "n", 1)]
    cluster.interrupt(1, step, commands)
    assert query_all_pages(cluster, "EQ", shown, node=2) == ["x", "y", "z"]
    assert query_all_pages(cluster, "EQ", 3 - shown, node=2) == []


def test_an_index_refuses_queries_during_its_backfill_and_resumes_it_after_a_kill() -> None:
    cluster = MembershipCluster(1, partitions=256)
    fill_bucket(cluster)
    node = cluster.nodes[1]
    node.ports.tasks["index-build"].stop()
    call(cluster, "KV.INDEX", "CREATE", "b", "n", "n", "NUMBER")
    assert isinstance(call(cluster, "KV.QUERY", "b", "n"), ReplyError)
    assert (list_indexes(cluster)[0]["state"], list_indexes(cluster)[0]["progress"]) == ("building", 0)
    cluster.kill(1)
    cluster.boot(1)
    until_ready(cluster)
    assert query_all_pages(cluster) == KEYS


def test_a_store_that_was_rebuilt_builds_its_indexes_again() -> None:
    cluster = MembershipCluster(1)
    create_index(cluster)
    fill_bucket(cluster)
    before, lost = len(index_rows(cluster)), index_rows(cluster)[::3]
    cluster.kill(1)
    cluster.set_back(1, {at: row for at, row in cluster.engines[1].data.items() if at[1] not in lost}, False)
    cluster.boot(1)
    cluster.world.run(10_000)
    assert query_all_pages(cluster) == KEYS
    assert len(index_rows(cluster)) == before


def test_an_index_follows_loads_and_rollbacks_and_refuses_older_cursors() -> None:
    cluster = MembershipCluster()
    fill_bucket(cluster)
    swap = partial(call, cluster, "KV.SWAP")
    staged = json.loads(swap("STAGE", "b"))["staged"]
    cluster.call(partial(cluster.nodes[1].put, PutRequest(stored_bucket(b"b", staged), b"new", b'{"n": 1}')))
    create_index(cluster)
    cursor = call(cluster, "KV.QUERY", "b", "n", "LIMIT", 2)[0].decode()
    assert isinstance(call(cluster, "KV.QUERY", "b", "n", "REV", "CURSOR", cursor), ReplyError)
    swap("COMMIT", "b", staged)
    assert query_all_pages(cluster) == ["new"]
    assert isinstance(call(cluster, "KV.QUERY", "b", "n", "CURSOR", cursor), ReplyError)
    swap("ROLLBACK", "b")
    assert query_all_pages(cluster) == KEYS


@pytest.mark.parametrize("command", [("KV.INDEX", "DROP", "b", "n"), ("KV.DROP", "b")])
def test_dropping_an_index_or_its_bucket_removes_all_index_rows(command: tuple[str, ...]) -> None:
    cluster = MembershipCluster()
    create_index(cluster)
    fill_bucket(cluster)
    assert len(index_rows(cluster)) == 2 * 3 * len(KEYS)
    call(cluster, *command)
    if command[0] == "KV.DROP":
        cluster.wait(hours=1)  # Until the deletion can no longer be undone.
    cluster.run_until(lambda: not index_rows(cluster), "the rows are removed")
    assert bool(index_rows(cluster, STATE_KEY_PREFIX)) == (command[0] == "KV.DROP")


def test_invalid_index_operations_are_refused() -> None:
    cluster = MembershipCluster(1)
    create_index(cluster)
    create_index(cluster)
    for command in (
        ("KV.INDEX", "CREATE", "b", "n", "other"),
        ("KV.INDEX", "CREATE", "b", "a b", "n"),
        ("KV.INDEX", "CREATE", "b", "m", ""),
        ("KV.INDEX", "CREATE", "b", "m", "n", "DATE"),
        ("KV.QUERY", "b", "m"),
        ("KV.QUERY", "b", "n", "EQ", "one"),
        ("KV.QUERY", "b", "n", "EQ", 1, "TO", 2),
        ("KV.QUERY", "b", "n", "CURSOR", "x"),
    ):
        assert isinstance(call(cluster, *command), ReplyError), command
    assert query_all_pages(cluster, "FROM", 2, "TO", 1) == []
    assert [index["name"] for index in list_indexes(cluster)] == ["n"]


def test_an_index_is_not_ready_while_a_silent_node_may_be_building_it() -> None:
    cluster = MembershipCluster(3)
    fill_bucket(cluster)
    cluster.nodes[3].ports.tasks["index-build"].stop()
    call(cluster, "KV.INDEX", "CREATE", "b", "n", "n", "NUMBER")
    cluster.world.run(2_000)
    cluster.muted.add(3)
    assert list_indexes(cluster)[0]["state"] == "building"
    cluster.kill(3)
    until_ready(cluster)
    assert query_all_pages(cluster) == KEYS
    cluster.kill(2)
    cluster.world.run(100)
    assert list_indexes(cluster)[0]["state"] == "building"
