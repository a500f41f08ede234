"""In an always-writable bucket, a MULTI or a script on one key is atomic, and means the same as its commands alone."""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

import pytest

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.values.flat_writes import ForwardPut
from quorate.values.key_transactions import KEY_HOLD_MS_MAX
from quorate.values.requests import CommitHeld
from quorate.values.write_encoding import unflatten
from tests.support.clusters.small_cluster import SmallCluster, no_messages
from tests.support.protocols.cluster_client import ClusterClient, server_of
from tests.support.protocols.command_examples import lines_of
from tests.support.protocols.resp_session import Command

KEY = "b:k"
COLLECT = [f"HGETALL {KEY}", f"DEL {KEY}"]
ADD_ONE = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n"
LIMITER = (
    "redis.call('SET', KEYS[1], 0, 'EX', 100, 'NX') return {redis.call('INCR', KEYS[1]), redis.call('TTL', KEYS[1])}"
)


class Cluster(SmallCluster):
    def __init__(self, *properties: str, size: int = 3, **more: Any) -> None:
        super().__init__(size, **more)
        self.servers = {node: server_of(self, node) for node in self.nodes}
        self.world.run(1_000)
        if properties:
            assert not isinstance(self.client(1).call("KV.BUCKET", "b", *properties), Exception)
            self.world.run(3_000)
        self.replicas, self.others = self.preference_list(b"k")

    def client(self, node: int) -> ClusterClient:
        return ClusterClient(self, self.servers[node])

    def race(self, rounds: int, work: Sequence[tuple[int, Sequence[Command]]]) -> list[list[Any]]:
        """Let a client of each node repeat its commands. Returns each client's last reply of each round."""
        clients = [self.client(node) for node, _ in work]
        replies: list[list[Any]] = [[] for _ in work]
        for client, (_, commands) in zip(clients, work, strict=True):
            client.send(*commands)
        while any(len(got) < rounds for got in replies):
            self.world.run(0.25)
            for client, got, (_, commands) in zip(clients, replies, work, strict=True):
                if len(got) < rounds and client.has_reply():
                    got.append(client.reply())
                    if len(got) < rounds:
                        client.send(*commands)
        return replies

    def before_commit(self, client: ClusterClient, act: Callable[[], object]) -> None:
        """Run `act` while the first commit of the key transaction that `client` has sent is on its way."""
        self.holds = lambda sender, target, message: is_commit(message)
        self.run_until(lambda: self.held_back, step_ms=1)
        self.holds = no_messages
        act()
        self.release_held()


def is_commit(message: object) -> bool:
    return isinstance(message, ForwardPut) and isinstance(unflatten(message.request), CommitHeld)


def multi(*commands: Command) -> list[Command]:
    return ["MULTI", *commands, "EXEC"]


def count_in(reply: list[Any]) -> int:
    return int(reply[0][1]) if reply[0] else 0


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_collectors_take_each_count_once(conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}", size=4)
    counting = [(node, [f"HINCRBY {KEY} home 1"]) for node in cluster.nodes]
    replies = cluster.race(
        15, [(cluster.others[0], multi(*COLLECT)), (cluster.replicas[1], multi(*COLLECT)), *counting]
    )
    left = count_in(cluster.client(1).multi(COLLECT))
    assert sum(map(count_in, replies[0] + replies[1])) + left == 60


def test_no_reader_sees_half_of_a_multi() -> None:
    transfer = multi(f"HINCRBY {KEY} a -1", f"HINCRBY {KEY} b 1")
    work = [(1, transfer), (2, transfer), (3, [f"HVALS {KEY}"]), (2, multi(f"HGET {KEY} a", f"HGET {KEY} b"))]
    replies = Cluster().race(15, work)
    assert sorted(b for _, b in replies[0] + replies[1]) == list(range(1, 31))
    assert {sum(int(value or 0) for value in values) for values in replies[2] + replies[3]} == {0}


