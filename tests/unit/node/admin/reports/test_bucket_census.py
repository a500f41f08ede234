"""The cost of listing many buckets: the total number of scans, and the records read in each turn of the event loop."""

from functools import partial

import pytest

from quorate.dynamo.requests import PutResult
from quorate.node.admin.reports import bucket_census
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.scenarios.bucket_commands import list_bucket_sizes
from tests.support.scenarios.long_commands import calls_per_turn

pytestmark = pytest.mark.sources


@pytest.mark.extended
def test_counting_the_keys_of_many_tiny_buckets_takes_about_one_scan_per_bucket(monkeypatch: pytest.MonkeyPatch):
    cluster, names = MembershipCluster(3), [b"p%03d" % number for number in range(600)]
    for name in names:
        assert isinstance(cluster.put(1, b"k", b"v", bucket=name), PutResult)
    cluster.world.run(50)
    scans = []
    for engine in cluster.engines.values():
        monkeypatch.setattr(engine, "scan", lambda *given, scan=engine.scan: scans.append(given) or scan(*given))
    assert list_bucket_sizes(cluster, limit=200) == [(name, 1) for name in names]
    assert len(scans) < 1.5 * len(names)


def test_counting_many_small_buckets_reads_a_bounded_number_of_records_per_loop_turn(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(bucket_census, "CHUNK_RECORDS", 32)
    monkeypatch.setattr("quorate.replica.sizes.counters.TALLIES_MAX", 0)
    cluster = MembershipCluster(1, partitions=1)
    for number in range(300):
        assert isinstance(cluster.put(1, b"k%d" % number, b"v", bucket=b"p%d" % (number % 10)), PutResult)
    counts = calls_per_turn(cluster, monkeypatch, bucket_census.__name__, "_measure_record")
    assert list_bucket_sizes(cluster, limit=10) == [(b"p%d" % number, 30) for number in range(10)]
    assert max(counts) < 64


def test_buckets_of_each_kind_are_added_up_from_their_counters_page_by_page(monkeypatch: pytest.MonkeyPatch):
    cluster, sizes = MembershipCluster(4), [(b"a", 5), (b"linear", 20), (b"long name", 1), (b"z", 20)]
    cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"linear", {"conflicts": "none"}))
    cluster.until_steady()
    for name, count in sizes:
        for number in range(count):
            assert isinstance(cluster.put(1, b"k%d" % number, b"v", bucket=name), PutResult)
    cluster.apply_tails()
    monkeypatch.setattr(bucket_census, "first_bucket", None)
    monkeypatch.setattr(bucket_census, "_measure_record", None)
    assert list_bucket_sizes(cluster) == list_bucket_sizes(cluster, limit=1) == sizes
    assert list_bucket_sizes(cluster, bucket=b"linear") == [(b"linear", 20)]
