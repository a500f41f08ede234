"""With `as_redis`, the commands of a connection take effect once, in the order sent, even if the leader fails."""

from itertools import pairwise

import pytest
from hiredis import ReplyError

from quorate.base.limits import BATCH_REPLIES_BYTES_MAX
from quorate.values.flat_writes import ForwardPut, RunBatch
from tests.support.clusters.membership_cluster import JOIN
from tests.support.scenarios.planted_bugs import caught
from tests.unit.api.resp.outages import Outage
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster


def cluster_with_as_redis(size=3, **more):
    cluster = group_cluster(size, **more)
    assert cluster.client(1).call("CONFIG", "SET", "as_redis", "yes") == b"OK"
    cluster.world.run(3_000)
    assert cluster.client(1).call("MSET", "b:x", 0, "c:y", 0) == b"OK"
    cluster.world.run(120)
    cluster.sent.clear()
    return cluster


def make_increments(count, keys=("b:x", "c:y", "b:z")):
    """Return increments of `keys` in rotation. If they run in order, no key is ever ahead of an earlier one."""
    return [("INCR", key) for _ in range(count) for key in keys]


def expected_counts(count, keys=3):
    return [number for number in range(1, count + 1) for _ in range(keys)]


def watch_order(cluster, client, node, keys=("b:x", "c:y", "b:z")):
    """Until the client has its replies, check from another node that its increments of `keys` take turns."""
    reader = cluster.client(node)
    while not client.has_reply():
        found = reader.multi([("GET", key) for key in keys])
        if not isinstance(found, ReplyError):
            values = [int(value or 0) for value in found]
            assert all(first >= second for first, second in pairwise(values)) and values[0] <= values[-1] + 1, values


def test_a_pipeline_travels_to_the_leader_in_one_message():
    cluster = cluster_with_as_redis()
    job = [("HSET", "b:job", "state", "new"), ("EXPIRE", "b:job", 60), ("RPUSH", "c:jobs", "job"), ("GET", "b:x")]
    assert cluster.client(2).pipeline(*job, ("LPOP", "c:jobs")) == [1, 1, 1, b"0", b"job"]
    assert cluster.count_sent(ForwardPut) == 1


def in_multi(*commands):
    return ["MULTI", *commands, "EXEC"]


def exec_replies(replies):
    return [reply for reply in replies if reply not in (b"OK", b"QUEUED")]


def test_pipelined_transactions_travel_in_one_message():
    cluster = cluster_with_as_redis()
    replies = cluster.client(2).pipeline(*[*in_multi("INCR b:x", "INCR c:y", "PUBLISH news 1"), "INCR b:x"] * 3)
    assert exec_replies(replies) == [[1, 1, 0], 2, [3, 2, 0], 4, [5, 3, 0], 6]
    assert cluster.count_sent(ForwardPut) == 1


@pytest.mark.every_case
@pytest.mark.parametrize(
    "between",
    [
        in_multi("INCR b:x", ("EVAL", "return redis.call('DBSIZE')", 0)),
        in_multi("INCR b:x", "GET b:x", "PING"),
        in_multi("INCR b:x", "LPOP b:jobs"),
        in_multi("INCR b:x", "LPUSH b:x wrong-type"),
        ["WATCH b:x", *in_multi("INCR b:x")],
        ["INCR b:x", "PUBLISH news 1"],
        ["INCR b:x", "SELECT 1", *in_multi("INCR b:x", "INCR c:y"), "SELECT 0"],
    ],
)
def test_pipelined_transactions_keep_their_order_around_any_other(between):
    both = in_multi("INCR b:x", "INCR c:y")
    replies = exec_replies(cluster_with_as_redis().client(2).pipeline(*both, *between, *both, *both))
    assert [replies[0], *replies[-2:]] == [[1, 1], [3, 2], [4, 3]]


@pytest.mark.every_case
@pytest.mark.parametrize("after_ms", [0, 1, 2])
def test_pipelined_transactions_run_once_if_the_leader_dies(after_ms):
    cluster = cluster_with_as_redis()
    client = cluster.client(2)
    client.send(*in_multi("INCR b:x", "INCR c:y") * 20)
    cluster.world.run(after_ms)
    cluster.kill(1)
    assert exec_replies(client.wait_for_replies()) == [[count, count] for count in range(1, 21)]


