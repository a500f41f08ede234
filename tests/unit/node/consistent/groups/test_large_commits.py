"""A large transaction within one group is one log entry, which is prepared and applied in steps."""

import pytest

from quorate.base.limits import ONE_ROUND_KEYS_MAX
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.net.waits import pause
from quorate.node.consistent.groups import commits, key_writes
from quorate.replica.consensus.messages import Accept
from quorate.replica.consensus.tail import LARGE_ENTRY_KEYS
from quorate.values.consensus.records import decode_consensus_record
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster

pytestmark = [pytest.mark.extended, pytest.mark.sources]

COUNT = 270
LUA = """
local step = redis.call('GET', 'b:step') or 1
for number = 1, ARGV[1] do
    redis.call('INCRBY', 'b:' .. number, step)
    redis.call('RPUSH', KEYS[1], number)
end
return redis.call('SET', 'b:note', ARGV[2], 'EX', 1000)
"""


@pytest.fixture(autouse=True)
def slow_steps(monkeypatch):
    """Make each step take virtual time, so that other events can fall between two."""
    monkeypatch.setattr(commits, "pause", lambda ports, delay_ms: pause(ports, 10))


def start_script(cluster, note=b"note"):
    cluster.run_here(2)
    client = cluster.client(2)
    client.send(("EVAL", LUA, 1, "b:list", COUNT, note))
    return client


def tail_of(cluster, number):
    return cluster.nodes[number].storage.tails.of(GROUP)


def run_until_keys_are_read(cluster):
    cluster.run_until(lambda: bool(tail_of(cluster, 1).write_observers))
    cluster.world.run(25)
    assert tail_of(cluster, 1).write_observers


def counters(cluster):
    client = cluster.client(3)
    assert client.call("LRANGE", "b:list", 0, -1) == [b"%d" % number for number in range(1, COUNT + 1)]
    return list(map(int, client.call("MGET", *[f"b:{number}" for number in range(1, COUNT + 1)])))


def test_a_large_script_writes_all_its_records_in_one_entry():
    cluster = group_cluster()
    assert start_script(cluster).reply() == b"OK"
    (entry,) = {one.ballot: one for *_, sent in cluster.sent if type(sent) is Accept for one in sent.entries}.values()
    assert len(entry.records) == COUNT + 2
    assert {decode_consensus_record(body).ballot for body in entry.records.values()} == {entry.ballot}
    assert counters(cluster) == [1] * COUNT
    assert 990 < cluster.client(3).call("TTL", "b:note") <= 1_000


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (("SET", "b:2", 10), [1, 11] + [1] * (COUNT - 2)),
        (("MSET", "b:x", 0, "b:1", 10), [11] + [1] * (COUNT - 1)),
        (("SET", "b:step", 5), [5] * COUNT),
    ],
)
def test_a_write_between_the_steps_makes_the_script_run_again(command, expected):
    cluster = group_cluster()
    script = start_script(cluster)
    run_until_keys_are_read(cluster)
    assert cluster.client(1).call(*command) == b"OK"
    assert script.reply() == b"OK"
    assert counters(cluster) == expected


@pytest.mark.sample(2)
@pytest.mark.parametrize("event", ["leader dies", "reply is lost", "ring changes", "other key is written"])
def test_a_large_script_takes_effect_once(event):
    cluster = group_cluster()
    script = start_script(cluster)
    run_until_keys_are_read(cluster)
    if event == "leader dies":
        cluster.kill(1)
    elif event == "reply is lost":
        cluster.drops = lambda sender, target, sent: (sender, target) == (1, 2) and type(sent) in (Accept, ForwardReply)
        cluster.run_until(lambda: tail_of(cluster, 3).size_bytes > 10_000)
        cluster.kill(1)
    elif event == "ring changes":
        cluster.client(1).call("KV.BUCKET", "other", "ttl=5")
    else:
        assert cluster.client(1).call("INCR", "b:x") == 1
        assert not cluster.counter("large_commits")
    assert script.reply() == b"OK"
    assert counters(cluster) == [1] * COUNT
    assert not any(tail_of(cluster, number).write_observers for number in cluster.running())


@pytest.mark.sample(1)
@pytest.mark.parametrize("cause", ["too many bytes", "placeholder in a value"])
def test_intents_take_over_without_another_run_of_the_script(cause, monkeypatch):
    cluster = group_cluster()
    if cause == "too many bytes":
        monkeypatch.setattr(commits, "ONE_ROUND_RECORDS_BYTES_MAX", 1_000)
    note = key_writes._ENCODED_PLACEHOLDER if cause == "placeholder in a value" else b"note"
    assert start_script(cluster, note).reply() == b"OK"
    assert cluster.counter("large_commits") == cluster.counter("transaction_retries") == 0
    assert counters(cluster) == [1] * COUNT
    assert cluster.client(3).call("GET", "b:note") == note


def test_voters_apply_a_large_entry_in_steps_and_listings_wait_for_it():
    cluster = group_cluster()
    count = LARGE_ENTRY_KEYS + 1
    stored_by_iteration = {}

    def note_stored(key):
        iteration = cluster.world.loop.callbacks_run
        stored_by_iteration[iteration] = stored_by_iteration.get(iteration, 0) + 1

    class AllKeys:
        def __contains__(self, key):
            return True

    cluster.nodes[3].storage.consensus_records.watched = AllKeys()
    cluster.nodes[3].storage.consensus_records.on_watched.append(note_stored)
    cluster.client(1).call("EVAL", "for n = 1, ARGV[1] do redis.call('SET', 'many:' .. n, n) end", 1, "many:1", count)
    assert len(cluster.client(3).call("KEYS", "many:*")) == count
    cluster.run_until(lambda: not any(node.storage.tails.busy for node in cluster.nodes.values()))
    assert cluster.counter("large_commits") == 1
    assert max(stored_by_iteration.values()) < count / 4 < count <= sum(stored_by_iteration.values())


@pytest.mark.sample(1)
@pytest.mark.parametrize("event", ["none", "a key is written", "the primary is written", "leader dies"])
def test_a_large_mset_is_one_entry_unless_it_is_disturbed(event):
    cluster = group_cluster()
    keys = [f"b:m{number:04}" for number in range(ONE_ROUND_KEYS_MAX + 50)]
    client = cluster.client(2)
    client.send(("MSET", *[word for key in keys for word in (key, "new")]))
    run_until_keys_are_read(cluster)
    if event == "leader dies":
        cluster.kill(1)
    elif event != "none":
        cluster.client(1).send(("SET", keys[1 if event == "a key is written" else 0], "other"))
    assert client.reply() == b"OK"
    values = cluster.client(3).call("MGET", *keys)
    assert set(values[1:]) == {b"new"} and values[0] in (b"new", b"other")
    if event in ("none", "a key is written"):
        assert (cluster.counter("large_commits"), cluster.counter("transaction_retries")) == (event == "none", 0)
