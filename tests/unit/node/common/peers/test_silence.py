"""Reads avoid a peer that has stopped responding within tens of milliseconds, and nothing else changes for that
peer."""

import pytest

from quorate.dynamo.gossip.failure_detector import FailureDetector
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import TIMER_LATE_MS
from quorate.dynamo.gossip.silence import AVOIDED_MS_MAX, SILENCE_LATENCY_FACTOR, SILENCE_MS_MIN, SilenceDetector
from quorate.dynamo.quorum.messages import HintedRead, HintedWrite, Read, Write
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.net.requests import AGED_TICKS, TICK_MS, RequestTable
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import Ports, SmallCluster, World

SILENCE_DETECTED_MS = SILENCE_MS_MIN + (AGED_TICKS + 1) * TICK_MS
"""The longest time until a stopped peer under load is known to be silent."""


# --- detecting silence ---


def test_a_peer_counts_as_silent_only_after_a_gap_well_above_its_usual_latency() -> None:
    silence = SilenceDetector()
    assert silence.update({2: SILENCE_MS_MIN - 1}, {}, 4, 1_000.0) == []
    assert silence.update({2: SILENCE_MS_MIN}, {2: SILENCE_MS_MIN / SILENCE_LATENCY_FACTOR + 1}, 4, 1_000.0) == []
    assert silence.peers == {}
    assert silence.update({2: SILENCE_MS_MIN}, {2: 1.0}, 4, 1_000.0) == [2]
    assert silence.update({2: SILENCE_MS_MIN + 10}, {2: 1.0}, 4, 1_010.0) == [], "it is told once"
    assert silence.peers == {2: True}


@pytest.mark.parametrize(("others", "silent", "judged"), [(2, 1, 1), (2, 2, 0), (3, 2, 0), (4, 2, 2), (4, 3, 0)])
def test_no_peer_counts_as_silent_if_more_than_half_of_them_stop_responding(
    others: int, silent: int, judged: int
) -> None:
    silence = SilenceDetector()
    quiet_ms = dict.fromkeys(range(2, 2 + silent), 50.0)
    assert len(silence.update(quiet_ms, {}, others, 1_000.0)) == judged
    assert len(silence.peers) == judged


def test_no_peer_counts_as_silent_once_all_peers_fall_silent() -> None:
    silence = SilenceDetector()
    assert silence.update({2: 30.0}, {}, 2, 1_000.0) == [2]
    silence.update({2: 40.0, 3: 30.0}, {}, 2, 1_010.0)
    assert silence.peers == {}


def test_a_recovered_peer_is_avoided_for_as_long_as_it_was_silent() -> None:
    silence = SilenceDetector()
    silence.update({2: 60.0}, {}, 4, 1_000.0)
    silence.update({}, {}, 4, 1_059.0)
    assert silence.peers == {2: True}
    silence.update({}, {}, 4, 1_060.0)
    assert silence.peers == {}
    silence.update({2: 30_000.0}, {}, 4, 50_000.0)
    silence.update({}, {}, 4, 50_000.0 + AVOIDED_MS_MAX)
    assert silence.peers == {}


def test_a_peer_that_responds_only_briefly_every_100_ms_stays_avoided() -> None:
    silence = SilenceDetector()
    trusted = 0
    for now_ms in range(1_000, 3_000, 10):
        quiet_ms = float(now_ms % 100)  # The peer responds once every 100 ms, and always has a request pending.
        silence.update({2: quiet_ms} if quiet_ms else {}, {}, 4, float(now_ms))
        trusted += 2 not in silence.peers
    assert trusted == 2, "until it is known for the first time"


def test_a_lost_connection_clears_a_peers_silent_state() -> None:
    detector = FailureDetector()
    for peer in (2, 3):
        detector.on_connected(peer, 0.0)
    assert detector.update_silent_peers({2: 30.0}, 1_000.0) == [2]
    for change in (detector.on_disconnected, detector.on_connected):
        change(2, 1_001.0)
        assert detector.silent == {}
        assert detector.update_silent_peers({}, 1_002.0) == []


def test_a_silent_peer_is_probed_and_its_status_says_that_it_has_stopped_responding() -> None:
    detector = FailureDetector()
    for peer in (2, 3):
        detector.on_connected(peer, 0.0)
    detector.update_silent_peers({2: 30.0}, 1_000.0)
    view = detector.view(2, 1_000.0)
    assert view.state == "up"
    assert "has stopped responding" in view.reason
    assert detector.due_probes(1_000.0) == [2]


# --- on whole nodes ---


