"""A command that empties `conflicts=none` buckets keeps or deletes each transaction as a whole."""

import pytest
from hiredis import ReplyError

from quorate.data import flush
from quorate.node.consistent.groups.pause import LeaderPause
from quorate.values.step_types import Apply, Commit
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.user_examples import PASSWORD, user

COUNTER_KEYS = ["app-a:n", "app-m:n", "app-z:n"]
INCR_ALL = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end"
TRANSACTION_BUILDERS = {
    "MULTI": lambda keys: [["MULTI"], *[["INCR", key] for key in keys], ["EXEC"]],
    "script": lambda keys: [["EVAL", INCR_ALL, len(keys), *keys]],
    "MSET": lambda keys: [["MSET", *[word for key in keys for word in (key, 1)]]],
}


@pytest.fixture(params=["one commit", "ring change"])
def both_ways(request, monkeypatch):
    if request.param == "ring change":
        monkeypatch.setattr(flush, "_COMMIT_ATTEMPTS", 0)


def client_with_rights(cluster, *rights):
    cluster.server(2).logins.renew({"app": user(write=rights)})
    client = cluster.client(2)
    client.call("AUTH", "app", PASSWORD)
    return client


def flush_during_transactions(cluster, flusher, command, kind="MULTI", counters=COUNTER_KEYS, new_key="app:new-{}"):
    """Run `command` while a client sends transactions. Each also creates a key, which an earlier listing would miss."""
    writer, created = cluster.client(1), []
    writer.call("MSET", *[word for at in range(20) for word in (f"app:{at}", 1)])

    def write():
        created.append(new_key.format(len(created)))
        writer.send(*TRANSACTION_BUILDERS[kind]([*counters, created[-1]]))

    def is_flushed():
        if writer.has_reply():
            assert not isinstance(writer.reply(), ReplyError)
            write()
        return flusher.has_reply()

    write()
    writer.reply()
    cluster.world.run(50)
    flusher.send(command.split())
    cluster.run_until(is_flushed)
    assert not isinstance(flusher.reply(), ReplyError)
    assert not isinstance(writer.reply(), ReplyError)
    survivors = writer.call("EXISTS", *created)
    counted = min(survivors, 1) if kind == "MSET" else survivors
    assert [int(value or 0) for value in writer.call("MGET", *counters)] == [counted] * len(counters)
    assert writer.call("EXISTS", created[0], "app:0") == 0


@pytest.mark.sample(2)
@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB", "KV.DROP app"])
@pytest.mark.parametrize("kind", TRANSACTION_BUILDERS)
@pytest.mark.parametrize("road", ["at the leader", "one round", "intents", "five nodes", "a node is down"])
def test_a_flush_never_leaves_a_transaction_half_applied(command, kind, road):
    cluster = TransactionCluster(5 if road == "five nodes" else 3)
    if road == "one round":
        cluster.run_here(1)
    elif road == "intents":
        cluster.use_intents(1)
    elif road == "a node is down":
        cluster.kill(3)
        cluster.world.run(3_000)
    counters = ["app:a", "app:m", "app:z"] if "DROP" in command else COUNTER_KEYS
    flush_during_transactions(cluster, cluster.client(2), command, kind, counters)


@pytest.mark.sample(2)
@pytest.mark.parametrize("rights", [("app", "app-a", "app-m", "app-z"), ("app*",), ("app", "app-*"), ("*",)])
def test_a_flush_by_a_user_with_limited_rights_leaves_no_transaction_half_applied(rights):
    cluster = TransactionCluster()
    other = "redis-db-1:k" if "*" in rights else "other:k"
    cluster.client(1).call("SET", other, "kept")
    flush_during_transactions(cluster, client_with_rights(cluster, *rights), "FLUSHDB")
    assert cluster.client(1).call("GET", other) == b"kept"


@pytest.mark.sample(3)
@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL", "FLUSHDB ASYNC"])
@pytest.mark.parametrize("kind", TRANSACTION_BUILDERS)
@pytest.mark.parametrize("rights", ["app*", "*"])
def test_a_flush_does_not_half_apply_a_transaction_that_creates_a_bucket(command, kind, rights):
    cluster = TransactionCluster()
    flush_during_transactions(cluster, client_with_rights(cluster, rights), command, kind, new_key="app-new-{}:k")


