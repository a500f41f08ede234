"""Members that are 1, 40 and 150 ms apart: a distant peer does not count as failing, and near replicas are asked
first."""

import random
from collections.abc import Mapping
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.base.failure import Failure
from quorate.dynamo.gossip.failure_detector import (
    DISTANCE_WINDOW_MS,
    DISTANT_PROBE_INTERVAL_MS,
    SLOW_ANSWER_MS,
    TICK_INTERVAL_MS,
    FailureDetector,
)
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.silence import SILENCE_MS_MIN
from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import Admin
from quorate.net.requests import TICK_MS
from quorate.replica.consensus.messages import Accept
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import examples
from tests.support.scenarios.element_changes import increment_through

REGION_BY_NODE = {1: "eu", 2: "eu", 3: "eu", 4: "us", 5: "us", 6: "ap", 7: "ap"}
LATENCY_MS_BY_PEER = {2: 0.3, 3: 0.5, 4: 80.0, 5: 81.0, 6: 82.0, 7: 300.0, 8: 301.0, 9: 302.0}
"""Maps each peer to its response time."""


def detector_with_latencies(latencies_ms: Mapping[int, float], answers: int = 100) -> FailureDetector:
    detector = FailureDetector()
    for peer in latencies_ms:
        detector.on_connected(peer, 0.0)
    record_answers(detector, latencies_ms, answers)
    detector.tick(0.0)
    return detector


def record_answers(detector: FailureDetector, latencies_ms: Mapping[int, float], answers: int = 1) -> None:
    for _ in range(answers):
        for peer, latency_ms in latencies_ms.items():
            detector.on_answer(peer, latency_ms)


# --- the distance ---


@pytest.mark.extended
@examples(30)
@given(st.lists(st.floats(0.1, 400.0), min_size=1, max_size=12), st.floats(1.0, 1.2), st.randoms())
@example([10.0, 1.0], 1.2, random.Random(1))
def test_no_peer_counts_as_unhealthy_for_being_distant(
    distances_ms: list[float], jitter: float, draws: random.Random
) -> None:
    latencies_ms = {2 + index: distance_ms for index, distance_ms in enumerate(distances_ms)}
    detector = detector_with_latencies(latencies_ms)
    for peer, distance_ms in latencies_ms.items():
        for _ in range(20):
            detector.on_answer(peer, distance_ms * draws.uniform(1.0, jitter))
    detector.tick(100.0)
    assert detector.slow == {}
    detector.update_silent_peers(latencies_ms, 100.0)
    assert detector.silent == {}


def test_only_clear_differences_in_distance_change_the_order_of_peers() -> None:
    assert detector_with_latencies({2: 0.1, 3: 0.5, 4: 2.0}).farther == {}, "a fraction of a millisecond, or one or two"
    assert detector_with_latencies({2: 40.0, 3: 79.0}).farther == {}, "less than twice as far"
    assert detector_with_latencies(LATENCY_MS_BY_PEER).farther == {4: 1, 5: 1, 6: 1, 7: 2, 8: 2, 9: 2}


def test_load_does_not_make_a_near_peer_seem_distant() -> None:
    """Under load no answer is immediate, and the fastest answers of each period differ by chance."""
    detector = detector_with_latencies({2: 0.5, 3: 0.5, 4: 0.5})
    for turn in range(1, 100):
        fastest_ms = {2: 1.0, 3: 9.0, 4: 21.0}
        record_answers(detector, fastest_ms)
        record_answers(detector, dict.fromkeys(fastest_ms, 50.0), 20)
        detector.tick(turn * DISTANCE_WINDOW_MS / 10)
        assert detector.farther == {}


def test_a_shorter_round_trip_is_noticed_immediately_and_a_longer_one_after_a_while() -> None:
    detector = detector_with_latencies({2: 0.5, 3: 0.5, 4: 0.5, 5: 80.0})
    longer = {2: 0.5, 3: 0.5, 4: SLOW_ANSWER_MS + 50, 5: 0.5}
    record_answers(detector, longer)
    detector.tick(TICK_INTERVAL_MS)
    assert detector.farther == {4: 1}
    assert detector.slow == {4: True}
    now_ms = TICK_INTERVAL_MS
    while now_ms < 2 * DISTANCE_WINDOW_MS + TICK_INTERVAL_MS:
        now_ms += TICK_INTERVAL_MS
        record_answers(detector, longer)
        if 4 not in detector.distant:
            detector.on_timeout(4, 100.0, now_ms)
            assert 4 in detector.suspects or now_ms < 10_000
        detector.tick(now_ms)
    assert list(detector.distant) == [4]
    record_answers(detector, longer)
    assert (detector.slow, detector.suspects, detector.farther) == ({}, {}, {4: 1})


