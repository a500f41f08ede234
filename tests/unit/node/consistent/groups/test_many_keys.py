"""Commands on many keys take few messages, and see one moment."""

import pytest

from quorate.dynamo.quorum.messages import Read
from quorate.node.consistent.messages import BulkRead
from quorate.replica.consensus.messages import Accept
from quorate.values.flat_writes import ForwardPut
from tests.unit.node.consistent.groups.group_cluster import group_cluster

KEYS = [f"b:{number}" for number in range(100)]
VALUES = [key.encode() for key in KEYS]


def filled_cluster(size=3, **more):
    cluster = group_cluster(size, **more)
    assert cluster.client(1).call("MSET", *[word for key in KEYS for word in (key, key)]) == b"OK"
    cluster.world.run(120 if size == 3 else 3_000)
    cluster.sent.clear()
    return cluster


def test_an_mget_in_one_group_takes_two_messages():
    cluster = filled_cluster()
    assert cluster.client(2).call("MGET", *KEYS, "b:none") == [*VALUES, None]
    assert [type(message) for _, _, message in cluster.sent] == [ForwardPut, Accept]


@pytest.mark.extended
def test_a_large_mget_sees_one_moment_while_its_keys_are_written():
    cluster = filled_cluster()
    reader = cluster.client(2)
    leader = cluster.nodes[1].consensus.groups.groups[1, 2, 3].leader
    writers = [cluster.client(1) for _ in range(3)]

    def write_during_the_read(turns_left=50):
        if leader.tail.write_observers and writers:
            writers.pop().send(["MSET", "b:x", len(writers) + 1, "c:y", len(writers) + 1])
        if turns_left:
            cluster.ports[1].call_soon(lambda: write_during_the_read(turns_left - 1))

    reader.send(["MGET", "b:x", *[f"b:{number}" for number in range(5_000)], "c:y"])
    for delay_ms in range(4):
        cluster.world.at(delay_ms, write_during_the_read)
    first, *values, last = reader.reply()
    assert first == last != b"0" and values == VALUES + [None] * 4_900
    assert cluster.count_sent(ForwardPut) == 1 and not cluster.count_sent((Read, BulkRead))


@pytest.mark.extended
def test_an_mget_across_groups_sends_each_node_one_message_to_read_and_one_to_validate():
    cluster = filled_cluster(9)
    assert cluster.client(2).call("MGET", *KEYS, "b:none") == [*VALUES, None]
    assert 0 < cluster.count_sent(BulkRead) <= 2 * 8 and not cluster.count_sent(Read)


@pytest.mark.extended
def test_a_large_mget_across_groups_does_not_chase_scattered_writes():
    cluster = filled_cluster(5)
    keys = [f"b:{number}" for number in range(2_000)]
    unwritten = iter(keys[100:])
    reader = cluster.client(2)
    keys_asked = []
    for writers in [], [cluster.client(1) for _ in range(8)]:
        cluster.sent.clear()
        reader.send(["MGET", *keys])
        while not reader.has_reply():
            for writer in writers:
                if not writer.connection.pipeline.pending:
                    writer.send(["SET", next(unwritten), 1])
            cluster.world.run(1)
        assert reader.reply()[:100] == VALUES
        keys_asked.append(sum(len(one.keys) for _, _, one in cluster.sent if type(one) is BulkRead))
    assert keys_asked[1] < 2.2 * keys_asked[0]  # Four passes instead of two: it ends by locking all keys.


@pytest.mark.extended
def test_an_mget_across_groups_sees_recent_writes_missed_writes_and_expiry():
    cluster = filled_cluster(5)
    writer = cluster.client(1)
    cluster.kill(2)
    writer.call("PEXPIRE", KEYS[-1], 1)
    assert writer.call("DEL", *KEYS[:20]) == 20
    cluster.world.run(1_000)
    cluster.come_back(2)
    writer.call("SET", KEYS[20], "new")
    assert cluster.client(2).call("MGET", *KEYS) == [*[None] * 20, b"new", *VALUES[21:-1], None]
    assert cluster.count_sent(BulkRead)


@pytest.mark.extended
def test_a_script_with_many_undeclared_keys_runs_to_its_end_once():
    cluster = filled_cluster()
    cluster.run_here(2)
    script = "for n = 1, 200 do redis.call('SET', KEYS[1] .. n, 1) end redis.call('TYPE', KEYS[1])"
    assert cluster.client(2).call("EVAL", script, 2, "b:x", "c:y") is None
    assert b"cmdstat_type:calls=1," in cluster.client(2).call("INFO", "commandstats")