@pytest.mark.every_case
@pytest.mark.parametrize("regions", [("",), ("eu", "us")])
def test_scripts_of_all_nodes_run_one_at_a_time(regions: tuple[str, ...]) -> None:
    cluster = Cluster(size=3 * len(regions), regions=regions)
    replies = cluster.race(5, [(node, [("EVAL", ADD_ONE, 1, KEY)]) for node in (1, 2, 3, 3)])
    assert sorted(number for numbers in replies for number in numbers) == list(range(1, 21))


def test_a_limiter_may_use_a_condition_and_keeps_its_ttl() -> None:
    replies = Cluster().race(5, [(node, [("EVAL", LIMITER, 1, KEY)]) for node in (1, 2, 3)])
    assert sorted(count for one in replies for count, _ in one) == list(range(1, 16))
    assert {ttl for one in replies for _, ttl in one} <= {99, 100}


def test_functions_and_scripts_inside_multi_run_on_one_key() -> None:
    client = Cluster().client(2)
    library = "#!lua name=l\nredis.register_function('up', function(keys) return redis.call('INCR', keys[1]) end)"
    assert client.call("FUNCTION", "LOAD", library) == b"l"
    digest = client.call("SCRIPT", "LOAD", ADD_ONE)
    assert client.pipeline(("FCALL", "up", 1, KEY), ("EVALSHA", digest, 1, KEY), ("FCALL", "up", 1, KEY)) == [1, 2, 3]
    assert client.multi([("FCALL", "up", 1, KEY), ("EVALSHA", digest, 1, KEY), f"GET {KEY}"]) == [4, 5, b"5"]
    assert client.call("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, KEY) == b"5"


FORMS = lines_of(
    "INCR $k; INCRBY $k 9223372036854775800; INCRBYFLOAT $k 0.5; GET $k; SET $k %; SET $k text EX 100; APPEND $k %; "
    "SET $k % GET; SET $k % KEEPTTL; SET $k % PXAT 1; EXPIRE $k 100; EXPIRE $k 900; EXPIRE $k -1; PERSIST $k; DEL $k; "
    "GETDEL $k; GETEX $k EX 300; SETRANGE $k 1 %; MSET $k %; BITCOUNT $k; EXISTS $k $k; RENAME $k $k; HSET $k f %; "
    "HSET $k f text g %; HINCRBY $k f 1; HINCRBYFLOAT $k g 0.5; HDEL $k f; HGETALL $k; SADD $k #; SREM $k #; "
    "SPOP $k 9; SMEMBERS $k; SUNIONSTORE $k $k; SMOVE $k $k #; ZADD $k GT # m; ZADD $k # m#; ZADD $k XX INCR # m; "
    "ZINCRBY $k 1 m; ZREM $k m; ZPOPMIN $k; ZREMRANGEBYSCORE $k 0 #; ZREMRANGEBYRANK $k 0 0; "
    "ZUNIONSTORE $k 1 $k WEIGHTS 2; GEOADD $k 1 # m; PFADD $k #; PFCOUNT $k; PFMERGE $k $k"
)
READ_ALL = lines_of("TYPE $k; GET $k; HGETALL $k; SMEMBERS $k; ZRANGE $k 0 -1 WITHSCORES; PFCOUNT $k")


@pytest.mark.cheap_cases
@pytest.mark.parametrize("seed", range(12))
def test_a_multi_replies_and_stores_like_its_single_commands(seed: int) -> None:
    cluster = Cluster(["conflicts=siblings", "conflicts=lww", "ttl=500"][seed % 3], size=4)
    rng, client = Random(seed), cluster.client(1 + seed % 4)
    for number in range(8):
        forms = [*rng.sample(FORMS, 5), "EXPIRE $k 100"]
        together, apart = f"b:p{number}", f"b:q{number}"
        for in_multi in True, False, True, True, False:
            lines = [rng.choice(forms).replace("#", rng.choice("012")).replace("%", str(at)) for at in range(5)]
            lines = lines[: rng.randint(2, 5)]
            expected = [client.pipeline(line.replace("$k", apart))[0] for line in lines + READ_ALL]
            sent = [line.replace("$k", together) for line in lines + READ_ALL]
            replies = client.multi(sent[: len(lines)]) if in_multi else []
            replies += [client.pipeline(line)[0] for line in sent[len(replies) :]]
            assert repr(replies) == repr(expected), lines
            assert abs(client.call("TTL", together) - (ttl := client.call("TTL", apart))) <= (ttl > 0), lines


@pytest.mark.extended
def test_a_multi_edits_and_collects_a_paged_collection_from_any_node() -> None:
    cluster = Cluster(size=4)
    client = cluster.client(cluster.others[0])
    client.call("ZADD", KEY, *[word for at in range(1_500) for word in (at, f"m{at}")])
    increments = [f"ZINCRBY {KEY} 1 m{at}" for at in range(300)]
    assert client.multi([*increments, f"ZREM {KEY} m7", f"ZCARD {KEY}"])[-3:] == [b"300", 1, 1_499]
    assert client.multi([f"ZUNIONSTORE {KEY} 1 {KEY} WEIGHTS 2", f"ZSCORE {KEY} m9"]) == [1_499, b"20"]
    members, deleted = cluster.client(cluster.replicas[2]).multi([f"ZRANGE {KEY} 0 -1", f"DEL {KEY}"])
    assert (len(members), deleted, client.call("EXISTS", KEY)) == (1_499, 1, 0)


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("meanwhile", "expected"),
    [(f"SET {KEY} 10", [11, -1]), (f"DEL {KEY}", [1, -1]), (f"EXPIRE {KEY} 50", [2, 50]), (f"INCR {KEY}", [3, 100])],
)
def test_a_multi_runs_again_if_its_key_has_changed(meanwhile: str, expected: list[int]) -> None:
    cluster = Cluster()
    client = cluster.client(cluster.replicas[1])
    client.call("SET", KEY, 1, "EX", 100)
    client.send_multi([f"INCR {KEY}", f"TTL {KEY}"])
    cluster.before_commit(client, lambda: cluster.client(cluster.replicas[2]).pipeline(meanwhile))
    assert client.reply() == expected


