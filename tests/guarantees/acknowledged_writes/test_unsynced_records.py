"""No reply rests on a record that a power cut could undo, and yet no read waits for one hung disk."""

import pytest

from quorate.base.failure import Failure
from quorate.base.options import NodeOptions
from quorate.data import listing
from quorate.dynamo.quorum.messages import ReadReply, Write
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.net.messages import Status
from quorate.node.queries.indexes.backfill import Backfill
from tests.support.clusters.small_cluster import SmallCluster, messages_of, no_messages
from tests.support.clusters.table_cluster import TABLE, TableCluster, index, item, values
from tests.support.protocols.cluster_client import ClusterClient, call, server_of
from tests.support.protocols.command_examples import ONE_PUT, PROGRAMS, SET_UP, library, lines_of

KINDS = ["siblings", "lww", "none"]
KEYS = SET_UP[0].split()[1:]
TEMPORARY = ("UNKNOWN", "UNAVAILABLE", "OVERLOADED")
EXPIRING = ["SET t v EX 900", "HSET ht f 1", "EXPIRE ht 900"]
REPEATED_AS_NO_OPS = lines_of(
    "DEL h; DEL s n; GETDEL s; SREM set m; HDEL h f; ZREM z m; SADD set new; HSETNX h new 1; SETNX n 1; SET n 1 NX; "
    "MSETNX n 1 to 1; ZADD z NX 1 new; ZADD z GT 5 m; PFADD hll new; SPOP set; ZPOPMIN z; SMOVE set to m; "
    "RENAME s to; RENAMENX h to; COPY s to; PERSIST t; PERSIST ht; GETEX t PERSIST; EXPIRE s 900 NX; EXPIRE h 900 NX; "
    "EXPIRE s -1; EXPIRE h -1; PEXPIREAT s 9999999999999; KV.DEL s; KV.PUT s w OP a; KV.DEL s OP a; "
    "KV.PUT n w IF ABSENT; XGROUP CREATE x new 0; XGROUP DESTROY x g; XDEL x 1-1; LREM l 0 1; "
    "EVAL return(redis.call('DEL',KEYS[1])) 1 s; "
    "EVAL return(redis.call('SREM',KEYS[1],'m')+redis.call('DEL',KEYS[2])) 2 set s"
)
LINES = list(dict.fromkeys([*REPEATED_AS_NO_OPS, *ONE_PUT, *PROGRAMS]))


def new_cluster(conflicts="lww", size=3, **more):
    defaults = BucketProperties(conflicts=conflicts, strict=conflicts == "none", durability="fsync")
    return SmallCluster(size, defaults=defaults, **more)


def hang_disks(cluster, numbers=None):
    cluster.world.run(500)
    for number in numbers or cluster.engines:
        cluster.engines[number].held_syncs = []


def end_syncs(cluster, numbers=None):
    for number in numbers or cluster.engines:
        engine = cluster.engines[number]
        held, engine.held_syncs = engine.held_syncs, None
        for done in held:
            done(None)


def on_own_keys(line, number):
    return [f"b:{number}{word}" if word in (*KEYS, "t", "ht") else word for word in line.split()]


