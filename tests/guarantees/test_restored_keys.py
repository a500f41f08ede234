"""A restore of single keys never replaces a write that arrives while it runs."""

import json
from itertools import chain

import pytest

from quorate.base.keyspace import stored_bucket
from quorate.data.tables.storage import TABLE_DECODER, put_request
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import HASH
from tests.support.clusters.table_cluster import TABLE, TableCluster, item
from tests.support.protocols.cluster_client import call, session_of
from tests.support.protocols.writes import make_write

pytestmark = pytest.mark.extended

BACKED_UP = {
    "string": {"value": b"good"},
    "hash": {"changes": (Change(ASSIGN, HASH + b"f", b"good"),)},
    "absent": None,
}
RACES = [
    ("SET {} bad", "SET {} new", "GET {}", b"new"),
    ("SET {} bad", "DEL {}", "EXISTS {}", 0),
    ("DEL {}", "SET {} new", "GET {}", b"new"),
    ("HSET {} f bad", "HSET {} f new", "HGET {} f", b"new"),
    ("HSET {} f bad", "SET {} new", "GET {}", b"new"),
    ("INCR {}", "SET {} 7", "GET {}", b"7"),
    ("SADD {} bad", "SADD {} new", "SISMEMBER {} new", 1),
]
"""The bad write, the racing write, a read, and its reply."""


class Restore:
    def __init__(self, conflicts, backed_up):
        self.cluster = TableCluster(3)
        call(self.cluster, "KV.BUCKET", "b", f"conflicts={conflicts}")
        self.cluster.until_steady()
        self._staged = json.loads(call(self.cluster, "KV.SWAP", "STAGE", "b"))["staged"]
        self._value = BACKED_UP[backed_up]

    def run(self, command, key, node=1):
        return call(self.cluster, *command.format(f"b:{key}").split(), node=node)

    def begin(self, key, bad_write):
        """Damage a key, and return a client that has sent the command to restore it."""
        cluster = self.cluster
        if self._value:
            request = make_write(stored_bucket(b"b", self._staged), key.encode(), **self._value)
            assert cluster.call(lambda reply: cluster.nodes[1].put(request, reply)).done
        self.run(bad_write, key)
        ((_, written),) = call(cluster, "KV.RESTORE", "TIMES", "b", key)
        client = session_of(cluster, 1)
        client.send(("KV.RESTORE", *(("COPY", "b", self._staged) if self._value else ("DELETE", "b")), key, written))
        return client


@pytest.mark.sample(1)
@pytest.mark.parametrize("backed_up", BACKED_UP)
@pytest.mark.parametrize("conflicts", ["lww", "siblings", "none"])
def test_a_write_at_any_moment_of_a_restore_stays(conflicts, backed_up):
    restore = Restore(conflicts, backed_up)
    outcomes = set()
    for number, (bad_write, write, read, expected) in enumerate(RACES):
        for delay_ms in range(12):
            key = f"{number}-{delay_ms}"
            client = restore.begin(key, bad_write)
            restore.cluster.world.run(delay_ms)
            reply = restore.run(write, key, node=1 + (number + delay_ms) % 3)
            outcomes.update(client.reply())
            if "WRONGTYPE" not in str(reply):
                assert restore.run(read, key) == expected, (bad_write, write, delay_ms, reply)
    assert outcomes == {b"written_since", b"deleted" if backed_up == "absent" else b"restored"}


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["lww", "siblings", "none"])
def test_keys_are_restored_while_a_node_is_down(conflicts):
    restore = Restore(conflicts, "string")
    restore.cluster.kill(3)
    restore.cluster.world.run(5_000)
    for key, bad_write in zip("abcd", ["SET {} bad", "SET {} bad PX 1", "INCR {}", "HSET {} f bad"], strict=True):
        assert restore.begin(key, bad_write).reply() == [b"restored"], bad_write
        assert restore.run("GET {}", key) == b"good"


@pytest.mark.parametrize("races", [["PutItem"], ["PutItem", "DeleteItem"]], ids=["put", "put and delete"])
def test_deleted_items_return_through_the_stream_unless_a_client_writes_them(races):
    cluster, outcomes = TableCluster(3), set()
    arn = cluster.create(StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"})["LatestStreamArn"]
    table = TABLE_DECODER.decode(call(cluster, "GET", f"dynamodb.{TABLE}:table"))
    staged = json.loads(call(cluster, "KV.SWAP", "STAGE", table.bucket, "FORCE"))["staged"]
    for delay_ms in range(-1, 12, 2):
        items = [item(pk=f"{name}-{delay_ms}", state="good") for name in ("first", "second", "raced")]
        keys, raced = [table.key_of(one)[1] for one in items], {"pk": items[-1]["pk"]}
        for key, one in zip(keys, items, strict=True):
            request = put_request((stored_bucket(table.bucket, staged), key), one)
            assert cluster.call(lambda reply: cluster.nodes[1].put(request, reply)).done  # noqa: B023
            cluster.ask("PutItem", Item=one)
            cluster.ask("DeleteItem", Key={"pk": one["pk"]})
        times = [written for _, written in call(cluster, "KV.RESTORE", "TIMES", table.bucket, *keys)]
        client, later = session_of(cluster, 1), raced | item(state="later")
        restore = ("KV.RESTORE", "COPY", table.bucket, staged, *chain(*zip(keys, times, strict=True)))
        if delay_ms >= 0:
            client.send(restore)
            cluster.world.run(delay_ms)
        for race in races:
            cluster.ask(race, **({"Item": later} if race == "PutItem" else {"Key": raced}))
        if delay_ms < 0:
            client.send(restore)
        *others, outcome = client.reply()
        outcomes.add(outcome)
        assert others == [b"restored"] * 2
        stored = [cluster.ask("GetItem", Key={"pk": one["pk"]}, ConsistentRead=True).get("Item") for one in items]
        assert stored == [*items[:2], later if races[-1] == "PutItem" else None]
        last = {one["dynamodb"]["Keys"]["pk"]["S"]: one["dynamodb"].get("NewImage") for one in cluster.records(arn)}
        assert [last[one["pk"]["S"]] for one in items] == stored
    assert outcomes == {b"restored", b"written_since"}
