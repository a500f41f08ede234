"""On each side of a partition, a command needs the same replicas alone, in a pipeline and in a MULTI."""

from enum import Enum, auto
from itertools import count
from random import Random
from typing import Any, NamedTuple

import pytest

from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.net.messages import PeerMessage
from quorate.values.flat_writes import ForwardPut
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import ClusterClient, session_of
from tests.support.protocols.command_examples import lines_of

REFUSED = "UNAVAILABLE"
CONFLICTS = ["siblings", "lww"]


class Need(Enum):
    NOTHING = auto()
    KEY = auto()
    """Any node of the side holds the key."""
    REPLICA = auto()
    """A replica on the side holds the key."""
    MAJORITY = auto()


class KeyType(NamedTuple):
    add: str
    """A write that every side accepts. `#` stands for a number: 1 is the old data, and 2 is this side's."""
    read: str
    commands: dict[Need, str]


ANY_TYPE = {
    Need.NOTHING: "SET $k v; SET $k v EX 900",
    Need.KEY: "EXISTS $k; TYPE $k; TTL $k; MGET $k; PERSIST $k",
    Need.REPLICA: "DEL $k; UNLINK $k; EXPIRE $k 0",
}
TYPES = {
    "string": KeyType(
        "SET $k text#",
        "GET $k",
        {
            Need.KEY: "GET $k; STRLEN $k; GETSET $k v; SET $k v GET; SET $k v KEEPTTL; GETEX $k",
            Need.REPLICA: "EXPIRE $k 900; GETEX $k EX 900",
            Need.MAJORITY: "GETDEL $k",
        },
    ),
    "counter": KeyType(
        "INCRBY $k #",
        "GET $k",
        {
            Need.NOTHING: "INCR $k; DECRBY $k 7; SET $k 0",
            Need.KEY: "GET $k; EXPIRE $k 900; GETEX $k EX 900",
            Need.MAJORITY: "GETDEL $k; GETSET $k 0",
        },
    ),
    "set": KeyType(
        "SADD $k m#",
        "SMEMBERS $k",
        {
            Need.NOTHING: "SADD $k m2; SADD $k other",
            Need.KEY: "SMEMBERS $k; SISMEMBER $k m1; SCARD $k; SREM $k m2; EXPIRE $k 900",
            Need.REPLICA: "SREM $k m1; SREM $k m1 m2; SDIFFSTORE $k $k $k",
            Need.MAJORITY: "SPOP $k 9",
        },
    ),
    "hash": KeyType(
        "HSET $k f# 1",
        "HGETALL $k",
        {
            Need.NOTHING: "HSET $k f2 5; HINCRBY $k f2 1",
            Need.KEY: "HGETALL $k; HGET $k f1; HDEL $k f2; EXPIRE $k 900",
            Need.REPLICA: "HDEL $k f1",
        },
    ),
    "sorted set": KeyType(
        "ZADD $k # m#",
        "ZRANGE $k 0 -1 WITHSCORES",
        {
            Need.NOTHING: "ZADD $k 2 m2; ZINCRBY $k 1 m2; GEOADD $k 1 1 place",
            Need.KEY: "ZCARD $k; ZSCORE $k m1; ZREM $k m2",
            Need.REPLICA: "ZREM $k m1; ZREMRANGEBYSCORE $k 0 9; ZREMRANGEBYRANK $k 0 -1; ZREMRANGEBYLEX $k - +; "
            "ZRANGESTORE $k $k -1 -1; ZUNIONSTORE $k 1 $k WEIGHTS 2",
            Need.MAJORITY: "ZPOPMAX $k; ZADD $k NX 1 other; ZADD $k GT 5 m2",
        },
    ),
    "hyperloglog": KeyType(
        "PFADD $k e#", "PFCOUNT $k", {Need.NOTHING: "PFADD $k e2; PFADD $k other", Need.KEY: "PFCOUNT $k"}
    ),
}


