"""Requests succeed while a node is slow, overloaded, joining or dead."""

from typing import Any

import msgspec
import pytest

from quorate.base.failure import Failure
from quorate.base.keyspace import canonical_name, slot_of_name, storage_key
from quorate.base.options import NodeOptions
from quorate.dynamo.gossip.silence import SILENCE_MS_MIN
from quorate.dynamo.quorum.messages import HintedWrite, Write, WriteReply
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import default_properties
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join
from quorate.interface.store import Admin
from quorate.metadata.messages import Candidacy, StandingAsk, StandingReply
from quorate.net.messages import PeerMessage, Status
from quorate.net.requests import AGED_TICKS, TICK_MS
from quorate.values.requests import PutRequest
from tests.support.clusters.membership_cluster import KEYS, MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.scenarios.links import RING_MESSAGE_TYPES

# --- One of five nodes is a hundred times slower. Time is virtual, so the percentiles are exact. Compare scylladb#5715,
# #7342, PR8783.


LOADED_KEYS = [b"k%d" % index for index in range(50)]


def percentile(latencies: list[float], share: float) -> float:
    return sorted(latencies)[int(len(latencies) * share)]


def run_load(
    cluster: SmallCluster, coordinators: list[int], rounds: int, replicas_only: bool = False
) -> tuple[list[float], int]:
    """Send a get or put each millisecond, rotating over keys and coordinators. Returns the latencies and the
    failures."""
    latencies: list[float] = []
    failures = 0

    def replied(begin_ms: float, result: object) -> None:
        nonlocal failures
        latencies.append(cluster.world.now_ms - begin_ms)
        failures += isinstance(result, Failure)

    for index in range(rounds):
        key, begin_ms = LOADED_KEYS[index % len(LOADED_KEYS)], cluster.world.now_ms
        choice = [c for c in coordinators if not replicas_only or c in cluster.preference_list(key)[0]]
        node = cluster.nodes[choice[index % len(choice)]]
        if index // 2 % 2:
            node.get(GetRequest(b"b", key), lambda result, begin_ms=begin_ms: replied(begin_ms, result))
        else:
            request = PutRequest(b"b", key, b"v")
            node.put(request, lambda result, begin_ms=begin_ms: replied(begin_ms, result))
        cluster.world.run(1)
    cluster.world.run(2_000)
    assert len(latencies) == rounds
    return latencies, failures


@pytest.mark.slow
@pytest.mark.parametrize("delay_ms", [100, 400])
def test_p99_stays_within_three_times_normal_with_one_slow_node(delay_ms: int) -> None:
    cluster = SmallCluster(size=5)
    slow, *others = 5, 1, 2, 3, 4
    healthy, _ = run_load(cluster, others, 2_000)
    cluster.delay_ms = {slow: delay_ms}
    run_load(cluster, others, 1_000)  # Run until the other nodes have detected the slow one.
    latencies, failures = run_load(cluster, others, 4_000)
    assert percentile(latencies, 0.99) <= 3 * percentile(healthy, 0.99)
    assert failures <= 0.001 * len(latencies)
    for number in others:
        node = cluster.nodes[number]
        counters = node.ports.counters
        extra = [
            counters.get(name, 0)
            for name in ("reads_hedged", "reads_around_silence", "reads_retried", "writes_to_fallbacks")
        ]
        assert sum(extra) <= 150 + 0.1 * 7_000 / len(others), "the first burst, and a tenth"
        assert not counters.get("requests_shed"), "they are not overloaded themselves"
        detector = node.peers.detector  # A node that was always slow to answer is classified as distant.
        assert slow in {*detector.suspects, *detector.slow, *detector.farther}


@pytest.mark.slow
def test_no_request_waits_long_for_a_stopped_node_even_in_the_first_second() -> None:
    cluster = SmallCluster(size=5)
    stopped, *others = 5, 1, 2, 3, 4
    run_load(cluster, others, 2_000)
    cluster.muted = {stopped}
    latencies, failures = run_load(cluster, others, 1_000, replicas_only=True)
    assert failures == 0
    assert max(latencies) <= SILENCE_MS_MIN + (AGED_TICKS + 2) * TICK_MS, (
        "four times less than until a request is retried"
    )
    assert percentile(latencies, 0.97) <= 3


