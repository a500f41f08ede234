"""`bucket load` sends blocks of rows from the command line to the replicas."""

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from quorate.base.errors import CallerError
from quorate.cli.common.retry import RetryWindow
from quorate.cli.data.bucket_load import BlockLoader
from quorate.cli.import_export.export_format import Value
from quorate.cli.import_export.rows import Row
from quorate.client.wire.protocol import Command
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.protocols.cluster_client import call, session_of
from tests.support.protocols.resp_session import command
from tests.support.scenarios.bucket_commands import admin_document, run_load_step


class BulkLoad:
    """A load of the bucket `b` through node 1."""

    def __init__(self, cluster: MembershipCluster) -> None:
        self.cluster = cluster
        self.staged_epoch = admin_document(run_load_step(cluster, "stage"))["staged"]
        access: Any = SimpleNamespace(calls=self, now_ms=cluster.ports[1].wall_ms)
        self.blocks = BlockLoader(access, b"b", self.staged_epoch, RetryWindow())

    async def execute(self, sent: Command, bucket: bytes, timeout_ms: None) -> bytes:
        return self.send(sent.head)

    def send(self, payload: bytes) -> bytes:
        cluster = self.cluster
        session = session_of(cluster, 1)
        session.connection.data_received(payload)
        cluster.run_until(lambda: bool(session.transport.written), "the command is answered")
        if session.transport.written[0].startswith(b"-ERR"):
            raise CallerError(session.transport.written[0].decode())
        reply: bytes = session.replies()[0]
        return reply

    def store(self, *rows: Row) -> list[Any]:
        """Store the rows in blocks, and return those that must fall back to single puts."""
        return asyncio.run(self.blocks.store(list(rows)))


def make_row(line: int, key: bytes, data: bytes = b"v", content_type: str = "", expires_ms: int | None = None) -> Row:
    return Row(line, key, [Value(data, content_type, expires_ms)])


@pytest.mark.sample(1)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_bulk_load_gives_each_key_its_last_row_and_leaves_it_writable(conflicts: str) -> None:
    cluster = MembershipCluster(4)
    admin_document(
        cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"conflicts": conflicts, "ttl": "500"}))
    )
    cluster.until_steady()
    load = BulkLoad(cluster)
    first = [make_row(line, b"k%d" % line) for line in range(300)]
    last = [make_row(300, b"k0", b"older"), make_row(301, b"k0", b"7"), make_row(302, b"kept", expires_ms=0)]
    last.append(make_row(303, b"own", expires_ms=cluster.ports[1].wall_ms() + 100_000_000_000))
    assert load.store(*first) == load.store(*last) == []
    assert asyncio.run(load.blocks.unconfirmed_rows(first + last)) == [first[0], last[0]]
    admin_document(run_load_step(cluster, "swap", load.staged_epoch))
    assert (cluster.values(2, b"k0"), call(cluster, "DBSIZE")) == ([b"7"], 302)
    by_bucket, never, own = (call(cluster, "TTL", name) for name in ("b:k1", "b:kept", "b:own"))
    assert 400 < by_bucket <= 500 < own and never == -1
    assert (call(cluster, "INCR", "b:k0"), call(cluster, "DEL", "b:k1"), cluster.values(3, b"k1")) == (8, 1, [])


def test_a_bulk_load_keeps_using_puts_for_a_key_after_its_first_put() -> None:
    load = BulkLoad(MembershipCluster())
    collection, later = make_row(1, b"k", b"[]", "application/vnd.quorate.set+json"), make_row(3, b"k")
    assert load.store(collection, make_row(2, b"plain")) == [collection]
    assert load.store(later, make_row(4, b"plain")) == [later]


@pytest.mark.sample(2)
@pytest.mark.parametrize("obstacle", ["killed", "silent", "regions", "bad row"])
def test_a_bulk_load_falls_back_to_puts_if_a_block_cannot_reach_every_replica(obstacle: str) -> None:
    regions = ("eu", "us") if obstacle == "regions" else ("",)
    cluster = MembershipCluster(3 * len(regions), regions=regions)
    load = BulkLoad(cluster)
    if obstacle == "killed":
        cluster.kill(3)
    elif obstacle == "silent":
        cluster.muted.add(3)
    rows = [make_row(1, b"k", content_type="\n" * (obstacle == "bad row"))]
    assert load.store(*rows) == rows


@pytest.mark.parametrize("rows", [b"\xc1", [(b"k" * 100_000, b"v", b"", None)], [(b"k", b"v", b"", -1)], [b"k"]])
def test_a_bulk_load_refuses_an_invalid_block(rows: Any) -> None:
    load = BulkLoad(MembershipCluster(1))
    packed = rows if isinstance(rows, bytes) else msgspec.msgpack.encode(rows)
    for words in (("ROWS", "b", load.staged_epoch, 1, 1), ("CHECK", "b", load.staged_epoch)):
        with pytest.raises(CallerError):
            load.send(command("KV.RESTORE", *words, packed))