def multi_amid_puts(cluster: Cluster, commands: list[Command], puts: list[str]) -> Any:
    """Send a MULTI, and let another client complete one of `puts` before each of its first commits arrives."""
    client, writer = cluster.client(cluster.replicas[1]), cluster.client(cluster.replicas[0])
    writer.call("SET", KEY, "0")
    client.send_multi(commands)
    for put in puts:
        cluster.before_commit(client, partial(writer.pipeline, put))
    return client.reply()


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("command", [f"EXPIRE {KEY} 900", f"APPEND {KEY} x", f"INCR {KEY}", f"DEL {KEY}"])
def test_a_multi_that_sets_keep_overtaking_takes_effect_before_them(command: str, conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    assert multi_amid_puts(cluster, [f"GET {KEY}", command], [f"SET {KEY} 1", f"SET {KEY} 2"])[0] == b"1"
    assert cluster.client(1).pipeline(f"GET {KEY}", f"TTL {KEY}") == [b"2", -1]


def test_a_failed_condition_with_an_operation_id_ends_although_sets_keep_overtaking_it() -> None:
    cluster = Cluster()
    client, writer = cluster.client(cluster.replicas[1]), cluster.client(cluster.replicas[0])
    writer.call("SET", KEY, "0")
    client.send(f"KV.PUT {KEY} mine IF ABSENT OP a")
    for value in "12":
        cluster.before_commit(client, partial(writer.call, "SET", KEY, value))
    cluster.holds = lambda sender, target, message: is_commit(message)
    assert not isinstance(client.reply(), Exception)
    assert writer.call("GET", KEY) == b"2"


def test_a_multi_does_not_vanish_behind_a_put_that_has_not_seen_it() -> None:
    cluster = Cluster()
    client, writer = cluster.client(cluster.replicas[1]), cluster.client(cluster.replicas[0])
    client.send_multi([f"GET {KEY}", f"APPEND {KEY} x"])
    cluster.before_commit(client, lambda: writer.call("SET", KEY, "1"))
    node = cluster.replicas[0]
    cluster.before_commit(client, lambda: cluster.put(node, b"k", b"2", cluster.get(node, b"k").context))
    assert client.reply() == [b"2", 2]


def test_a_multi_does_not_precede_a_set_once_its_lease_has_passed_on() -> None:
    cluster = Cluster()
    client, writer = cluster.client(cluster.replicas[1]), cluster.client(cluster.replicas[0])
    client.send(("EVAL", ADD_ONE, 1, KEY))
    cluster.before_commit(client, lambda: writer.call("SET", KEY, "1"))
    rival = [("EVAL", ADD_ONE, 1, KEY), f"SET {KEY} 7"]
    cluster.before_commit(client, lambda: [writer.pipeline(command) for command in rival])
    assert client.reply() == 8


def test_a_key_that_expires_before_the_commit_does_not_return_without_a_ttl() -> None:
    cluster = Cluster()
    client = cluster.client(cluster.replicas[1])
    client.call("SET", KEY, 5, "PX", 30)
    script = "if redis.call('INCR', KEYS[1]) == 1 then redis.call('EXPIRE', KEYS[1], 9) end"
    client.send(("EVAL", script, 1, KEY))
    cluster.before_commit(client, lambda: cluster.world.run(40))
    client.reply()
    assert client.pipeline(f"GET {KEY}", f"TTL {KEY}") == [b"1", 9]


@pytest.mark.every_case
@pytest.mark.parametrize("commands", [[f"SETNX {KEY} 1"], multi(f"SET {KEY} 0 GET", f"INCR {KEY}")])
def test_a_commit_that_loses_its_majority_after_the_fetch_is_stored_or_fails(commands: list[Command]) -> None:
    cluster = Cluster(size=5)
    client = cluster.client(cluster.others[0])
    client.call("SET", KEY, 5, "PX", 30)
    client.send(*commands)

    def cut_off_after_expiry() -> None:
        cluster.world.run(40)
        cluster.isolate(cluster.replicas[0], cluster.others[0])
        cluster.world.run(5)

    cluster.before_commit(client, cut_off_after_expiry)
    reply = client.reply()
    cluster.heal()
    cluster.world.run(5_000)
    assert client.call("GET", KEY) == (None if str(reply).startswith("UNAVAILABLE") else b"1"), reply


def test_a_dead_clients_node_holds_up_the_key_only_briefly() -> None:
    cluster = Cluster()
    client = cluster.client(cluster.replicas[1])
    client.send_multi([f"INCR {KEY}", f"INCR {KEY}"])
    cluster.holds = lambda sender, target, message: is_commit(message)
    cluster.run_until(lambda: cluster.held_back, step_ms=1)
    cluster.kill(cluster.replicas[1])
    began_ms = cluster.world.now_ms
    assert cluster.client(cluster.replicas[2]).call("INCR", KEY) == 1
    assert cluster.world.now_ms - began_ms < KEY_HOLD_MS_MAX


def test_a_commit_without_an_answer_is_unknown_and_applied_once() -> None:
    cluster = Cluster()
    client = cluster.client(cluster.replicas[1])
    cluster.drops = lambda sender, target, message: isinstance(message, ForwardReply) and message.result.done
    assert str(client.multi([f"INCR {KEY}", f"INCR {KEY}"])).startswith("UNKNOWN")
    cluster.drops = no_messages
    assert client.call("GET", KEY) == b"2"


def partitioned(*properties: str) -> tuple[Cluster, ClusterClient, ClusterClient]:
    """Return a cluster, and clients on the sides with one replica and with two."""
    cluster = Cluster(*properties, size=5)
    minority, majority = cluster.client(cluster.others[0]), cluster.client(cluster.others[1])
    majority.call("HINCRBY", KEY, "home", 5)
    cluster.world.run(100)
    cluster.isolate(cluster.replicas[0], cluster.others[0])
    cluster.world.run(5_000)
    return cluster, minority, majority


def test_in_a_partition_both_sides_accept_a_multi_and_its_changes_merge() -> None:
    cluster, minority, majority = partitioned()
    assert minority.multi([f"HINCRBY {KEY} home 2", f"HSET {KEY} a 1", f"HGET {KEY} home"]) == [7, 1, b"7"]
    assert majority.multi([*COLLECT, f"HINCRBY {KEY} home 1"]) == [[b"home", b"5"], 1, 1]
    cluster.heal()
    cluster.world.run(30_000)
    assert majority.call("HGETALL", KEY) == [b"a", b"1", b"home", b"3"]


@pytest.mark.every_case
@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL", "redis.call('DEL', KEYS[1])", 1, KEY)],
        multi(f"DEL {KEY}", f"SADD {KEY} m", f"SPOP {KEY}"),
        multi(f"DEL {KEY}", f"ZADD {KEY} NX 1 m"),
    ],
    ids=["script", "pop", "condition"],
)
def test_what_needs_a_majority_is_refused_without_one_and_changes_nothing(commands: list[Command]) -> None:
    _, minority, majority = partitioned()
    assert str(minority.pipeline(*commands)[-1]).startswith("UNAVAILABLE")
    assert minority.call("HGET", KEY, "home") == b"5"
    assert not isinstance(majority.pipeline(*commands)[-1], Exception)