def test_a_blocked_client_pops_before_the_next_pipelined_transaction_reads():
    cluster = cluster_with_as_redis()
    cluster.client(3).send("BLPOP b:jobs 0")
    cluster.world.run(500)
    replies = cluster.client(2).pipeline(*in_multi("RPUSH b:jobs a", "INCR b:x"), *in_multi("LLEN b:jobs", "INCR b:x"))
    assert exec_replies(replies) == [[1, 1], [0, 2]]


def test_the_pushes_of_many_clients_share_one_message():
    cluster = cluster_with_as_redis()
    clients = [cluster.client(2) for _ in range(20)]
    for client in clients:
        client.send(["RPUSH", "b:jobs", "job"])
    assert [client.reply() for client in clients] == list(range(1, 21))
    assert cluster.count_sent(ForwardPut) == 1


@pytest.mark.extended
def test_a_read_sees_what_an_earlier_script_wrote_to_an_undeclared_key():
    script = ("EVAL", "return redis.call('INCR', ARGV[1])", 1, "b:x", "c:made")
    assert cluster_with_as_redis().client(2).pipeline(*[script, ("GET", "c:made")] * 2) == [1, b"1", 2, b"2"]


@pytest.mark.parametrize(
    "between",
    [
        ("PUBLISH", "news", 1),
        ("SET", "b:large", bytes(2 * BATCH_REPLIES_BYTES_MAX), "GET"),
        ("EVAL", "return redis.call('DBSIZE')", 1, "b:x"),
        ("INCR", "b:" + "k" * 100_000),
        ("LPOP", "b:x"),
        ("LPOP", "b:none", 0),
        ("BLPOP", "b:none", 0.001),
        ("GETDEL", "b:none"),
        ("KV.GET", "b:x"),
        ("SET", "always:k", 1),
        ("SELECT", 0),
    ],
    ids=lambda words: words[0],
)
def test_a_pipeline_keeps_its_order_when_only_some_commands_run_at_the_leader(between):
    cluster = cluster_with_as_redis()
    cluster.client(1).call("KV.BUCKET", "always", "conflicts=lww")
    client = cluster.client(2)
    client.send(*[command for increment in make_increments(3) for command in (increment, between)])
    watch_order(cluster, client, 3)
    assert client.wait_for_replies()[::2] == expected_counts(3)


def a_declined_script_holds_back_later_commands():
    declined = ("EVAL", "redis.call('DBSIZE') return redis.call('INCR', KEYS[1])", 1, "b:x")
    assert cluster_with_as_redis().client(2).pipeline(declined, ("INCR", "b:x"), declined, ("GET", "b:x")) == [
        1,
        2,
        3,
        b"3",
    ]


def test_a_declined_script_still_holds_back_later_pipelined_commands():
    a_declined_script_holds_back_later_commands()


def test_a_function_is_loaded_before_the_next_command_calls_it():
    library = "#!lua name=lib\nredis.register_function('up', function(keys) return redis.call('INCR', keys[1]) end)"
    cluster, call = cluster_with_as_redis(), ("FCALL", "up", 1, "b:x")
    assert cluster.client(2).pipeline(("FUNCTION", "LOAD", library), call, ("GET", "b:x")) == [b"lib", 1, b"1"]
    cluster.world.run(2_000)
    declined = cluster.counter("transactions_declined")
    assert cluster.client(2).call(*call) == 2 and cluster.counter("transactions_declined") == declined
    cluster.client(3).call("FUNCTION", "LOAD", "REPLACE", library.replace("INCR", "DECR"))
    assert cluster.client(2).call(*call) == 1


@pytest.mark.parametrize("properties", [("conflicts=lww",), ("read_only=true",)])
def test_pipelined_reads_without_a_leader_run_concurrently_and_see_earlier_writes(properties):
    cluster = cluster_with_as_redis()
    client = cluster.client(2)
    assert not isinstance(client.call("KV.BUCKET", "d", *properties), ReplyError)
    cluster.world.run(3_000)
    began_ms = cluster.world.now_ms
    written, *found = client.pipeline(("SET", "d:k", 1), *[("GET", "d:k")] * 100)
    assert found == [b"1" if written == b"OK" else None] * 100 and cluster.world.now_ms - began_ms < 50


def test_dropping_a_bucket_deletes_only_the_pipelined_writes_that_were_sent_before(caplog):
    caplog.set_level("INFO", "quorate.audit")
    commands = [("SET", "d:old", 1), ("KV.DROP", "d"), ("SET", "d:new", 1)]
    cluster = cluster_with_as_redis()
    cluster.client(2).pipeline(*commands)
    assert cluster.client(2).call("MGET", "d:old", "d:new") == [None, b"1"]
    assert "KV.DROP" in caplog.text