@pytest.mark.slow
def test_a_slow_node_that_recovers_is_used_again_and_catches_up() -> None:
    cluster = SmallCluster(size=5)
    cluster.delay_ms = {5: 400}
    run_load(cluster, [1, 2, 3, 4], 2_000)
    cluster.delay_ms = {}
    cluster.world.run(20_000)
    for number in (1, 2, 3, 4):
        detector = cluster.nodes[number].peers.detector
        assert 5 not in detector.suspects
        assert 5 not in detector.slow
    assert cluster.hints() == {}
    for key in LOADED_KEYS:
        write_replicas, _ = cluster.preference_list(key)
        bodies = cluster.bodies(key)
        assert len({bodies[home - 1] for home in write_replicas}) == 1, "all replicas are identical (C)"
    assert isinstance(cluster.get(5, LOADED_KEYS[0]), GetResult)
    assert isinstance(cluster.put(5, LOADED_KEYS[0], b"w"), PutResult)


@pytest.mark.every_case
@pytest.mark.parametrize("busy", [1, 2])
@pytest.mark.parametrize("name", [b"a", b"b", b"c", b"d"])
def test_two_replicas_answer_a_read_of_a_busy_conflicts_none_key_while_the_third_is_paused(
    name: bytes, busy: int
) -> None:
    cluster = TransactionCluster()
    cluster.client(1).call("SET", b"b:" + name, "value")
    cluster.world.run(50)
    node = cluster.nodes[busy]
    key = storage_key(node.router.place(node.view.bucket(b"b"), b"b", name)[0], b"b", name)
    node.storage.consensus_records.syncing[key] = 1
    cluster.delay_ms[3] = 60_000
    assert cluster.client(1).call("GET", b"b:" + name) == b"value"


# --- Retries add at most a tenth to the messages, and a node above its limit sheds load immediately. Compare
# scylladb#8863, #4191.


PUTS = 1_000


def send_many_puts(cluster: SmallCluster, coordinator: int, per_ms: int = 1) -> list[object]:
    replies: list[object] = []
    for index in range(PUTS):
        cluster.nodes[coordinator].put(PutRequest(b"b", b"k", b"%d" % index), replies.append)
        if index % per_ms == 0:
            cluster.world.run(1)
    cluster.world.run(3_000)
    assert len(replies) == PUTS, "each request is answered once"
    return replies


def messages_sent(cluster: SmallCluster, coordinator: int) -> int:
    return sum(
        isinstance(message, Write | HintedWrite) and sender == coordinator and message.id > 0
        for sender, _, message in cluster.sent
    )


@pytest.mark.slow
def test_retries_to_slow_or_overloaded_replicas_add_at_most_10_percent_more_messages() -> None:
    for shedding in (False, True):
        cluster = SmallCluster(size=5)
        write_replicas, _ = cluster.preference_list(b"k")
        node = cluster.nodes[write_replicas[0]]
        node.load.retries.tokens = 1.0
        if shedding:
            _report_writes_as_overloaded(cluster)
        else:
            cluster.delay_ms = {write_replicas[1]: 60, write_replicas[2]: 60}
        send_many_puts(cluster, write_replicas[0])
        assert node.ports.counters.get("writes_to_fallbacks", 0) <= 0.05 * PUTS + 1
        assert messages_sent(cluster, write_replicas[0]) <= 1.1 * 2 * PUTS + 2
        assert node.load.in_flight == node.load.in_flight_bytes == 0


def _report_writes_as_overloaded(cluster: SmallCluster) -> None:
    transmit = cluster.transmit

    def shed(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, WriteReply):
            message = WriteReply(message.id, Status.OVERLOADED)
        transmit(sender, target, message)

    cluster.transmit = shed


@pytest.mark.extended
def test_a_forwarding_node_does_not_try_every_replica_when_all_are_overloaded() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for home in write_replicas:
        cluster.nodes[home].load.in_flight_bytes = 1 << 40
    node = cluster.nodes[fallbacks[0]]
    node.load.retries.tokens = 1.0
    replies = send_many_puts(cluster, fallbacks[0])
    assert all(isinstance(reply, Failure) and reply.kind == "overloaded" for reply in replies)
    assert all(isinstance(reply, Failure) and reply.retry_after_ms > 0 for reply in replies)
    assert node.ports.counters["forwards"] <= 1.1 * PUTS
    assert node.load.in_flight == 0


