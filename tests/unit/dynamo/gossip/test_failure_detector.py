"""The failure detector: timeouts raise suspicion, an answer clears it, and a node's own stall counts against no
peer."""

import itertools

from quorate.dynamo.gossip.failure_detector import (
    PROBE_INTERVAL_MAX_MS,
    PROBE_INTERVAL_MIN_MS,
    SLOW_ANSWER_MS,
    SUSPICION_TIMEOUTS_MIN,
    TICK_INTERVAL_MS,
    FailureDetector,
)
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.requests import RequestTable
from tests.support.clusters.small_cluster import Ports, SmallCluster, World


def detector_with_peers(*peers: int) -> FailureDetector:
    detector = FailureDetector()
    for peer in peers:
        detector.on_connected(peer, 0.0)
    return detector


def make_suspected(detector: FailureDetector, peer: int, now_ms: float = 1_000.0) -> None:
    for _ in range(int(SUSPICION_TIMEOUTS_MIN)):
        detector.on_timeout(peer, 100.0, now_ms)
    assert peer in detector.suspects


def test_the_failure_detector_suspects_a_peer_only_after_several_timeouts_and_gives_the_reason() -> None:
    detector = detector_with_peers(2)
    for _ in range(int(SUSPICION_TIMEOUTS_MIN) - 1):
        detector.on_timeout(2, 100.0, 1_000.0)
        assert detector.view(2, 1_000.0).state == "up"
    detector.on_timeout(2, 100.0, 1_000.0)
    view = detector.view(2, 1_000.0)
    assert (view.state, list(detector.suspects)) == ("suspected", [2])
    assert "3 recent requests were not answered, and 0 were" in view.reason


def test_a_busy_peer_that_fails_now_and_then_is_not_suspected() -> None:
    detector = detector_with_peers(2)
    for _ in range(100):
        detector.on_answer(2, 1.0)
        detector.on_timeout(2, 100.0, 1_000.0)
    assert not detector.suspects
    detector.on_timeout(2, 100.0, 1_000.0)
    assert detector.suspects, "more fail than succeed"


def test_one_timely_answer_clears_suspicion_and_a_slow_one_does_not() -> None:
    detector = detector_with_peers(2)
    detector.on_answer(2, 1.0)
    make_suspected(detector, 2)
    detector.on_answer(2, SLOW_ANSWER_MS)
    assert detector.suspects
    detector.on_answer(2, SLOW_ANSWER_MS - 1)
    assert not detector.suspects
    assert detector.view(2, 1_000.0).state == "up"
    detector.on_timeout(2, 100.0, 1_000.0)
    assert not detector.suspects, "what was before the proof does not count any more"


def test_a_peer_that_answers_everything_long_after_its_timeout_is_suspected() -> None:
    """A slow node does answer, but too late to be useful."""
    detector = detector_with_peers(2)
    for _ in range(1_000):
        detector.on_answer(2, 1.0)
    for now_ms in range(0, 20_000, 100):
        detector.on_answer(2, SLOW_ANSWER_MS + 50)
        detector.on_timeout(2, 100.0, now_ms)
        detector.tick(now_ms)
    assert 2 in detector.suspects


def test_old_timeouts_count_less_towards_suspecting_a_peer() -> None:
    detector = detector_with_peers(2)
    detector.tick(1_000.0)
    detector.on_timeout(2, 100.0, 1_000.0)
    detector.on_timeout(2, 100.0, 1_000.0)
    detector.tick(2_000.0)
    assert detector.view(2, 2_000.0).failures == 1.0
    detector.tick(20_000.0)
    detector.on_timeout(2, 100.0, 20_000.0)
    detector.on_timeout(2, 100.0, 20_000.0)
    assert not detector.suspects, "two failures long ago and two now are not three"


def test_a_stalled_node_does_not_blame_peers_for_requests_in_flight() -> None:
    detector = detector_with_peers(2)
    detector.on_own_stall(5_000.0)
    for _ in range(10):
        detector.on_timeout(2, 100.0, 5_099.0)
    assert detector.view(2, 5_099.0).failures == 0
    make_suspected(detector, 2, 5_100.0)


def test_probe_intervals_for_a_suspect_double_up_to_a_bound_and_reset_after_recovery() -> None:
    detector = detector_with_peers(2, 3)
    make_suspected(detector, 2, 1_000.0)
    probed = [now for now in range(0, 60_000, 50) if detector.due_probes(1_000.0 + now) == [2]]
    gaps = [after - before for before, after in itertools.pairwise(probed)]
    assert probed[0] == PROBE_INTERVAL_MIN_MS
    assert gaps[:4] == [200, 400, 800, 1600]
    assert max(gaps) == gaps[-1] == PROBE_INTERVAL_MAX_MS
    detector.on_answer(2, 1.0)
    assert detector.due_probes(100_000.0) == []
    make_suspected(detector, 2, 100_000.0)
    assert detector.due_probes(100_000.0 + PROBE_INTERVAL_MIN_MS) == [2]


def test_a_connection_opening_or_closing_clears_the_suspicion() -> None:
    detector = detector_with_peers(2)
    make_suspected(detector, 2)
    detector.on_disconnected(2, 1_000.0)
    assert not detector.suspects
    assert detector.view(2, 1_000.0).state == "down"
    detector.on_timeout(2, 100.0, 1_000.0)
    assert not detector.suspects, "who is down is not probed over a connection that is not there"
    detector.on_answer(2, 1.0)  # A late answer to an earlier request.
    detector.on_connected(2, 2_000.0)
    assert detector.view(2, 2_000.0).state == "up"
    assert detector.view(9, 0.0).state == "down", "of a peer that never was there nothing is known"


