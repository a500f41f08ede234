"""Redis commands on a whole bucket cannot bypass the deletion protection or settings of the table in it."""

import hiredis
import pytest

from quorate.data.flush import COMMITTED_KEYS_MAX
from tests.support.clusters.table_cluster import TableCluster, item
from tests.unit.api.dynamodb.requests import BUCKET, call_redis


@pytest.mark.sample(3)
@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB"])
@pytest.mark.parametrize("defaults", ["conflicts=none", "conflicts=siblings"])
@pytest.mark.parametrize("keys", [2, COMMITTED_KEYS_MAX + 1])
def test_a_flush_spares_tables(cluster: TableCluster, command: str, defaults: str, keys: int) -> None:
    assert not isinstance(call_redis(cluster, "KV.DEFAULTS", defaults), hiredis.ReplyError)
    cluster.until_steady()
    cluster.create(DeletionProtectionEnabled=keys == 2)
    cluster.ask("PutItem", Item=item(pk="a"))
    for number in range(keys):
        assert call_redis(cluster, "SET", f"cache:{number}", "page") == b"OK"
    assert call_redis(cluster, command) == b"OK"
    assert call_redis(cluster, "KEYS", "*") == []
    cluster.ask("PutItem", Item=item(pk="b"))
    assert sorted(one["pk"]["S"] for one in cluster.items()) == ["a", "b"]


def test_a_table_with_deletion_protection_is_not_deleted(cluster: TableCluster) -> None:
    words = ("KV.DROP", BUCKET)
    cluster.create(DeletionProtectionEnabled=True)
    cluster.ask("PutItem", Item=item(pk="a"))
    assert "deletion protection" in str(call_redis(cluster, *words))
    assert cluster.items() == [item(pk="a")]
    cluster.ask("UpdateTable", DeletionProtectionEnabled=False)
    assert not isinstance(call_redis(cluster, *words), hiredis.ReplyError)
    assert cluster.ask("ListTables")["TableNames"] == []


def test_the_conflicts_setting_of_a_bucket_cannot_change_while_it_holds_a_table(cluster: TableCluster) -> None:
    cluster.create()
    assert isinstance(call_redis(cluster, "KV.BUCKET", BUCKET, "conflicts=default"), hiredis.ReplyError)
    assert not isinstance(
        call_redis(cluster, "KV.BUCKET", BUCKET, "conflicts=none", "durability=fsync"), hiredis.ReplyError
    )
    cluster.ask("DeleteTable")
    assert not isinstance(call_redis(cluster, "KV.BUCKET", BUCKET, "conflicts=default"), hiredis.ReplyError)


def test_a_value_that_is_not_a_table_description_does_not_protect_a_bucket(cluster: TableCluster) -> None:
    cluster.create()
    call_redis(cluster, "SET", f"{BUCKET}:table", "text")
    assert not isinstance(call_redis(cluster, "KV.DROP", BUCKET), hiredis.ReplyError)
