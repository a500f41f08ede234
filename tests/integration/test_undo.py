"""The commands around a mistake, on a real node: warnings, the list of what can be undone, and the rollback."""

from contextlib import closing
from http.client import HTTPConnection

import pytest

from quorate.cli.connections.link import Link
from tests.support.processes.cluster import MakeCluster

pytestmark = [pytest.mark.integration, pytest.mark.extended]


def test_mistakes_are_announced_listed_and_undone(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, patient=True)

    def warns(*words: str) -> bool:
        done = cluster.cli("bucket", *words)
        assert done.returncode == 0, done.stderr
        return b"warning" in done.stderr

    with Link(cluster.address()) as link:
        link.command("MSET", "carts:a", "v" * 50_000, "carts:b", "v")
        link.command("FLUSHALL")
        link.command("SET", "carts:newer", "v")
    (undo,) = cluster.document("bucket", "list", "--undo")
    assert undo["until_ms"] - undo["at_ms"] == 3_600_000 and cluster.document("status")["undo"] == [undo]
    assert cluster.document("bucket", "rollback", "--all", "--dry-run")["hidden_keys"] == 1
    assert cluster.document("bucket", "rollback", "--latest", "--dry-run")["undoes"] == undo
    assert cluster.cli("bucket", "rollback", "crats").returncode != 0
    assert warns("rollback", "--id", str(undo["id"])) and cluster.document("bucket", "list")["carts"]["keys"] == 2
    assert cluster.cli("bucket", "rollback", "--latest").returncode != 0
    cluster.output("put", "fresh", "k", "v")
    assert b"no keys would return" in cluster.cli("bucket", "rollback", "fresh").stderr
    assert b"`quorate bucket rollback carts`" in cluster.cli("bucket", "rollback", "carts", "--dry-run").stderr
    cluster.document("bucket", "delete", "fresh", "--yes")
    cluster.document("bucket", "delete", "fresh", "--yes")
    assert b"cannot be undone" not in cluster.cli("bucket", "rollback", "--latest").stderr
    assert cluster.document("bucket", "rollback", "fresh")["hidden_keys"] == 1

    harmful = {"ttl=1h": True, "ttl=2h": False, "max_size=1MB": False, "max_size=20KB": True, "undo=0": True}
    assert {change: warns("set", "carts", change) for change in harmful} == harmful
    assert not warns("set", "--defaults", "ttl=1h") and warns("set", "carts", "ttl=default", "undo=default")
    cluster.document("bucket", "delete", "carts", "--yes", "--wait")
    assert cluster.cli("bucket", "rollback", "carts").returncode != 0


def test_http_can_neither_change_a_table_nor_read_its_stored_replies(shared_cluster) -> None:
    shared_cluster.output("bucket", "set", "dynamodb.guarded", "conflicts=none")
    for method, path, body in [
        ("PUT", "keys/table", "v"),
        ("DELETE", "keys/table", None),
        ("POST", "keys/table", "1"),
        ("POST", "transaction", '{"writes": [{"key": "table", "value": "v"}]}'),
        ("GET", "keys/r0000%7B0000%7D", None),
        ("GET", "entry?key=r0000%7B0000%7D", None),
    ]:
        with closing(HTTPConnection(shared_cluster.members[0].http_address, timeout=30)) as connection:
            connection.request(
                method, f"/v1/buckets/dynamodb.guarded/{path}", body, {"Content-Type": "application/json"}
            )
            response = connection.getresponse()
            assert (response.status, b"DynamoDB" in response.read()) == (400, True), path