def test_only_a_much_longer_route_raises_a_distance_and_a_fast_answer_lowers_it_again() -> None:
    detector = detector_with_latencies({2: 0.5, 3: 0.5, 4: 0.5})
    for peer, round_trip_ms in {2: 210.0, 3: 210.0, 4: 20.0}.items():
        detector.raise_distance(peer, round_trip_ms)
    assert list(detector.distant) == [2, 3]
    detector.on_answer(3, 0.5)
    detector.tick(TICK_INTERVAL_MS)
    assert list(detector.distant) == [2]


def test_an_idle_distant_peer_keeps_its_measured_distance_and_is_probed() -> None:
    detector = detector_with_latencies(LATENCY_MS_BY_PEER)
    probed = [detector.due_probes(now_ms) for now_ms in (DISTANT_PROBE_INTERVAL_MS - 1, DISTANT_PROBE_INTERVAL_MS)]
    assert probed == [[], [4, 5, 6, 7, 8, 9]], "reads avoid them"
    before = dict(detector.farther)
    for turn in range(5):
        detector.tick(turn * DISTANCE_WINDOW_MS)
    assert detector.farther == before


# --- unhealthy peers in a cluster whose members are mostly far away ---


@pytest.mark.parametrize("far", [{}, {4: 80.0, 5: 81.0, 6: 300.0, 7: 301.0}])
def test_a_near_peer_that_slows_to_100_ms_is_detected_as_quickly_as_usual(far: dict[int, float]) -> None:
    detector = detector_with_latencies({2: 1.0, 3: 1.0} | far)
    answers = 0
    while not detector.slow:
        answers += 1
        record_answers(detector, {2: 1.0, 3: 100.0} | far)
        detector.tick(TICK_INTERVAL_MS * answers)
    assert list(detector.slow) == [3]
    assert answers <= 3


def test_peers_are_ranked_by_latency_whether_they_are_slow_or_distant() -> None:
    detector = detector_with_latencies({2: 1.0, 3: 1.0, 4: 80.0, 5: 300.0})
    record_answers(detector, {2: 1.0, 3: 150.0}, 200)
    detector.tick(TICK_INTERVAL_MS)
    assert sorted(detector.farther, key=detector.farther.__getitem__) == [4, 3, 5]


@pytest.mark.parametrize(
    ("silent", "judged"),
    [
        ([2], [2]),
        ([2, 3], []),
        ([7], [7]),
        ([4, 5, 6, 7, 8, 9], [4, 5, 6, 7, 8, 9]),
        ([2, 4, 5, 6, 7, 8, 9], [2, 4, 5, 6, 7, 8, 9]),
    ],
)
def test_a_node_marks_no_peer_as_silent_if_all_its_near_peers_stop_responding(
    silent: list[int], judged: list[int]
) -> None:
    detector = detector_with_latencies(LATENCY_MS_BY_PEER)
    quiet_ms = {peer: 1.25 * LATENCY_MS_BY_PEER[peer] + SILENCE_MS_MIN for peer in silent}
    assert detector.update_silent_peers(quiet_ms, 1_000.0) == judged


def test_a_node_with_a_single_near_peer_marks_it_as_silent_when_it_stops_responding() -> None:
    detector = detector_with_latencies({2: 0.3, 3: 80.0, 4: 300.0})
    assert detector.update_silent_peers({2: 30.0}, 1_000.0) == [2]


# --- on whole nodes ---


def cluster_with_distant_nodes(places: dict[int, str] = REGION_BY_NODE) -> SmallCluster:
    return SmallCluster(len(places), places=places)


def nodes_sent_reads(cluster: SmallCluster, reader: int) -> list[int]:
    return [target for sender, target, message in cluster.sent if sender == reader and isinstance(message, Read)]


def unhealthy_peers(cluster: SmallCluster, number: int) -> dict[str, list[int]]:
    """Return the peers that the node considers unhealthy, by the kind of problem."""
    detector = cluster.nodes[number].peers.detector
    found = {"suspects": detector.suspects, "slow": detector.slow, "silent": detector.silent}
    return {name: list(peers) for name, peers in found.items() if peers}


@pytest.mark.slow
def test_distant_members_are_not_mistaken_for_failing_ones() -> None:
    cluster = cluster_with_distant_nodes()
    for round_ in range(40):
        for number in cluster.nodes:
            assert isinstance(cluster.put(number, b"k%d" % round_, b"v"), PutResult)
            assert isinstance(cluster.get(number, b"k%d" % round_), GetResult)
            for other in cluster.nodes:
                assert unhealthy_peers(cluster, other) == {}, f"of {other} in round {round_}"
    assert [cluster.counter(name) for name in ("reads_hedged", "reads_around_silence")] == [0, 0]


