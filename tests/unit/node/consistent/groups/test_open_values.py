"""A leader that batches the changes of its open keys replies as if it had written each change separately."""

from random import Random

import pytest
from hiredis import ReplyError

from quorate.base.errors import StorageError
from quorate.base.options import NodeOptions
from quorate.node.consistent.groups import programs
from quorate.node.consistent.groups.programs import GroupKeys
from quorate.values.collections.edited_pages import StoredPages
from quorate.values.collections.open_value import OpenValue
from quorate.values.consensus.next_values import ConsensusValue
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER
from tests.unit.node.consistent.groups.group_cluster import group_cluster

pytestmark = pytest.mark.sources

FAILING = "redis.call('RPUSH', KEYS[1], 'a') redis.call('LPOP', KEYS[1]) return redis.call('DBSIZE') * 0"
"""A script that the leader declines after two writes, which it must then undo."""
COMMANDS = [
    *["LPUSH b:L #", "RPUSH b:L # #", "LPOP b:L", "RPOP b:L", "LPOP b:L 3", "LMOVE b:L b:M RIGHT LEFT"] * 4,
    *["LMOVE b:M b:L LEFT LEFT", "LMOVE b:L b:L LEFT RIGHT", "LINDEX b:L ~", "LLEN b:L", "LSET b:L ~ #"] * 2,
    *["LRANGE b:L 0 -1", "LINSERT b:L BEFORE ~ #", "LREM b:L 1 ~", "RPOP b:L 40", "COPY b:L b:M REPLACE", "EVAL"],
    *["XADD b:S #-0 n #", "XADD b:S MAXLEN 30 #-0 n #", "XLEN b:S", "XDEL b:S ~-0", "XACK b:S g ~-0"] * 3,
    *["XREADGROUP GROUP g c COUNT 2 STREAMS b:S >", "XPENDING b:S g", "XRANGE b:S - + COUNT 3", "XTRIM b:S MAXLEN 25"],
    *["XADD b:L * wrong type", "RPUSH b:S wrong", "PERSIST b:L", "EXPIRE b:L 9000"],
    *["HSET b:H ~ # ~ #", "HINCRBY b:H ~ #", "HINCRBYFLOAT b:H ~ 0.1", "HSETNX b:H ~ x", "HMGET b:H ~ ~"] * 3,
    *["HDEL b:H ~", "HGETALL b:H", "HLEN b:H", "EXPIRE b:H 9000", "PERSIST b:H", "DEL b:H b:N", "TYPE b:H"],
    *["ZADD b:Z ~ ~ ~ ~", "ZADD b:Z GT CH ~ ~", "ZADD b:Z XX ~ ~", "ZINCRBY b:Z 2 ~", "ZREM b:Z ~", "ZCARD b:Z"] * 2,
    *["ZPOPMIN b:Z", "ZRANGE b:Z 0 ~ WITHSCORES", "ZRANK b:Z ~", "ZREMRANGEBYSCORE b:Z 0 3", "ZINTER 2 b:Z b:T"],
    *["SADD b:T ~ ~", "SREM b:T ~", "SMEMBERS b:T", "SISMEMBER b:T ~", "SMOVE b:T b:N ~", "EXISTS b:T", "HGET b:N x"],
    *["INCR b:N", "INCRBY b:N #", "GET b:N", "SET b:N ~", "DEL b:N", "PEXPIREAT b:N 1", "EXISTS b:N", "TYPE b:N"],
]


def random_pipelines(random):
    numbers = iter(range(1, 1 << 30))

    def command(line):
        if line == "EVAL":
            return "EVAL", FAILING, 1, "b:L"
        words = [word.replace("#", str(next(numbers))) if "#" in word else word for word in line.split()]
        return [word.replace("~", str(random.randrange(30))) for word in words]

    yield [*map(command, ["RPUSH b:L #", "XADD b:S #-0 n #"] * 30), ("XGROUP", "CREATE", "b:S", "g", 0)]
    for _ in range(4):
        yield [command(random.choice(COMMANDS)) for _ in range(200)]
        yield [("LRANGE", "b:L", 0, -1), ("LRANGE", "b:M", 0, -1), ("XRANGE", "b:S", "-", "+"), ("PERSIST", "b:L")]
        yield [command("RPUSH b:L #") for _ in range(80)]


