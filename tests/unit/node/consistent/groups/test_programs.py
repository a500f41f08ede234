"""Whole transactions run at the leader, exactly once, and their replies travel with their log entries."""

import gc
from hashlib import sha1

import pytest
from hiredis import ReplyError

from quorate.api.resp.call import Call
from quorate.node.consistent.groups.key_writes import KeyWrite
from quorate.node.consistent.messages import AwaitWaiters, KeyChanged
from quorate.replica.consensus.messages import Accept, Accepted, Prepare
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.transaction_cluster import TRANSFER, rounds
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER
from tests.support.scenarios.planted_bugs import caught
from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster, read_both_keys

MOVE = "redis.call('DECR', KEYS[1]) return redis.call('INCR', ARGV[1])"


def busy_cluster():
    """Return a cluster whose followers have just answered the leader, which makes them eligible for early replies."""
    cluster = group_cluster()
    assert cluster.client(1).call("RPUSH", "b:jobs", "a", "b") == 2
    cluster.world.run(120)
    cluster.sent.clear()
    return cluster


@pytest.mark.parametrize(
    ("command", "reply"),
    [("LPUSH b:jobs c", 3), ("RPOP b:jobs", b"b"), ("BLPOP b:none b:jobs 0", [b"b:jobs", b"a"]), ("INCR b:x", 1)],
)
def test_a_command_sent_to_a_follower_takes_two_messages(command, reply):
    cluster = busy_cluster()
    cluster.client(2).call("RPUSH", "b:none", 1), cluster.client(2).call("DEL", "b:none")
    cluster.sent.clear()
    assert cluster.client(2).call(*command.split()) == reply
    assert [type(message) for _, _, message in cluster.sent] == [ForwardPut, Accept]


def test_concurrent_transactions_on_the_same_keys_need_no_retries_at_the_leader():
    cluster = busy_cluster()
    script, multi = [("EVAL", MOVE, 1, "b:x", "c:y")], [["MULTI"], *TRANSFER, ["EXEC"]]
    rounds(cluster, 10, *[script] * 3, *[multi] * 3)
    assert read_both_keys(cluster, 3) == [b"-120", b"120"]
    assert cluster.counter("transaction_retries") == cluster.counter("transactions_declined") == 0


@pytest.mark.parametrize("after_ms", range(6))
@pytest.mark.parametrize("fault", ["kill", "takeover"])
def test_a_pop_removes_exactly_one_element_while_the_leader_changes(after_ms, fault):
    cluster = busy_cluster()
    client = cluster.client(2)
    client.send(["LPOP", "b:jobs"])
    cluster.world.run(after_ms)
    cluster.kill(1) if fault == "kill" else cluster.nodes[3].consensus.groups.groups[GROUP].take_over()
    assert client.reply() == b"a"
    assert cluster.client(3).call("LRANGE", "b:jobs", 0, -1) == [b"b"]


def test_concurrent_changes_of_field_ttls_run_at_the_leader_without_retries():
    cluster = busy_cluster()
    rounds(cluster, 5, *[[("HSETEX", "b:h", "EX", 60, "FIELDS", 1, field, "v")] for field in range(6)])
    assert cluster.client(3).call("HLEN", "b:h") == 6
    assert cluster.counter("transaction_retries") == cluster.counter("transactions_declined") == 0


def an_early_reply_needs_its_entry():
    cluster = busy_cluster()
    client = cluster.client(2)
    cluster.drops = lambda sender, target, message: target == 1 and isinstance(message, Prepare | Accept | Accepted)
    client.send(["INCR", "b:x"])
    cluster.nodes[3].consensus.groups.groups[GROUP].take_over()
    assert client.reply() == 1
    assert cluster.client(3).call("INCR", "b:x") == 2


def a_declined_script_runs_once():
    cluster = busy_cluster()
    listener = cluster.client(2)
    listener.call("SUBSCRIBE", "news")
    script = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'news', 1)"
    assert cluster.client(2).call("EVAL", script, 1, "b:x") == 1
    assert cluster.client(3).call("GET", "b:x") == b"1" and cluster.counter("transactions_declined") == 1


@pytest.mark.parametrize("scenario", [an_early_reply_needs_its_entry, a_declined_script_runs_once])
def test_each_leader_program_scenario_passes_without_its_planted_bug(scenario):
    scenario()


@pytest.mark.sources
def test_each_leader_program_scenario_catches_its_planted_bug():
    with caught("a-refused-early-reply-is-passed-on"):
        an_early_reply_needs_its_entry()
    with caught("a-declined-program-keeps-its-writes"):
        a_declined_script_runs_once()


def test_a_large_popped_element_is_returned_once_and_not_stored_in_its_keys_record():
    cluster, large = busy_cluster(), bytes(32_768)
    cluster.client(2).call("RPUSH", "b:jobs", large)
    assert [cluster.client(2).call("RPOP", "b:jobs") for _ in range(2)] == [large, b"b"]
    cluster.world.run(500)
    assert max(map(len, cluster.bodies(b"jobs"))) < len(large) / 2


@pytest.mark.parametrize("first", ["b:absent", "b:x"])
def test_a_transaction_that_only_reads_a_key_does_not_abort_a_watch_on_that_key(first):
    cluster = busy_cluster()
    watcher = cluster.client(3)
    watcher.call("WATCH", first)
    assert cluster.client(2).multi([("GET", first), ("INCR", "c:y")])[1] == 1
    assert watcher.multi([("INCR", "c:y")]) == [2] and not cluster.counter("transactions_declined")