@pytest.mark.parametrize("places", [{1: "eu", 2: "eu", 3: "us"}, {1: "eu", 2: "us", 3: "ap"}])
def test_near_replicas_are_read_first(places: dict[int, str]) -> None:
    cluster = cluster_with_distant_nodes(places)
    cluster.put(1, b"k", b"v", w=3)
    cluster.world.run(1_000)
    cluster.sent.clear()
    for _ in range(20):
        assert isinstance(cluster.get(1, b"k"), GetResult)
    assert nodes_sent_reads(cluster, 1) == [2] * 20


def test_a_stopped_nearby_replica_is_detected_quickly_even_if_other_peers_are_distant() -> None:
    cluster = cluster_with_distant_nodes({1: "eu", 2: "eu", 3: "us", 4: "ap", 5: "ap"})
    key = next(
        key for key in [b"k%d" % index for index in range(99)] if {*cluster.preference_list(key)[0]} == {1, 2, 3}
    )
    cluster.put(1, key, b"v", w=3)
    cluster.world.run(1_000)
    cluster.muted = {2}
    begin_ms = cluster.world.now_ms
    assert isinstance(cluster.get(1, key), GetResult)
    assert cluster.world.now_ms - begin_ms < SILENCE_MS_MIN + 30 + 80
    assert unhealthy_peers(cluster, 1) == {"silent": [2]}


@pytest.mark.extended
def test_an_idle_node_still_probes_distant_peers() -> None:
    cluster = cluster_with_distant_nodes()
    cluster.world.run(10_000)  # Starting counts as work, after which a node measures its distance.
    cluster.sent.clear()
    cluster.world.run(10 * DISTANT_PROBE_INTERVAL_MS)
    probed = [target for sender, target, message in cluster.sent if sender == 1 and isinstance(message, Probe)]
    assert sorted(probed) == [4] * 10 + [5] * 10 + [6] * 10 + [7] * 10


@pytest.mark.extended
def test_a_bucket_can_be_changed_in_a_cluster_with_distant_members() -> None:
    cluster = cluster_with_distant_nodes()
    replies: list[Admin | Failure] = []
    cluster.nodes[6].admin.set_bucket(b"b", {"n": "3", "w": "3"}, replies.append)
    cluster.world.run(4_000)
    result = replies[0]
    assert isinstance(result, Admin), result
    assert result.document["w"] == 3, "it does not just say what the bucket becomes"


def test_status_includes_the_reports_of_distant_members() -> None:
    cluster = cluster_with_distant_nodes()
    for number in cluster.nodes:
        result = cluster.call(cluster.nodes[number].admin.inspection.status)
        assert isinstance(result, Admin)
        assert [member["report"]["state"] for member in result.document["members"]] == ["up"] * len(REGION_BY_NODE)


def test_all_nodes_forward_a_put_to_the_same_replica_wherever_they_are() -> None:
    """Otherwise two nodes would propose writes of one `conflicts=none` key, and keep outbidding each other."""
    together = BucketProperties(conflicts="none", strict=True, regions="eu,us")
    cluster = SmallCluster(6, defaults=together, regions=("eu", "us"))
    cluster.delay_ms = {2: 100, 4: 100, 6: 100}
    for number in (1, 2, 3, 4, 5, 6) * 3:
        assert isinstance(cluster.put(number, b"key", b"from %d" % number), PutResult)
    proposers = {sender for sender, _, message in cluster.sent if isinstance(message, Accept)}
    assert len(proposers) == 1


def test_increments_of_a_key_all_go_through_its_first_replica_even_if_it_is_distant() -> None:
    """Otherwise two clients could get the same result from an increment."""
    first = SmallCluster().preference_list(b"k")[0][0]
    cluster = cluster_with_distant_nodes({1: "eu", 2: "eu", 3: "eu"} | {first: "us"})
    cluster.world.run(1_000)
    assert sorted(increment_through(cluster, *[1, 2, 3] * 5)) == list(range(1, 16))
    assert cluster.counter("cell_writes_in_two_rounds") == 0


@pytest.mark.slow
def test_a_near_peer_that_waits_for_other_regions_is_not_mistaken_for_slow() -> None:
    """With `w=each`, a nearby replica answers a forwarded put only once the farthest region has stored it."""
    places = {number: "ap" if number % 2 else "eu" for number in range(1, 11)}
    cluster = SmallCluster(10, defaults=BucketProperties(every_region=True), regions=("ap", "eu"), places=places)
    for index in range(100):
        for number in (1, 2):
            assert isinstance(cluster.put(number, b"k%d" % index, b"v"), PutResult)
            assert unhealthy_peers(cluster, number) == {}, f"after {index} puts"
    assert cluster.counter("forwards") > 20


