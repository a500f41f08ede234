"""One faulty host changes no answer, and a side of a real partition still serves."""

import random

import pytest
from msgspec.structs import replace

from quorate.base.failure import Code
from quorate.base.feature_level import FEATURE_LEVEL_MAX, LEVEL_0_17
from quorate.dynamo.quorum.messages import ForwardReply, HintedRead, Read, Write, WriteReply
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Join
from quorate.values.flat_writes import ForwardPut
from quorate.values.write_encoding import unflatten
from tests.support.clusters.membership_cluster import joining
from tests.support.clusters.small_cluster import messages_of, messages_to, no_messages
from tests.support.clusters.stalls import freeze, pause, start
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.links import RING_MESSAGE_TYPES
from tests.support.scenarios.planted_bugs import caught

pytestmark = pytest.mark.cheap_cases

ALWAYS_WRITABLE = ["siblings", "lww"]


def five_nodes(conflicts="siblings", level=FEATURE_LEVEL_MAX):
    cluster, _ = start(conflicts, 5, level)
    cluster.follow_key(b"k")
    return cluster


def run(cluster, node, command):
    return session_of(cluster, node).pipeline(command)[0]


def reply_of_a_returning_replica(fault, command):
    """The replica misses a DEL. It then reaches a fallback that has no hint, 0.6 s before any other node."""
    cluster = five_nodes()
    returning, healthy, _ = cluster.replicas
    fallback = cluster.others[1]
    run(cluster, healthy, "SET b:k 7")
    cluster.world.run(10)
    if fault == "pause":
        freeze(cluster, returning)
    else:
        cluster.isolate(returning)
    if fault == "kill":
        cluster.kill(returning)
    assert run(cluster, healthy, "DEL b:k") == 1
    cluster.world.run(3_000 if fault == "cut" else 10)
    if fault == "kill":
        cluster.boot(returning)
    cluster.cut_links -= {(returning, fallback), (fallback, returning)}
    cluster.connect(returning, fallback)
    cluster.world.run(10)
    client = session_of(cluster, returning)
    client.send(command)
    cluster.world.run(600)
    cluster.heal()
    return client.reply()


@pytest.mark.parametrize("fault", ["pause", "kill", "cut"])
@pytest.mark.parametrize(
    ("command", "right"),
    [("GET b:k", None), ("INCR b:k", 1), ("DEL b:k", 0), ("EXPIRE b:k 99", 0), ("APPEND b:k x", 1)],
)
def test_a_returning_replica_waits_for_the_other_replicas(fault, command, right):
    assert reply_of_a_returning_replica(fault, command) == right


@pytest.mark.parametrize("command", ["GET b:k", "SET b:k 8", "INCR b:k"])
def test_no_fallback_answers_for_a_slow_replica_while_another_is_down(command):
    cluster = five_nodes()
    coordinator, slow, dead = cluster.replicas
    run(cluster, coordinator, "SET b:k 7")
    cluster.kill(dead)
    cluster.holds = lambda sender, target, message: target == slow and isinstance(message, Read | Write)
    client = session_of(cluster, coordinator)
    client.send(command)
    cluster.world.run(400)
    assert not client.has_reply()
    cluster.release_held()
    assert not isinstance(client.reply(), Exception)


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize(("command", "right"), [("GET b:k", b"7"), ("INCR b:k", 8), ("DEL b:k", 1)])
def test_a_side_with_one_replica_serves_within_two_seconds(is_restarted, command, right):
    cluster = five_nodes()
    replica = cluster.replicas[0]
    run(cluster, replica, "SET b:k 7")
    cluster.isolate(replica, cluster.others[0])
    if is_restarted:
        cluster.kill(replica)
        cluster.come_back(replica)
        cluster.world.run(2_000)
    began_ms = cluster.world.now_ms
    assert run(cluster, replica, command) == right
    assert cluster.world.now_ms - began_ms < 100


def replies_across_a_bad_link(fault, place, commands, setup="SET b:k 7"):
    """A node misses a write, and reaches no replica. Returns the replies to the first command there, and to the
    others at a healthy replica."""
    cluster = five_nodes()
    faulty = cluster.replicas[0] if place == "replica" else cluster.others[1]
    healthy = cluster.replicas[1]
    unreached = set(cluster.replicas) - {faulty}
    if fault == "closed":
        for one in unreached:
            cluster.cut(faulty, one)
    else:
        cluster.drops = lambda sender, target, message: (
            (sender == faulty and target in unreached) or (target == faulty and sender in unreached)
        )
        for one in unreached:
            cluster.nodes[faulty].peers.detector.suspect(one, cluster.nodes[faulty].ports.clock.monotonic_ms(), "test")
    run(cluster, healthy, setup)
    return [run(cluster, healthy if number else faulty, command) for number, command in enumerate(commands)]


