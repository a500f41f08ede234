"""A backlog drains at the link's full rate, crosses once, and holds up no other traffic."""

import pytest

from quorate.base.errors import PeerError
from quorate.base.options import NodeOptions
from quorate.dynamo.bulk import Lane
from quorate.interface.membership import Join, Region, SwitchRegion
from quorate.net.codec import encode_messages
from quorate.node.common.links.messages import Fragment
from tests.support.clusters.narrow_cluster import EU, US, NarrowCluster
from tests.support.clusters.small_cluster import SmallCluster

pytestmark = pytest.mark.extended


def check_crossed_once(cluster: NarrowCluster, size_bytes: int) -> None:
    assert size_bytes < cluster.bytes_by_kind.total() < 1.3 * size_bytes
    assert not cluster.suspicions
    assert cluster.counter("expired_requests_dropped") == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_cut", [False, True])
@pytest.mark.parametrize(("rate", "count", "size"), [(5e5, 160, 50_000), (5e5, 12, 1_000_000), (5e6, 30, 1_000_000)])
def test_a_burst_drains_at_the_rate_of_the_link(is_cut: bool, rate: float, count: int, size: int) -> None:
    cluster = NarrowCluster(rate)
    if is_cut:
        cluster.isolate(*US)
    cluster.burst(count, size)
    cluster.heal()
    assert cluster.seconds_to_agree() < 1.2 * count * size / rate + 1
    check_crossed_once(cluster, count * size)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("way_ms", "jitter_ms"), [(40, 0), (100, 0), (40, 20)])
def test_one_sender_fills_a_link(way_ms: float, jitter_ms: float) -> None:
    cluster = NarrowCluster(5e5, way_ms=way_ms)
    cluster.jitter_ms = jitter_ms
    cluster.burst(6, 1_000_000, (1,))
    assert cluster.seconds_to_agree() < 15
    check_crossed_once(cluster, 6_000_000)


def test_a_backlog_drains_after_a_cut_in_its_middle() -> None:
    cluster = NarrowCluster(5e5)
    cluster.burst(60, 50_000)
    cluster.isolate(*US)
    cluster.world.run(1_000)
    cluster.heal()
    assert 1 < cluster.seconds_to_agree() < 10


@pytest.mark.slow
def test_both_regions_can_have_a_backlog() -> None:
    cluster = NarrowCluster(5e5)
    cluster.burst(200, 50_000, EU + US)
    assert cluster.seconds_to_agree() < 16
    check_crossed_once(cluster, 10_000_000)


@pytest.mark.slow
def test_repair_sends_once_what_found_no_room_as_hints() -> None:
    cluster = NarrowCluster(5e5, options=NodeOptions(hints_bytes_max=10))
    cluster.isolate(*US)
    cluster.burst(400, 50_000)
    cluster.heal()
    assert cluster.seconds_to_agree() < 70
    check_crossed_once(cluster, 20_000_000)


@pytest.mark.slow
def test_a_new_region_fetches_large_values_once() -> None:
    cluster = NarrowCluster(5e5, size=3, regions=("eu",), far=(4, 5, 6))
    cluster.burst(30, 1_000_000, (1, 2, 3))
    for number in cluster.far:
        cluster.wait_to_join(number, region="us")
    cluster.begin(1, Join(Region("us")))
    cluster.until_steady()
    check_crossed_once(cluster, 30_000_000)


def test_hints_drain_over_a_slow_link_within_a_region() -> None:
    cluster = NarrowCluster(5e5, size=3, regions=("",), far=(2,), way_ms=1)
    cluster.isolate(2)
    cluster.burst(6, 1_000_000, (1, 3))
    cluster.heal()
    assert cluster.seconds_to_agree() < 15
    check_crossed_once(cluster, 6_000_000)


@pytest.mark.slow
def test_writes_that_exceed_a_link_within_a_region_do_not_fill_it_with_waste() -> None:
    cluster = NarrowCluster(5e5, size=3, regions=("",), far=(2,), way_ms=1)
    for _ in range(200):
        cluster.burst(2, 50_000, (1, 3))
        cluster.world.run(50)
    assert cluster.seconds_to_agree() < 40
    assert cluster.bytes_by_kind.total() < 1.3 * 20_000_000


def test_clients_and_decisions_pass_a_backlog() -> None:
    cluster = NarrowCluster(5e5)
    cluster.burst(20, 1_000_000)
    cluster.world.run(4_000)
    for line in ("KV.BUCKET safe w=each", "SET safe:k v"):
        began_ms = cluster.world.now_ms
        assert not isinstance(cluster.call(1, line), Exception)
        assert cluster.world.now_ms - began_ms < 2_000
    assert cluster.call(2, "GET safe:k") == b"v"
    assert cluster.hints()


def test_a_bucket_changes_during_a_backlog_and_nothing_is_sent_again() -> None:
    cluster = NarrowCluster(5e5)
    cluster.burst(8, 1_000_000)
    cluster.world.run(4_000)
    cluster.call(1, "KV.BUCKET table conflicts=none")
    cluster.until_steady(2_000)
    assert cluster.seconds_to_agree() > 3
    check_crossed_once(cluster, 8_000_000)


def test_writes_during_a_switch_of_regions_pass_the_data_that_it_copies() -> None:
    cluster = NarrowCluster(1.5e5, options=NodeOptions(hints_bytes_max=10))
    cluster.call(1, "KV.BUCKET b conflicts=none; wait 1000")
    cluster.isolate(*US)
    cluster.burst(4, 1_000_000)
    cluster.world.run(1_000)
    cluster.heal()
    cluster.begin(1, SwitchRegion(Region("us")))
    for count in range(1, 20):
        began_ms = cluster.world.now_ms
        assert cluster.call(1, "INCR b:count") == count
        assert cluster.world.now_ms - began_ms < 2_000
        cluster.world.run(1_000)


def test_a_read_of_a_far_collection_passes_a_backlog_of_collections() -> None:
    cluster = NarrowCluster(1.5e5)
    cluster.call(1, "KV.BUCKET far regions=eu; wait 3000")
    cluster.isolate(*US)
    for key in ["far:h", *(f"b:{number}" for number in range(20))]:
        cluster.call(1, f"HSET {key} " + " ".join(f"{field} {key * 600}" for field in range(60)))
    cluster.heal()
    cluster.world.run(3_000)
    began_ms = cluster.world.now_ms
    assert cluster.call(2, "HGET far:h 5") == b"far:h" * 600
    assert cluster.world.now_ms - began_ms < 2_500
    assert cluster.hints()


def test_a_wide_link_needs_no_hints() -> None:
    cluster = NarrowCluster(1e9)
    cluster.burst(30, 1_000_000)
    assert cluster.seconds_to_agree() < 1
    assert cluster.counter("hints_kept") == 0


@pytest.mark.parametrize("body", [b"\xc1", encode_messages([Fragment(Lane.HINTS, 1, 0, True, b"\x90")])])
def test_fragments_may_contain_only_bulk_messages(body: bytes) -> None:
    with pytest.raises(PeerError):
        SmallCluster(2).nodes[1].on_message(2, Fragment(Lane.HINTS, 1, 0, True, body), 0.0)