def test_a_peer_counts_as_slow_only_relative_to_the_other_peers() -> None:
    detector = detector_with_peers(2, 3, 4)
    detector.on_answer(4, 1.0)
    for _ in range(200):
        for peer, latency_ms in ((2, 1.0), (3, 2.0), (4, 100.0)):
            detector.on_answer(peer, latency_ms)
    detector.tick(100.0)
    assert list(detector.slow) == [4]
    assert "much more slowly" in detector.view(4, 100.0).reason
    assert detector.due_probes(100.0) == [4], "reads avoid it, so somebody has to ask how it is"
    for _ in range(200):
        for peer in (2, 3, 4):
            detector.on_answer(peer, 100.0)
    detector.tick(200.0)
    assert not detector.slow


def test_a_slow_peer_is_avoided_by_reads_and_used_again_when_it_recovers() -> None:
    """The test runs full nodes. A latency of 100 ms instead of 1 ms causes no timeout, but reads should avoid that
    peer."""
    cluster = SmallCluster()
    cluster.delay_ms = {3: 50}
    for index in range(20):
        assert isinstance(cluster.put(1, b"k%d" % index, b"v"), PutResult)
    cluster.world.run(200)
    cluster.sent.clear()
    for index in range(20):
        begin = cluster.world.now_ms
        assert isinstance(cluster.get(1, b"k%d" % index), GetResult)
        assert cluster.world.now_ms - begin < 10
    cluster.delay_ms = {}
    cluster.world.run(10_000)
    assert not cluster.nodes[1].peers.detector.slow, "probes noticed it without traffic"


def test_a_silent_peer_is_soon_suspected_and_avoided_and_is_used_again_when_it_answers() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    coordinator, victim = write_replicas[0], write_replicas[1]
    detector = cluster.nodes[coordinator].peers.detector
    cluster.muted = {victim}
    for _ in range(4):
        assert isinstance(cluster.put(coordinator, b"k", b"v"), PutResult)
    cluster.world.run(200)
    assert list(detector.suspects) == [victim]
    cluster.sent.clear()
    assert isinstance(cluster.put(coordinator, b"k", b"v2"), PutResult)
    assert {target for _, target, _ in cluster.sent} >= {write_replicas[2], fallbacks[0]}
    assert victim not in {target for _, target, _ in cluster.sent}
    cluster.muted = set()
    cluster.world.run(PROBE_INTERVAL_MAX_MS + 10 * TICK_INTERVAL_MS)
    assert not detector.suspects
    assert cluster.values(victim, b"k", r=1) == [b"v2"], "and what it missed came to it"


def test_one_unanswered_read_is_not_enough_to_suspect_a_peer() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(b"k")
    coordinator = write_replicas[0]
    cluster.muted = cluster.talking = set(write_replicas[1:])
    cluster.call(lambda reply: cluster.nodes[coordinator].get(_make_get_request(b"k"), reply))
    cluster.world.run(1_500)
    detector = cluster.nodes[coordinator].peers.detector
    now_ms = cluster.world.now_ms
    assert not detector.suspects
    assert all(detector.view(member, now_ms).failures <= 1.0 for member in write_replicas[1:])


def _make_get_request(key: bytes) -> object:
    from quorate.dynamo.requests import GetRequest

    return GetRequest(b"b", key)


def test_a_paused_node_blames_no_peer_when_it_resumes() -> None:
    cluster = SmallCluster()
    replies: list[object] = []
    from quorate.values.requests import PutRequest

    for index in range(10):
        cluster.nodes[1].put(PutRequest(b"b", b"k%d" % index, b"v", w=3), replies.append)
    world = cluster.world
    for ports in cluster.ports.values():
        ports.pause(until_us=world.loop.now_us + 30_000_000)
    world.run(30_300)
    detector = cluster.nodes[1].peers.detector
    assert cluster.counter("own_stalls") > 0
    assert not detector.suspects
    assert all(detector.view(member, world.now_ms).failures == 0 for member in (2, 3))


def test_the_timer_wheel_reports_a_stall_before_it_fires_its_timers() -> None:
    """The request timer fires long before the next tick of `Health`."""
    world = World()
    ports = Ports(world)
    happened: list[str] = []
    table = RequestTable(
        ports, ports, ports, lambda now_ms: happened.append(f"stall until {now_ms:.0f}"), lambda *_: None
    )

    class Reminded:
        def on_time(self) -> None:
            happened.append("reminded")

        def on_disconnected(self, member: int) -> None:
            raise AssertionError

    table.close(table.open(Reminded(), 50.0))
    table.open(Reminded(), 50.0)
    ports.pause(until_us=5_000_000)
    world.run(5_000)
    assert happened == ["stall until 5000", "reminded"]


def test_a_slow_peer_is_not_mistaken_for_a_distant_one_after_it_reconnects() -> None:
    detector = FailureDetector()
    for peer in (2, 3, 4):
        detector.on_connected(peer, 0.0)
        detector.on_answer(peer, 2.0)
    detector.on_connected(2, 100.0)
    for _ in range(50):
        detector.on_answer(2, 200.0)
    detector.tick(200.0)
    assert list(detector.slow) == [2] and not detector.distant