def silent_peers_of(cluster: SmallCluster, number: int) -> list[int]:
    return list(cluster.nodes[number].peers.detector.silent)


def nodes_sent_reads(cluster: SmallCluster) -> list[int]:
    return [target for _, target, message in cluster.sent if isinstance(message, Read)]


def without_hedges(cluster: SmallCluster) -> None:
    """Turn off hedging of late reads, so that only silence detection causes extra reads."""
    for node in cluster.nodes.values():
        node.load.read_latency.estimate_ms = 1e9
        node.load.hedges.tokens = 0.0


def start_reads(cluster: SmallCluster, count: int, every_ms: float = 1.0) -> list[float]:
    """Start `count` reads at node 1, and return the list that will receive their latencies."""
    latencies: list[float] = []
    for _ in range(count):
        begin_ms = cluster.world.now_ms

        def replied(result: object, begin_ms: float = begin_ms) -> None:
            assert isinstance(result, GetResult)
            latencies.append(cluster.world.now_ms - begin_ms)

        cluster.nodes[1].get(GetRequest(b"b", b"k"), replied)
        cluster.world.run(every_ms)
    return latencies


def test_reads_avoid_a_peer_that_fell_silent_and_those_in_flight_ask_another() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(1_000)
    without_hedges(cluster)
    cluster.muted = {2}
    cluster.sent.clear()
    latencies = start_reads(cluster, 200)
    cluster.world.run(SILENCE_DETECTED_MS)
    assert len(latencies) == 200
    assert max(latencies) <= SILENCE_DETECTED_MS + 2
    assert silent_peers_of(cluster, 1) == [2]
    asked_of_2 = nodes_sent_reads(cluster).count(2)
    assert 0 < asked_of_2 <= SILENCE_DETECTED_MS / 2, "every second one, until it was noticed"
    assert cluster.counter("reads_around_silence") == asked_of_2
    assert cluster.counter("reads_retried") == 0