def run_random_pipelines(seed):
    cluster = group_cluster(options=NodeOptions(page_fanout=4))
    for number in cluster.nodes:
        cluster.server(number).configured_as_redis = True
    client = cluster.client(2)
    replies = [reply for pipeline in random_pipelines(Random(seed)) for reply in client.pipeline(*pipeline)]
    return [str(reply) if isinstance(reply, ReplyError) else reply for reply in replies]


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(12))
def test_random_pipelines_get_the_same_replies_as_single_commands(seed, monkeypatch):
    written, record = [], OpenValue.record
    monkeypatch.setattr(OpenValue, "record", lambda self, *event: written.append(self.changes) or record(self, *event))
    collected = run_random_pipelines(seed)
    assert max(map(len, written)) > 10
    monkeypatch.setattr(ConsensusValue, "opened", lambda self: None)
    assert collected == run_random_pipelines(seed)


def test_no_batched_command_is_applied_twice_if_a_decoded_value_cannot_be_written(monkeypatch):
    cluster = group_cluster(options=NodeOptions(page_fanout=4))
    cluster.server(1), cluster.client(2).call("RPUSH", "b:L", *range(30))
    cluster.server(2).configured_as_redis = True
    monkeypatch.setattr(GroupKeys, "_close", lambda self, key: key.value is None or not key.value.changes)
    assert cluster.client(2).pipeline(*[("RPUSH", "b:L", "x"), ("INCR", "b:x")] * 3) == [31, 1, 32, 2, 33, 3]
    assert cluster.counter("transactions_declined")


def test_many_changes_of_a_key_become_one_version(monkeypatch):
    cluster = group_cluster()
    written, record = [], OpenValue.record
    monkeypatch.setattr(OpenValue, "record", lambda self, fanout: written.append(self.kind) or record(self, fanout))
    commands = ["HSET b:h a 1", "HINCRBY b:h a 2", "EXPIRE b:h 90", "HSETNX b:h a 9", "HGET b:h a", "HSET b:h b 1"]
    assert cluster.client(2).multi([line.split() for line in commands]) == [1, 3, 1, 0, b"3", 1]
    assert written == [b"h"]
    assert cluster.client(3).pipeline(("HVALS", "b:h"), ("TTL", "b:h")) == [[b"3", b"1"], 90]


def test_changes_that_cancel_each_other_still_abort_a_watch():
    cluster = group_cluster()
    watcher = cluster.client(3)
    watcher.call("WATCH", "b:l")
    assert cluster.client(2).multi([("RPUSH", "b:l", "a"), ("LPOP", "b:l")]) == [1, b"a"]
    assert watcher.multi([("SET", "b:x", 1)]) is None


def test_a_script_cannot_catch_the_lack_of_a_page(monkeypatch):
    def unreadable(self, name):
        raise StorageError("a page is not here")

    cluster = group_cluster(options=NodeOptions(page_fanout=4))
    cluster.client(2).call("SADD", "b:s", *range(40))
    monkeypatch.setattr(StoredPages, "named", unreadable)
    script = "return {redis.call('INCR', KEYS[1]), redis.pcall('SISMEMBER', KEYS[2], 7)}"
    assert cluster.client(1).call("EVAL", script, 2, "b:x", "b:s") == [1, 1]
    assert cluster.counter("transactions_declined") == 1


def test_clients_in_one_program_batch_keep_their_own_rights_and_protocol():
    cluster = group_cluster()
    cluster.server(1).logins.renew({"shop": SHOP_USER})
    clients = [cluster.client(1) for _ in range(4)]
    for client in clients[1::2]:
        client.call("AUTH", "shop", PASSWORD)
    clients[0].call("HELLO", 3)
    script = "return {map = {n = redis.call('INCR', 'c:y')}}"
    digest = clients[0].call("SCRIPT", "LOAD", script)
    for client in clients:
        client.send(("EVALSHA", digest, 1, "b:x" if client in clients[::2] else "carts:a"))
    first, denied, second, denied_too = [client.reply() for client in clients]
    assert (first, second) == ({b"n": 1}, [b"n", 2])
    assert isinstance(denied, ReplyError) and isinstance(denied_too, ReplyError)
    assert cluster.counter("transactions_declined") == 0


def test_a_program_batch_holds_a_bounded_number_of_open_keys(monkeypatch):
    cluster = group_cluster()
    cluster.server(2).configured_as_redis = True
    sizes, close = [], GroupKeys.close_values
    monkeypatch.setattr(GroupKeys, "close_values", lambda self: sizes.append(self.key_count()) or close(self))
    monkeypatch.setattr(programs, "ONE_ROUND_KEYS_MAX", 8)
    assert cluster.client(2).pipeline(*[("SADD", f"b:{number}", "a") for number in range(30)]) == [1] * 30
    assert max(sizes) == 8
