"""A node neither retries a write nor releases it from a wait once its client has given up."""

from contextlib import contextmanager

import pytest

from quorate.base.admission.limit import Limit
from quorate.dynamo.quorum.messages import ReadReply, Write
from quorate.interface.store import ExpiryRequest
from quorate.node.available.expiry.forward import forward_expiry
from quorate.node.common.peers.messages import WaitingAsk, WaitingReply
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.small_cluster import messages_of, no_messages
from tests.support.clusters.stalls import pause, start
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.scenarios.planted_bugs import caught

pytestmark = pytest.mark.cheap_cases

WRITES = [
    *["SET b:k old", "DEL b:k", "APPEND b:k old", "PEXPIRE b:k 1", "MSET b:k old b:j old", "KV.PUT b:k old"],
    *["COPY b:k b:j", "GET b:k; SET b:k old", "MULTI; SET b:k old; SET b:j old; EXEC"],
]


@contextmanager
def overload(node):
    node.load.in_flight += 1_000_000
    yield
    node.load.in_flight -= 1_000_000


@contextmanager
def slow_disk(node):
    node.router.write_holds.slow_down(True)
    yield
    node.router.write_holds.slow_down(False)


@pytest.mark.sample(12)
@pytest.mark.parametrize(("conflicts", "as_redis"), [("siblings", False), ("none", False), ("none", True)])
@pytest.mark.parametrize("obstacle", [overload, slow_disk])
@pytest.mark.parametrize("timeout_ms", [100, 2_000])
@pytest.mark.parametrize("write", WRITES)
def test_a_delayed_write_does_not_run_after_its_client_has_timed_out(conflicts, as_redis, obstacle, timeout_ms, write):
    cluster, servers = start(conflicts)
    servers[1].configured_as_redis = as_redis
    client = ClusterClient(cluster, servers[1])
    client.call("SET", "b:k", "kept")
    with obstacle(cluster.nodes[2]):
        client.send(*write.split("; "))
        cluster.world.run(timeout_ms)
        client.connection.eof_received()
    cluster.world.run(2_000)
    assert ClusterClient(cluster, servers[0]).call("MGET", "b:k", "b:j") == [b"kept", None]
    assert not client.connection.pipeline.pending


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_client_that_closes_without_waiting_has_all_its_commands_run(conflicts):
    cluster, servers = start(conflicts)
    client = ClusterClient(cluster, servers[1])
    with overload(cluster.nodes[2]):
        client.send(*["APPEND b:k x"] * 200)
        client.connection.eof_received()
        cluster.world.run(150)
    cluster.run_until(client.socket_writes)
    with overload(cluster.nodes[2]):
        cluster.world.run(1_000)
    assert client.reply() == 200


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("leave", [ClusterClient.close_its_side, ClusterClient.hang_up])
def test_a_long_wait_drops_no_command_of_a_client_that_sent_and_closed(conflicts, leave):
    cluster, servers = start(conflicts)
    client = ClusterClient(cluster, servers[1])
    with overload(cluster.nodes[2]):
        client.send("GET b:k", "SELECT 0", "INCR b:k", "MULTI", "INCR b:k", "EXEC")
        leave(client)
        cluster.world.run(2_000)
    cluster.world.run(500)
    assert ClusterClient(cluster, servers[0]).call("GET", "b:k") == b"2"
    assert client.transport.closed or not servers[1].connections


def test_the_write_that_follows_an_expires_read_does_not_begin_after_its_client_has_timed_out():
    cluster, servers = start("siblings")
    client = ClusterClient(cluster, servers[0])
    client.call("HSET", "b:k", "f", "kept")
    cluster.holds = lambda sender, target, message: target == 1
    client.send("EXPIRE b:k 100")
    cluster.world.run(100)
    client.close_its_side()
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(2_000)
    assert ClusterClient(cluster, servers[1]).call("TTL", "b:k") == -1


def test_a_write_leaves_its_keys_queue_when_its_client_times_out():
    cluster, servers = start("siblings")
    server = servers[cluster.preference_list(b"k")[0][0] - 1]
    first, second = ClusterClient(cluster, server), ClusterClient(cluster, server)
    cluster.holds = messages_of(Write)
    first.send("HSET b:k f kept")
    second.send("HSET b:k f old")
    cluster.world.run(200)
    second.connection.eof_received()
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(200)
    assert first.call("HGET", "b:k", "f") == b"kept"


@pytest.mark.parametrize(("timeout_ms", "stall_ms"), [(200, 800), (1_200, 3_000)])
def test_a_stalled_coordinator_does_not_run_a_write_that_has_lain_in_its_socket(timeout_ms, stall_ms):
    cluster, servers = start("siblings")
    target, origin, _ = cluster.preference_list(b"k")[0]
    first, second = [ClusterClient(cluster, servers[origin - 1]) for _ in range(2)]
    cluster.talking.remove(target)
    pause(cluster, [target], stall_ms)
    first.send("HSET b:k f old")
    cluster.world.run(timeout_ms)
    first.connection.eof_received()
    second.call("HSET", "b:k", "f", "kept")
    cluster.world.run(5_000)
    assert second.call("HGET", "b:k", "f") == b"kept"


