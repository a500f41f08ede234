"""Sloppy quorums on whole nodes: a put succeeds as long as one node is reachable, and is never lost (§4.6)."""

import pytest

from quorate.base.admission.limit import PEER, Limit
from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.base.read_only import Cause
from quorate.dynamo.quorum.messages import HintedRead, HintedWrite, Write, WriteReply
from quorate.dynamo.quorum.put_operation import PutOperation
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record import decode_record
from quorate.net.messages import Status
from quorate.node.available.plain.replacing import PlainPut
from quorate.node.common.peers.outages import QUIET_MS
from quorate.values.requests import PutRequest
from quorate_testing.sim.observers.record_invariants import check
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.planted_bugs import caught

KEY = b"k"


def revive_all_nodes(cluster: SmallCluster) -> None:
    cluster.muted = set()
    cluster.heal()
    for number in cluster.nodes:
        if not cluster.ports[number].alive:
            cluster.join(number)
    cluster.world.run(15_000)


def replicas_agree(cluster: SmallCluster, key: bytes = KEY) -> bool:
    write_replicas, fallbacks = cluster.preference_list(key)
    bodies = cluster.bodies(key)
    held = [bodies[home - 1] for home in write_replicas]
    assert all(bodies[fallback - 1] is None for fallback in fallbacks), "no fallback holds data of its own"
    return None not in held and len(set(held)) == 1


def test_with_two_replicas_down_a_put_succeeds_is_readable_and_is_delivered_later() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    cluster.kill(write_replicas[1])
    cluster.kill(write_replicas[2])
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v", w=3), PutResult)
    assert cluster.hints() == {fallbacks[0]: {write_replicas[1]: 1}, fallbacks[1]: {write_replicas[2]: 1}}
    assert cluster.values(write_replicas[0], KEY, r=3) == [b"v"]
    revive_all_nodes(cluster)
    assert replicas_agree(cluster)
    assert cluster.hints() == {}


@pytest.mark.sample(2)
@pytest.mark.parametrize("survivor", [1, 2, 3, 4, 5])
def test_with_one_node_left_a_put_with_w_1_succeeds_and_reaches_its_replicas(survivor: int) -> None:
    cluster = SmallCluster(size=5)
    for number in cluster.nodes:
        if number != survivor:
            cluster.kill(number)
    assert isinstance(cluster.put(survivor, KEY, b"v", w=1), PutResult)
    assert cluster.values(survivor, KEY, r=1) == [b"v"]
    revive_all_nodes(cluster)
    assert replicas_agree(cluster)
    assert cluster.hints() == {}


def test_a_put_is_refused_if_w_exceeds_the_number_of_reachable_nodes() -> None:
    cluster = SmallCluster(size=5)
    for number in (2, 3, 4, 5):
        cluster.kill(number)
    refused = cluster.put(1, KEY, b"v", w=2)
    assert isinstance(refused, Failure)
    assert refused.kind == "unavailable"
    assert cluster.hints() == {}


def test_a_fallback_coordinates_under_its_own_actor_id_and_issues_no_dot_twice() -> None:
    """The fallback continues from its earlier writes, but not from those that it has already delivered."""
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    dots: list[tuple[int, int]] = []
    coordinator = fallbacks[0]

    def put(value: bytes) -> None:
        result = cluster.put(coordinator, KEY, value, w=1)
        assert isinstance(result, PutResult)
        own = {actor: n for actor, n in result.context.clock.items() if member_of(actor) == coordinator}
        dots.extend(sorted(own.items())[-1:])

    for turn in range(3):
        for home in write_replicas:
            cluster.cut(coordinator, home)
        put(b"a%d" % turn)
        put(b"b%d" % turn)
        cluster.heal()
        cluster.world.run(3_000)
        assert coordinator not in cluster.hints()
    assert len(dots) == len(set(dots)) == 6
    written = cluster.values(write_replicas[0], KEY, r=3)
    assert written == [b"b0", b"b1", b"b2"], "each time it knew nothing any more of what had gone home"
    assert replicas_agree(cluster)


def test_a_fallback_does_not_reuse_the_actor_id_of_an_outdated_hint() -> None:
    """One replica's hint is delivered. An earlier hint for another replica has the same actor with fewer events."""
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    coordinator = fallbacks[0]
    node = cluster.nodes[coordinator]
    for home in write_replicas:
        cluster.cut(coordinator, home)
    first = cluster.put(coordinator, KEY, b"1", w=1)
    assert isinstance(first, PutResult)
    _, actor = node.storage.hints.held(write_replicas, first_hinted_key(cluster, coordinator), write_replicas[0])
    assert member_of(actor) == coordinator
    _, other = node.storage.hints.held(write_replicas, first_hinted_key(cluster, coordinator), write_replicas[1])
    assert other == 0, "the hint for this home may be older"
    cluster.cut_links -= {(coordinator, write_replicas[0]), (write_replicas[0], coordinator)}
    del node.peers.disconnected[write_replicas[0]]  # The replica is usable again, and the hint is not delivered yet.
    cluster.nodes[write_replicas[0]].read_only_mode.enter(Cause.DISK_FAILED, "a test")
    second = cluster.nodes[coordinator].router
    bucket = node.view.bucket(b"b")
    answers: list[object] = []
    put = PlainPut(bucket, PutRequest(b"b", KEY, b"2", w=1), answers.append, Limit(node.ports.clock, PEER), False)
    put.timeout_ms = put.limit.start(1_000)
    second.coordinator.coordinate_put(put)
    cluster.world.run(1_500)
    assert isinstance(answers[0], PutResult)
    new = {actor for actor in answers[0].context.clock if member_of(actor) == coordinator}
    assert len(new) == 2, "another home's hint: another actor"


