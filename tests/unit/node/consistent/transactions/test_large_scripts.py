"""Scripts, functions and MULTI with many keys: they are all or nothing, and beyond the limits they change nothing."""

import pytest
from hiredis import ReplyError

from quorate.api.resp.commands.script_calls import ScriptCalls
from quorate.api.resp.scripting import sandbox
from quorate.base import limits
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Read
from quorate.node.consistent.transactions import committer, steps
from quorate.values.request_parts import step_of
from quorate.values.step_types import Abort, Apply, Check, Commit, Prepare
from tests.support.clusters.transaction_cluster import TransactionCluster

pytestmark = pytest.mark.extended

KEYS = [f"b:{number:03}" for number in range(270)]
INVALIDATE_TAG_LUA = """
local names = redis.call('SMEMBERS', keys[1])
for first = 1, #names, 100 do redis.call('DEL', unpack(names, first, math.min(first + 99, #names))) end
return redis.call('DEL', keys[1])
"""
INVALIDATE_COMMAND = ("EVAL", "local keys = KEYS " + INVALIDATE_TAG_LUA, 1, "b:tag")
LIBRARY = f"#!lua name=cache\nredis.register_function('invalidate', function(keys) {INVALIDATE_TAG_LUA} end)"
WAYS_TO_INVALIDATE = {
    "script": [INVALIDATE_COMMAND],
    "function": [("FCALL", "invalidate", 1, "b:tag")],
    "MULTI": [("MULTI",), *[("DEL", key) for key in ["b:tag", *KEYS]], ("EXEC",)],
}


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch):
    monkeypatch.setattr(limits, "ATOMIC_COMMAND_KEYS_MAX", 100)
    monkeypatch.setattr(limits, "ISOLATED_KEYS_MAX", 150)
    monkeypatch.setattr(limits, "ONE_ROUND_KEYS_MAX", 256)
    monkeypatch.setattr(steps, "_ITEMS_PER_STEP", 64)


def cluster_with_tagged_keys(size=3, value="old"):
    cluster = TransactionCluster(size)
    client = cluster.client(1)
    client.send(*[("SET", key, value) for key in KEYS], ("SADD", "b:tag", *KEYS))
    client.reply()
    client.call("FUNCTION", "LOAD", LIBRARY)
    cluster.world.run(1_000)
    cluster.run_here(*cluster.nodes)  # A compiled leader ignores `small_bounds`.
    return cluster


def count_existing_keys(cluster, node):
    return cluster.client(node).call("EXISTS", "b:tag", *KEYS)


def leader_of(cluster):
    return next(number for number, node in cluster.nodes.items() if node.consensus.groups.report()["leading"])


def on_step(cluster, node, action, key, event):
    """Call `event` once, right after the node has sent this step."""
    put, events = cluster.nodes[node].put, [event]

    def send(request, reply):
        put(request, reply)
        if events and step_of(request) is not None and (type(step_of(request)), request.key) == (action, key):
            cluster.ports[node].call_soon(events.pop())

    cluster.send_steps_by(node, send)
    return events


@pytest.mark.sample(1)
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("way", WAYS_TO_INVALIDATE)
def test_a_script_deletes_all_keys_of_a_cache_tag_in_one_transaction(way, size):
    cluster = cluster_with_tagged_keys(size)
    client = cluster.client(2)
    client.send(*WAYS_TO_INVALIDATE[way])
    assert client.reply() in (1, [1] * (len(KEYS) + 1))
    assert count_existing_keys(cluster, 3) == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("way", WAYS_TO_INVALIDATE)
def test_a_script_on_a_replica_reads_keys_from_the_local_copies(way):
    cluster = cluster_with_tagged_keys()
    cluster.sent.clear()
    client = cluster.client(2)
    client.send(*WAYS_TO_INVALIDATE[way])
    assert not isinstance(client.reply(), ReplyError)
    assert sum(isinstance(message, Read) for _, _, message in cluster.sent) < 10


@pytest.mark.sample(2)
@pytest.mark.parametrize(("action", "key"), [(Prepare, b"150"), (Commit, b"000"), (Apply, b"150")])
@pytest.mark.parametrize("dies", ["leader", "coordinator", "both"])
def test_a_large_script_is_atomic_if_its_node_dies(dies, action, key):
    cluster = cluster_with_tagged_keys()
    leader = leader_of(cluster)
    follower, survivor = (number for number in cluster.nodes if number != leader)
    coordinator = leader if dies == "both" else follower
    events = on_step(
        cluster, coordinator, action, key, lambda: cluster.kill(leader if dies == "leader" else coordinator)
    )
    client = cluster.client(coordinator)
    client.send(INVALIDATE_COMMAND)
    cluster.run_until(lambda: not events)
    if dies == "leader":
        assert client.reply() == 1
    cluster.run_until(lambda: not any(one.intent for one in cluster.pending()), 20_000)
    outcomes = {Prepare: [len(KEYS) + 1], Commit: [0, len(KEYS) + 1], Apply: [0]}
    assert count_existing_keys(cluster, survivor) in ([0] if dies == "leader" else outcomes[action])


