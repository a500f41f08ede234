"""Nodes use the median of the hosts' clocks, so one wrong clock expires no lock early."""

import pytest

from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.node.common.peers.median_time import Reading, corrected_offset_ms, median_of
from quorate.node.common.peers.messages import ClockAsk, ClockReading
from quorate.values.elements.changes import IF_ABSENT
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster, no_messages
from tests.support.clusters.small_machine import START_MS

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS
KEYS = [b"lock%d" % number for number in range(12)]
OPTIONS = NodeOptions(clock_check_interval_ms=250)


def started_cluster(size: int = 3, **options) -> SmallCluster:
    defaults = BucketProperties(n=min(size, 3), conflicts="none", strict=True)
    cluster = SmallCluster(size, defaults=defaults, options=OPTIONS, **options)
    cluster.world.run(500)
    return cluster


def restart(cluster: SmallCluster, number: int, skew_ms: int) -> None:
    cluster.kill(number)
    cluster._before_boot = lambda cluster, number: setattr(cluster.ports[number], "skew_ms", skew_ms)
    cluster.join(number)


def errors_ms(cluster: SmallCluster) -> list[int]:
    """How far each node's time is from the true time, to the nearest half second."""
    true_ms = START_MS + cluster.world.now_ms
    return [500 * round((node.ports.clock.wall_ms() - true_ms) / 500) for node in cluster.nodes.values()]


def reporting_nodes(cluster: SmallCluster) -> list[int]:
    return [
        number for number, node in cluster.nodes.items() if "clock" in node.admin.inspection.report().document["reason"]
    ]


def take_locks(cluster: SmallCluster, node: int) -> list[bool]:
    def take(key: bytes) -> bool:
        request = PutRequest(b"b", key, b"holder", ttl_ms=600_000, condition=IF_ABSENT)
        return cluster.call(lambda reply: cluster.nodes[node].put(request, reply)).done

    return [take(key) for key in KEYS]


def serving_nodes(cluster: SmallCluster) -> list[int]:
    return [number for number, node in cluster.nodes.items() if node.serves]


@pytest.mark.parametrize("skew_ms", [2_000, -40_000, HOUR_MS, -YEAR_MS])
def test_a_node_with_a_wrong_clock_serves_by_the_median_and_reports_its_clock(skew_ms: int) -> None:
    cluster = started_cluster()
    assert all(take_locks(cluster, 1))
    cluster.ports[3].skew_ms = skew_ms
    assert errors_ms(cluster) == [0, 0, 0]
    cluster.world.run(20_000)
    assert (serving_nodes(cluster), reporting_nodes(cluster), errors_ms(cluster)) == ([1, 2, 3], [3], [0, 0, 0])
    assert not any(take_locks(cluster, 3))

    cluster.ports[3].skew_ms = 0
    cluster.world.run(300)
    assert (reporting_nodes(cluster), errors_ms(cluster)) == ([], [0, 0, 0])


def test_a_stopped_wall_clock_stops_no_node_and_holds_no_request() -> None:
    cluster = started_cluster()
    cluster.ports[3]._clock.stop_wall()
    for _ in range(100):
        cluster.world.run(70)
        assert abs(errors_ms(cluster)[2]) <= 500 and not cluster.nodes[3].ports.clock.is_in_doubt()
    assert (reporting_nodes(cluster), errors_ms(cluster)) == ([3], [0, 0, 0])


def test_a_node_catches_up_after_all_clocks_of_its_machine_have_stopped() -> None:
    cluster = started_cluster()
    cluster.ports[3].skew_ms, cluster.ports[3].frozen_ms = -1_200, 1_200
    cluster.world.run(4_000)
    assert errors_ms(cluster) == [0, 0, 0]


@pytest.mark.parametrize("away", [[1], [1, 2]])
def test_a_node_keeps_its_correction_while_its_peers_are_away(away: list[int]) -> None:
    cluster = started_cluster()
    restart(cluster, 3, HOUR_MS)
    cluster.world.run(300)
    for number in away:
        cluster.kill(number)
    cluster.world.run(5_000)
    assert errors_ms(cluster)[-1] == 0 and cluster.nodes[3].serves


@pytest.mark.parametrize("skew_ms", [40_000, -40_000, 3 * YEAR_MS, -3 * YEAR_MS])
def test_a_node_that_starts_with_a_wrong_clock_serves_nothing_by_it(skew_ms: int) -> None:
    cluster = started_cluster()
    assert all(take_locks(cluster, 1))
    cluster.holds = lambda sender, target, message: {sender, target} == {2, 3}
    restart(cluster, 3, skew_ms)
    cluster.world.run(700)
    node = cluster.nodes[3]
    assert errors_ms(cluster)[2] == 0 or (node.ports.clock.is_in_doubt() and not node.serves)
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(600)
    assert (serving_nodes(cluster), errors_ms(cluster)) == ([1, 2, 3], [0, 0, 0])
    assert not any(take_locks(cluster, 3))


