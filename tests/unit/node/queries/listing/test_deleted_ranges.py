"""Listings jump over deleted keys, and still show exactly the decided values."""

import random
from collections.abc import Iterator
from functools import partial, reduce
from operator import xor
from typing import Any

import pytest

from quorate.base.keyspace import ALL_BUCKETS
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import KeysRequest
from quorate.node.queries.listing import dead_runs, scanner
from quorate.node.queries.listing.dead_runs import DeadRuns, SkippingScan
from quorate.node.queries.listing.listing import DELETE_SETTLED_MS
from quorate.node.queries.listing.messages import Scan
from quorate.replica.consensus.messages import Accept
from tests.support.clusters.small_cluster import SmallCluster, messages_to, no_messages

pytestmark = pytest.mark.sources

RUN, SCANNED_MAX, DELETED = 4, 8, 40


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_runs, "RUN_RECORDS", RUN)
    monkeypatch.setattr(scanner, "LISTED_RECORDS_MAX", SCANNED_MAX)


def numbered_key(number: int) -> bytes:
    return b"{t}%03d" % number


def cluster_with_deleted_range(conflicts: Any = "none") -> SmallCluster:
    """Return a cluster in which keys 0 and 41 are live, and the keys between them are deleted."""
    cluster = SmallCluster(defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"))
    for number in range(DELETED + 2):
        cluster.put(1, numbered_key(number), b"v")
    for number in range(1, DELETED + 1):
        cluster.delete(1, numbered_key(number), None)
    cluster.world.run(2 * DELETE_SETTLED_MS)
    return cluster


def list_numbers(cluster: SmallCluster, node: int = 1, bucket: bytes = b"b", **more: Any) -> list[int]:
    request = KeysRequest(bucket, b"{t}" if bucket else b"", **more)
    cluster.sent.clear()
    page = cluster.call(partial(cluster.nodes[node].keys, request))
    assert not page.cursor
    return sorted(int(key[-3:]) for key in page.keys)


@pytest.mark.parametrize("conflicts", ["none", "siblings"])
def test_one_listing_request_skips_deleted_keys_and_finds_a_recreated_one(conflicts: str) -> None:
    cluster = cluster_with_deleted_range(conflicts)
    for node, reverse in ((1, False), (2, True), (3, False)):
        for _ in range(4):  # The first listings read the records, and close the gaps between their requests.
            assert list_numbers(cluster, node, reverse=reverse) == [0, DELETED + 1]
        assert cluster.count_sent(Scan) == 1
    live = [0, DELETED + 1]
    for number in (17, 18, 1, DELETED):
        cluster.put(2, numbered_key(number), b"again")
        live = sorted([*live, number])
        assert (
            list_numbers(cluster, 1)
            == list_numbers(cluster, 2, reverse=True)
            == list_numbers(cluster, 3, ALL_BUCKETS)
            == live
        )


def test_listings_and_reads_agree_on_a_partly_replicated_delete() -> None:
    cluster = cluster_with_deleted_range()
    first, second, third = cluster.preference_list(numbered_key(0))[0]
    cluster.drops = messages_to({third}, Accept)
    cluster.put(first, numbered_key(20), b"decided")
    cluster.drops = messages_to({second, third}, Accept)
    cluster.delete(first, numbered_key(20), None)
    cluster.drops = no_messages
    cluster.kill(second)
    cluster.world.run(2 * DELETE_SETTLED_MS)
    is_listed = 20 in list_numbers(cluster, first)
    cluster.come_back(second)
    cluster.kill(first)
    cluster.world.run(3_000)
    assert is_listed == bool(cluster.values(second, numbered_key(20)))


def test_replicas_agree_on_one_buckets_tombstones_after_some_have_skipped_those_of_two() -> None:
    cluster = SmallCluster(defaults=BucketProperties(conflicts="none", strict=True))
    for bucket in (b"a", b"b"):
        for number in range(RUN - 1):
            cluster.put(1, numbered_key(number), b"v", bucket=bucket)
            cluster.put(1, numbered_key(number), bucket=bucket, delete=True)
    cluster.world.run(2 * DELETE_SETTLED_MS)
    assert list_numbers(cluster, 1, ALL_BUCKETS) == []
    for node in (1, 2, 3):
        assert list_numbers(cluster, node, ALL_BUCKETS, among=(b"a",)) == []
        scans = [message for _, _, message in cluster.sent if isinstance(message, Scan)]
        assert scans and all(scan.horizon_ms for scan in scans), "no replica is asked to list its tombstones"


def test_tombstones_are_listed_on_request() -> None:
    cluster = cluster_with_deleted_range()
    list_numbers(cluster)
    assert list_numbers(cluster, deleted=True) == list(range(DELETED + 2))


@pytest.mark.parametrize("seed", range(3))
def test_a_listing_skips_exactly_the_old_tombstones(seed: int) -> None:
    rng, commits = random.Random(seed), SmallCluster(1).nodes[1].storage.commits
    known = DeadRuns(commits)
    records = {numbered_key(number): (rng.getrandbits(64), rng.randint(1, 5)) for number in range(100)}

    def scan(begin: bytes, end: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        return ((key, b"") for key in sorted(records, reverse=reverse) if begin <= key < end)

    for _ in range(300):
        key = numbered_key(rng.randrange(100))
        records[key] = rng.getrandbits(64), rng.choices([1, 5, 6, 99], [20, 5, 1, 1])[0]
        if rng.random() < 0.2:
            del records[key]
        if commits.on_writing is not None:
            commits.on_writing([key])
        begin, end = sorted([numbered_key(rng.randrange(101)), numbered_key(rng.randrange(101))])
        reverse, horizon_ms = rng.random() < 0.5, rng.choice([4, 5, 5, 6])
        crossing, listed = SkippingScan(known, begin, end, reverse, horizon_ms), []
        for key, _ in crossing.records(scan):
            crossing.leave_out(key, *records[key]) if records[key][1] <= horizon_ms else listed.append(key)
        keys = [key for key, _ in scan(begin, end, reverse)]
        assert listed == [key for key in keys if records[key][1] > horizon_ms]
        assert crossing.digest == reduce(xor, [records[key][0] for key in keys if key not in listed], 0)
    assert known.runs