@pytest.mark.sample(2)
@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
@pytest.mark.parametrize("rights", [("app*", "redis-*"), ("*",)])
def test_a_flush_also_deletes_a_key_that_is_being_renamed_from_bucket_to_bucket(command, rights):
    cluster = TransactionCluster()
    mover, flusher, names = cluster.client(1), client_with_rights(cluster, *rights), ["app-0:k"]
    mover.call("SET", names[0], 1)
    flusher.send([command])
    while not flusher.has_reply():
        names.append(f"app-{len(names)}:k")
        mover.call("RENAME", *names[-2:])
    assert flusher.reply() == b"OK" and len(names) > 2 and mover.call("EXISTS", *names) == 0


@pytest.mark.usefixtures("both_ways")
def test_a_flush_with_wildcard_rights_spares_forbidden_buckets():
    cluster = TransactionCluster()
    admin, flusher = cluster.client(1), client_with_rights(cluster, "app*", "redis-*")
    deleted, kept = ["app:k", "app*:k", "apple:k"], ["ap:k", "app-fixed:k", "redis-db-1:k", "k"]
    admin.call("MSET", *[word for key in deleted + kept for word in (key, 1)])
    admin.call("KV.BUCKET", "app-fixed", "read_only=true")
    assert flusher.call("FLUSHDB") == b"OK"
    assert admin.call("MGET", *deleted, *kept) == [None] * len(deleted) + [b"1"] * len(kept)
    assert flusher.call("FLUSHALL") == b"OK"
    assert admin.call("MGET", *kept) == [b"1", b"1", None, b"1"]
    assert isinstance(admin.call("KV.DROP", "a*:"), ReplyError)  # Unlike a flush, KV.DROP takes no wildcard.


def test_a_flush_is_allowed_first_or_last_in_multi_and_refused_between_writes():
    client = TransactionCluster().client(1)
    client.call("SET", "b:old", 1)
    client.send_multi([["SET", "b:x", 1], ["FLUSHDB"], ["SET", "b:y", 1]])
    assert isinstance(client.reply(), ReplyError) and client.call("KEYS", "*") == [b"b:old"]
    client.send_multi([["FLUSHDB"], ["SET", "b:y", 1]])
    assert client.reply() == [b"OK", b"OK"] and client.call("KEYS", "*") == [b"b:y"]
    client.send_multi([["SET", "b:x", 1], ["FLUSHALL"]])
    assert client.reply() == [b"OK", b"OK"] and client.call("KEYS", "*") == []


@pytest.mark.sample(1)
@pytest.mark.usefixtures("both_ways")
@pytest.mark.parametrize("step", [Commit, Apply])
@pytest.mark.parametrize("keys", [["b:x", "redis-db-1:y"], ["redis-db-1:y", "z:x"]], ids=["primary", "intent"])
def test_flushing_one_database_does_not_affect_an_interrupted_transaction_in_another(step, keys):
    cluster = TransactionCluster()
    cluster.interrupt(1, step, [["SET", key, "new"] for key in keys])
    client = cluster.client(2)
    assert client.call("FLUSHDB") == b"OK"
    assert client.call("MGET", *keys) == [b"new" if step == Apply and "redis-db" in key else None for key in keys]


def test_a_flush_empties_both_always_writable_and_conflicts_none_buckets_while_a_node_is_down():
    cluster = TransactionCluster()
    client = cluster.client(1)
    client.call("KV.BUCKET", "cache", "conflicts=lww")
    cluster.run_until(lambda: not any(node.view.ring.transition for node in cluster.nodes.values()), 60_000)
    for key in ("cache:k", "b:k", "redis-db-2:k"):
        assert client.call("SET", key, 1) == b"OK"
    cluster.kill(3)
    cluster.world.run(3_000)
    assert client.call("FLUSHDB") == b"OK"
    assert [client.call("GET", key) for key in ("cache:k", "b:k", "redis-db-2:k")] == [None, None, b"1"]