@pytest.mark.parametrize("end", ["resume_writing", "hang_up"])
def test_a_pipeline_pauses_while_its_client_reads_no_replies(end):
    cluster = cluster_with_as_redis()
    client, other = cluster.client(2), cluster.client(3)
    other.call("SET", "b:large", bytes(BATCH_REPLIES_BYTES_MAX // 2))
    client.send(*[("INCR", "b:x"), ("GET", "b:large")] * 10)
    client.connection.pause_writing()
    cluster.world.run(100)
    assert int(other.call("GET", "b:x")) <= 2
    client.hang_up() if end == "hang_up" else client.connection.resume_writing()
    cluster.world.run(100)
    assert other.call("GET", "b:x") == b"10"


def a_repeated_program_batch_takes_effect_once(fault="lost reply", after_ms=0):
    cluster = cluster_with_as_redis()
    client = cluster.client(2)
    client.send(*make_increments(100))
    if fault == "lost reply":
        cluster.drops = lambda sender, target, message: (sender, target) == (1, 2)
        cluster.world.run(60)
    cluster.world.run(after_ms)
    cluster.nodes[3].consensus.groups.groups[GROUP].take_over() if fault == "takeover" else cluster.kill(1)
    watch_order(cluster, client, 3)
    assert client.wait_for_replies() == expected_counts(100)


@pytest.mark.extended
@pytest.mark.parametrize("after_ms", range(6))
@pytest.mark.parametrize("fault", ["kill", "takeover", "lost reply"])
def test_a_pipeline_keeps_its_order_while_the_leader_changes(fault, after_ms):
    a_repeated_program_batch_takes_effect_once(fault, after_ms)


@pytest.mark.extended
@pytest.mark.sources
def test_each_pipeline_scenario_catches_its_planted_bug():
    with caught("a-sequence-passes-a-declined-command"):
        a_declined_script_holds_back_later_commands()
    with caught("a-repeated-batch-runs-again"):
        a_repeated_program_batch_takes_effect_once()


@pytest.mark.extended
def test_a_pipeline_keeps_its_order_while_a_join_splits_its_group():
    cluster, keys = cluster_with_as_redis(), [f"b:{number}" for number in range(6)]
    cluster.wait_to_join(4)
    cluster.begin(1, JOIN)
    client, done = cluster.client(2), 0
    while done < 3 or any(cluster.stage(number) is not None for number in cluster.running()):
        client.send(*make_increments(1, keys))
        watch_order(cluster, client, 3, keys)
        done += 1
        assert client.wait_for_replies() == [done] * len(keys)
    assert len({cluster.nodes[1].transactions().batches.group_for([(b"b", key[2:].encode())]) for key in keys}) > 1


def test_no_pipelined_command_overtakes_one_whose_outcome_is_unknown():
    cluster = cluster_with_as_redis()
    client, outage = cluster.client(1), Outage(cluster, done=False)
    # KV.GET runs alone, so the commands behind it are not in the program batch of the first.
    client.send("INCR b:x", "PUBLISH news 1", "KV.GET b:x", "INCR c:y", *in_multi(*make_increments(1)))
    replies = client.wait_for_replies()
    assert [str(reply).split()[0] for reply in (*replies[:4], replies[-1])] == ["UNKNOWN", *["UNAVAILABLE"] * 4]
    outage.end()
    assert client.pipeline(("INCR", "c:y"), ("GET", "b:x")) == [1, b"0"]


def test_pipelined_replies_that_exceed_one_program_batch_arrive_complete():
    cluster = cluster_with_as_redis()
    client, jobs = cluster.client(2), [b"%d" % number * (BATCH_REPLIES_BYTES_MAX // 5) for number in range(8)]
    client.pipeline(*[("RPUSH", "b:jobs", job) for job in jobs])
    assert client.pipeline(*[("LPOP", "b:jobs")] * 9) == [*jobs, None]


def test_pipelined_pops_of_a_client_that_has_left_are_requeued_in_order():
    cluster = cluster_with_as_redis()
    client = cluster.client(2)
    client.call("RPUSH", "b:jobs", "a", "b", "c", "d")
    client.send(("LPOP", "b:jobs"), ("LMOVE", "b:jobs", "b:work", "LEFT", "LEFT"), ("LMPOP", 1, "b:jobs", "LEFT"))
    cluster.world.run(1)
    client.hang_up()
    cluster.world.run(1_000)
    assert cluster.client(3).multi([("LRANGE", "b:jobs", 0, -1), ("LLEN", "b:work")]) == [[b"a", b"b", b"c", b"d"], 0]


def test_a_blocked_client_gets_an_element_before_its_producer_can_pop_it():
    cluster = cluster_with_as_redis()
    worker = cluster.client(3)
    worker.send(["BLPOP", "b:jobs", 0])
    cluster.world.run(10)
    assert cluster.client(2).pipeline(("RPUSH", "b:jobs", "job"), ("LPOP", "b:jobs")) == [1, None]
    assert worker.reply() == [b"b:jobs", b"job"]


@pytest.mark.parametrize("block", [(), ("BLOCK", 0)])
def test_xreadgroup_runs_at_the_leader_and_requeues_entries_that_were_not_delivered(block):
    cluster, read = (
        cluster_with_as_redis(),
        ("XREADGROUP", "GROUP", "g", "ann", "COUNT", 1, *block, "STREAMS", "b:log", ">"),
    )
    client = cluster.client(2)
    client.pipeline(("XADD", "b:log", "7-1", "n", 1), ("XGROUP", "CREATE", "b:log", "g", 0))
    cluster.sent.clear()
    client.send(read)
    cluster.world.run(1)
    assert [type(message.request.step) for *_, message in cluster.sent if type(message) is ForwardPut] == [RunBatch]
    client.hang_up()
    cluster.world.run(1_000)
    assert cluster.client(3).call(*read) == [[b"b:log", [[b"7-1", [b"n", b"1"]]]]]


def test_a_pipeline_publishes_each_keyspace_event_once_although_the_leader_dies():
    cluster = cluster_with_as_redis()
    cluster.client(1).call("CONFIG", "SET", "notify-keyspace-events", "EA")
    listener, client = cluster.client(3), cluster.client(2)
    listener.call("PSUBSCRIBE", "*")
    script = ("EVAL", "redis.call('DEL', KEYS[1]) return redis.call('PUBLISH', 'news', 'hello')", 1, "b:x")
    client.call("SCRIPT", "LOAD", script[1])
    cluster.drops = lambda sender, target, message: (sender, target) == (1, 2)
    client.send(("RPUSH", "b:jobs", 1), ("LPOP", "b:jobs"), script)
    cluster.world.run(60)
    cluster.kill(1)
    assert client.wait_for_replies() == [1, b"1", 1]
    heard = [(channel.split(b":")[-1], message) for _, _, channel, message in listener.pushed()]
    heard.remove((b"news", b"hello"))
    assert heard == [(b"rpush", b"b:jobs"), (b"lpop", b"b:jobs"), (b"del", b"b:jobs"), (b"del", b"b:x")]
    assert not cluster.counter("transactions_declined")


def test_pipelined_writes_publish_their_events_once_after_an_outage():
    cluster = cluster_with_as_redis()
    cluster.client(2).call("CONFIG", "SET", "notify-keyspace-events", "EA")
    listener, client = cluster.client(3), cluster.client(1)
    listener.call("PSUBSCRIBE", "*")
    outage = Outage(cluster, done=True)
    client.send(("SET", "b:x", 1), ("INCR", "c:y"))
    cluster.world.run(300)
    outage.end()
    assert client.wait_for_replies() == [b"OK", 1]
    assert [key for *_, key in listener.pushed()] == [b"b:x", b"c:y"]


def test_pipelined_commands_count_in_the_leaders_request_metrics():
    cluster = cluster_with_as_redis()
    measures = cluster.nodes[1].load.measures
    before = measures.puts["ok"], measures.gets["ok"]
    cluster.client(2).pipeline(*make_increments(2), *[("GET", "b:x")] * 4)
    assert (measures.puts["ok"] - before[0], measures.gets["ok"] - before[1]) == (6, 4)


def test_internal_batch_keys_appear_in_no_listing_or_feed():
    cluster = cluster_with_as_redis()
    client = cluster.client(2)
    client.call("KV.FEED", "ON", "d")
    cluster.world.run(1_000)
    assert client.pipeline(("RPUSH", "d:jobs", 1), ("INCR", "d:count")) == [1, 1]
    assert sorted(client.call("KEYS", "d:*")) == [b"d:count", b"d:jobs"] and client.call("DBSIZE") == 4
    feed = client.call("KV.CHANGES", "d")[1]
    assert sorted(key for key, *_ in feed) == [b"count", b"jobs"]