@pytest.mark.sample(4)
@pytest.mark.parametrize(("fault", "place"), [("silent", "replica"), ("closed", "replica"), ("closed", "fallback")])
@pytest.mark.parametrize(
    ("commands", "right"),
    [
        (["GET b:k"], [b"7"]),
        (["SET b:k 8", "GET b:k"], [b"OK", b"8"]),
        (["INCR b:k", "GET b:k"], [8, b"8"]),
    ],
)
def test_a_node_reaches_silent_replicas_through_its_fallback(fault, place, commands, right):
    assert replies_across_a_bad_link(fault, place, commands) == right


@pytest.mark.extended
def test_a_large_collection_is_read_and_changed_through_a_fallback():
    setup = "SADD b:k " + " ".join(f"member{number:0100}" for number in range(2_000))
    assert replies_across_a_bad_link("closed", "replica", ["SCARD b:k"], setup) == [2_000]
    assert replies_across_a_bad_link("closed", "replica", ["SADD b:k new", "SCARD b:k"], setup) == [1, 2_001]


@pytest.mark.every_case
@pytest.mark.parametrize("has_slow_third_node", [False, True])
def test_a_side_without_replicas_accepts_a_write_whose_read_has_too_few_nodes(has_slow_third_node):
    cluster, _ = start("siblings", 6)
    cluster.follow_key(b"k")
    side = cluster.others[: 2 + has_slow_third_node]
    cluster.isolate(*side)
    cluster.world.run(2_000)
    cluster.holds = lambda sender, target, message: target in side[2:] and isinstance(message, HintedRead)
    assert run(cluster, side[0], "HSET b:k f 1") == 1


def test_a_partition_costs_few_requests_a_round_trip():
    cluster = five_nodes()
    replica = cluster.replicas[0]
    cluster.isolate(replica, cluster.others[0])
    assert [run(cluster, replica, "INCR b:k") for _ in range(10)] == list(range(1, 11))
    assert cluster.counter("indirect_requests") == 2


def ttl_after_a_repeated_set(conflicts, write, change, hides_delay=True):
    """The target drops a first attempt that it knows to be late. If it cannot see the delay, it serves it."""
    cluster = five_nodes(conflicts)
    target = cluster.replicas[0]
    cluster.talking.remove(target)
    pause(cluster, [target], 300)
    if hides_delay:
        cluster.holds = lambda sender, receiver, message: receiver == target
        cluster.world.at(300, cluster.release_held)
    run(cluster, cluster.others[0], write)
    assert run(cluster, cluster.others[0], change) == 1
    cluster.world.run(400)
    if not cluster.counter("forwards_repeated"):
        pytest.fail("the SET was not repeated")
    return {round(run(cluster, node, "TTL b:k"), -1) for node in cluster.nodes}


@pytest.mark.parametrize("conflicts", ALWAYS_WRITABLE)
@pytest.mark.parametrize(
    ("write", "change", "ttl_s"),
    [
        ("SET b:k v", "EXPIRE b:k 500", 500),
        ("SET b:k v EX 50", "PERSIST b:k", 0),
        ("SET b:k v EX 900", "EXPIRE b:k 50", 50),
    ],
)
def test_a_repeated_set_undoes_no_change_of_its_ttl(conflicts, write, change, ttl_s):
    for hides_delay in (False, True):
        assert ttl_after_a_repeated_set(conflicts, write, change, hides_delay) == {ttl_s}


@pytest.mark.parametrize("conflicts", ALWAYS_WRITABLE)
def test_a_put_that_its_client_has_retried_undoes_no_change_of_its_ttl(conflicts):
    cluster = five_nodes(conflicts)
    late, healthy, _ = cluster.replicas
    cluster.holds = lambda sender, target, message: target == late and isinstance(message, Write)
    assert isinstance(cluster.put(healthy, b"k", b"v", operation=7, repeated=True, age_ms=0), PutResult)
    assert run(cluster, healthy, "EXPIRE b:k 500") == 1
    cluster.put(late, b"k", b"v", operation=7)
    cluster.release_held()
    assert all(run(cluster, node, "TTL b:k") > 490 for node in cluster.nodes)