@pytest.mark.parametrize("step", [ReadReply, Write])
def test_a_stalled_coordinator_does_not_finish_a_write_that_its_sender_has_given_up(step):
    cluster, servers = start("siblings", 4)  # A sender that is a replica would spare the read.
    (target, *_), (origin,) = cluster.preference_list(b"k")
    client = ClusterClient(cluster, servers[origin - 1])
    cluster.holds = messages_of(step)
    client.send("HSET b:k f old")
    cluster.run_until(lambda: cluster.held_back)
    cluster.holds = no_messages
    cluster.talking.remove(target)
    pause(cluster, [target], 1_400)
    cluster.release_held(messages_of(ReadReply))
    assert str(client.reply()).startswith("UNKNOWN")
    client.call("HSET", "b:k", "f", "kept")
    cluster.world.run(5_000)
    assert client.call("HGET", "b:k", "f") == b"kept"


def deliver_held_write(cluster, after_ms):
    cluster.run_until(lambda: cluster.held_back)
    sender, target, message = cluster.held_back.pop()
    cluster.world.run(after_ms)
    cluster.nodes[target].on_message(sender, message, after_ms)


@pytest.mark.every_case
@pytest.mark.parametrize("cut_ms", [80, 160, 390, 800])
def test_a_write_that_a_short_cut_has_delayed_does_not_run_after_its_client_has_timed_out(cut_ms):
    cluster, servers = start("siblings")
    target, origin, _ = cluster.preference_list(b"k")[0]
    first, second = [ClusterClient(cluster, servers[node - 1]) for node in (origin, target)]
    cluster.holds = messages_of(ForwardPut)
    first.send("HSET b:k f old")
    cluster.world.at(55, first.connection.eof_received)
    cluster.world.at(65, lambda: second.send("HSET b:k f kept"))
    deliver_held_write(cluster, cut_ms)
    cluster.release_held()
    cluster.world.run(2_000)
    assert ClusterClient(cluster, servers[0]).call("HGET", "b:k", "f") == b"kept"


@pytest.mark.every_case
@pytest.mark.parametrize(("command", "delay_ms"), [("SADD b:k m", 100), ("INCR b:k", 450), ("INCR b:k", 900)])
def test_a_write_over_a_congested_link_is_sent_once(command, delay_ms):
    cluster, servers = start("siblings")
    target, origin, _ = cluster.preference_list(b"k")[0]
    cluster.holds = lambda sender, to, message: (sender, to) == (origin, target)
    client = ClusterClient(cluster, servers[origin - 1])
    client.send(command)
    for _ in range(2):  # The write, and then the answer to the target's question.
        cluster.run_until(lambda: any(isinstance(one, ForwardPut | WaitingReply) for *_, one in cluster.held_back))
        delayed, cluster.held_back = cluster.held_back, []
        cluster.world.run(delay_ms)
        for *_, message in delayed:
            cluster.nodes[target].on_message(origin, message, delay_ms)
    assert client.reply() == 1
    assert cluster.counter("forwards") == 1


def values_after_timed_out_writes(conflicts, write, stalls):
    """Each stall of the target delays three forwarded writes, whose clients time out, and set their keys again."""
    cluster, servers = start(conflicts, 5)
    replicas, (origin, *_) = cluster.preference_list(b"{k}")
    values = []
    for stall in range(stalls):
        keys = [f"b:{{k}}{stall}.{number}" for number in range(3)]
        patient = ClusterClient(cluster, servers[replicas[1] - 1])
        patient.pipeline(*[f"SET {key} first" for key in keys])
        cluster.holds = messages_of(ForwardPut)
        clients = [ClusterClient(cluster, servers[origin - 1]) for _ in keys]
        for client, key in zip(clients, keys, strict=True):
            client.send(write.format(key))
        cluster.world.run(70)
        for client in clients:
            client.connection.eof_received()
        delayed, cluster.held_back, cluster.holds = cluster.held_back, [], no_messages
        assert len(delayed) == len(keys)
        patient.pipeline(*[f"SET {key} kept" for key in keys])
        for sender, target, message in delayed:
            cluster.nodes[target].on_message(sender, message, 100)
        cluster.world.run(1_200)
        values += patient.pipeline(*[f"GET {key}" for key in keys])
    return set(values), sum(isinstance(message, WaitingAsk) for *_, message in cluster.sent)


@pytest.mark.sample(3)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("write", ["DEL {}", "SET {} late", "APPEND {} late", "GETDEL {}"])
def test_timed_out_writes_are_dropped_after_each_stall_with_one_question(conflicts, write):
    assert values_after_timed_out_writes(conflicts, write, 3) == ({b"kept"}, 3)