@pytest.mark.parametrize("skew_ms", [HOUR_MS, -HOUR_MS])
def test_a_node_that_starts_beside_one_other_host_takes_its_confirmed_time(skew_ms: int) -> None:
    cluster = started_cluster()
    cluster.kill(1)
    restart(cluster, 3, skew_ms)
    cluster.world.run(2_000)
    assert errors_ms(cluster)[-2:] == [0, 0] and cluster.nodes[3].serves


def test_a_node_that_starts_alone_takes_writes_but_deletes_nothing_and_later_forgets_its_wrong_time() -> None:
    options = NodeOptions(clock_check_interval_ms=250, expired_kept_ms=100, expired_bytes_min=0)
    cluster = SmallCluster(defaults=BucketProperties(r=1, w=1), options=options)
    cluster.world.run(500)
    assert cluster.call(lambda reply: cluster.nodes[3].put(PutRequest(b"b", b"k", b"v", ttl_ms=20_000), reply)).done
    cluster.world.run(500)
    cluster.holds = lambda sender, target, message: 3 in (sender, target)
    restart(cluster, 3, YEAR_MS)
    cluster.world.run(5_000)
    node = cluster.nodes[3]
    assert not node.ports.clock.is_in_doubt() and cluster.put(3, b"other", b"v").done
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(5_000)
    assert errors_ms(cluster) == [0, 0, 0] and node.storage.hybrid_clock.ahead_ms(node.ports.clock.wall_ms()) == 0
    assert all(cluster.get(number, b"k").found for number in cluster.nodes)


def test_late_answers_do_not_move_the_time() -> None:
    cluster = started_cluster()
    cluster.holds = lambda sender, target, message: isinstance(message, ClockReading)
    cluster.ports[3].skew_ms = 500
    cluster.world.run(1_400)
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(10)
    assert errors_ms(cluster) == [0, 0, 0]


@pytest.mark.parametrize("skew_ms", [0, HOUR_MS])
def test_steady_clocks_cost_no_message(skew_ms: int) -> None:
    cluster = started_cluster()
    cluster.ports[3].skew_ms = skew_ms
    cluster.world.run(10_000)
    asks = []
    cluster.holds = lambda sender, target, message: isinstance(message, ClockAsk) and asks.append(message)
    cluster.world.run(10_000)
    assert asks == []


@pytest.mark.parametrize(
    ("skews_ms", "wanted_ms", "reporting"),
    [
        ([0, 0, 500], [0, 0, 0], []),
        ([HOUR_MS, HOUR_MS, HOUR_MS], [HOUR_MS] * 3, []),
        ([0, HOUR_MS], [0, 0], [1, 2]),
        ([0, HOUR_MS, 2 * HOUR_MS], [HOUR_MS] * 3, [1, 2, 3]),
        ([0, 0, HOUR_MS, HOUR_MS], [0] * 4, [1, 2, 3, 4]),
        ([0, 0, 0, HOUR_MS, HOUR_MS], [0] * 5, [4, 5]),
    ],
)
def test_all_nodes_keep_serving_by_one_time_whichever_clocks_jump(skews_ms, wanted_ms, reporting) -> None:
    cluster = started_cluster(len(skews_ms))
    for number, skew_ms in enumerate(skews_ms, start=1):
        cluster.ports[number].skew_ms = skew_ms
    cluster.world.run(15_000)
    assert (errors_ms(cluster), reporting_nodes(cluster)) == (wanted_ms, reporting)
    assert serving_nodes(cluster) == list(cluster.nodes)


def test_a_host_has_one_vote_however_many_workers_it_has() -> None:
    cluster = started_cluster(6, names=["a.1", "a.2", "a.3", "a.4", "b.1", "c.1"])
    for number in (1, 2, 3, 4):
        cluster.ports[number].skew_ms = HOUR_MS
    cluster.world.run(10_000)
    assert (errors_ms(cluster), reporting_nodes(cluster)) == ([0] * 6, [1, 2, 3, 4])


@pytest.mark.parametrize("wrong", [1, 2])
def test_the_clocks_of_hosts_with_equal_names_in_two_regions_count_separately(wrong):
    cluster = SmallCluster(4, regions=("eu", "us"), names=["a.1", "a.2", "b.1", "b.2"], options=OPTIONS)
    restart(cluster, wrong, HOUR_MS)
    cluster.world.run(5_000)
    assert (errors_ms(cluster), reporting_nodes(cluster)) == ([0] * 4, [wrong])


@pytest.mark.parametrize("hosts", [3, 4, 48])
@pytest.mark.parametrize("wrong_ms", [-YEAR_MS, 1_000, YEAR_MS])
def test_one_wrong_clock_leaves_the_median_among_the_right_ones(hosts: int, wrong_ms: int) -> None:
    right = [Reading(number - 1, number + 1) for number in range(hosts - 1)]
    median = median_of([Reading.exactly(wrong_ms), *right])
    assert -1 <= corrected_offset_ms(wrong_ms, wrong_ms, median) <= hosts