class Partition(SmallCluster):
    """Five nodes, of which two will be cut off. `replicas_here` of them are replicas of all keys of `new_key`."""

    def __init__(self, replicas_here: int, conflicts: str = "siblings", level: int = FEATURE_LEVEL_MAX) -> None:
        super().__init__(5, level=level)
        self.follow_key(b"{tag}")
        self.replicas_here = replicas_here
        self.side = [*self.replicas[:replicas_here], *self.others][:2]
        self._numbers = count()
        self.world.run(1_000)
        self.here = session_of(self, self.side[-1])
        self.there = session_of(self, self.replicas[-1])
        self.there.call("KV.BUCKET", "b", f"conflicts={conflicts}")
        self.world.run(3_000)

    def new_key(self) -> str:
        return f"b:{{tag}}{next(self._numbers)}"

    def begin(self) -> None:
        self.world.run(100)
        self.isolate(*self.side)
        self.world.run(5_000)

    def end(self) -> None:
        self.heal()
        self.run_until(lambda: not self.hints())

    def allows(self, need: Need, holds_key: bool) -> bool:
        if need is Need.NOTHING or self.replicas_here == 2:
            return True
        return holds_key and (need is Need.KEY or (need is Need.REPLICA and self.replicas_here == 1))


def shown(reply: Any) -> Any:
    """Reduce each error in `reply` to its code."""
    if isinstance(reply, list):
        return list(map(shown, reply))
    return str(reply).split()[0] if isinstance(reply, Exception) else reply


def on(key: str, line: str, number: int = 0) -> str:
    return line.replace("$k", key).replace("#", str(number))


def run(client: ClusterClient, line: str) -> Any:
    return shown(client.pipeline(line)[0])


class Case(NamedTuple):
    need: Need
    lines: list[str]
    holds_key: bool
    keys: list[str]
    """One key for each way to send the `lines`: alone, in a pipeline, and in a MULTI."""


def cases_of(cluster: Partition, key_type: KeyType) -> list[Case]:
    """Follow each command with a write that needs nothing. SET also cancels the command's changes."""
    return [
        Case(need, [line, then], holds_key, [cluster.new_key() for _ in range(3)])
        for need, lines in [*ANY_TYPE.items(), *key_type.commands.items()]
        for line in lines_of(lines)
        for then in dict.fromkeys(["SET $k last", "SET $k last" if line.startswith("SET") else key_type.add])
        for holds_key in (False, True)
    ]


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", CONFLICTS)
@pytest.mark.parametrize("type_name", TYPES)
@pytest.mark.parametrize("replicas_here", [0, 1, 2])
def test_a_key_transaction_needs_what_its_commands_need_alone(
    replicas_here: int, type_name: str, conflicts: str
) -> None:
    cluster, key_type = Partition(replicas_here, conflicts), TYPES[type_name]
    here, there = cluster.here, cluster.there
    cases = cases_of(cluster, key_type)
    early = [key for case in cases for key in case.keys if case.holds_key or replicas_here == 2]
    late = [key for case in cases for key in case.keys if key not in early]
    there.pipeline(*[on(key, key_type.add, 1) for key in early])
    cluster.begin()
    there.pipeline("PING", *[on(key, key_type.add, 1) for key in late])
    here.pipeline(*[on(key, key_type.add, 2) for case in cases for key in case.keys if case.holds_key])

    accepted = []
    for case in cases:
        single, piped, queued = [[on(key, line, 3) for line in case.lines] for key in case.keys]
        alone = [run(here, line) for line in single]
        assert (alone[0] != REFUSED) == cluster.allows(case.need, case.holds_key), case
        assert alone[1] != REFUSED, case
        assert shown(here.pipeline(*piped)) == alone, case
        assert shown(here.multi(queued)) == (REFUSED if REFUSED in alone else alone), case
        if REFUSED not in alone:
            accepted.append(case)

    cluster.end()
    for case in accepted:
        values = [(run(there, f"MGET {key}"), run(there, on(key, key_type.read))) for key in case.keys]
        assert values[0] == values[1] == values[2], case