def test_without_a_majority_a_pipeline_loses_only_the_commands_that_need_one() -> None:
    _, minority, _ = partitioned()
    count = f"HINCRBY {KEY} home 1"
    first, second, script, third = minority.pipeline(count, count, ("EVAL", "return 1", 1, KEY), count)
    assert (first, second, third) == (6, 7, 8) and str(script).startswith("UNAVAILABLE")


@pytest.mark.every_case
@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL", "redis.call('INCR', KEYS[1])", 2, KEY, "b:other")],
        [("EVAL", "redis.call('INCR', KEYS[1]) redis.call('INCR', 'b:other')", 1, KEY)],
        [("EVAL", "redis.call('RPUSH', KEYS[1], 1)", 1, KEY)],
        multi(f"INCR {KEY}", f"KV.GET {KEY}"),
        multi("SET b:other 1", f"SET {KEY} 1", f"EXPIRE {KEY} 5 NX"),
        [f"WATCH {KEY}"],
    ],
)
def test_what_one_key_cannot_do_is_refused_and_changes_nothing(commands: list[Command]) -> None:
    client = Cluster().client(2)
    assert isinstance(client.pipeline(*commands)[-1], Exception)
    assert client.call("EXISTS", KEY, "b:other") == 0


@pytest.mark.every_case
@pytest.mark.parametrize("write", [f"INCR {KEY}", f"HSET {KEY} f v", f"SET {KEY} v"])
def test_a_conditional_expire_sets_the_ttl_of_a_window_once(write: str) -> None:
    """Rails' counters and rate limits send an increment and EXPIRE NX in one pipeline."""
    cluster = Cluster()
    client = cluster.client(2)
    assert client.pipeline(f"EXPIRE {KEY} 100 NX", write, f"EXPIRE {KEY} 100 XX")[::2] == [0, 0]
    replies = cluster.race(3, [(node, [f"EXPIRE {KEY} 100 NX"]) for node in cluster.nodes])
    assert sum(map(sum, replies)) == 1
    cluster.world.run(10_000)
    lines = [f"EXPIRE {KEY} {rest}" for rest in ("100 NX", "50 GT", "200 LT")]
    assert [client.call(*line.split()) for line in lines] == [0, 0, 0] and client.call("TTL", KEY) == 90
    assert client.pipeline(*multi(f"EXPIRE {KEY} 200 GT", f"TTL {KEY}"))[-1] == [1, 200]
    assert client.call("EXPIRE", KEY, -1, "LT") == 1 and client.call("EXISTS", KEY) == 0