def test_a_leader_that_lacks_a_script_fetches_it():
    cluster = busy_cluster()
    client = cluster.client(2)
    digest = client.call("SCRIPT", "LOAD", MOVE)
    cluster.world.run(10)
    cluster.server(1).scripts.clear()
    assert client.call("EVALSHA", digest, 1, "b:x", "c:y") == 1
    cluster.world.run(2_000)
    assert client.call("EVALSHA", digest, 1, "b:x", "c:y") == 2
    assert cluster.counter("transactions_declined") == 1


def test_the_leader_applies_the_database_and_rights_of_the_client():
    cluster = busy_cluster()
    cluster.server(2).logins.renew({"shop": SHOP_USER})
    shop, other = cluster.client(2), cluster.client(2)
    shop.call("AUTH", "shop", PASSWORD)
    assert shop.call("EVAL", MOVE, 1, "carts:a", "carts:b") == 1
    denied = shop.call("EVAL", MOVE, 1, "carts:a", "c:y")
    assert isinstance(denied, ReplyError) and read_both_keys(cluster, 1) == [b"0", b"0"]
    other.call("SELECT", 1)
    assert other.call("RPUSH", "b:jobs", "own") == 1
    assert cluster.counter("transactions_declined") == 0


def test_a_push_wakes_only_one_of_the_waiting_workers():
    cluster = busy_cluster()
    workers = [cluster.client(node) for node in (2, 3)]
    for worker in workers:
        worker.send(["BLPOP", "b:new", 0])
        cluster.world.run(10)
    assert cluster.client(1).call("RPUSH", "b:new", "job") == 1
    cluster.world.run(10)
    assert [worker.has_reply() for worker in workers] == [True, False] and cluster.count_sent(KeyChanged) == 1
    cluster.client(1).call("RPUSH", "b:new", "next")
    assert workers[1].has_reply()


def test_a_push_sends_no_wakeup_request_after_the_last_blocked_pop_has_timed_out():
    cluster = busy_cluster()
    assert cluster.client(3).call("BLPOP", "b:new", 0.01) is None
    cluster.world.run(10)
    assert cluster.client(2).call("RPUSH", "b:new", "job") == 1 and not cluster.count_sent(AwaitWaiters)


@pytest.mark.parametrize("fault", ["kill", "takeover", "ring"])
def test_concurrent_pops_of_large_elements_lose_none(fault):
    cluster, jobs = busy_cluster(), [b"%02d" % number + bytes(10_000) for number in range(40)]
    cluster.client(1).call("RPUSH", "b:large", *jobs)
    cluster.world.run(120)
    workers = [cluster.client(2) for _ in jobs]
    if fault == "ring":  # Node 2 learns of a new ring while its pops are on their way.
        version = cluster.nodes[2].view.version
        cluster.delay_ms[1] = 30
    for worker in workers:
        worker.send(["LPOP", "b:large"])
    if fault == "kill":
        cluster.drops = lambda sender, target, message: (sender, target) == (1, 2)
        cluster.world.run(60)
        cluster.kill(1)
    elif fault == "takeover":
        cluster.world.run(1)
        cluster.nodes[2].consensus.groups.groups[GROUP].take_over()
    else:
        cluster.client(2).send(["KV.BUCKET", "other", "ttl=5"])
        cluster.run_until(lambda: cluster.nodes[2].view.version > version)
        cluster.delay_ms.clear()
    replies = [worker.reply() for worker in workers]
    assert [str(reply) for reply in replies if not isinstance(reply, bytes)] == []
    assert sorted(replies) == jobs


def test_the_leader_declines_a_program_that_writes_too_much():
    cluster = busy_cluster()
    client = cluster.client(2)
    assert client.call("HSET", "b:large", "field", bytes(400_000)) == 1
    assert client.multi([("COPY", "b:large", f"b:copy{number}") for number in range(3)]) == [1] * 3
    assert cluster.counter("transactions_declined") == 1


def test_a_script_in_a_multi_is_cached_on_the_clients_node():
    cluster, script = busy_cluster(), "return redis.call('INCR', KEYS[1])"
    client = cluster.client(2)
    client.call("EVAL", script, 1, "b:x")
    client.call("SCRIPT", "FLUSH")  # A restart of node 2 would empty its script cache too.
    assert client.multi([("EVAL", script, 1, "b:x"), ("INCR", "b:x")]) == [2, 3]
    assert client.call("EVALSHA", sha1(script.encode()).hexdigest(), 1, "b:x") == 4


def test_the_replies_to_a_pipelined_transaction_are_sent_in_one_socket_write():
    cluster = busy_cluster()
    client = cluster.client(2)
    client.send(["MULTI"], ["INCR", "b:x"], ["INCR", "c:y"], ["EXEC"])
    assert client.wait_for_replies() == [b"OK", b"QUEUED", b"QUEUED", [1, 1]] and client.socket_writes() == 1


@pytest.mark.extended
def test_a_script_leaves_no_reference_cycles_for_the_garbage_collector():
    cluster = busy_cluster()
    client = cluster.client(2)
    gc.collect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        assert [client.call("EVAL", MOVE, 1, "b:x", "b:y") for _ in range(3)] == [1, 2, 3]
        cluster.world.run(120)
        gc.collect()
        assert [one for one in gc.garbage if isinstance(one, KeyWrite | Call)] == []
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.mark.parametrize("malformed", [("EXEC", "x"), ("DISCARD", "x"), ("WATCH",)])
def test_a_malformed_transaction_command_aborts_the_transaction(malformed):
    client = busy_cluster().client(2)
    *_, refused, aborted = client.pipeline(("MULTI",), ("INCR", "b:x"), malformed, ("EXEC",))
    assert isinstance(refused, ReplyError) and str(aborted).startswith("EXECABORT")
    assert client.call("GET", "b:x") == b"0"