def replacements(cluster: Partition, key: str, source: str) -> list[list[Any]]:
    """Return the ways to give the set `key` the only member of `source`."""
    script = "redis.call('DEL', KEYS[1]) return redis.call('SADD', KEYS[1], 'guest')"
    return [
        ["MULTI", f"DEL {key}", f"SADD {key} guest", "EXEC"],
        ["MULTI", f"SREM {key} admin", f"SADD {key} guest", "EXEC"],
        ["MULTI", f"SET {key} v", f"DEL {key}", f"SADD {key} guest", "EXEC"],
        ["MULTI", f"SET {key} v PXAT 1", f"SADD {key} guest", "EXEC"],
        [("EVAL", script, 1, key)],
        [f"SUNIONSTORE {key} {source}"],
        [f"SINTERSTORE {key} {source}"],
        [f"COPY {source} {key} REPLACE"],
        [("RESTORE", key, 0, cluster.here.call("DUMP", source), "REPLACE")],
        [("KV.PUT", key, '["guest"]', "TYPE", "application/vnd.quorate.set+json")],
    ]


@pytest.mark.every_case
@pytest.mark.extended
@pytest.mark.parametrize("replicas_here", [0, 1, 2])
def test_a_replaced_member_does_not_return(replicas_here: int) -> None:
    cluster = Partition(replicas_here)
    source = cluster.new_key()
    keys = [cluster.new_key() for _ in replacements(cluster, "", source)]
    cluster.there.pipeline(*[f"SADD {key} admin" for key in keys])
    cluster.begin()
    cluster.here.call("SADD", source, "guest")
    are_done = []
    for place, key in enumerate(keys):
        commands = replacements(cluster, key, source)[place]
        reply = shown(cluster.here.pipeline(*commands)[-1])
        are_done.append(reply != REFUSED)
        assert are_done[-1] == (replicas_here >= (2 if commands[0][0] == "EVAL" else 1)), commands
    cluster.end()
    expected = [[b"guest"] if is_done else [b"admin"] for is_done in are_done]
    assert [cluster.there.call("SMEMBERS", key) for key in keys] == expected


@pytest.mark.every_case
@pytest.mark.extended
@pytest.mark.parametrize("replicas_here", [0, 1])
def test_a_multi_on_several_keys_reports_no_existing_key_as_missing(replicas_here: int) -> None:
    cluster = Partition(replicas_here)
    key, other = cluster.new_key(), cluster.new_key()
    cluster.begin()
    cluster.there.pipeline(f"SET {key} old", f"SET {other} old")
    assert shown(cluster.here.multi([f"DEL {key}", f"SET {key} new", f"SET {other} new"])) == REFUSED
    assert shown(cluster.here.multi([f"EXISTS {key}", f"TTL {other}"])) == REFUSED
    cluster.end()
    assert cluster.there.call("MGET", key, other) == [b"old", b"old"]


@pytest.mark.every_case
@pytest.mark.extended
@pytest.mark.parametrize("replicas_here", [0, 1])
def test_a_key_transaction_that_uses_only_its_own_writes_needs_no_replica(replicas_here: int) -> None:
    cluster = Partition(replicas_here)
    cluster.begin()
    members = " ".join(map(str, range(3_000)))
    for lines, expected in [
        ("INCR $k; EXPIRE $k 900; GET $k", [1, 1, b"1"]),
        ("SET $k v; EXPIRE $k 900; GETSET $k w", [b"OK", 1, b"v"]),
        ("SADD $k a b; SREM $k a; SMEMBERS $k", [2, 1, [b"b"]]),
        ("SADD $k a; SREM $k a; SADD $k b", [1, 1, 1]),
        (f"SADD $k {members}; SCARD $k", [3_000, 3_000]),
    ]:
        assert cluster.here.multi(lines_of(on(cluster.new_key(), lines))) == expected, lines[:50]