@pytest.mark.parametrize("conflicts", ALWAYS_WRITABLE)
@pytest.mark.parametrize(("ttl_ms", "deleted"), [(10, 0), (100_000, 1)])
def test_a_repeated_del_reports_whether_its_key_had_expired(conflicts, ttl_ms, deleted):
    cluster = five_nodes(conflicts)
    target = cluster.replicas[0]
    run(cluster, target, f"SET b:k v PX {ttl_ms}")
    cluster.world.run(50)
    cluster.drops = lambda sender, receiver, message: (sender, receiver) == (target, cluster.others[0])
    client = session_of(cluster, cluster.others[0])
    client.send("DEL b:k")
    cluster.world.run(10)
    cluster.kill(target)
    assert client.reply() == deleted
    assert cluster.counter("forwards_repeated")


@pytest.mark.every_case
@pytest.mark.parametrize("is_missed_value_live", [True, False])
def test_a_repeated_del_reports_what_its_second_round_has_found(is_missed_value_live):
    cluster = five_nodes()
    target, other, _ = cluster.replicas
    run(cluster, target, "SET b:k old PX 20")
    cluster.drops = lambda sender, receiver, message: receiver == target and isinstance(message, Write)
    run(cluster, other, f"SET b:k missed PX {60_000 if is_missed_value_live else 20}")
    cluster.world.run(50)
    cluster.drops = lambda sender, receiver, message: (sender, receiver) == (target, cluster.others[0])
    client = session_of(cluster, cluster.others[0])
    client.send("DEL b:k")
    cluster.world.run(10)
    cluster.kill(target)
    assert client.reply() == is_missed_value_live
    assert cluster.counter("cell_writes_in_two_rounds") and cluster.counter("forwards_repeated")


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ALWAYS_WRITABLE)
def test_a_repeated_del_that_shared_a_second_round_deletes_no_later_write(conflicts):
    cluster = five_nodes(conflicts)
    target, other, _ = cluster.replicas
    run(cluster, target, "HSET b:k f old")
    cluster.holds = lambda sender, receiver, message: receiver == target and isinstance(message, WriteReply)
    session_of(cluster, target).send("HSET b:k g old")  # Both DELs queue behind it, and then share one operation.
    cluster.world.run(5)
    cluster.drops = lambda sender, receiver, message: receiver == target and isinstance(message, Write)
    cluster.nodes[other].peers.detector.suspect(target, cluster.nodes[other].ports.clock.monotonic_ms(), "test")
    assert run(cluster, other, "HSET b:k h missed") == 1
    session_of(cluster, target).send("DEL b:k")
    client = session_of(cluster, cluster.others[0])
    client.send("DEL b:k")
    cluster.world.run(5)
    cluster.drops = lambda sender, receiver, message: (sender, receiver) == (target, cluster.others[0])
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(10)
    assert run(cluster, other, "EXISTS b:k") == 0
    run(cluster, other, "SET b:k later")
    cluster.kill(target)
    assert client.reply() == 0
    assert run(cluster, other, "GET b:k") == b"later"
    assert cluster.counter("cell_writes_in_two_rounds") and cluster.counter("forwards_repeated")


@pytest.mark.every_case
@pytest.mark.parametrize("reader", [0, 1], ids=["its own answer", "a peer's answer"])
def test_no_fallback_answers_for_a_replica_that_awaits_hints(reader):
    cluster = five_nodes()
    waiting, stale, writer = cluster.replicas
    run(cluster, writer, "SET b:k old")
    cluster.world.run(50)
    cluster.drops = lambda sender, receiver, message: receiver == stale and isinstance(message, Write)
    run(cluster, writer, "SET b:k new")
    cluster.kill(writer)
    cluster.nodes[waiting].router.bootstrap.on_state(cluster.others[0], False, [waiting])
    assert run(cluster, cluster.replicas[reader], "GET b:k") == b"new"


def test_a_resent_write_that_was_refused_stops_the_attempts_of_a_relay():
    cluster = five_nodes("none")
    sender = cluster.others[0]
    run(cluster, sender, "SET b:k taken")
    cluster.holds = lambda source, target, message: (
        isinstance(message, ForwardPut) and not message.request.delivery.attempt
    )
    client = session_of(cluster, sender)
    assert client.pipeline("SETNX b:k late") == [0]
    ((_, _, first),) = cluster.held_back
    cluster.holds = lambda *envelope: False
    assert run(cluster, cluster.others[1], "DEL b:k") == 1
    relayed = replace(unflatten(first.request), delivery=replace(first.request.delivery, attempt=1))
    cluster.call(lambda reply: cluster.coordinate(cluster.replicas[0], relayed, reply, 500))
    assert run(cluster, sender, "GET b:k") is None


