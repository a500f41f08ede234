"""Each write to an audited bucket gets one line in the audit log, on every route, and no line has a value."""

from itertools import product

import pytest

from quorate.api import write_log
from quorate.dynamo.ring.buckets import BucketSettings, BucketTable
from quorate.interface.client_tools import Tool
from quorate.metadata.users import User
from tests.support.clusters.stalls import start
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.command_examples import SET_UP, example_lines
from tests.support.protocols.user_examples import PASSWORD, user

AUDITED = BucketTable(buckets={b"b": BucketSettings(audit=True), b"redis-db-1": BucketSettings(audit=True)})
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('HSET', 'b:undeclared', 'f', ARGV[1])"


class Audited:
    """A cluster with a client at each node."""

    def __init__(self, caplog, conflicts, table=AUDITED):
        self.cluster, servers = start(conflicts)
        for server in servers:
            server.write_log.follow(table)
        self.clients = [ClusterClient(self.cluster, server) for server in servers]
        self._caplog = caplog

    def fields(self):
        """Take the fields of the lines so far."""
        self.cluster.world.run(5)
        found = [one.fields for one in self._caplog.records if one.name == "quorate.audit"]
        assert "secret" not in self._caplog.text
        self._caplog.clear()
        return [one for one in found if one["event"] in ("write", "dropped")]

    def lines(self):
        return [f"{one['command']} {one['key']} {one['result']}" for one in self.fields()]


def commands_of(text):
    return text.split("; ")


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_each_write_is_logged_once_on_every_route(caplog, conflicts, as_redis):
    audited = Audited(caplog, conflicts)
    cases = {
        "SET b:k secret; GET b:k; SET other:k secret": "SET b:k ok",
        "SET b:k secret; SET b:k secret; SET b:k secret NX": "SET b:k ok; SET b:k ok; SET b:k unchanged",
        "INCR b:n; EXPIRE b:n 9; HSET b:n secret secret": "INCR b:n ok; EXPIRE b:n ok; HSET b:n failed",
        "MSET b:{t}1 secret other:k secret b:{t}2 secret": "MSET b:{t}1 ok; MSET b:{t}2 ok",
        "COPY b:k b:copy REPLACE; DEL b:absent": "COPY b:copy ok; DEL b:absent unchanged",
        "DELEX b:k IFEQ no; COPY b:k b:copy": "DELEX b:k unchanged; COPY b:copy unchanged",
        "EXPIRE b:k 9 XX": "EXPIRE b:k unchanged",
        "KV.PUT b:k secret IF ABSENT": "KV.PUT b:k unchanged",
        "MULTI; SET b:k secret; EXEC": "SET b:k ok",
        "MULTI; SET b:k secret; DISCARD": "",
        "MULTI; SET b:k secret; GET b:k; INCR b:k; EXEC": "SET b:k ok; INCR b:k failed",
        "MULTI; SET b:k secret; SET b:j secret; PING; EXEC": "SET b:k ok; SET b:j ok",
        "SELECT 1; SET k secret; SELECT 0": "SET redis-db-1:k ok",
    }
    for client in audited.clients:
        client.server.configured_as_redis = as_redis
        for commands, expected in cases.items():
            client.pipeline(*commands_of(commands))
            assert "; ".join(audited.lines()) == expected, commands


def test_a_line_has_the_user_and_the_address_and_a_denied_write_has_none(caplog):
    audited = Audited(caplog, "siblings")
    client = audited.clients[0]
    client.server.logins.renew({"shop": user(write=["b"]), "guest": user()})
    client.pipeline(("AUTH", "shop", PASSWORD), ("SET", "b:zoë\n", "secret"), ("AUTH", "guest", PASSWORD), "DEL b:k")
    assert all(one.getMessage().isprintable() for one in caplog.records)
    (line,) = audited.fields()
    assert (line["user"], line["address"], line["key"]) == ("shop", "127.0.0.1:50000", "b:zoë\n")


def test_every_write_command_names_a_key(caplog):
    audited = Audited(caplog, "none", BucketTable(defaults=BucketSettings(audit=True)))
    client = audited.clients[0]
    for line in example_lines(lambda one: one.writes_keys and "blocking" not in one.flags):
        client.pipeline(*SET_UP)
        audited.fields()
        is_empty = client.pipeline(line)[0] is None
        assert is_empty or {one["command"] for one in audited.fields()} == {line.split()[0]}, line


