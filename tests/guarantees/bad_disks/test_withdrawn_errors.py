"""A node whose disk hangs says so in its errors, and blames no healthy node."""

import re

import pytest

from quorate.node.common.health.syncs import HUNG_SYNC_MS
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.table_cluster import TABLE, TableCluster, item
from tests.support.protocols.command_examples import lines_of

LINES = lines_of(
    "GET b:k#; MGET b:k# b:n#; KEYS b:*; DBSIZE; KV.QUERY b f; KV.CHANGES b; SET b:k# v; INCR b:n#; SADD b:s# x; "
    "SPOP b:s#; EXPIRE b:k# 99; DEL b:k#; GETDEL b:k#; MSET b:k# v b:n# 1"
)


def withdraw(cluster, number):
    cluster.talking.update(cluster.nodes)
    cluster.world.run(1_000)
    cluster.engines[number].held_syncs = []
    cluster.nodes[number].verdict.syncs.test()
    cluster.world.run(HUNG_SYNC_MS + 2_000)


def blames_only_own_disk(text):
    return "disk" in text and "another host" in text and not re.search(r"\bn[1245]\b", text)


@pytest.mark.every_case
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_commands_blame_the_nodes_own_disk(conflicts, size):
    cluster = RedisCluster(f"conflicts={conflicts} durability=fsync", size=size)
    cluster.call(1, "KV.INDEX CREATE b f f; KV.FEED ON b")
    withdraw(cluster, 3)
    lines = {line.replace("#", number) for line in LINES for number in "0123"}
    errors = {line: str(cluster.call(3, line)) for line in sorted(lines)}
    assert not [(line, text) for line, text in errors.items() if not blames_only_own_disk(text)]


def test_operations_on_tables_blame_the_nodes_own_disk():
    cluster = TableCluster()
    cluster.create()
    withdraw(cluster, 3)
    for operation, more in (("GetItem", {"Key": item(pk="a")}), ("PutItem", {"Item": item(pk="a")}), ("Scan", {})):
        replies = cluster.send(operation, {"TableName": TABLE, **more}, 3)
        cluster.world.run(10_000)
        assert blames_only_own_disk(str(replies[0].document)), operation