@pytest.mark.extended
@pytest.mark.sources
def test_these_scenarios_catch_their_planted_bugs():
    with caught("a-returning-host-counts-fallbacks"):
        assert reply_of_a_returning_replica("pause", "GET b:k") != b"7"
    with caught("a-lossy-host-counts-fallbacks"):
        assert replies_across_a_bad_link("closed", "replica", ["SET b:k 8", "GET b:k"]) == [b"OK", b"8"]
    for conflicts in ALWAYS_WRITABLE:
        with caught("a-late-set-replaces-its-repeat"):
            assert ttl_after_a_repeated_set(conflicts, "SET b:k v", "EXPIRE b:k 500") == {500}


@pytest.mark.parametrize("slow_ms", [300, 900])
def test_a_replica_that_is_catching_up_waits_for_the_only_other_one_that_it_reaches(slow_ms):
    cluster = five_nodes()
    behind, reached, unreached = cluster.replicas
    run(cluster, reached, "SET b:k old")
    cluster.cut(behind, unreached)
    cluster.holds = lambda sender, target, message: {sender, target} == {behind, reached}
    run(cluster, reached, "SET b:k new")
    cluster.nodes[behind].bootstrap.peers_with_hints[reached] = True
    client = session_of(cluster, behind)
    client.send("GET b:k")
    cluster.world.run(slow_ms)
    cluster.release_held()
    assert client.reply() == b"new"


@pytest.mark.every_case
@pytest.mark.parametrize("seed", [19, 29, 162, 191])
@pytest.mark.parametrize("level", [LEVEL_0_17, FEATURE_LEVEL_MAX])
def test_racing_dels_count_a_key_at_most_once_while_its_first_replica_is_silent(seed, level):
    rng = random.Random(seed)
    cluster = five_nodes(rng.choice(ALWAYS_WRITABLE), level)
    silent, *others = cluster.replicas
    run(cluster, silent, rng.choice(["SET b:k v", "SADD b:k m"]))
    cluster.world.run(10)
    cluster.talking.remove(silent)
    pause(cluster, [silent], 60_000)
    cluster.holds = messages_of(Write)
    clients = []
    for _ in range(rng.randint(2, 6)):
        clients.append(session_of(cluster, rng.choice([*others, *cluster.others])))
        clients[-1].send(rng.choice(["DEL b:k"] * 3 + ["DEL b:k b:absent"]))
        cluster.world.run(rng.choice([0, 0, 1, 100]))
    cluster.world.run(rng.choice([0, 150, 170, 260]))
    rng.shuffle(cluster.held_back)
    cluster.release_held()
    assert [client.reply() for client in clients].count(1) <= 1
    assert run(cluster, others[0], "EXISTS b:k") == 0
    codes = {getattr(message.result, "code", None) for *_, message in cluster.sent if type(message) is ForwardReply}
    assert level > LEVEL_0_17 or Code.RIVAL_DELETE not in codes, "release 0.17 cannot decode it"


@pytest.mark.parametrize("write", ["SET b:{} 8", "INCR b:{}"])
def test_a_newcomers_copy_does_not_stand_in_for_a_replica_that_only_the_coordinator_misses(write):
    """Three nodes and a newcomer leave no fallback, so the old replicas would borrow the newcomer's copy."""
    cluster = joining()
    cluster.begin(1, Join("n4"))
    cluster.run_until(lambda: [cluster.stage(one) for one in cluster.running()] == [Stage.READ_OLD] * 4, step_ms=1)
    cluster.holds = messages_of(RING_MESSAGE_TYPES)
    cluster.world.run(3_000)
    node = cluster.nodes[1]
    names = map(str, range(200))
    placements = {name: node.router.place(cluster.bucket_view(), b"b", name.encode())[1] for name in names}
    key, (old, new) = next(
        (name, one.sides) for name, one in placements.items() if one.sides and one.sides[0][0] in one.sides[1]
    )
    coordinator, unreached = [one for one in old if one in new]
    (slow,) = set(old) - set(new)
    run(cluster, coordinator, f"SET b:{key} 7")
    cluster.world.run(10)
    cluster.cut(coordinator, unreached)
    cluster.holds = lambda *envelope: (
        messages_of(RING_MESSAGE_TYPES)(*envelope) or messages_to([slow], Write)(*envelope)
    )
    assert run(cluster, coordinator, write.format(key)) in (8, b"OK")
    assert cluster.stage(unreached) == Stage.READ_OLD
    assert run(cluster, unreached, f"GET b:{key}") == b"8"
