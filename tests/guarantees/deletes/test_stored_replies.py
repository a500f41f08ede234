"""Replies that are stored for retries neither show nor preserve a deleted value, and a late retry never runs twice."""

import json
from functools import partial

import pytest

from quorate.api.http.response_records import AttemptRecorder, ResponseRecord, StoredResponse, UnusedRecords
from quorate.base import steps
from quorate.base.feature_level import LEVEL_0_17
from quorate.base.ports import Space
from quorate.data.tables.idempotency import Attempt
from quorate.net.waits import run
from quorate.server.runtime.requested_compaction import without_replies
from tests.support.clusters.table_cluster import TABLE, TableCluster, item, values
from tests.support.protocols.cluster_client import ClusterClient

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]
SECRET = "personal data"
BUCKET = f"dynamodb.{TABLE}"
KEY = item(pk="a")
DELETES = {
    "blind": ("DeleteItem", {"Key": KEY}),
    "with the old item": ("DeleteItem", {"Key": KEY, "ReturnValues": "ALL_OLD"}),
    "conditional": ("DeleteItem", {"Key": KEY, "ConditionExpression": "attribute_exists(n)"}),
    "batch": ("BatchWriteItem", {"RequestItems": {TABLE: [{"DeleteRequest": {"Key": KEY}}]}}),
    "transaction": ("TransactWriteItems", {"TransactItems": [{"Delete": {"TableName": TABLE, "Key": KEY}}]}),
    "statement": ("ExecuteStatement", {"Statement": f"DELETE FROM {TABLE} WHERE pk = 'a'"}),
}


def send_update(cluster, key=KEY, amount=1, node=1, request_id="update", is_retry=False):
    request = {"Key": key, "UpdateExpression": "ADD n :n", "ReturnValues": "ALL_NEW", **values(n=amount)}
    return cluster.send("UpdateItem", {"TableName": TABLE, **request}, node, attempt=Attempt(request_id, is_retry))


def update(cluster, **options):
    replies = send_update(cluster, **options)
    cluster.until(lambda: replies)
    return replies[0].status


def cluster_with_reply(size=3, **table):
    cluster = TableCluster(size)
    cluster.create(**table)
    cluster.ask("PutItem", Item=item(pk="a", mail=SECRET))
    assert update(cluster) == 200
    return cluster


def stored_keys(cluster, spaces=tuple(Space)):
    """The keys of the rows that have `SECRET`, on all nodes."""
    for node in cluster.nodes.values():
        node.storage.commits.flush()
    engines = [node.ports.engine for node in cluster.nodes.values()]
    rows = [row for engine in engines for space in spaces for row in engine.scan(space, b"", b"\xff" * 8, False)]
    return {key for key, stored in rows if SECRET.encode() in stored}


def records_with_secret(cluster):
    cluster.world.run(2_000)
    return stored_keys(cluster, [Space.DATA])


def remove_copies(cluster):
    """Run the first step of `compact` on each node, and return the reasons why copies may be left."""
    reasons = []
    for count, node in enumerate(cluster.nodes.values(), start=1):
        run(node.upkeep.erasure.remove_copies(without_replies), reasons.append)
        cluster.run_until(lambda count=count: len(reasons) == count, limit_ms=200_000)
    return [reason for reason in reasons if reason]


def client_of(cluster, node):
    return ClusterClient(cluster, cluster.server(node))


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("kind", DELETES)
def test_a_delete_erases_the_replies_of_the_items_updates(kind, stream):
    options = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}} if stream else {}
    cluster = cluster_with_reply(5, **options)
    assert len(records_with_secret(cluster)) == 2
    operation, request = DELETES[kind]
    cluster.ask(operation, 4, **request)
    assert not records_with_secret(cluster)
    assert update(cluster, node=2, is_retry=True) == 500
    assert cluster.items() == []


