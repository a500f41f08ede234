"""Every write command, over every type of value, outlasts a stall of the cluster, and waits for no silent host."""

import random
from functools import cache

import pytest

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.small_cluster import messages_of, no_messages
from tests.support.clusters.stalls import KINDS, pause, start
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.command_examples import ONE_PUT, PROGRAMS, SET_UP, library

KEYS = SET_UP[0].split()[1:]
PREVIOUS = {
    "nothing": ["DEL @"],
    "string": ["SET @ v"],
    "counter": ["INCR @"],
    "hash": ["HSET @ f 1"],
    "set": ["SADD @ m"],
    "sorted set": ["GEOADD @ 1 1 m"],
    "hyperloglog": ["PFADD @ m"],
    "list": ["RPUSH @ 1 2"],
    "stream": ["XADD @ 1-1 f v", "XGROUP CREATE @ g 0"],
}
NEVER_FAIL = ["GET s", "SET s w", "SETEX s 9 v", "MSET s 1 n 2", "DEL s", "UNLINK s"]
LINES = list(dict.fromkeys([*NEVER_FAIL, *ONE_PUT, *PROGRAMS, "GETDEL s"]))
TEMPORARY = ("UNKNOWN", "UNAVAILABLE", "OVERLOADED")


def send_all(cluster, servers, previous):
    """Send each line on its own connection and keys. Its first source key holds the `previous` type."""
    commands = {}
    ClusterClient(cluster, servers[0]).call("FUNCTION", "LOAD", library("up", "INCR"))
    for server in servers:
        ClusterClient(cluster, server).call("SCRIPT", "LOAD", "return")
    for number, line in enumerate(LINES):
        words = line.replace("x *", "x 5-5").split()
        source = next((word for word in words if word in KEYS and word != "to"), "to")
        client = ClusterClient(cluster, servers[number % len(servers)])
        client.send(*[one.replace("@", f"b:{number}{source}") for one in PREVIOUS[previous]])
        commands[client] = [f"b:{number}{word}" if word in KEYS else word for word in words]
    cluster.world.run(500)
    for client, command in commands.items():
        client.send(command)
    return dict(zip(LINES, commands, strict=True))


def replies_of(clients):
    return {line: str(client.reply()) for line, client in clients.items()}


@cache
def usual_replies(conflicts, previous):
    return replies_of(send_all(*start(conflicts), previous))


@pytest.mark.extended
@pytest.mark.sample(4)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("previous", PREVIOUS)
@pytest.mark.parametrize(("size", "after_ms"), [(3, 0), (5, 1.5), (3, 2.5), (5, 3.5), (3, 4.5), (3, 6.5), (5, 8.5)])
def test_a_stall_of_all_nodes_changes_no_reply(conflicts, previous, size, after_ms):
    cluster, servers = start(conflicts, size)
    clients = send_all(cluster, servers, previous)
    cluster.world.run(after_ms)
    pause(cluster, cluster.nodes, 3_000)
    usual = usual_replies(conflicts, previous)
    changed = {line: reply for line, reply in replies_of(clients).items() if reply != usual[line]}
    assert not changed, str(changed)