def test_a_multi_neither_hides_nor_destroys_siblings() -> None:
    client = Cluster().client(2)
    client.pipeline(("KV.PUT", KEY, "one", "CTX", ""), ("KV.PUT", KEY, "other", "CTX", ""))
    replies = client.multi([f"GET {KEY}", f"APPEND {KEY} x", f"GETSET {KEY} x", f"GETDEL {KEY}"])
    assert [str(reply).split()[0] for reply in replies] == ["SIBLINGS"] * 4
    assert client.multi([f"EXPIRE {KEY} 9", f"TTL {KEY}"]) == [1, 9]
    assert str(client.multi([f"EXPIRE {KEY} 99", f"GET {KEY}"])[1]).startswith("SIBLINGS")
    assert len(client.call("KV.GET", KEY)[1]) == 2
    assert client.multi([f"EXISTS {KEY}", f"SET {KEY} merged", f"GET {KEY}"]) == [1, b"OK", b"merged"]


def test_events_and_messages_follow_the_commit_once() -> None:
    cluster = Cluster()
    client, subscriber = cluster.client(cluster.replicas[1]), cluster.client(cluster.replicas[1])
    client.call("CONFIG", "SET", "notify-keyspace-events", "KA")
    subscriber.pipeline(f"SUBSCRIBE __keyspace@0__:{KEY}")
    cluster.world.run(1_000)
    client.send_multi([f"HSET {KEY} f 1", f"EXPIRE {KEY} 9", f"PUBLISH __keyspace@0__:{KEY} done"])
    cluster.before_commit(client, lambda: cluster.client(cluster.replicas[0]).call("DEL", KEY))
    assert client.reply() == [1, 1, 1]
    assert [message[-1] for message in subscriber.pushed()] == [b"hset", b"expire", b"done"]