def test_reads_in_flight_to_a_silent_peer_wait_if_the_retry_budget_is_empty() -> None:
    """Extra reads count against the retry budget, even when silence causes them."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(1_000)
    without_hedges(cluster)
    cluster.nodes[1].load.retries.tokens = 0.0
    cluster.muted = {2}
    latencies = start_reads(cluster, 10)
    cluster.world.run(2 * SILENCE_DETECTED_MS)
    assert silent_peers_of(cluster, 1) == [2]
    assert len(latencies) == 5
    assert cluster.counter("reads_around_silence") == 0


def test_a_read_that_has_already_sent_a_hedged_request_asks_no_further_replica() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    node = cluster.nodes[write_replicas[0]]
    cluster.put(write_replicas[0], b"k", b"v")
    cluster.world.run(1_000)
    node.load.read_latency.estimate_ms = 1.0
    cluster.kill(write_replicas[1])  # With a replica down, reads may use fallbacks.
    cluster.delay_ms = {write_replicas[2]: 45, fallbacks[0]: 40}
    cluster.talking = {fallbacks[0]}
    cluster.sent.clear()
    assert isinstance(cluster.get(write_replicas[0], b"k"), GetResult)
    asked = [target for _, target, message in cluster.sent if isinstance(message, Read | HintedRead)]
    assert asked == [write_replicas[2], fallbacks[0]]
    assert cluster.counter("peers_silent") == 1
    assert (cluster.counter("reads_hedged"), cluster.counter("reads_around_silence")) == (1, 0)


def test_writes_still_go_to_a_silent_replica_and_leave_no_hint() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(b"k")
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v"), PutResult)
    cluster.world.run(1_000)
    cluster.delay_ms = {write_replicas[1]: 40}
    for _ in range(20):
        assert isinstance(cluster.put(write_replicas[0], b"k", b"w"), PutResult)
    cluster.world.run(SILENCE_DETECTED_MS / 2)
    assert silent_peers_of(cluster, write_replicas[0]) == [write_replicas[1]]
    cluster.sent.clear()
    assert isinstance(cluster.put(write_replicas[0], b"k", b"x"), PutResult)
    assert write_replicas[1] in [target for _, target, message in cluster.sent if isinstance(message, Write)]
    cluster.world.run(2_000)
    assert not any(isinstance(message, HintedWrite) for _, _, message in cluster.sent)
    assert cluster.hints() == {}
    assert cluster.counter("writes_to_fallbacks") == 0


def test_a_30_ms_pause_reroutes_a_few_reads_and_is_soon_forgotten() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(1_000)
    start_reads(cluster, 50)
    cluster.delay_ms = {2: 30}
    start_reads(cluster, 30)
    cluster.delay_ms = {}
    start_reads(cluster, 200)
    detector = cluster.nodes[1].peers.detector
    assert (detector.silent, detector.suspects) == ({}, {})
    assert cluster.counter("peers_silent") == 1
    assert cluster.hints() == {}
    cluster.sent.clear()
    start_reads(cluster, 10)
    assert sorted(nodes_sent_reads(cluster)) == [2] * 5 + [3] * 5


def test_no_peer_counts_as_silent_in_an_idle_or_uniformly_slow_cluster() -> None:
    cluster = SmallCluster(size=5)
    cluster.world.run(10_000)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    cluster.delay_ms = dict.fromkeys((2, 3, 4, 5), 60)
    start_reads(cluster, 100)
    cluster.world.run(2_000)
    assert cluster.counter("peers_silent") <= 2, "two of four may be late before the third is"
    assert all(not node.peers.detector.silent for node in cluster.nodes.values())


def test_a_peer_that_sends_anything_is_not_silent_however_late_its_answers_are() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(1_000)
    cluster.muted = {2}
    cluster.talking = {2}
    start_reads(cluster, 60)
    assert silent_peers_of(cluster, 1) == []
    cluster.talking = set()
    start_reads(cluster, 60)
    assert silent_peers_of(cluster, 1) == [2]


def test_a_forwarded_get_moves_away_from_a_silent_replica_but_a_put_waits() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    outsider = fallbacks[0]
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v"), PutResult)
    cluster.world.run(1_000)
    node = cluster.nodes[outsider]
    first = node.peers.nearest_first(tuple(write_replicas), node.peers.requests.next_rotation() + 1)[0]
    cluster.muted = {first}
    begin_ms = cluster.world.now_ms
    assert isinstance(cluster.get(outsider, b"k"), GetResult)
    assert cluster.world.now_ms - begin_ms <= SILENCE_DETECTED_MS + 4
    assert silent_peers_of(cluster, outsider) == [first]
    assert cluster.counter("forwards") == 2
    cluster.world.run(1_000)
    first = node.peers.nearest_first(tuple(write_replicas), 0)[0]  # Puts go to the same replica as long as they can.
    cluster.muted = {first}
    replies: list[object] = []
    cluster.nodes[outsider].put(PutRequest(b"b", b"k", b"w", operation=7), replies.append)
    cluster.world.run(2 * SILENCE_DETECTED_MS)
    assert silent_peers_of(cluster, outsider) == [first]
    assert (cluster.counter("forwards"), replies) == (3, []), "it may be under way at the silent one"


def test_probes_make_a_silent_peer_suspected_even_if_the_only_traffic_is_reads() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(2_000)
    cluster.muted = {2}
    cluster.sent.clear()
    start_reads(cluster, 2)
    cluster.world.run(1_000)
    assert nodes_sent_reads(cluster).count(2) == 1
    assert 2 in cluster.nodes[1].peers.detector.suspects
    assert any(isinstance(message, Probe) for _, _, message in cluster.sent)
    cluster.muted = set()
    cluster.world.run(10_000)
    detector = cluster.nodes[1].peers.detector
    assert (detector.silent, detector.suspects) == ({}, {})


def test_a_stall_of_the_local_event_loop_marks_no_peer_as_silent() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v")
    cluster.world.run(1_000)
    node = cluster.nodes[1]
    node.peers.requests._on_tick = lambda now_ms, late_ms: None
    cluster.muted = {2}
    start_reads(cluster, 50)
    now_ms = cluster.world.now_ms
    node.peers._check_silence(now_ms, TIMER_LATE_MS + 1)
    assert not node.peers.detector.silent
    node.peers._check_silence(now_ms, 0.0)
    assert node.peers.detector.silent == {2: True}


def test_the_timer_wheel_reports_how_late_a_turn_was_and_which_requests_are_old() -> None:
    world = World()
    ports = Ports(world)
    turns: list[tuple[float, float, int]] = []
    table = RequestTable(
        ports,
        ports,
        ports,
        lambda now_ms: None,
        lambda now_ms, late_ms: turns.append((now_ms, late_ms, len(list(table.aged_operations())))),
    )

    class Open:
        def on_time(self) -> None:
            pass

    table.open(Open(), 1_000.0)  # type: ignore[arg-type]
    world.run(25)
    ports.pause(until_us=37_000)
    table.open(Open(), 1_000.0)  # type: ignore[arg-type]
    world.run(35)
    assert turns == [(10.0, 0.0, 0), (20.0, 0.0, 0), (37.0, 7.0, 1), (47.0, 0.0, 1), (57.0, 0.0, 2)]