def test_transaction_recovery_does_not_query_the_primary_key_for_each_intent(monkeypatch):
    cluster, asked, send = cluster_with_tagged_keys(), [], steps.send
    events = on_step(cluster, 2, Apply, b"001", lambda: cluster.kill(2))
    monkeypatch.setattr(steps, "send", lambda node, put: asked.append(type(step_of(put))) or send(node, put))
    cluster.client(2).send(INVALIDATE_COMMAND)
    cluster.run_until(lambda: not events and not any(one.intent for one in cluster.pending()), 20_000)
    assert 0 < asked.count(Check) + asked.count(Abort) <= 2 * limits.FAN_OUT_REQUESTS_MAX


def test_a_write_that_races_with_a_large_script_is_not_lost():
    cluster = cluster_with_tagged_keys()
    script = "for number = 0, 269 do redis.call('APPEND', string.format('b:%03d', number), '+') end"
    other, client = cluster.client(3), cluster.client(2)
    events = on_step(cluster, 2, Prepare, b"001", lambda: other.send(("SET", KEYS[-1], "new")))
    assert client.call("EVAL", script, 0) is None and not events and other.reply() == b"OK"
    assert client.call("MGET", KEYS[0], KEYS[-1]) == [b"old+", b"new+"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("way", WAYS_TO_INVALIDATE)
@pytest.mark.parametrize(
    ("setting", "keys_max", "bytes_max"),
    [("transaction_keys_max", len(KEYS), 1 << 20), ("transaction_bytes_max", 1_000, 200_000)],
)
def test_a_script_beyond_a_limit_is_refused_without_reads_and_the_error_names_the_setting(
    way, setting, keys_max, bytes_max
):
    cluster = cluster_with_tagged_keys(value="x" * 1_000)
    cluster.server(2).database.limit_transactions(keys_max, bytes_max)
    cluster.sent.clear()
    client = cluster.client(2)
    client.send(*WAYS_TO_INVALIDATE[way])
    assert setting in str(client.reply())
    assert sum(isinstance(message, Read) for _, _, message in cluster.sent) < 10
    assert not cluster.pending() and count_existing_keys(cluster, 1) == len(KEYS) + 1
    cluster.server(2).database.limit_transactions(len(KEYS) + 1, 1 << 20)
    client.send(*WAYS_TO_INVALIDATE[way])
    assert not isinstance(client.reply(), ReplyError)


def test_a_scripts_time_limit_grows_with_the_elements_that_it_reads(monkeypatch):
    monkeypatch.setattr(sandbox, "LONG_SCRIPT_MS_MAX", 0)
    monkeypatch.setattr(sandbox, "LONG_SCRIPT_MS_PER_ITEM", 100)
    client = TransactionCluster(1).client(1)
    client.call("SADD", "b:jobs", *KEYS)
    work = "for _ = 1, 2e6 do end "
    assert client.call("EVAL", "redis.call('SMEMBERS', KEYS[1]) " + work + "return 1", 1, "b:jobs") == 1
    assert "too long" in str(client.call("EVAL", work, 0))


def test_a_scripts_reply_may_be_as_large_as_the_setting_allows():
    cluster = TransactionCluster(1)
    client, size = cluster.client(1), 7 << 20
    client.call("SET", "b:k", bytes(size))
    script = "local all = redis.call('MGET', KEYS[1], KEYS[1], KEYS[1], KEYS[1]) return redis.call('STRLEN', KEYS[1])"
    assert client.call("EVAL", script, 1, "b:k") == size
    cluster.server(1).database.limit_transactions(1_000, 3 * size)
    assert "replies of at most" in str(client.call("EVAL", script, 1, "b:k"))


def slow_down(cluster, node, monkeypatch):
    """Make each run of a script, and each round of its commit, take longer than another write may wait."""
    pause, put = ScriptCalls.pause, cluster.nodes[node].put
    monkeypatch.setattr(sandbox, "SCRIPT_INSTRUCTIONS_MAX", 0)
    monkeypatch.setattr(sandbox, "_STEP_S", 10)
    monkeypatch.setattr(ScriptCalls, "pause", lambda self: pause(self, 1_000))

    def send(request, reply):
        delay_ms = 1_200 if type(step_of(request)) is Prepare else 0
        put(request, lambda answer: cluster.ports[node].call_later(delay_ms, lambda: reply(answer)))

    cluster.send_steps_by(node, send)


MOVE_JOBS_SCRIPT = """
for _ = 1, 1000 do end
local jobs = redis.call('ZRANGEBYSCORE', KEYS[1], 0, 0)
redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #jobs - 1)
return redis.call('RPUSH', KEYS[2], unpack(jobs))
"""


@pytest.mark.sources
@pytest.mark.sample(1)
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("queue", ["b:a", "b:z"])
def test_a_long_script_and_the_steady_writers_of_its_keys_all_succeed(queue, size, monkeypatch):
    cluster = TransactionCluster(size)
    client, producers, added = cluster.client(2), [cluster.client(node) for node in cluster.nodes], 0
    client.call("ZADD", "b:delayed", *[word for key in KEYS for word in (0, key)])
    slow_down(cluster, 2, monkeypatch)
    client.send(("EVAL", MOVE_JOBS_SCRIPT, 2, "b:delayed", queue))
    while not client.has_reply():
        added += 1
        producers[added % size].send(("ZADD", "b:delayed", 1, added))
        cluster.run_until(producers[added % size].has_reply, 30_000)
        assert producers[added % size].reply() == 1
        cluster.world.run(100)
    assert client.reply() == len(KEYS)
    assert client.call("ZADD", "b:delayed", 1, "last") == 1 and client.call("ZCARD", "b:delayed") == added + 1


@pytest.mark.sources
def test_a_script_whose_undeclared_keys_keep_changing_succeeds(monkeypatch):
    cluster = cluster_with_tagged_keys()
    client, writer, number = cluster.client(2), cluster.client(3), 0
    slow_down(cluster, 2, monkeypatch)
    client.send(INVALIDATE_COMMAND)
    while not client.has_reply():
        number += 1
        writer.send(("APPEND", KEYS[-1 - number % 50], "+"))
        cluster.run_until(writer.has_reply, 30_000)
        assert not isinstance(writer.reply(), ReplyError)
        cluster.world.run(100)
    assert client.reply() == 1


@pytest.mark.parametrize("write", ["SET b:k 2", "INCR b:k", "DEL b:k", "MSET b:k 2 b:other 2"])
def test_a_write_waits_for_a_non_preemptible_lock_until_its_holder_dies(write):
    cluster, replies = TransactionCluster(), []
    cluster.client(1).call("SET", "b:k", 1)
    holder, other = (number for number in cluster.nodes if number != leader_of(cluster))
    cluster.nodes[holder].transactions().reserve((b"b", b"k"), 1, limits.FIRM_LOCK_MS, False, replies.append)
    cluster.run_until(lambda: bool(replies))
    client = cluster.client(other)
    client.send(write.split())
    cluster.world.run(3_000)
    assert not client.has_reply()
    cluster.kill(holder)
    cluster.run_until(client.has_reply, 1_000)
    assert client.reply() in (1, 2, b"OK")


def test_the_intents_of_a_failed_attempt_do_not_block_the_next_attempt():
    cluster = cluster_with_tagged_keys()
    put, outage = cluster.nodes[2].put, []

    def send(request, reply):
        if (type(step_of(request)), request.key) == (Prepare, b"150") and not outage:
            outage.append(cluster.ports[2].monotonic_ms() + 4_000)
        if outage and cluster.ports[2].monotonic_ms() < outage[0]:
            reply(Failure("overloaded", "busy"))
        else:
            put(request, reply)

    cluster.send_steps_by(2, send)
    assert cluster.client(2).call(*INVALIDATE_COMMAND) == 1
    assert outage[0] <= cluster.ports[2].monotonic_ms() < outage[0] + 3_000
    assert cluster.client(3).call(*INVALIDATE_COMMAND) == 0


@pytest.mark.parametrize("way", ["script", "MULTI"])
@pytest.mark.parametrize("excess", [0, 1])
def test_a_transaction_may_write_exactly_as_much_as_the_setting_allows(way, excess):
    cluster = TransactionCluster(1)
    client, size = cluster.client(1), 1 << 20
    cluster.server(1).database.limit_transactions(1_000, 2 * size)
    commands = [["SETRANGE", "b:x", size - 1, "v"], ["SETRANGE", "b:y", size - 1 + excess, "v"]]
    script = " ".join([f"redis.call{tuple(command)}" for command in commands])
    reply = client.call("EVAL", script, 0) if way == "script" else client.multi(commands)
    assert ("transaction_bytes_max" in str(reply)) == bool(excess)
    assert client.call("EXISTS", "b:x", "b:y") == (0 if excess else 2)


@pytest.mark.extended
def test_large_values_are_committed_a_few_at_a_time(monkeypatch):
    cluster, chunks, send_some = TransactionCluster(1), [], steps.send_some

    def counting(node, requests, insists):
        chunks.append(len(requests))
        return send_some(node, requests, insists)

    monkeypatch.setattr(steps, "send_some", counting)
    monkeypatch.setattr(committer, "send_some", counting)
    client = cluster.client(1)
    assert client.call("EVAL", "for i = 1, 9 do redis.call('SETRANGE', 'b:' .. i, 2^20 - 1, 'v') end", 0) is None
    assert client.call("STRLEN", "b:9") == 1 << 20 and chunks == [4] * 4
