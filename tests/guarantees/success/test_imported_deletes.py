"""An import's deletes remove their keys once, and can remove nothing of a table but its items."""

import asyncio
import io
import json

import pytest

from quorate.cli.common.retry import RetryWindow
from quorate.cli.import_export.dynamodb_items import PlainRows
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress
from tests.support.clusters.table_cluster import TABLE, TableCluster, item
from tests.support.protocols.cluster_client import session_of
from tests.support.scenarios.importing import Calls, Killed, execute, import_cluster, sink_of


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_resumed_import_does_not_delete_what_a_client_has_written_since(monkeypatch, tmp_path, conflicts):
    cluster = import_cluster(monkeypatch, conflicts)
    body = "\n".join(json.dumps({"DeleteRequest": {"Key": item(id=key)}}) for key in ("old", "absent", "last"))

    def run_import(replies):
        journal = Journal.open(tmp_path / "journal", tmp_path / "rejects", Progress("c", "id", "file", 0, 0))
        rows = PlainRows(io.BytesIO(body.encode()), "id", replaces_bucket=False)
        asyncio.run(Importer(rows, sink_of(Calls(cluster, last=replies), b"c"), journal, RetryWindow(), 1).run())

    execute(cluster, "SET c:old 1; SET c:last 1; wait 5000; PING")
    with pytest.raises(Killed):
        run_import(2)
    assert execute(cluster, "GET c:old") is None
    execute(cluster, "wait 1000; SET c:old new; SET c:absent new; wait 5000; PING")
    run_import(0)
    assert execute(cluster, "MGET c:old c:absent c:last") == [b"new", b"new", None]


def test_only_an_import_deletes_an_item_and_it_cannot_delete_the_description():
    cluster = TableCluster(1)
    cluster.create()
    cluster.ask("PutItem", Item=item(pk="a"))
    client = session_of(cluster, 1)
    (name,) = client.call("KEYS", f"dynamodb.{TABLE}:i*")
    for command in (("KV.DEL", name), ("DEL", name, "IMPORT"), ("KV.DEL", f"dynamodb.{TABLE}:table", "IMPORT")):
        assert "reserved" in str(client.call(*command))
    client.call("KV.DEL", name, "IMPORT")
    assert cluster.items() == []