@pytest.mark.extended
def test_a_refused_key_transaction_does_not_fail_those_of_other_clients_on_its_key() -> None:
    cluster = Partition(0)
    key = cluster.new_key()
    cluster.begin()
    clients = [ClusterClient(cluster, cluster.here.connection.server) for _ in range(3)]
    for client, first in zip(clients, [f"INCR {key}", f"DEL {key}", f"INCR {key}"], strict=True):
        client.send_multi([first, f"INCR {key}"])
    assert [shown(client.reply()) for client in clients] == [[1, 2], REFUSED, [3, 4]]


def send_in_form(client: ClusterClient, form: str, lines: list[str]) -> None:
    if form == "multi":
        client.send_multi(lines)
    else:
        client.send(*lines)


@pytest.mark.extended
@pytest.mark.parametrize("form", ["alone", "pipeline", "multi"])
@pytest.mark.parametrize(
    ("lines", "read", "expected"),
    [
        ("INCR $k; EXPIRE $k 900", "GET $k", b"20"),
        ("SADD $k m# kept#; SREM $k m#", "SCARD $k", 20),
        ("ZADD $k 1 m#; ZINCRBY $k 1 m#", "ZCOUNT $k 2 2", 20),
        ("HINCRBY $k f 1; HSET $k g #", "HGET $k f", b"20"),
    ],
)
def test_racing_clients_succeed_on_a_side_without_replicas(lines: str, read: str, expected: Any, form: str) -> None:
    cluster = Partition(0)
    key, numbers = cluster.new_key(), count()
    cluster.begin()
    clients = [session_of(cluster, node) for node in cluster.side * 2]
    for _ in range(5):
        calls = [lines_of(on(key, lines, next(numbers))) for _ in clients]
        for part in [slice(0, 1), slice(1, 2)] if form == "alone" else [slice(None)]:
            for client, call in zip(clients, calls, strict=True):
                send_in_form(client, form, call[part])
            replies = [client.wait_for_replies() for client in clients]
            assert not [one for reply in replies for one in reply if isinstance(one, Exception)]
    cluster.end()
    assert run(cluster.there, on(key, read)) == expected