@pytest.mark.sources
def test_that_scenario_catches_a_late_write_that_does_not_ask():
    with caught("a-late-write-does-not-ask"):
        assert values_after_timed_out_writes("siblings", "DEL {}", 2)[0] == {b"kept"}


@pytest.mark.every_case
@pytest.mark.parametrize("client_leaves", [True, False])
def test_a_target_that_was_cut_off_goes_on_only_if_the_client_still_waits(client_leaves):
    cluster, servers = start("siblings", 4)  # A sender that is a replica would spare the read.
    (target, _, other), (origin,) = cluster.preference_list(b"k")
    first, second = ClusterClient(cluster, servers[origin - 1]), ClusterClient(cluster, servers[other - 1])
    cluster.holds = messages_of(ReadReply)
    first.send("HSET b:k f old")
    cluster.run_until(lambda: cluster.held_back)
    cluster.holds = lambda sender, to, message: target in (sender, to)
    cluster.world.run(200)
    if client_leaves:
        first.connection.eof_received()
        cluster.nodes[other].peers.detector.suspect(target, cluster.nodes[other].ports.clock.monotonic_ms(), "test")
        cluster.nodes[origin].peers.detector.suspect(target, cluster.nodes[origin].ports.clock.monotonic_ms(), "test")
        assert second.call("HSET", "b:k", "f", "kept") in (0, 1)
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(5_000)
    assert client_leaves or first.reply() == 1
    assert second.call("HGET", "b:k", "f") == (b"kept" if client_leaves else b"old")


@pytest.mark.every_case
@pytest.mark.parametrize("client_leaves", [True, False])
def test_a_forwarded_expire_goes_on_after_a_slow_read_only_if_the_client_still_waits(client_leaves):
    """Only a node in another region forwards an EXPIRE, so the test takes that step itself."""
    cluster, servers = start("siblings", 5)
    cluster.follow_key(b"k")
    target, origin = cluster.replicas[0], cluster.nodes[cluster.others[0]]
    client = ClusterClient(cluster, servers[target - 1])
    client.call("SET", "b:k", "kept")
    cluster.holds = lambda sender, to, message: to == target and sender in cluster.replicas
    limit = Limit(origin.ports.clock, duration_ms=1_000)
    request = ExpiryRequest(b"b", b"k", expiry_ms=origin.ports.clock.wall_ms() + 100_000)
    forward_expiry(origin.router, request, limit, lambda result: None)
    cluster.world.run(100)
    limit.gave_up = lambda: client_leaves
    cluster.holds = no_messages
    cluster.release_held()
    cluster.world.run(2_000)
    assert client.call("TTL", "b:k") == (-1 if client_leaves else 98)


def test_a_write_whose_sender_stays_silent_is_dropped_and_leaves_its_key_to_others():
    cluster, servers = start("siblings", 4)  # A sender that is a replica would spare the read.
    (target, *_), (origin,) = cluster.preference_list(b"k")
    first, second = ClusterClient(cluster, servers[origin - 1]), ClusterClient(cluster, servers[target - 1])
    cluster.holds = messages_of(ReadReply)
    first.send("HSET b:k f old")
    cluster.run_until(lambda: cluster.held_back)
    cluster.world.run(200)
    cluster.holds = no_messages
    cluster.talking.remove(origin)
    pause(cluster, [origin], 10_000)
    cluster.release_held()
    began_ms = cluster.world.now_ms
    assert second.call("HSET", "b:k", "g", "kept") == 1
    assert 500 <= cluster.world.now_ms - began_ms < 1_000
    assert second.call("HKEYS", "b:k") == [b"g"]


@pytest.mark.every_case
@pytest.mark.parametrize("write", ["SET b:k old", "DEL b:k", "APPEND b:k old"])
def test_a_deposed_leader_does_not_pass_on_a_write_whose_client_has_timed_out(write):
    cluster, servers = start("none")
    leader, origin, other = cluster.preference_list(b"k")[0]
    first, second = ClusterClient(cluster, servers[origin - 1]), ClusterClient(cluster, servers[other - 1])
    first.call("SET", "b:k", "first")
    groups = cluster.nodes[leader].router.group_path.groups
    groups.pause.version = cluster.nodes[leader].view.version
    first.send(write)
    cluster.world.run(70)
    first.connection.eof_received()
    cluster.holds = lambda sender, to, message: leader in (sender, to)
    cluster.talking.remove(leader)
    assert second.call("SET", "b:k", "kept") == b"OK"
    groups.pause.version = -1
    cluster.holds = no_messages
    cluster.talking.add(leader)
    cluster.release_held()
    cluster.world.run(3_000)
    assert second.call("GET", "b:k") == b"kept"