def test_a_script_is_logged_with_the_keys_that_it_writes(caplog):
    audited = Audited(caplog, "none")
    both = ["EVAL SET b:k {0}", "EVAL HSET b:undeclared {0}"]
    for client in audited.clients:
        client.call("EVAL", SCRIPT, 1, "b:k", "secret")
        assert audited.lines() == [line.format("ok") for line in both]
        client.multi([("INCR", "b:n"), ("EVAL", SCRIPT, 1, "b:k", "secret")])
        assert audited.lines() == ["INCR b:n ok", *[line.format("ok") for line in both]]
        client.call("EVAL", f"{SCRIPT} return redis.error_reply('NOPERM ' .. ARGV[1])", 1, "b:k", "secret")
        assert audited.lines() == [line.format("unknown") for line in both]
        client.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "b:k")
        client.call("CLIENT", "TRACKING", "ON", "REDIRECT", client.connection.number)  # Scripts now run on this node.
        client.call("EVAL", SCRIPT, 1, "other:k", "secret")
        assert audited.lines() == ["EVAL HSET b:undeclared ok"]
        assert not client.connection.state.script_writes


def test_a_script_on_an_always_writable_key_is_logged(caplog):
    audited = Audited(caplog, "siblings")
    script = ("EVAL", "return redis.call('APPEND', KEYS[1], ARGV[1])", 1, "b:k", "secret")
    audited.clients[0].pipeline(script, script, script)
    assert audited.lines() == ["EVAL APPEND b:k ok"] * 3


def test_pops_and_transactions_are_logged_only_if_they_write(caplog):
    audited = Audited(caplog, "none")
    client, other, _ = audited.clients
    client.call("BLPOP", "b:empty", 0.01)
    client.send("BLPOP b:empty b:jobs 0")
    other.call("RPUSH", "b:jobs", "secret")
    client.reply()
    assert sorted(audited.lines()) == ["BLPOP b:jobs ok", "RPUSH b:jobs ok"]
    client.call("WATCH", "b:k")
    other.call("KV.TRANSACT", "IF", "b:absent", "", "PUT", "b:k", "secret", "", 0)
    assert client.multi(["SET b:k secret"]) is None
    assert audited.lines() == ["KV.TRANSACT b:k ok"]


def test_a_write_whose_client_is_gone_is_logged(caplog):
    audited = Audited(caplog, "siblings")
    client = audited.clients[0]
    client.send("SET b:k secret")
    client.connection.kill()
    assert audited.lines() == ["SET b:k unknown"]


@pytest.mark.parametrize("in_multi", [False, True])
def test_a_script_whose_client_is_gone_is_logged_with_its_undeclared_keys(caplog, in_multi):
    audited = Audited(caplog, "none")
    audited.clients[0].call("EVAL", SCRIPT, 1, "b:k", "secret")
    audited.lines()
    written_count = 0
    for number, (reader, delay_ms) in enumerate(product(audited.clients, (0.1, 0.5, 1, 2, 4))):
        client = ClusterClient(audited.cluster, reader.server)
        script = ("EVAL", SCRIPT, 1, "b:k", f"secret {number}")
        for command in ("MULTI", "INCR b:n", script, "EXEC") if in_multi else (script,):
            client.send(command)
        audited.cluster.world.run(delay_ms)
        client.connection.kill()
        audited.cluster.world.run(100)
        lines = audited.lines()
        if reader.call("HGET", "b:undeclared", "f") == script[-1].encode():
            written_count += 1
            assert any("HSET b:undeclared" in line for line in lines)
    assert written_count


def test_a_command_on_many_keys_is_logged_in_steps_with_bounded_memory(caplog, monkeypatch):
    monkeypatch.setattr(write_log, "WAITING_BYTES_MAX", 1)
    audited = Audited(caplog, "siblings")
    client, count = audited.clients[0], 3 * write_log.WRITES_PER_STEP
    writer = write_log.Writer(client.connection.state.account, "", None)
    for _ in range(2):
        client.server.write_log.log(writer, [write_log.Write("DEL", (b"b", b"k"), write_log.Result.OK)] * count, 1)
    assert len(caplog.records) < count
    events = [one["event"] for one in audited.fields()]
    assert (events.count("write"), events.count("dropped")) == (count + write_log.WRITES_PER_STEP, 1)


@pytest.mark.parametrize(("name", "bucket", "named_count"), [("anna", "b", 2), ("shop", "b", 5), ("shop", "other", 2)])
def test_a_bulk_tools_keys_are_counted_unless_that_would_hide_them(caplog, monkeypatch, name, bucket, named_count):
    monkeypatch.setattr(write_log, "BULK_KEYS_NAMED", 2)
    monkeypatch.setattr(write_log, "BULK_INTERVAL_MS", 200)
    audited = Audited(caplog, "siblings")
    client = audited.clients[0]
    users: dict[str, User] = {"anna": user(admin=True), "shop": user(write=["*"])}
    client.server.logins.renew(users)
    client.pipeline(("AUTH", name, PASSWORD), ("CLIENT", "SETNAME", Tool.BULK.value))
    client.pipeline(*[f"SET {bucket}:{number} secret" for number in range(5)])
    audited.cluster.world.run(500)
    lines = audited.fields()
    assert sum("key" in one for one in lines) == named_count
    assert sum(int(one.get("keys", 1)) for one in lines) == 5