def test_a_read_only_bucket_runs_a_script_that_only_reads() -> None:
    client = Cluster("read_only=true").client(2)
    assert client.call("EVAL", "return redis.call('EXISTS', KEYS[1])", 1, KEY) == 0
    assert "read-only" in str(client.call("EVAL", ADD_ONE, 1, KEY))


def test_a_commit_is_refused_if_its_bucket_has_changed_to_consensus() -> None:
    cluster = Cluster()
    client, operator = cluster.client(cluster.replicas[1]), cluster.client(cluster.replicas[2])
    client.send_multi([f"INCR {KEY}", f"INCR {KEY}"])
    cluster.before_commit(client, lambda: operator.call("KV.BUCKET", "b", "conflicts=none"))
    reply = client.reply()
    assert operator.call("GET", KEY) == (b"2" if reply == [1, 2] else None)


@pytest.mark.parametrize("size", [3, 4])
@pytest.mark.parametrize("command", [f"SET {KEY} 1 NX", ("EVAL", ADD_ONE, "1", KEY)], ids=["condition", "script"])
def test_a_transaction_outlives_a_coordinator_that_dies_during_its_fetch(command: Command, size: int) -> None:
    cluster = Cluster(size=size)
    client = cluster.client([*cluster.replicas, *cluster.others][-1])
    cluster.holds = lambda sender, target, message: isinstance(message, ForwardReply)
    client.send(command)
    cluster.run_until(lambda: cluster.held_back, step_ms=1)
    cluster.holds = no_messages
    cluster.kill(cluster.replicas[0])
    assert client.reply() in (b"OK", 1)
    assert client.call("GET", KEY) == b"1"