@pytest.mark.extended
@pytest.mark.sample(4)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("previous", PREVIOUS)
@pytest.mark.parametrize(("size", "silent", "after_ms"), [(3, 1, 0), (3, 2, 1.5), (3, 3, 3.5), (5, 2, 0), (5, 4, 2.5)])
def test_no_command_waits_for_a_silent_host(conflicts, previous, size, silent, after_ms):
    cluster, servers = start(conflicts, size)
    del servers[silent - 1]
    clients = send_all(cluster, servers, previous)
    cluster.world.run(after_ms)
    cluster.talking.remove(silent)
    pause(cluster, [silent], 60_000)
    cluster.world.run(300)
    assert [line for line in NEVER_FAIL if not clients[line].has_reply()] == []
    cluster.world.run(1_500)
    assert [line for line in LINES if not clients[line].has_reply()] == []
    for line, reply in replies_of(clients).items():
        if line in NEVER_FAIL or not reply.startswith(TEMPORARY):
            assert reply == usual_replies(conflicts, previous)[line], line


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("previous", ["SET b:k 1", "INCR b:k"])
@pytest.mark.parametrize(("write", "reply"), [("SET b:k 5", b"OK"), ("DEL b:k", 1)])
class TestARepeatedWrite:
    def begin(self, conflicts, previous, write, holds):
        cluster, servers = start(conflicts, 4)
        (target, other, _), (origin,) = cluster.preference_list(b"k")
        client = ClusterClient(cluster, servers[origin - 1])
        client.pipeline(previous)
        cluster.world.run(20)
        cluster.talking.remove(target)
        cluster.holds = messages_of(holds)
        client.send(write)
        cluster.world.run(10)
        cluster.holds = no_messages
        return cluster, target, client, ClusterClient(cluster, servers[other - 1])

    def test_keeps_what_has_replaced_its_first_attempt(self, conflicts, previous, write, reply):
        cluster, target, client, other = self.begin(conflicts, previous, write, ForwardReply)
        other.call("SET", "b:k", "later")
        cluster.drops = lambda sender, receiver, message: target in (sender, receiver)
        assert (client.reply(), client.call("GET", "b:k")) == (reply, b"later")

    @pytest.mark.parametrize("later", ["SET b:k 7", "INCR b:k", "DEL b:k"])
    @pytest.mark.parametrize("misses_writes", [False, True])
    def test_is_not_applied_again_by_its_first_target(self, conflicts, previous, write, reply, later, misses_writes):
        cluster, target, client, _ = self.begin(conflicts, previous, write, ForwardPut)
        cluster.drops = lambda sender, receiver, message: sender == target or (misses_writes and receiver == target)
        assert client.reply() == reply
        _, value = client.pipeline(later, "GET b:k")
        cluster.drops = no_messages
        cluster.release_held()
        cluster.world.run(3_000)
        assert client.call("GET", "b:k") == value


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(("previous", "count"), [("PING", 0), ("DEL b:{k}1", 0), ("SET b:{k}1 v", 1)])
def test_a_repeated_delete_of_several_keys_counts_those_that_existed(conflicts, previous, count):
    cluster, servers = start(conflicts, 4)
    (target, _, _), (origin,) = cluster.preference_list(b"{k}1")
    client = ClusterClient(cluster, servers[origin - 1])
    client.pipeline(previous)
    cluster.world.run(20)
    cluster.talking.remove(target)
    cluster.holds = messages_of(ForwardPut)
    client.send("DEL b:{k}1 b:{k}2")
    cluster.run_until(lambda: cluster.held_back, step_ms=1)
    cluster.release_held()
    cluster.holds = messages_of(ForwardReply)
    cluster.world.run(10)
    cluster.holds = no_messages
    cluster.drops = lambda sender, receiver, message: target in (sender, receiver)
    assert client.reply() == count and cluster.counter("forwards_repeated")


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seed", range(5))
def test_no_write_of_a_busy_string_fails_when_its_first_replica_falls_silent(conflicts, size, seed):
    rng = random.Random(seed)
    cluster, servers = start(conflicts, size)
    silent = cluster.preference_list(b"k")[0][0]
    del servers[silent - 1]
    clients = []
    for number in range(400):
        if number == 60:
            cluster.talking.remove(silent)
            pause(cluster, [silent], 60_000)
        clients.append(ClusterClient(cluster, rng.choice(servers)))
        clients[-1].send(rng.choice([f"SET b:k {number}", f"SET b:k {number}", "DEL b:k", "GET b:k"]))
        cluster.world.run(rng.uniform(0, 1.2))
    replies = [(number, str(client.reply())) for number, client in enumerate(clients)]
    errors = [one for one in replies if one[1].startswith(TEMPORARY)]
    assert not errors, str(errors)