def first_hinted_key(cluster: SmallCluster, holder: int) -> bytes:
    return next(key for space, key in sorted(cluster.engines[holder].data) if space == Space.HINTS)[2:]


def test_the_last_write_on_each_side_of_a_partition_is_kept() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    left, right = [write_replicas[0], fallbacks[0]], [write_replicas[1], write_replicas[2], fallbacks[1]]
    for one in left:
        for other in right:
            cluster.cut(one, other)
    for coordinator in (*left, *right):
        assert isinstance(cluster.put(coordinator, KEY, b"n%d" % coordinator, w=2), PutResult)
    revive_all_nodes(cluster)
    assert replicas_agree(cluster)
    assert cluster.values(write_replicas[0], KEY, r=3) == sorted(b"n%d" % side[-1] for side in (left, right))
    for body in cluster.bodies(KEY):
        if body is not None:
            check(decode_record(body))


def test_a_read_finds_a_value_that_only_fallbacks_hold() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    for home in write_replicas:
        cluster.kill(home)
    assert isinstance(cluster.put(fallbacks[0], KEY, b"v", w=2), PutResult)
    cluster.sent.clear()
    assert cluster.values(fallbacks[1], KEY, r=2) == [b"v"]
    assert any(isinstance(message, HintedRead) for _, _, message in cluster.sent)
    cluster.world.run(100)
    writes = [(target, message) for _, target, message in cluster.sent if isinstance(message, Write)]
    assert not writes, "read repair sends data to replicas only"
    assert all(place[0] != Space.DATA for number in fallbacks for place in cluster.engines[number].data)


def test_a_read_asks_fallbacks_before_suspected_replicas_that_are_connected_but_silent() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    reader = write_replicas[0]
    detector = cluster.nodes[reader].peers.detector
    cluster.muted = set(write_replicas[1:])
    for home in write_replicas[1:]:
        for _ in range(3):
            detector.on_timeout(home, 1.0, cluster.world.now_ms + 100)
    assert isinstance(cluster.put(reader, KEY, b"v"), PutResult)
    begin = cluster.world.now_ms
    assert cluster.values(reader, KEY, r=3) == [b"v"]
    assert cluster.world.now_ms - begin < 10


def test_a_strict_bucket_does_not_trust_a_not_found_reply_from_a_fallback() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"strict": "true", "r": "1"}, reply))
    cluster.world.run(100)
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v", w=3), PutResult)
    for home in write_replicas:
        cluster.kill(home)
    result = cluster.get(fallbacks[0], KEY)
    assert isinstance(result, Failure)
    assert result.kind == "unavailable"


def test_a_fallback_replaces_a_slow_replica_within_the_retry_budget() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    node = cluster.nodes[write_replicas[0]]
    cluster.muted = {write_replicas[1], write_replicas[2]}
    begin = cluster.world.now_ms
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v"), PutResult)
    took_ms = cluster.world.now_ms - begin
    assert QUIET_MS <= took_ms < QUIET_MS + 50, "until then, a replica may still answer"
    node.load.retries.tokens = 0.0
    node.peers.detector.on_answer(write_replicas[1], 1.0)
    node.peers.detector.on_answer(write_replicas[2], 1.0)
    cluster.sent.clear()
    late = cluster.put(write_replicas[0], KEY, b"w", timeout_ms=300)
    assert isinstance(late, Failure)
    assert late.kind == "unknown"
    assert not any(isinstance(message, HintedWrite) for _, _, message in cluster.sent), "the budget was used up"
    assert cluster.hints()[write_replicas[0]] == dict.fromkeys(sorted(write_replicas[1:]), 1), "so the hints are here"
    cluster.world.run(1_000)
    assert node.load.in_flight_bytes == node.load.in_flight == 0
    revive_all_nodes(cluster)
    assert replicas_agree(cluster)
    assert cluster.hints() == {}


def test_a_slow_replica_and_its_fallback_count_once_towards_the_write_quorum() -> None:
    """The fallback may already have delivered its hint to the replica, leaving one copy instead of two."""
    cluster = SmallCluster(size=4)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    cluster.delay_ms = dict.fromkeys(write_replicas[1:], 300)
    replies: list[object] = []
    request = PutRequest(b"b", KEY, b"v", w=3, timeout_ms=1_000)
    cluster.nodes[write_replicas[0]].put(request, replies.append)
    cluster.world.run(200)
    (covered,) = cluster.hints()[fallbacks[0]]
    cluster.muted = {home for home in write_replicas[1:] if home != covered}
    cluster.world.run(700)
    assert replies == [], "the home has acknowledged as well"
    cluster.world.run(200)
    (reply,) = replies
    assert isinstance(reply, Failure) and reply.kind == "unknown"


