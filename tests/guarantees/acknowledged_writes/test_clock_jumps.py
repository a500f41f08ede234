"""A host whose clock jumps deletes nothing early, through any command or background task."""

import pytest

from quorate.base.options import NodeOptions
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import no_messages
from tests.support.protocols.cluster_client import session_of

HOUR_MS = 3_600_000
OPTIONS = NodeOptions(clock_check_interval_ms=250, sweep_interval_ms=500, grace_ms=1_000, collect_quiet_ms=100)
CASES = [
    # The first write, a command during the jump, a later read, and the replies that keep the first write.
    ("SET @ v", "GET @", "GET @", [b"v"]),
    ("SET @ v", "EXPIRE @ 30", "GET @", [b"v"]),
    ("SET @ v", "SET @ v EX 30", "GET @", [b"v"]),
    ("SET @ v", "APPEND @ w", "GET @", [b"v", b"vw"]),
    ("INCRBY @ 7", "INCR @", "GET @", [b"7", b"8"]),
    ("SADD @ a", "SADD @ b", "SISMEMBER @ a", [1]),
]
CONSENSUS_CASES = [
    ("SET @ v", "SET @ thief NX", "GET @", [b"v"]),
    ("SET @ v", "EVAL redis.call('get',KEYS[1]) 1 @", "GET @", [b"v"]),
    ("HSET @ f 1 g 2; HEXPIRE @ 20 FIELDS 1 f", "HGETALL @", "HGET @ f", [b"1"]),
]


@pytest.mark.extended
@pytest.mark.sample(6)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("jump_ms", [2 * HOUR_MS, -2 * HOUR_MS, 50_000])
def test_keys_with_ttls_survive_a_jump_of_any_one_clock(conflicts, size, jump_ms):
    cluster = RedisCluster(f"conflicts={conflicts}", size=size, options=OPTIONS)
    cluster.world.run(500)
    cases = CASES + CONSENSUS_CASES if conflicts == "none" else CASES
    for node in cluster.nodes:
        for number, (write, command, read, replies) in enumerate(cases):
            key = f"b:{node}.{number}"
            cluster.call(node, f"{write}; EXPIRE @ 30".replace("@", key))
            cluster.ports[node].skew_ms = jump_ms
            client = session_of(cluster, node)
            client.send(command.replace("@", key))
            cluster.world.run(1_000)
            cluster.ports[node].skew_ms = 0
            cluster.world.run(3_000)
            client.reply()
            assert cluster.call(node, read.replace("@", key)) in replies, command


@pytest.mark.parametrize("size", [1, 2, 3])
def test_keys_expire_when_all_clocks_jump_together(size):
    cluster = RedisCluster(size=size, options=OPTIONS)
    cluster.call(1, "SET b:k v EX 600; wait 500")
    for ports in cluster.ports.values():
        ports.skew_ms = HOUR_MS
    cluster.world.run(5_000)
    assert [cluster.call(node, "GET b:k") for node in cluster.nodes] == [None] * size


TTL_WRITES = ["SET @ v EX 600", "SETEX @ 600 v", "SET @ v; EXPIRE @ 600", "SET @ v; GETEX @ EX 600"]
TTL_WRITES += ["SADD @ m; EXPIRE @ 600", "KV.PUT @ v TTL 600"]
CONSENSUS_TTL_WRITES = ["SET @ v NX EX 600", "EVAL redis.call('setex',KEYS[1],600,1) 1 @"]


@pytest.mark.extended
@pytest.mark.sample(6)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
@pytest.mark.parametrize(("size", "dead"), [(3, 0), (3, 1), (5, 0)])
@pytest.mark.parametrize("jump_ms", [2 * HOUR_MS, -2 * HOUR_MS, 30_000])
def test_a_ttl_counts_from_the_new_time_when_all_clocks_have_just_jumped(conflicts, size, dead, jump_ms):
    cluster = RedisCluster(f"conflicts={conflicts} ttl=600", size=size, options=OPTIONS)
    if dead:
        cluster.kill(size)
    cluster.world.run(3_000)
    writes = ["SET @ v", "INCR @", *TTL_WRITES, *(CONSENSUS_TTL_WRITES if conflicts == "none" else [])]
    pipelines = [write.replace("@", f"b:{number}").split("; ") for number, write in enumerate(writes)]
    for *earlier, _ in pipelines:
        for line in earlier:
            cluster.call(1, f"{line}; EXPIRE {line.split()[1]} 100000")
    for ports in cluster.ports.values():
        ports.skew_ms = jump_ms
    clients = [session_of(cluster, 1) for _ in writes]
    for client, pipeline in zip(clients, pipelines, strict=True):
        client.send(pipeline[-1])
    cluster.world.run(5_000)
    for number, client in enumerate(clients):
        assert 590 <= cluster.call(2, f"TTL b:{number}") <= 596, (writes[number], client.reply())


def test_a_forwarded_write_waits_until_its_coordinator_has_the_new_time():
    cluster = RedisCluster(size=5, options=OPTIONS)
    cluster.world.run(500)
    origin = cluster.preference_list(b"k")[1][0]
    cluster.holds = lambda sender, target, message: origin not in (sender, target)
    for ports in cluster.ports.values():
        ports.skew_ms = HOUR_MS
    session_of(cluster, origin).send("SET b:k v EX 600")
    cluster.world.run(20)
    cluster.holds = no_messages
    cluster.release_held()
    assert 590 <= cluster.call(origin, "wait 3000; TTL b:k") <= 600


def test_a_node_that_reaches_no_other_host_soon_continues_from_its_previous_time():
    cluster = RedisCluster("r=1 w=1", size=3, options=OPTIONS)
    cluster.call(1, "SET b:k v EX 600; wait 500")
    cluster.isolate(1)
    cluster.ports[1].skew_ms = HOUR_MS
    assert cluster.call(1, "TTL b:k") >= 597