def test_a_flush_without_a_majority_is_refused():
    cluster = TransactionCluster()
    cluster.client(1).call("SET", "b:k", 1)
    for other in (2, 3):
        cluster.cut(1, other)
    cluster.world.run(3_000)
    assert str(cluster.client(1).call("FLUSHALL")).startswith("UNAVAILABLE")
    assert cluster.client(2).call("GET", "b:k") == b"1"


WRITE_COMMANDS = [
    ["SET", "b:k", 1],
    ["INCR", "b:n"],
    ["RPUSH", "b:l", 1],
    ["LPOP", "b:l"],
    ["EVAL", INCR_ALL, 2, "b:x", "c:y"],
]


def replies_during_flushes(cluster):
    """Flush three times while clients of every node keep writing. Returns the replies to their writes."""
    clients = [(cluster.client(node), write) for node in cluster.nodes for write in WRITE_COMMANDS]
    flusher, replies = cluster.client(2), []

    def is_flushed():
        for client, write in clients:
            if client.has_reply():
                replies.append(client.reply())
                client.send(write)
        return flusher.has_reply()

    for client, write in clients:
        client.send(write)
    for _ in range(3):
        flusher.send(["FLUSHDB"])
        cluster.run_until(is_flushed)
    cluster.run_until(lambda: all(client.has_reply() for client, _ in clients), 2_000)
    return replies + [client.reply() for client, _ in clients]


@pytest.mark.extended
def test_writes_that_run_concurrently_with_a_flush_get_no_error():
    assert not [reply for reply in replies_during_flushes(TransactionCluster()) if isinstance(reply, ReplyError)]


@pytest.mark.extended
def test_a_write_during_a_flush_can_have_an_unknown_outcome_if_leaders_cannot_pause(monkeypatch):
    async def do_nothing(self, members):
        pass

    monkeypatch.setattr(LeaderPause, "everywhere", do_nothing)  # The pause can time out.
    errors = [reply for reply in replies_during_flushes(TransactionCluster()) if isinstance(reply, ReplyError)]
    assert {str(error).split()[0] for error in errors} == {"UNKNOWN"}


@pytest.mark.sample(3)
@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL"])
@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_small_idle_database_is_flushed_without_a_ring_change(command, node):
    cluster = TransactionCluster(undo=False)
    writer, flusher, version = cluster.client(1), cluster.client(node), cluster.nodes[1].view.version
    for _ in range(2):
        writer.multi([["SET", "k", 1], ["RPUSH", "b:l", 1], ["SET", "redis-db-1:k", 1]])
        cluster.world.run(100)
        assert [flusher.call(command), flusher.call(command), writer.call("KEYS", "*")] == [b"OK", b"OK", []]
        assert writer.call("EXISTS", "redis-db-1:k") == (command == "FLUSHDB")
    assert cluster.nodes[1].view.version == version


@pytest.mark.sample(3)
@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("write", ["COPY b:k c:k", "RENAME b:k c:k", "MSET b:k 2 c:k 2"])
def test_a_flush_also_deletes_a_write_that_arrives_after_it_has_listed_the_keys(node, write, monkeypatch):
    cluster = TransactionCluster(undo=False)
    writer, flusher, transactions = cluster.client(1), cluster.client(node), cluster.nodes[node].transactions()
    writer.call("SET", "b:k", 1)
    cluster.world.run(100)
    delete_at, held = transactions.delete_at, []
    monkeypatch.setattr(transactions, "delete_at", lambda *arguments: held.append(arguments))
    flusher.send(["FLUSHDB"])
    cluster.run_until(lambda: held)
    assert not isinstance(writer.call(*write.split()), ReplyError)
    monkeypatch.undo()
    delete_at(*held[0])
    assert flusher.reply() == b"OK" and writer.call("KEYS", "*") == []


@pytest.mark.extended
def test_flushdb_empties_a_database_that_is_too_large_for_one_commit():
    client = TransactionCluster().client(1)
    client.call("MSET", *[word for at in range(flush.COMMITTED_KEYS_MAX + 1) for word in (f"b:{at}", 1)])
    assert client.call("FLUSHDB") == b"OK" and client.call("DBSIZE") == 0