class Clients:
    """Sends each command on a connection of its own."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._servers = [server_of(cluster, number) for number in cluster.nodes]

    def send(self, pipelines, shift=0):
        clients = {}
        for place, (name, commands) in enumerate(pipelines.items()):
            clients[name] = ClusterClient(self._cluster, self._servers[(place + shift) % len(self._servers)])
            clients[name].send(*commands)
        return clients

    def call(self, pipelines):
        return {name: client.reply() for name, client in self.send(pipelines).items()}


def definite_replies(clients):
    replies = {name: client.reply() for name, client in clients.items() if client.has_reply()}
    return {name: reply for name, reply in replies.items() if not any(word in str(reply) for word in TEMPORARY)}


@pytest.mark.extended
@pytest.mark.sample(2)
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(("conflicts", "in_multi"), [*[(kind, False) for kind in KINDS], ("none", True)])
def test_neither_a_repeat_nor_a_read_reports_an_unsynced_write(conflicts, size, in_multi):
    cluster = new_cluster(conflicts, size)
    clients = Clients(cluster)
    call(cluster, "FUNCTION", "LOAD", library("up", "INCR"))
    writes = {line: [on_own_keys(line, number)] for number, line in enumerate(LINES)}
    used = {line: [word for word in write if word.startswith("b:")] for line, (write,) in writes.items()}
    for number, line in enumerate(LINES):
        steps = [on_own_keys(one, number) for one in (*SET_UP[1:], *EXPIRING)]
        clients.send({line: [step for step in steps if {*step} & {*used[line]}] or ["PING"]}, number)
    cluster.world.run(1_000)
    reads = {(line, key, read): [(read, key)] for line in LINES for key in used[line] for read in ("TYPE", "DUMP")}
    before = clients.call(reads)
    if in_multi:
        writes = {line: ["MULTI", *write, "EXEC"] for line, write in writes.items()}
    hang_disks(cluster)

    first = clients.send(writes)
    cluster.world.run(100)
    later, seen = [clients.send(writes, 1)], [clients.send(reads)]
    cluster.world.run(8_000)
    later.append(clients.send(writes, 2))
    seen.append(clients.send(reads, 1))
    cluster.world.run(3_000)

    unchanging = definite_replies(first)
    assert "DEL h" not in unchanging and "SREM set m" not in unchanging
    for repeats in later:
        assert {line: reply for line, reply in definite_replies(repeats).items() if line not in unchanging} == {}
    for found in map(definite_replies, seen):
        assert {read: reply for read, reply in found.items() if str(reply) != str(before[read])} == {}


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("command", ["FLUSHDB", "KEYS b:*", "SCAN 0 COUNT 99", "KV.KEYS b", "KV.RANGE b:{t}"])
def test_a_listing_or_flush_does_not_rest_on_an_unsynced_delete(conflicts, command):
    cluster = new_cluster(conflicts, undo=False)
    clients = Clients(cluster)
    call(cluster, "SET", "b:{t}k", "v")
    before = None if command == "FLUSHDB" else call(cluster, *command.split())
    hang_disks(cluster)
    clients.send({"first": ["DEL b:{t}k"]})
    cluster.world.run(100)
    listing = clients.send({"listing": [command]}, 1)
    cluster.world.run(500)
    assert definite_replies(listing) in ({}, {"listing": before})
    end_syncs(cluster)
    cluster.world.run(1_000)
    assert definite_replies(listing)


def test_reads_of_other_keys_and_of_buckets_without_fsync_wait_for_no_sync():
    cluster = new_cluster()
    call(cluster, "KV.BUCKET", "fast", "durability=os")
    call(cluster, "SET", "b:old", "v")
    hang_disks(cluster)
    clients = Clients(cluster)
    for name in ("b:new", "fast:new"):
        clients.send({name: [("SET", name, "v")]})
    cluster.world.run(20)
    reads = clients.send({line: [line] for line in ("GET b:old", "GET fast:new", "KEYS b:o*", "GET b:new")})
    cluster.world.run(20)
    assert definite_replies(reads) == {"GET b:old": b"v", "GET fast:new": b"v", "KEYS b:o*": [b"b:old"]}


@pytest.mark.every_case
@pytest.mark.parametrize("hung", [1, 2, 3])
@pytest.mark.parametrize("batch_requests_min", [1, 1_000])
def test_no_read_or_no_op_waits_for_one_hung_disk(hung, batch_requests_min):
    """There are more reads than the budget for hedges allows."""
    cluster = new_cluster(options=NodeOptions(batch_requests_min=batch_requests_min))
    hang_disks(cluster, [hung])
    clients = Clients(cluster)
    clients.call({"set up": ["SET b:k v", "SADD b:set m"]})
    cluster.world.run(5)
    replies = []
    for _ in range(100):
        for node in cluster.nodes.values():
            node.get(GetRequest(b"b", b"k", 0), replies.append)
    cluster.world.run(10)
    assert [one.siblings[0].value for one in replies] == [b"v"] * 300
    for line in ("COPY b:set b:k", "SADD b:set m", "SREM b:set other", "PERSIST b:k"):
        no_op = clients.send({line: [line]})
        cluster.world.run(30)
        assert definite_replies(no_op) == {line: 0}


def test_a_read_shares_the_sync_of_the_write():
    cluster = new_cluster()
    hang_disks(cluster)
    Clients(cluster).send({"write": ["SET b:k v"]})
    cluster.world.run(5)
    syncs = [len(engine.held_syncs) for engine in cluster.engines.values()]
    replies = []
    cluster.nodes[2].get(GetRequest(b"b", b"k", 0), replies.append)
    cluster.world.run(5)
    assert [len(engine.held_syncs) for engine in cluster.engines.values()] == syncs
    end_syncs(cluster, [1])
    cluster.world.run(5)
    assert not replies
    end_syncs(cluster, [2, 3])
    cluster.world.run(5)
    assert [type(one) for one in replies] == [GetResult]
    announced = [one for _, _, one in cluster.sent if type(one) is ReadReply and one.status == Status.UNSYNCED]
    assert announced
    assert not any(node.storage.commits.unsynced.sync_by_key for node in cluster.nodes.values())


def test_a_read_does_not_return_a_hint_that_is_not_synced():
    cluster = new_cluster(size=5)
    replicas, (fallback, _) = cluster.preference_list(b"k")
    for number in replicas:
        cluster.kill(number)
    cluster.world.run(10_000)
    hang_disks(cluster)
    Clients(cluster).send({"write": ["SET b:k v"]}, fallback - 1)
    cluster.world.run(100)
    assert cluster.hints()
    cluster.reply_limit_ms = 10_000
    assert isinstance(cluster.get(fallback, b"k"), Failure)
    end_syncs(cluster)
    assert cluster.values(fallback, b"k") == [b"v"]


@pytest.mark.every_case
@pytest.mark.parametrize("command", ["PERSIST b:k", "EXPIRE b:k -1", "DEL b:k"])
def test_a_repeat_replicates_the_attempt_that_only_one_replica_has(command):
    cluster = new_cluster()
    call(cluster, "SET", "b:k", "v", "EX", 900)
    cluster.drops = messages_of(Write)
    assert str(call(cluster, *command.split())).startswith("UNKNOWN")
    cluster.drops = lambda sender, target, message: type(message) is Write and not message.id  # No read repair.
    assert call(cluster, *command.split()) == 0
    cluster.drops = no_messages
    bodies = cluster.bodies(b"k")
    assert bodies.count(bodies[0]) >= 2


REMOVALS = ["DEL b:k", "HSET b:k f new", "HDEL b:k f", "PEXPIRE b:k 1"]
QUERY = "KV.QUERY b f EQ old"


def indexed_cluster(conflicts="lww"):
    cluster = new_cluster(conflicts)
    call(cluster, "KV.INDEX", "CREATE", "b", "f", "f")
    call(cluster, "HSET", "b:k", "f", "old", "g", "1")
    call(cluster, "HSET", "b:kept", "f", "kept")
    cluster.world.run(1_000)
    return cluster


def replies_to(cluster, lines, wait_ms=500):
    clients = Clients(cluster).send({line: [line] for line in lines}, 1)
    cluster.world.run(wait_ms)
    return clients


@pytest.mark.every_case
@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("removal", REMOVALS)
def test_a_query_waits_only_for_the_unsynced_writes_that_change_its_result(conflicts, removal):
    cluster = indexed_cluster(conflicts)
    hang_disks(cluster)
    replies_to(cluster, [removal], 100)
    unaffected = "KV.QUERY b f EQ kept"
    lines = [QUERY, "KV.QUERY b f LIMIT 1 REV", "KV.QUERY b f", "DBSIZE", unaffected]
    clients = replies_to(cluster, lines)
    assert list(definite_replies(clients)) == [unaffected]
    del clients[unaffected]
    end_syncs(cluster)
    cluster.world.run(500)
    found = definite_replies(clients)
    assert found[QUERY][1] == [] and b"kept" in found["KV.QUERY b f"][1]
    assert not any(node.storage.commits.unsynced.sync_by_batch for node in cluster.nodes.values())


@pytest.mark.every_case
@pytest.mark.parametrize("hung", [1, 2, 3])
def test_no_query_waits_for_one_hung_disk(hung):
    cluster = indexed_cluster()
    hang_disks(cluster, [hung])
    assert call(cluster, "DEL", "b:k") == 1
    clients = Clients(cluster).send({node: [QUERY] for node in cluster.nodes})
    cluster.world.run(30)
    assert [reply[1] for reply in definite_replies(clients).values()] == [[]] * 3


@pytest.mark.every_case
@pytest.mark.parametrize(("hung", "wait_ms"), [([1, 2, 3], 3_000), ([1], 1_000), ([2], 1_000)])
def test_the_counters_of_a_large_database_report_no_unsynced_write(monkeypatch, hung, wait_ms):
    monkeypatch.setattr(listing, "LISTED_KEYS_MAX", 0)
    cluster = indexed_cluster()
    hang_disks(cluster, hung)
    deleted = definite_replies(replies_to(cluster, ["DEL b:k"], 100))
    clients = replies_to(cluster, ["DBSIZE"], wait_ms)
    assert definite_replies(clients) == ({"DBSIZE": 1} if deleted else {})
    assert bool(deleted) == (len(hung) == 1)


def test_the_counters_wait_for_the_sync_of_a_write_and_ask_for_no_other(monkeypatch):
    monkeypatch.setattr(listing, "LISTED_KEYS_MAX", 0)
    cluster = indexed_cluster()
    hang_disks(cluster)
    replies_to(cluster, ["DEL b:k"], 20)
    syncs = [len(engine.held_syncs) for engine in cluster.engines.values()]
    clients = replies_to(cluster, ["DBSIZE"], 20)
    assert [len(engine.held_syncs) for engine in cluster.engines.values()] == syncs
    assert not definite_replies(clients)
    end_syncs(cluster)
    cluster.world.run(20)
    assert definite_replies(clients) == {"DBSIZE": 1}


def test_a_small_database_is_counted_without_the_syncs_of_other_databases():
    cluster = indexed_cluster()
    hang_disks(cluster)
    replies_to(cluster, ["SET redis-db-1:k v"], 20)
    assert definite_replies(replies_to(cluster, ["DBSIZE"], 50)) == {"DBSIZE": 2}


def test_an_index_that_was_built_from_an_unsynced_record_waits_for_it(monkeypatch):
    cluster = new_cluster()
    call(cluster, "HSET", "b:k", "f", "old")
    with monkeypatch.context() as paused:
        paused.setattr(Backfill, "_index_next_records", lambda self, build: None)
        call(cluster, "KV.INDEX", "CREATE", "b", "f", "f")
        hang_disks(cluster)
        replies_to(cluster, ["DEL b:k"], 100)
    cluster.world.run(300)
    clients = replies_to(cluster, [QUERY], 100)
    assert definite_replies(clients) == {}
    end_syncs(cluster)
    cluster.world.run(100)
    assert definite_replies(clients)[QUERY][1] == []


def test_a_feeds_cursor_does_not_pass_a_change_that_an_unsynced_write_has_replaced():
    cluster = new_cluster()
    call(cluster, "KV.FEED", "ON", "b")
    cluster.world.run(1_000)
    for key in ("b:first", "b:second"):
        call(cluster, "SET", key, "v")
    hang_disks(cluster)
    replies_to(cluster, ["SET b:first w"], 100)
    clients = replies_to(cluster, ["KV.CHANGES b LIMIT 1"])
    assert definite_replies(clients) == {}
    end_syncs(cluster)
    cluster.world.run(500)
    ((_, changes, _),) = definite_replies(clients).values()
    assert [change[0] for change in changes] == [b"first"]


def table_writes():
    def key(name):
        return {"TableName": TABLE, "Key": item(pk=name)}

    def new(name):
        return {"TableName": TABLE, "Item": item(pk=name, team="t"), "ConditionExpression": "attribute_not_exists(pk)"}

    deletes = [{"DeleteRequest": {"Key": item(pk=name)}} for name in "cd"]
    return [
        ("DeleteItem", key("a")),
        ("UpdateItem", {**key("b"), "UpdateExpression": "REMOVE size_kg"}),
        ("PutItem", new("new")),
        ("BatchWriteItem", {"RequestItems": {TABLE: deletes}}),
        ("TransactWriteItems", {"TransactItems": [{"Delete": key("e")}, {"Delete": key("f")}]}),
        ("TransactWriteItems", {"TransactItems": [{"Put": new("x")}, {"Put": new("y")}], "ClientRequestToken": "t"}),
    ]


@pytest.mark.extended
@pytest.mark.every_case
@pytest.mark.parametrize("size", [3, 5])
def test_no_reply_about_a_table_rests_on_an_unsynced_write(size):
    cluster = TableCluster(size, defaults=BucketProperties(durability="fsync"))
    cluster.create({"pk": "S", "team": "S"}, GlobalSecondaryIndexes=[index("by_team", "team")])
    for name in "abcdef":
        cluster.ask("PutItem", Item=item(pk=name, team="t", size_kg=1))
    reads = [
        ("Scan", {"TableName": TABLE}),
        ("Query", {"TableName": TABLE, "IndexName": "by_team", "KeyConditionExpression": "team = :t", **values(t="t")}),
        *[("GetItem", {"TableName": TABLE, "Key": item(pk=name)}) for name in ("a", "b", "e", "new")],
    ]
    before = [cluster.send(*read) for read in reads]
    hang_disks(cluster)
    for node in (1, 2, 3):
        written = [(write[0], cluster.send(*write, node)) for write in table_writes()]
        cluster.world.run(100)
        found = [cluster.send(*read, node) for read in reads]
        cluster.world.run(4_000)
        for name, replies in written:
            assert all(one.status >= 500 or one.document.get("UnprocessedItems") for one in replies), (name, replies)
        for (old,), replies in zip(before, found, strict=True):
            assert all(one.status >= 500 or one.document == old.document for one in replies)
