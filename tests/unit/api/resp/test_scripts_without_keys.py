"""With `as_redis`, a script that declares no keys runs at the leader of its database."""

import pytest

from quorate.api.resp.scripting.sandbox import digest_of
from quorate.values.flat_writes import ForwardPut, RunBatch
from tests.support.protocols.cluster_client import ClusterClient
from tests.unit.api.resp.three_servers import RedisServers

ADD = "return redis.call('INCR', ARGV[1])"
GET = "return redis.call('GET', ARGV[1])"
LIBRARY = """#!lua name=counting
redis.register_function('add', function(_, names) return redis.call('INCR', names[1]) end)
redis.register_function('one', function() return 1 end)"""


def start_cluster(size=4, **more):
    cluster = RedisServers(size=size, anti_entropy=True, as_redis=True, **more)
    cluster.run_until(lambda: not any(node.unready_reason() for node in cluster.nodes.values()), "all nodes are ready")
    client = connect(cluster, 1)
    client.pipeline(("FUNCTION", "LOAD", LIBRARY), ("SCRIPT", "LOAD", ADD), ("SCRIPT", "LOAD", GET), "SET warm 1")
    cluster.world.run(3_000)
    return cluster


def connect(cluster, node):
    return ClusterClient(cluster, cluster.servers[node])


def leader_of(cluster, database=0):
    return int(connect(cluster, 1).call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"mymaster-db{database}")[1]) - 7400


@pytest.fixture(scope="module")
def cluster():
    return start_cluster()


def replies_from_leader(client, *commands):
    cluster = client.cluster
    cluster.sent.clear()
    declined = cluster.counter("transactions_declined")
    replies = client.pipeline(*commands)
    sent = {type(message.request.step) for _, _, message in cluster.sent if isinstance(message, ForwardPut)}
    assert sent == {RunBatch} and cluster.counter("transactions_declined") == declined, commands
    return replies


@pytest.mark.parametrize("database", [0, 5])
def test_each_form_of_call_runs_at_the_leader(cluster, database):
    for node in cluster.nodes.keys() - {leader_of(cluster, database)}:
        client = connect(cluster, node)
        client.pipeline(("SELECT", database), "DEL n")
        calls = [("EVAL", ADD, 0, "n"), ("EVALSHA", digest_of(ADD.encode()), 0, "n"), "FCALL add 0 n"]
        assert [replies_from_leader(client, call)[0] for call in calls] == [1, 2, 3]
        assert replies_from_leader(client, *calls, "INCR n", ("EVAL_RO", GET, 0, "n")) == [4, 5, 6, 7, b"7"]
        assert replies_from_leader(client, "MULTI", *calls, "EXEC")[-1] == [8, 9, 10]
        assert replies_from_leader(client, ("EVAL_RO", GET, 0, "n")) == [b"10"]


def test_a_script_that_publishes_on_quiet_channels_stays_at_the_leader(cluster):
    script = "redis.call('INCR', ARGV[1]) return redis.call('PUBLISH', ARGV[1], 'news')"
    rooms = [f"room{number}" for number in range(8)]
    listeners = [cluster.client(1 + number % 4, f"SUBSCRIBE {room}") for number, room in enumerate(rooms)]
    client = connect(cluster, leader_of(cluster) % 4 + 1)
    client.call("SCRIPT", "LOAD", script)
    cluster.world.run(100)
    assert replies_from_leader(client, *[("EVAL", script, 0, room) for room in rooms]) == [1] * len(rooms)
    assert [len(one.pushes(20)) for one in listeners] == [1] * len(rooms)
    assert client.call("MGET", *rooms) == [b"1"] * len(rooms)


def test_a_script_that_invents_channels_or_uses_other_groups_runs_once(cluster):
    other = next(number for number in range(1, 16) if leader_of(cluster, number) != leader_of(cluster))
    client = connect(cluster, 2)
    across = f"redis.call('INCR', 'both') redis.call('SELECT', {other}) return redis.call('INCR', 'both')"
    inventing = "for _ = 1, 9 do redis.call('PUBLISH', math.random(), 1) end return redis.call('INCR', 'both')"
    listing = "return redis.call('INCRBY', 'both', #redis.call('KEYS', 'both'))"
    assert client.pipeline(*[("EVAL", script, 0) for script in (across, inventing, listing)]) == [1, 2, 3]
    assert client.pipeline("GET both", ("SELECT", other), "GET both") == [b"3", b"OK", b"1"]


def test_a_script_pops_nothing_that_a_blocked_client_is_owed(cluster):
    worker, producer = connect(cluster, 1), connect(cluster, 2)
    pop = ("EVAL", "return redis.call('LPOP', 'jobs')", 0)
    producer.pipeline(pop)
    worker.send("BLPOP jobs 0")
    cluster.world.run(1_500)
    assert producer.pipeline("RPUSH jobs one", pop) == [1, None]
    assert worker.reply() == [b"jobs", b"one"]


def test_a_script_that_uses_no_key_needs_no_majority():
    cluster = start_cluster(3)
    alone = leader_of(cluster) % 3 + 1
    others = cluster.nodes.keys() - {alone}
    cluster.muted |= others
    client = ClusterClient(cluster, cluster.servers[alone], reply_ms_max=100)
    assert client.pipeline(("EVAL", "return 1", 0), ("EVAL", "return #redis.call('time')", 0)) == [1, 2]
    for node in others:
        cluster.kill(node)
    cluster.world.run(10)
    assert client.call("EVAL", f"if ARGV[1] then {ADD} end return 3", 0) == 3
