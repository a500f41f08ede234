"""An index finds a document by any element of an array, and returns it once."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from hiredis import ReplyError

from quorate.data import indexes
from quorate.node.queries.indexes import entries, replica
from quorate.node.queries.indexes.builds import DONE_POSITION, IndexBuild
from quorate.values.indexes import terms
from quorate.values.indexes.declarations import ELEMENTS_MAX
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import call
from tests.support.scenarios.indexed_bucket import index_rows, list_indexes, query_all_pages, until_ready


def indexed(documents: dict[str, Any], kind: str = "TEXT", size: int = 3, **options: Any) -> MembershipCluster:
    cluster = MembershipCluster(size, **options)
    call(cluster, "KV.INDEX", "CREATE", "b", "n", "n", kind)
    until_ready(cluster)
    for key, field in documents.items():
        store(cluster, key, field)
    return cluster


def store(cluster: MembershipCluster, key: str, field: Any) -> None:
    assert call(cluster, "SET", f"b:{key}", json.dumps({"n": field})) == b"OK"


def test_a_key_is_found_by_each_element_until_the_element_is_removed() -> None:
    cluster = indexed({"x": ["red", "red", None, ["deep"], "green"], "y": "red", "z": []})
    assert [query_all_pages(cluster, "EQ", tag) for tag in ("red", "green", "deep")] == [["x", "y"], ["x"], []]
    store(cluster, "x", ["green", "blue"])
    assert [query_all_pages(cluster, "EQ", tag) for tag in ("red", "green", "blue")] == [["y"], ["x"], ["x"]]
    call(cluster, "DEL", "b:x", "b:y")
    cluster.world.run(100)
    assert not index_rows(cluster)


@pytest.mark.parametrize("limit", [1, 2, 100])
def test_a_range_returns_each_key_once_at_its_first_element(limit: int) -> None:
    cluster = indexed({"x": [1, 5, 9], "y": [2, 3, 4], "z": [0, 6, 7], "w": 8}, "NUMBER")
    assert query_all_pages(cluster, "LIMIT", limit) == list("zxyw")
    assert query_all_pages(cluster, "FROM", 3, "LIMIT", limit) == list("yxzw")
    assert query_all_pages(cluster, "TO", 9, "REV", "LIMIT", limit) == list("wzxy")


@pytest.mark.parametrize("limit", [1, 100])
def test_a_key_with_several_spellings_of_a_number_is_returned_once(limit: int) -> None:
    cluster = indexed({"x": [25, 25.0, "25"], "y": [7, 25.0], "z": ["25.0"]})
    assert query_all_pages(cluster, "EQ", 25, "LIMIT", limit) == ["x", "y"]


def test_an_oversized_array_gets_one_entry_and_is_still_found() -> None:
    cluster = indexed({"long": list(range(ELEMENTS_MAX + 1)), "x": [5], "y": [2_000]}, "NUMBER")
    cluster.world.run(100)
    assert len(index_rows(cluster)) == 2 * 3 * 3
    assert query_all_pages(cluster, "EQ", ELEMENTS_MAX) == ["long"]
    assert query_all_pages(cluster, "EQ", 2_000) == ["y"]
    assert query_all_pages(cluster, "LIMIT", 1) == ["long", "x", "y"]
    assert query_all_pages(cluster, "REV", "LIMIT", 1) == ["y", "long", "x"]


@pytest.mark.sources
def test_oversized_arrays_need_no_second_listing_unless_they_are_many(monkeypatch: pytest.MonkeyPatch) -> None:
    long = [0] * (ELEMENTS_MAX + 1)
    cluster = indexed({"x": long, "y": long, "z": [0]}, "NUMBER")
    with monkeypatch.context() as patch:
        patch.setattr(entries.RecentRemovals, "reaches_back", lambda *arguments: False)  # As after a restart.
        assert query_all_pages(cluster, "EQ", 0) == ["x", "y", "z"]
    cluster.world.run(5_000)
    monkeypatch.setattr(replica, "OVERSIZED_ENTRIES_MAX", 1)
    assert query_all_pages(cluster, "EQ", 0) == ["x", "y", "z"]


def test_a_text_index_does_not_silently_miss_the_numbers_of_an_oversized_array() -> None:
    cluster = indexed({"long": [7] * (ELEMENTS_MAX + 1)})
    assert isinstance(call(cluster, "KV.QUERY", "b", "n", "FROM", 5, "TO", 20), ReplyError)


def test_a_query_is_refused_or_marked_if_the_oversized_arrays_are_too_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexes, "OVERSIZED_BYTES_MAX", 5_000)
    cluster = indexed({"long": [0] * (ELEMENTS_MAX + 1), "longer": [0] * (ELEMENTS_MAX + 2), "x": [5]}, "NUMBER")
    cluster.world.run(2_000)
    assert "'long" in str(call(cluster, "KV.QUERY", "b", "n", "EQ", 5))
    assert call(cluster, "KV.QUERY", "b", "n", "EQ", 5, "PARTIAL") == [b"", [b"x"], 1]
    store(cluster, "longer", [0])
    assert query_all_pages(cluster, "EQ", 0) == ["long", "longer"]


@contextmanager
def as_release_0_16() -> Iterator[None]:
    progress_rows = IndexBuild.progress_rows
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(terms, "_add_elements", lambda *arguments: None)
        patch.setattr(IndexBuild, "progress_rows", lambda build: progress_rows(build)[:1])
        yield


def restart_without_scan(cluster: MembershipCluster, number: int) -> None:
    cluster.kill(number)
    cluster.join(number)
    cluster.nodes[number].ports.tasks["index-build"].stop()
    cluster.world.run(3_000)


@pytest.mark.sources
def test_an_index_of_0_16_finds_its_arrays_once_enough_replicas_have_scanned_them() -> None:
    with as_release_0_16():
        cluster = indexed({"x": ["red"], "y": "red"})
        cluster.world.run(100)
    for number in cluster.running():
        restart_without_scan(cluster, number)
    assert list_indexes(cluster)[0]["state"] == "building"
    for number in (1, 2):
        assert isinstance(call(cluster, "KV.QUERY", "b", "n", "EQ", "red"), ReplyError)
        assert call(cluster, "KV.QUERY", "b", "n", "EQ", "red", "PARTIAL")[2] == 1
        cluster.kill(number)
        cluster.come_back(number)
        cluster.world.run(3_000)
    for number in cluster.running():
        assert query_all_pages(cluster, "EQ", "red", node=number) == ["x", "y"]
    restart_without_scan(cluster, 1)
    (build,) = cluster.nodes[1].indexes._index_entries.builds.values()
    assert build.position == DONE_POSITION, "the scan is not repeated"