@pytest.mark.slow
def test_full_hint_stores_cause_no_storm_of_put_retries() -> None:
    cluster = SmallCluster(size=5, options=NodeOptions(hints_bytes_max=10))
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for number in (write_replicas[1], write_replicas[2]):
        cluster.kill(number)
    node = cluster.nodes[write_replicas[0]]
    node.load.retries.tokens = 1.0
    cluster.sent.clear()
    replies = send_many_puts(cluster, write_replicas[0])
    assert all(isinstance(reply, Failure) and reply.kind == "unknown" for reply in replies)
    hinted = sum(isinstance(message, HintedWrite) for _, _, message in cluster.sent)
    assert hinted <= 1.1 * 2 * PUTS, "one for each home, and hardly any second tries"
    assert cluster.counter("hints_lost") > 0, "what could be kept nowhere is counted"
    assert node.load.in_flight == node.load.in_flight_bytes == 0
    assert fallbacks


@pytest.mark.extended
def test_an_overloaded_node_refuses_excess_requests_immediately_and_recovers_afterwards() -> None:
    cluster = SmallCluster(options=NodeOptions(in_flight_requests_max=64))
    cluster.delay_ms = {2: 40, 3: 40}
    begin_ms = cluster.world.now_ms
    replies = send_many_puts(cluster, 1, per_ms=10)
    shed = [reply for reply in replies if isinstance(reply, Failure)]
    served = [reply for reply in replies if isinstance(reply, PutResult)]
    assert len(shed) + len(served) == PUTS
    assert shed
    assert served
    assert all(reply.kind == "overloaded" and reply.retry_after_ms > 0 for reply in shed)
    assert cluster.world.now_ms - begin_ms < 5_000
    cluster.delay_ms = {}
    assert all(isinstance(reply, PutResult) for reply in send_many_puts(cluster, 1))


# --- A joining node does not reduce the number of failures that the cluster tolerates. Compare scylladb#4488.


STAGES = [Stage.READ_OLD, Stage.READ_NEW]
SIZE, NEWCOMER = 5, 6


def key_of_each_partition(cluster: MembershipCluster) -> list[bytes]:
    found: dict[int, bytes] = {}
    index = 0
    while len(found) < cluster.ring.partitions:
        key = b"p%d" % index
        found.setdefault(cluster.ring.partition_of_slot(slot_of_name(canonical_name(b"b", key))), key)
        index += 1
    return [found[partition] for partition in sorted(found)]


def run_join_until(stage: Stage, strict: bool = False) -> tuple[MembershipCluster, list[bytes]]:
    """Run a join up to `stage`. Each partition has one key with a value."""
    defaults = msgspec.structs.replace(default_properties(SIZE), strict=strict)
    cluster = MembershipCluster(SIZE, defaults=defaults)
    keys = key_of_each_partition(cluster)
    for key in keys:
        assert isinstance(cluster.put(1, key, b"old", w=3), PutResult)
    cluster.wait_to_join(NEWCOMER)
    cluster.begin(1, Join(f"n{NEWCOMER}"))
    cluster.until_stage(stage)
    cluster.run_until(
        lambda: len(cluster.running()) == SIZE + 1 and all(cluster.stage(number) == stage for number in cluster.nodes),
        "all go by the stage, the newcomer as well",
        step_ms=1,
    )
    assert any(placement.sides for placement in cluster.nodes[1].view.placements_of(3))
    return cluster, keys


def check_all_available(cluster: MembershipCluster, keys: list[bytes]) -> None:
    """Read and write every partition through every running node."""
    for number in cluster.running():
        for key in keys:
            read = cluster.get(number, key, 2)
            assert isinstance(read, GetResult), (number, key, read)
            assert len(read.siblings) == 1, (number, key, read)
            put = cluster.put(number, key, b"by n%d" % number, read.context, w=2)
            assert isinstance(put, PutResult), (number, key, put)
            assert cluster.read(number, key) == [b"by n%d" % number], (number, key)


@pytest.mark.extended
@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("stage", STAGES)
def test_all_keys_stay_available_if_a_joining_node_dies(stage: Stage, strict: bool) -> None:
    cluster, keys = run_join_until(stage, strict)
    cluster.kill(NEWCOMER)
    check_all_available(cluster, keys)
    assert cluster.stage(1) == stage or stage == Stage.READ_NEW, "the plan waits for it, the clients do not"
    cluster.join(NEWCOMER)
    cluster.until_steady()
    check_all_available(cluster, keys)


@pytest.mark.extended
@pytest.mark.parametrize("other", range(1, SIZE + 1))
@pytest.mark.parametrize("stage", STAGES)
def test_all_keys_stay_available_if_a_joining_node_and_a_member_die(stage: Stage, other: int) -> None:
    cluster, keys = run_join_until(stage)
    cluster.kill(NEWCOMER)
    cluster.kill(other)
    check_all_available(cluster, keys)
    cluster.join(NEWCOMER)
    cluster.join(other)
    cluster.until_steady()
    cluster.check_data(keys, lambda key: cluster.values(1, key, r=3)[0])
    check_all_available(cluster, keys)


