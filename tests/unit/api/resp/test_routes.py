"""A command takes the same route alone, in a pipeline and in MULTI (`choose_route`)."""

import pytest
from hiredis import ReplyError

from quorate.api.resp.call import ClientCall
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.values.flat_writes import ForwardPut, RunBatch
from tests.support.clusters.transaction_cluster import TransactionCluster, bypass_leaders
from tests.support.protocols.command_examples import EXAMPLES, ONE_PUT, PROGRAMS, SET_UP, library


@pytest.fixture(scope="module")
def client():
    """A client of a follower."""
    cluster = TransactionCluster(anti_entropy=True)
    leader = cluster.client(1)
    leader.call("CONFIG", "SET", "as_redis", "yes")
    leader.call("FUNCTION", "LOAD", library("up", "INCR"))
    cluster.world.run(3_000)
    leader.call("SET", "s", "v")
    cluster.world.run(3_000)
    cluster.client(2).call("SCRIPT", "LOAD", "return")
    return cluster.client(2)


def puts_sent(client, *commands):
    cluster = client.cluster
    client.pipeline(*SET_UP)
    cluster.sent.clear()
    declined = cluster.counter("transactions_declined")
    assert "ReplyError" not in repr(client.pipeline(*commands))
    assert cluster.counter("transactions_declined") == declined, commands
    return [message.request for _, _, message in cluster.sent if isinstance(message, ForwardPut)]


def test_each_declaration_finds_the_keys_of_its_example():
    for name, example in EXAMPLES.items():
        words = example.encode().split()
        found = ALL_COMMANDS[name.encode()].keys([name.encode(), *words])
        assert found == [word for word in words if word.startswith(b"$")], name


def test_every_write_command_has_an_example():
    writes = {name.decode() for name, one in ALL_COMMANDS.items() if one.may_travel and "write" in one.flags}
    # GETDEL has `stays_with_client`. The other two put a binary payload.
    assert writes - {line.split()[0] for line in ONE_PUT + PROGRAMS} == {"GETDEL", "RESTORE", "KV.PUTPART"}


def test_the_frequent_writes_are_declared_as_one_put():
    """`ONE_PUT` follows the declarations. A command that lost the trait would still work, but cost more."""
    frequent = (
        "SET SETNX GETSET SETEX PSETEX MSET INCR DECR INCRBY DECRBY INCRBYFLOAT HSET HMSET HSETNX HDEL HINCRBY "
        "HINCRBYFLOAT SADD SREM ZADD ZINCRBY ZREM GEOADD PFADD EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST GETEX "
        "DEL UNLINK"
    )
    assert set(frequent.split()) <= {line.split()[0] for line in ONE_PUT}


@pytest.mark.extended
def test_a_command_is_one_program_at_the_leader_unless_it_is_alone_and_one_put(client):
    for line in ONE_PUT + PROGRAMS:
        for commands in ([line], [line, "INCR other"], ["MULTI", line, "INCR other", "EXEC"]):
            sent = puts_sent(client, *commands)
            if len(commands) == 1 and line in ONE_PUT:
                assert [(put.step, put.context) for put in sent] == [(None, None)], line
            else:
                assert [type(put.step) for put in sent] == [RunBatch], commands


def test_the_puts_of_many_clients_share_a_program_batch(client):
    cluster = client.cluster
    clients = [cluster.client(2) for _ in range(20)]
    cluster.sent.clear()
    for one in clients:
        one.send("HINCRBY crowd f 1")
    assert sorted(one.reply() for one in clients) == list(range(1, 21))
    assert cluster.count_sent(ForwardPut) <= 5


@pytest.mark.parametrize("delay_ms", [4, 200])
def test_commands_gather_behind_unanswered_program_batches_but_not_for_long(client, monkeypatch, delay_ms):
    cluster = client.cluster
    clients = [cluster.client(2) for _ in range(12)]
    monkeypatch.setitem(cluster.delay_ms, 1, delay_ms)
    cluster.sent.clear()
    for one in clients:
        one.send(f"RPUSH trickle{delay_ms} a")
        cluster.world.run(0.25)
    cluster.world.run(15)
    assert cluster.count_sent(ForwardPut) == 3
    assert [one.reply() for one in clients] == list(range(1, 13))


@pytest.mark.sources
def test_only_a_declined_program_gets_a_session_on_its_clients_node(client, monkeypatch):
    sessions = []
    create = ClientCall.__init__
    monkeypatch.setattr(ClientCall, "__init__", lambda *given: sessions.append(create(*given)))
    script = ("EVAL", "return redis.call('RPUSH', KEYS[1], 'c')", 1, "short")
    assert [client.pipeline(one)[0] for one in ("RPUSH short a b", script, "LPOP short")] == [2, 3, b"a"]
    assert client.pipeline("LPOP short", script) == [b"b", 2]
    assert client.multi(["LLEN short", "DEL short"]) == [2, 1] and not sessions
    bypass_leaders(client.cluster.nodes[2], monkeypatch.setattr)
    assert client.call("RPUSH", "short", "a") == 1 and sessions


def test_functions_of_several_libraries_keep_their_order_and_never_run_replaced_code(client):
    for command, expected in (("DECR", [1, 0, 1]), ("INCR", [1, 2, 3])):
        client.cluster.client(3).call("FUNCTION", "LOAD", "REPLACE", library("other", command))
        calls = ["FCALL up 1 n", "FCALL other 1 n", "INCR n"]
        client.cluster.world.run(200)
        assert client.pipeline("DEL n", *calls)[1:] == client.multi(["DEL n", *calls])[1:] == expected
        assert len(puts_sent(client, "MULTI", *calls, "EXEC")) == 1
    first, missing, last = client.pipeline("INCR count", "FCALL missing 1 count", "INCR count")
    assert (first, last) == (1, 2) and isinstance(missing, ReplyError)


@pytest.mark.parametrize(
    "commands",
    [
        ["GET s", "GET none", "GET none"],
        ["MGET s none other"],
        ["HGET h absent", "LLEN none", "TTL none", "HSET h f 2"],
        ["MULTI", "GET to", "SET to 1", "EXISTS to none", "EXEC"],
        [("EVAL", "redis.call('GET', 'none') redis.call('ZCARD', 'none') return redis.call('ZCARD', 'z')", 1, "z")],
    ],
)
def test_each_key_that_a_program_reads_counts_as_a_hit_or_a_miss(client, commands):
    def counts():
        gets = [node.load.measures.gets for node in client.cluster.nodes.values()]
        return [sum(one[outcome] for one in gets) for outcome in ("ok", "not_found")]

    client.pipeline(*commands)
    client.cluster.world.run(1_100)
    client.pipeline(*SET_UP, "DEL other")
    before = counts()
    client.pipeline(*commands)
    assert [after - earlier for after, earlier in zip(counts(), before, strict=True)] == [1, 2]
