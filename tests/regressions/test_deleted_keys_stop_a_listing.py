"""Thousands of deleted keys made a bucket impossible to list (also scylladb#7873 and
openzipkin/zipkin#872).

A page does bounded work. It may be short or empty and still have a cursor, and going on from there always ends. The
simulator's buckets have some fifty keys, too few to show this.
"""

from __future__ import annotations

from itertools import chain

import pytest

from quorate.core.causality.actor import make_actor
from quorate.core.record import TOMBSTONE, VALUE, Record, Sibling
from quorate.core.store import Failure, KeysPage, KeysRequest
from quorate.node.serving import listing, replica
from tests.unit.exchange_cluster import damage, plant, record_of
from tests.unit.small_cluster import SmallCluster

DEAD = 6_000
LONG_AGO_MS = 1_700_000_000_000
ACTOR = make_actor(1, 7)
DELETED = Record({ACTOR: 2}, [Sibling(ACTOR, 2, LONG_AGO_MS << 16, b"", "", TOMBSTONE)])
EXPIRED = Record({ACTOR: 1}, [Sibling(ACTOR, 1, LONG_AGO_MS << 16, b"v", "", VALUE, LONG_AGO_MS + 1)])


def pages(cluster: SmallCluster, limit: int, node: int = 1, timeout_ms: int = 0) -> list[list[bytes]]:
    found: list[list[bytes]] = []
    cursor = ""
    while cursor or not found:
        request = KeysRequest(b"b", b"", limit, cursor, timeout_ms)
        page = cluster.call(lambda reply, request=request: cluster.nodes[node].keys(request, reply))  # type: ignore[misc]
        assert isinstance(page, KeysPage), page
        assert not page.cursor or page.cursor != cursor, "each page ends further on than it began"
        found.append(page.keys)
        cursor = page.cursor
    return found


def listed(cluster: SmallCluster, node: int, cursor: str) -> KeysPage | Failure:
    request = KeysRequest(b"b", b"", 1_000, cursor)
    page: KeysPage | Failure = cluster.call(lambda reply: cluster.nodes[node].keys(request, reply))
    return page


@pytest.mark.parametrize("dead", [DELETED, EXPIRED], ids=["deleted", "expired"])
def test_one_key_is_found_among_thousands_that_are_gone(dead: Record) -> None:
    cluster = SmallCluster()
    for number in cluster.nodes:
        for index in range(DEAD):
            plant(cluster, number, b"job%d" % index, dead)
        plant(cluster, number, b"left", record_of(b"v"))
    for limit in (1, 10, 1_000):
        assert list(chain(*pages(cluster, limit))) == [b"left"]


@pytest.mark.sources
def test_pages_end_in_time_whatever_lies_between_two_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "LISTED_RECORDS_MAX", 3)
    monkeypatch.setattr(listing, "LIST_PAGE_MS", 20)
    cluster = SmallCluster()
    for number in cluster.nodes:
        for index in range(300):
            plant(cluster, number, b"k%d" % index, record_of(b"v") if index % 100 == 0 else DELETED)
    found = pages(cluster, 10, timeout_ms=100)
    assert sorted(chain(*found)) == [b"k0", b"k100", b"k200"]
    assert [] in found, "a page may be empty, and not the last"


def test_a_page_that_cannot_go_on_gives_what_it_has() -> None:
    """Three nodes of six are away, and with them all replicas of some partitions; the page after says so."""
    cluster = SmallCluster(6)
    for index in range(200):
        cluster.put(1, b"k%d" % index, b"v")
    cluster.world.run(100)
    placements = cluster.nodes[1].view.bucket(b"b").placements
    first = placements[0].replicas
    for member in next(found.replicas for found in placements if not set(found.replicas) & set(first)):
        cluster.kill(member)
    page = listed(cluster, first[0], "")
    assert isinstance(page, KeysPage) and page.keys and page.cursor
    failure = listed(cluster, first[0], page.cursor)
    assert isinstance(failure, Failure) and "cannot be listed" in failure.message


def test_a_damaged_record_hides_no_key_and_ends_no_listing() -> None:
    cluster = SmallCluster()
    for index in range(20):
        cluster.put(1, b"k%d" % index, b"v", w=3)
    cluster.world.run(100)
    for index in range(0, 20, 2):
        damage(cluster, 1 + index % 3, b"k%d" % index)
    assert sorted(chain(*pages(cluster, 7))) == sorted(b"k%d" % index for index in range(20))