@pytest.mark.slow
@pytest.mark.parametrize("bucket", [{"every_region": True}, {"conflicts": "none", "strict": True, "regions": "ap,eu"}])
def test_a_node_whose_requests_wait_for_other_regions_is_not_mistaken_for_overloaded(bucket: dict[str, Any]) -> None:
    places = {number: "ap" if number % 2 else "eu" for number in range(1, 7)}
    cluster = SmallCluster(6, defaults=BucketProperties(**bucket), regions=("ap", "eu"), places=places)
    replies: list[PutResult | Failure] = []
    for index in range(1_000):
        cluster.nodes[1].put(PutRequest(b"b", b"k%d" % index, b"v"), replies.append)
        cluster.world.run(1)
    cluster.world.run(1_000)
    assert {type(reply) for reply in replies} == {PutResult}
    assert not cluster.counter("requests_shed")


def test_the_first_write_of_a_replica_group_with_distant_members_meets_its_time_limit() -> None:
    """The write is forwarded to a voter that must become the leader, load the key and replicate. Each round trip takes
    300 ms."""
    places = {number: "ap" if number % 2 else "eu" for number in range(1, 7)}
    together = BucketProperties(conflicts="none", strict=True, regions="ap,eu")
    cluster = SmallCluster(6, defaults=together, regions=("ap", "eu"), places=places)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    assert [cluster.counter(name) for name in ("forwards", "group_takeovers", "group_loads")] == [1, 1, 1]


@pytest.mark.slow
def test_conflicts_none_writes_across_regions_make_no_peer_look_slow() -> None:
    places = {number: "ap" if number % 2 else "eu" for number in range(1, 7)}
    together = BucketProperties(conflicts="none", strict=True, regions="ap,eu")
    cluster = SmallCluster(6, defaults=together, regions=("ap", "eu"), places=places)
    for index in range(60):
        assert isinstance(cluster.put(1, b"k%d" % index, b"v"), PutResult)
        assert [unhealthy_peers(cluster, number) for number in cluster.nodes] == [{}] * 6, f"after {index} puts"


@pytest.mark.slow
def test_two_distant_writers_of_one_conflicts_none_key_let_each_other_finish() -> None:
    """Each node proposes its own write, as it does when the two cannot reach each other for a while."""
    places = {number: "ap" if number % 2 else "eu" for number in range(1, 7)}
    together = BucketProperties(conflicts="none", strict=True, regions="ap,eu")
    cluster = SmallCluster(6, defaults=together, regions=("ap", "eu"), places=places)
    draw = random.Random(26).randrange
    results: list[PutResult | Failure] = []
    for ports in cluster.ports.values():
        ports.below = draw  # type: ignore[method-assign]
    for _ in range(10):
        for number in (1, 2):
            cluster.coordinate(number, PutRequest(b"b", b"k", b"v"), results.append, remaining_ms=4_000)
        cluster.world.run(4_100)
    assert [result for result in results if isinstance(result, Failure)] == []


def late_read(places: dict[int, str], late: int) -> tuple[SmallCluster, float]:
    """Start a get at node 1 while one replica is late but not silent. Returns the cluster and the get's start time."""
    cluster = cluster_with_distant_nodes(places)
    cluster.put(1, b"k", b"v", w=3)
    cluster.world.run(3_000)
    cluster.muted, cluster.talking = {late}, set(cluster.nodes)
    cluster.nodes[1].load.read_latency.estimate_ms = 1.0
    cluster.sent.clear()
    cluster.nodes[1].get(GetRequest(b"b", b"k", 2), lambda result: None)
    return cluster, cluster.world.now_ms


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("places", "after_ms"),
    [
        ({1: "eu", 2: "eu", 3: "eu"}, 1),
        ({1: "eu", 2: "eu", 3: "us"}, 1.25 * 80),
        ({1: "eu", 2: "eu", 3: "ap"}, 100),
        ({1: "eu", 2: "us", 3: "us"}, 1.25 * 80),
        ({1: "us", 2: "eu", 3: "ap"}, 1.25 * 150),
    ],
)
def test_a_read_asks_another_replica_once_the_first_is_overdue(places: dict[int, str], after_ms: float) -> None:
    """The delay before the extra read depends on the round-trip times of both replicas."""
    cluster, began_ms = late_read(places, late=2)
    first = nodes_sent_reads(cluster, 1)
    if first != [2]:  # The read went to the other replica, which is equally near.
        cluster, began_ms = late_read(places, late=first[0])
    while len(nodes_sent_reads(cluster, 1)) < 2:
        cluster.world.run(1)
    assert after_ms <= cluster.world.now_ms - began_ms <= after_ms + 2 * TICK_MS + 2