@pytest.mark.extended
@pytest.mark.parametrize("conflicts", CONFLICTS)
@pytest.mark.parametrize("replicas_here", [0, 1])
def test_a_batch_on_a_key_that_its_side_lacks_merges_like_single_commands(replicas_here: int, conflicts: str) -> None:
    cluster = Partition(replicas_here, conflicts)
    cases = [
        ("INCRBY $k 100", "INCR $k; EXPIRE $k 900; INCR $k", "GET $k"),
        ("INCRBY $k 100; EXPIRE $k 500", "INCR $k; DECR $k; GET $k", "GET $k"),
        ("INCRBY $k 100; DEL $k", "INCR $k; EXPIRE $k 900", "GET $k"),
        ("SADD $k a old", "SADD $k a; SREM $k a; SADD $k b", "SMEMBERS $k"),
        ("SADD $k a old", "SADD $k b; SREM $k b", "SMEMBERS $k"),
        ("SADD $k a old; SREM $k a", "SADD $k b; EXPIRE $k 900; SCARD $k", "SMEMBERS $k"),
        ("HSET $k f 5 old 1", "HINCRBY $k f 1; HSET $k g 1; HDEL $k g", "HGETALL $k"),
        ("HSET $k f 5 old 1", "HSET $k f 1; HINCRBY $k f 1", "HGETALL $k"),
        ("ZADD $k 5 m 1 old", "ZINCRBY $k 1 m; ZADD $k 1 n; ZREM $k n", "ZRANGE $k 0 -1 WITHSCORES"),
        ("SET $k 5", "INCR $k; INCR $k; GET $k", "GET $k"),
    ]
    keys = [[cluster.new_key() for _ in range(3)] for _ in cases]
    cluster.begin()
    for (before, _, _), same in zip(cases, keys, strict=True):
        cluster.there.pipeline(*[line for key in same for line in lines_of(on(key, before))])
    for (_, lines, _), same in zip(cases, keys, strict=True):
        single, piped, queued = [lines_of(on(key, lines)) for key in same]
        alone = [run(cluster.here, line) for line in single]
        assert REFUSED not in alone and cluster.here.pipeline(*piped) == cluster.here.multi(queued) == alone, lines
    cluster.end()
    for (_, lines, read), same in zip(cases, keys, strict=True):
        values = [(run(cluster.there, on(key, read)), run(cluster.there, f"TTL {key}") // 100) for key in same]
        assert values[0] == values[1] == values[2], lines


@pytest.mark.extended
def test_a_fallback_coordinates_if_the_one_before_it_refuses_as_quorate_0_17_does() -> None:
    def refuse_forwards(cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, ForwardPut):
            cluster.send_on_link(target, sender, ForwardReply(message.id, Failure("unavailable", "no replica")))
        else:
            cluster.send_on_link(sender, target, message)

    cluster = Partition(0)
    key, plain = cluster.new_key(), cluster.new_key()
    cluster.here.call("SET", plain, "old")
    context, _ = cluster.here.call("KV.GET", plain)
    cluster.begin()
    cluster.interceptor = refuse_forwards
    cluster.here.call("KV.DEL", plain, "CTX", context)
    assert cluster.here.pipeline(f"SET {plain} 1", f"SET {plain} 2", f"GET {plain}") == [b"OK", b"OK", b"2"]
    assert [run(cluster.here, on(key, line)) for line in lines_of("INCR $k; EXPIRE $k 900; SET $k 5")] == [1, 1, b"OK"]
    assert cluster.here.multi([f"INCR {key}", f"GET {key}"]) == [6, b"6"]


@pytest.mark.extended
@pytest.mark.parametrize("level", [FEATURE_LEVEL_MIN, FEATURE_LEVEL_MAX])
@pytest.mark.parametrize("conflicts", CONFLICTS)
def test_racing_puts_succeed_on_a_side_without_replicas(conflicts: str, level: int) -> None:
    cluster, random = Partition(0, conflicts, level), Random(1)
    key, numbers = cluster.new_key(), count()
    cluster.begin()
    cluster.here.call("SET", key, "old")
    clients = [session_of(cluster, node) for node in cluster.side * 2]
    for _ in range(25):
        for client in random.sample(clients, len(clients)):
            line = random.choice(["SET $k v#", "SET $k v# EX 900", "GETSET $k v#"])
            client.send(on(key, line, next(numbers)))
            cluster.world.run(random.random())
        assert not [one for client in clients for one in client.wait_for_replies() if isinstance(one, Exception)]
    last = cluster.here.call("GET", key)
    cluster.end()
    assert cluster.there.call("GET", key) == last


@pytest.mark.extended
@pytest.mark.parametrize("operation", [0, 7])
@pytest.mark.parametrize("deletes", [False, True])
@pytest.mark.parametrize("late", [ForwardPut, ForwardReply])
def test_a_put_at_a_silent_fallback_does_not_undo_a_later_write(late: type, deletes: bool, operation: int) -> None:
    cluster = SmallCluster(6)
    cluster.follow_key(b"k")
    cluster.world.run(1_000)
    first, _, last = cluster.others
    cluster.isolate(*cluster.others)
    cluster.world.run(5_000)

    def is_late(sender: int, target: int, message: PeerMessage) -> bool:
        return first in (sender, target) and (bool(cluster.held_back) or isinstance(message, late))

    cluster.holds = is_late
    assert cluster.put(last, b"k", b"old", operation=operation).done and cluster.held_back
    assert cluster.put(last, b"k", b"new").done
    if deletes:
        cluster.heal()
        cluster.run_until(lambda: cluster.values(cluster.replicas[0], b"k") == [b"new"], step_ms=100)
        assert cluster.delete(cluster.replicas[0], b"k", None).done
    cluster.release_held()
    cluster.world.run(1_000)
    cluster.heal()
    cluster.run_until(lambda: not cluster.hints())
    assert cluster.values(cluster.replicas[0], b"k", r=3) == ([] if deletes else [b"new"])