@pytest.mark.sources
def test_the_tests_catch_a_fallback_that_is_counted_in_addition_to_its_replica() -> None:
    with caught("a-fallback-counts-beside-its-home"):
        test_a_slow_replica_and_its_fallback_count_once_towards_the_write_quorum()


def test_after_a_put_every_replica_that_did_not_acknowledge_has_a_hint_somewhere() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    cluster.muted = {write_replicas[2]}
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v"), PutResult)
    assert cluster.hints() == {}, "two of three have acknowledged, and the third may still"
    cluster.world.run(1_100)
    assert cluster.hints() == {write_replicas[0]: {write_replicas[2]: 1}}
    cluster.kill(write_replicas[2])
    cluster.muted = {fallbacks[0]}
    assert isinstance(cluster.put(write_replicas[0], KEY, b"w"), PutResult)
    cluster.world.run(1_100)
    assert cluster.hints()[write_replicas[0]] == {write_replicas[2]: 1}
    node = cluster.nodes[write_replicas[0]]
    assert node.load.in_flight_bytes == node.load.in_flight == 0
    assert not any(isinstance(operation, PutOperation) for operation in node.peers.requests.pending.values())
    revive_all_nodes(cluster)
    assert cluster.values(write_replicas[2], KEY, r=1) == [b"w"]


def test_a_replica_that_refuses_or_disconnects_is_replaced_immediately() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    cluster.nodes[write_replicas[1]].read_only_mode.enter(Cause.DISK_FAILED, "a test")
    replies: list[object] = []
    begin = cluster.world.now_ms
    cluster.nodes[write_replicas[0]].put(PutRequest(b"b", KEY, b"v", w=3), replies.append)
    cluster.world.run(0.5)
    cluster.kill(write_replicas[2])
    while not replies:
        cluster.world.run(1)
    assert isinstance(replies[0], PutResult)
    assert cluster.world.now_ms - begin < 20
    hints = cluster.hints()
    assert {home for by_replica in hints.values() for home in by_replica} == {write_replicas[1], write_replicas[2]}
    assert set(hints) == set(fallbacks)
    assert cluster.counter("writes_to_fallbacks") == 2


def test_each_fallback_gets_a_put_once_even_if_a_replica_is_lost_while_it_is_sent() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    cluster.kill(write_replicas[1])
    wire = cluster.nodes[write_replicas[0]].ports.transport
    send = wire.send
    wire.send = lambda member, message: member != write_replicas[2] and send(member, message)  # type: ignore[method-assign]
    cluster.sent.clear()
    assert isinstance(cluster.put(write_replicas[0], KEY, b"v", w=3), PutResult)
    hinted = [target for _, target, message in cluster.sent if isinstance(message, HintedWrite)]
    assert len(hinted) == len(set(hinted)) == 2


def test_overloaded_writes_go_to_fallbacks_only_within_the_retry_budget() -> None:
    """Rejected writes that are retried at once elsewhere spread the overload."""
    cluster = SmallCluster(size=5)
    write_replicas, _ = cluster.preference_list(KEY)
    node = cluster.nodes[write_replicas[0]]
    transmit = cluster.transmit

    def shedding(sender: int, target: int, message: object) -> None:
        if isinstance(message, WriteReply):
            message = WriteReply(message.id, Status.OVERLOADED)
        transmit(sender, target, message)  # type: ignore[arg-type]

    cluster.transmit = shedding  # type: ignore[method-assign]
    node.load.retries.tokens = 2.0
    for index in range(20):
        result = cluster.put(write_replicas[0], KEY, b"%d" % index)
        assert isinstance(result, Failure)
        assert result.kind == "unknown"
    assert cluster.counter("writes_to_fallbacks") == 3, "two tokens, and one earned by twenty puts"
    assert node.load.in_flight_bytes == node.load.in_flight == 0


def test_a_sloppy_put_bypasses_suspected_replicas_and_a_strict_put_fails_without_them() -> None:
    cluster = SmallCluster(size=5)
    write_replicas, fallbacks = cluster.preference_list(KEY)
    outsider = fallbacks[0]
    detector = cluster.nodes[outsider].peers.detector
    cluster.muted = set(write_replicas)
    for home in write_replicas:
        for _ in range(3):
            detector.on_timeout(home, 1.0, cluster.world.now_ms + 100)
    cluster.world.run(QUIET_MS)
    begin = cluster.world.now_ms
    assert isinstance(cluster.put(outsider, KEY, b"v", w=2), PutResult)
    assert cluster.world.now_ms - begin < 20
    assert isinstance(cluster.put(outsider, KEY, b"v", w=2, strict=True), Failure)
    result = cluster.get(outsider, KEY, r=2)
    assert isinstance(result, GetResult | Failure)
    assert cluster.nodes[outsider].load.in_flight == 0