def test_a_dead_joining_node_does_not_prevent_aborting_the_plan() -> None:
    """The newcomer has no vote until it serves reads, so three remaining nodes of six are a majority
    (`metadata.contents.voters_of`)."""
    cluster, _ = run_join_until(Stage.READ_OLD)
    for number in (NEWCOMER, 4, 5):
        cluster.kill(number)
    assert isinstance(cluster.abort(2), Admin)


# --- Every node serves requests at every step of a join. Compare riak_core#228.


FOURTH = 4
STEPS_OF_A_JOIN = (*RING_MESSAGE_TYPES, Candidacy, StandingAsk, StandingReply)
IN_FLIGHT_REQUESTS_MIN = 2


class JoinTraffic:
    """Sends requests through every node after every step of a join, and collects the answers."""

    def __init__(self, cluster: MembershipCluster) -> None:
        self.cluster = cluster
        self.begun = 0
        self.answers: list[Any] = []
        self.looked_at: dict[int, tuple[int, int]] = {}
        self.seen: dict[tuple[int, Stage | None], int] = {}
        """The number of requests sent, by (node, stage)."""

    def ask(self, number: int) -> None:
        """Send a get or a put, in turns, through this node."""
        if not self.cluster.introduced(number):
            return
        node, key = self.cluster.nodes[number], KEYS[self.begun % len(KEYS)]
        self.begun += 1
        if self.begun % 2:
            node.get(GetRequest(b"b", key, 2), self.answers.append)
        else:
            node.put(PutRequest(b"b", key, b"v-" + key, w=2), self.answers.append)
        place = number, self.cluster.stage(number)
        self.seen[place] = self.seen.get(place, 0) + 1

    def step_of_join(self) -> None:
        """Run one event. Send requests if it belonged to the join, or if too few are in flight."""
        sent_before, versions = len(self.cluster.sent), self.versions()
        self.cluster.world.step()
        took_step = any(isinstance(message, STEPS_OF_A_JOIN) for _, _, message in self.cluster.sent[sent_before:])
        if took_step or versions != self.versions():
            self.check_placements()
            for number in self.cluster.running():
                self.ask(number)
                self.ask(number)
        elif self.begun - len(self.answers) < IN_FLIGHT_REQUESTS_MIN:
            self.ask(self.cluster.running()[self.begun // 2 % len(self.cluster.running())])

    def versions(self) -> dict[int, int]:
        return {number: self.cluster.nodes[number].ring().version for number in self.cluster.running()}

    def check_placements(self) -> None:
        for number in self.cluster.running():
            view = self.cluster.nodes[number].view
            now = (id(self.cluster.nodes[number]), view.version)
            if self.looked_at.get(number) == now:
                continue
            self.looked_at[number] = now
            placements = view.bucket(b"b").placements
            assert len(placements) == self.cluster.ring.partitions
            for placement in placements:
                for side in (placement.read_replicas, *placement.sides):
                    assert len(set(side)) == len(side) == 3, (number, view.version, side)
                assert set(placement.read_replicas) <= set(placement.write_replicas)
                awaited = view.ring.transition.joining if view.joint.connecting and view.ring.transition else []
                assert sorted((*placement.write_replicas, *placement.fallbacks, *awaited)) == sorted(view.names)


@pytest.mark.extended
def test_every_request_succeeds_at_every_step_of_a_join() -> None:
    cluster = MembershipCluster(3)
    traffic = JoinTraffic(cluster)
    cluster.stock()
    cluster.wait_to_join(FOURTH)
    plan = cluster.plan(2, Join(f"n{FOURTH}"))["id"]
    committed: list[Any] = []
    cluster.nodes[2].admin.plans.commit(Join(f"n{FOURTH}"), plan, committed.append)
    end_ms = cluster.world.now_ms + 60_000
    while FOURTH not in cluster.nodes or not cluster.steady():
        assert cluster.world.now_ms < end_ms, "the join comes to its end"
        traffic.step_of_join()
    for _ in range(1_000):
        traffic.step_of_join()
    cluster.world.run(2_000)
    assert len(traffic.answers) == traffic.begun
    failed = [answer for answer in traffic.answers if not isinstance(answer, GetResult | PutResult)]
    assert failed == []
    for number in (1, 2, 3, FOURTH):
        for stage in (Stage.READ_OLD, Stage.READ_NEW, None):
            assert traffic.seen.get((number, stage), 0) >= 2, (number, stage)
    cluster.check_all()