@pytest.mark.parametrize("count", [1, 12])
def test_an_expiry_erases_the_replies_of_the_items_updates(count):
    cluster = TableCluster()
    cluster.create()
    cluster.ask("UpdateTimeToLive", TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})
    for number in range(count):
        cluster.ask("PutItem", Item=item(pk=str(number), mail=SECRET, ends=cluster.ports[1].wall_ms() // 1000 + 2))
        assert number % 2 or update(cluster, key=item(pk=str(number))) == 200
    cluster.keep_up()
    cluster.world.run(5_000)
    cluster.keep_up()
    assert not records_with_secret(cluster)
    assert update(cluster, key=item(pk="0"), node=2, is_retry=True) == 500
    assert cluster.items() == []


@pytest.mark.parametrize("delay_ms", [0, 0.5, 1, 2])
def test_an_update_that_races_with_a_delete_leaves_no_reply_with_the_item(delay_ms):
    cluster = TableCluster()
    cluster.create()
    cluster.ask("PutItem", Item=item(pk="a", mail=SECRET, n=1))
    replies = send_update(cluster, amount=0, node=2)  # It changes only the update records.
    cluster.world.run(delay_ms)
    cluster.ask("DeleteItem", 3, Key=KEY)
    cluster.until(lambda: replies)
    assert not records_with_secret(cluster)


@pytest.mark.parametrize("delay_ms", [None, 0, 1, 2, 3])
@pytest.mark.every_case
def test_a_delete_through_any_of_four_nodes_leaves_no_reply_with_the_item(delay_ms):
    """One node is no replica, and deletes without reading. The update comes first, or races with the delete."""
    cluster = TableCluster(4)
    cluster.create()
    for node in cluster.nodes:
        key = item(pk="a") if delay_ms is None else item(pk=f"a{node}")
        cluster.ask("PutItem", node, Item=key | item(mail=SECRET))
        updated = send_update(cluster, key, request_id=f"update{node}")
        cluster.world.run(100 if delay_ms is None else delay_ms)
        cluster.ask("DeleteItem", node, Key=key)
        cluster.until(partial(bool, updated))
        assert not records_with_secret(cluster)


def test_no_redis_command_shows_update_records():
    cluster = cluster_with_reply()
    client = client_of(cluster, 2)
    assert not isinstance(client.call("KV.FEED", "ON", BUCKET), Exception)
    cluster.world.run(5_000)
    cursor = client.call("KV.CHANGES", BUCKET)[0]
    assert update(cluster, request_id="another") == 200
    cluster.ask("PutItem", Item=KEY)  # Now only the replies have the secret.
    (stored,) = records_with_secret(cluster)
    key = stored[3 + stored[2] :]
    name = f"{BUCKET}:".encode() + key
    snapshot = client.call("KV.SNAPSHOT", BUCKET, "OPEN")
    client.call("SADD", "names", key)
    context = client.call("KV.GET", f"{BUCKET}:table")[0]
    for command in [
        *[(verb, name) for verb in ("GET", "KV.GET", "KV.GETPART", "DUMP", "GETDEL", "GETEX", "KV.WHERE")],
        ("MGET", "other", name),
        ("GETRANGE", name, 0, -1),
        ("COPY", name, "copy"),
        ("GET", "copy"),
        ("SORT", "names", "BY", "nosort", "GET", f"{BUCKET}:*"),
        ("EVAL", "return redis.call('GET', KEYS[1])", 1, name),
        ("KV.PUT", name, "{}", "TYPE", "application/json", "IF", "ABSENT"),
        ("KV.TRANSACT", "IF", name, context),
        ("KV.SNAPSHOT", BUCKET, "PART", snapshot, key, ""),
    ]:
        assert SECRET not in repr(client.call(*command)), command
    assert SECRET not in repr(client.multi([("GET", name)]))
    client.call("DEL", "names")
    for command in [
        ("KEYS", f"{BUCKET}:*"),
        ("SCAN", 0, "MATCH", f"{BUCKET}:*", "COUNT", 1_000),
        ("KV.KEYS", BUCKET),
        ("KV.CHANGES", BUCKET, "CURSOR", cursor),
        ("KV.SNAPSHOT", BUCKET, "ROWS"),
        ("KV.SNAPSHOT", "", "ROWS"),
        ("KV.SNAPSHOT", BUCKET, "READ", snapshot, stored[:2]),
    ]:
        reply, item_key = repr(client.call(*command)), repr(key[1:5])[2:-1]
        assert f"i{item_key}" in reply and f"r{item_key}" not in reply, command


def test_a_compaction_erases_the_replies_with_a_replaced_item():
    cluster = cluster_with_reply(5)
    cluster.ask("PutItem", Item=item(pk="a", n=7))
    assert remove_copies(cluster) == []
    assert not stored_keys(cluster)
    assert update(cluster, node=2, is_retry=True) == 500
    assert cluster.items() == [item(pk="a", n=7)]


def test_a_compaction_erases_the_stored_bodies_of_http_responses():
    cluster = TableCluster()

    def call(start):
        record = AttemptRecorder(*cluster.parts(1), bytes(16), "attempt", UnusedRecords())
        return cluster.call(partial(steps.run, start(record)))

    assert call(lambda record: record.create()) is None
    call(lambda record: record.complete(StoredResponse(200, [], json.dumps(SECRET).encode())))
    client = client_of(cluster, 2)
    assert client.call("KEYS", "dynamodb:*") == []
    assert isinstance(client.call("GET", f"dynamodb:http {bytes(16).hex()}"), Exception)
    assert call(lambda record: record.create()).response.body
    assert remove_copies(cluster) == []
    assert call(lambda record: record.create()) == ResponseRecord()


def take_secrets(cluster):
    """Remove values with commands that return them, at each node."""
    client_of(cluster, 1).call("KV.BUCKET", "strict", "conflicts=none")
    cluster.until_steady()
    for node in cluster.nodes:
        client = client_of(cluster, node)
        for store, take in [("SET", "GETDEL"), ("RPUSH", "LPOP"), ("SADD", "SPOP")]:
            client.call(store, f"strict:{node}{take}", SECRET)
            assert client.call(take, f"strict:{node}{take}") == SECRET.encode()
        client.call("SET", f"strict:{node}", SECRET)
        assert client.multi([("GET", f"strict:{node}"), ("DEL", f"strict:{node}")]) == [SECRET.encode(), 1]
    assert records_with_secret(cluster)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_compaction_erases_the_replies_that_replica_groups_store(restarts):
    cluster = TableCluster(5)
    take_secrets(cluster)
    if restarts:
        cluster.kill(2)
        cluster.come_back(2)
        cluster.world.run(5_000)
    assert remove_copies(cluster) == []
    assert not stored_keys(cluster)


def test_a_compaction_is_incomplete_if_a_sender_cannot_release_its_replies():
    cluster = TableCluster(level=LEVEL_0_17)
    take_secrets(cluster)
    assert remove_copies(cluster)
