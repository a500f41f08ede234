"""The importer and the exporter, connected with a cluster in virtual time."""

import asyncio
import io
import json
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.link import reply_error
from quorate.cli.import_export import bulk_client, importer
from quorate.cli.import_export.bulk_client import BucketSink, BucketSource, ClusterAccess
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.exporter import Exporter
from quorate.cli.import_export.imported_keys import open_imported_keys
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.overwrite_guard import OverwriteGuard
from quorate.cli.import_export.rows import ExportRows
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.wire.protocol import Command
from quorate.data.typed.typed_values import MEDIA_TYPES
from quorate.values.elements.elements import SET
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of


class Killed(Exception):
    """The importer's process is killed here."""


class Calls:
    """Sends commands to the nodes in `order`, in rotation, and is killed after `last` replies."""

    timeout_ms = 1_000.0

    def __init__(self, cluster: SmallCluster, order: tuple[int, ...] = (), last: int = 0) -> None:
        self.cluster, self.last, self.count = cluster, last, 0
        self.sessions = [session_of(cluster, number) for number in order or sorted(cluster.nodes)]

    async def execute(self, asked: Command, bucket: bytes, timeout_ms: float | None) -> Any:
        session = self.sessions[self.count % len(self.sessions)]
        self.count += 1
        session.connection.data_received(asked.payload(1_000.0, self.cluster.world.now_ms))
        for _ in range(250):
            self.cluster.world.run(20)
            if replies := session.replies():
                break
        (reply,) = replies
        if not asked.accepts(reply):
            raise reply_error(str(reply))
        if self.count == self.last:
            raise Killed
        return reply


def access_with(calls: Calls) -> ClusterAccess:
    access = ClusterAccess.__new__(ClusterAccess)
    access.calls = cast(AsyncCalls, calls)
    access._clock_offset_ms = 0.0
    return access


def import_file(
    folder: Path,
    body: bytes,
    sink: BucketSink,
    concurrency: int = 1,
    bucket_ttl: bool = False,
    overwrites: bool | None = None,
    keeps_siblings: bool = True,
) -> Progress:
    """Import an export. A second call with the same `folder` resumes the first. If `overwrites` is None, the import
    has no guard, as in a load."""
    wanted = Progress("b", None, fingerprint(io.BytesIO(body)), 0, 0)
    journal = Journal.open(folder / "journal", folder / "rejects", wanted)
    rows = ExportRows(io.BytesIO(body))
    rows.bucket_ttl = bucket_ttl

    async def run() -> None:
        with ExitStack() as stack:
            guard = None
            if overwrites is not None:
                copies = stack.enter_context(open_imported_keys(folder / "copies", "", await sink.epoch_id()))
                guard = OverwriteGuard(sink, RetryWindow(), copies, await sink.properties(), overwrites)
            await importer.Importer(
                rows, sink, journal, RetryWindow(), concurrency, guard=guard, keeps_siblings=keeps_siblings
            ).run()

    asyncio.run(run())
    return journal.progress


def sink_of(calls: Calls, bucket: bytes = b"b") -> BucketSink:
    return BucketSink(access_with(calls), bucket)


def import_cluster(patch: pytest.MonkeyPatch, conflicts: str, target_ttl: int = 300) -> RedisCluster:
    """Return a cluster for copying the bucket `b` to `c`. The importer gets the nodes' clock."""
    cluster = RedisCluster(f"conflicts={conflicts}", "ttl=100")
    execute(cluster, f"KV.BUCKET c conflicts={conflicts} ttl={target_ttl}; wait 1000; PING")
    patch.setattr(bulk_client, "time", SimpleNamespace(time=lambda: wall_ms(cluster) / 1000))
    return cluster


def wall_ms(cluster: RedisCluster) -> int:
    return cluster.ports[1].wall_ms()


def execute(cluster: RedisCluster, lines: str, key: str = "") -> Any:
    """Run Redis commands, in which `@` stands for `key`, and return the last reply."""
    reply = cluster.call(cluster.first, lines.replace("@", key))
    assert not isinstance(reply, Exception), lines
    return reply


def export_bucket(cluster: RedisCluster) -> bytes:
    async def lines() -> bytes:
        source = BucketSource(access_with(Calls(cluster, (1, 2))), b"b")
        return b"".join([line async for line in Exporter(source, RetryWindow()).lines()])

    return asyncio.run(lines())


def _keeps_siblings(cluster: RedisCluster) -> bool:
    return cluster.nodes[1].bucket_properties(b"c").conflicts == "siblings"


def load_export(
    cluster: RedisCluster, folder: Path, body: bytes, calls: type[Calls] = Calls, last: int = 0, rejected: int = 0
) -> None:
    """Import into `c`. The import is killed after `last` replies."""
    sink = sink_of(calls(cluster, last=last), b"c")
    assert import_file(folder, body, sink, keeps_siblings=_keeps_siblings(cluster)).rejected == rejected


def run_import(
    cluster: RedisCluster,
    folder: Path,
    body: bytes,
    puts: int = -1,
    batch: int = 1,
    bucket_ttl: bool = False,
    overwrites: bool = True,
) -> int:
    """Import into `c`, and return the number of rejected rows. The import is killed before put number `puts`."""
    left = iter(range(puts, -1000, -1))

    class Sink(BucketSink):
        async def put(self, *arguments):
            if next(left) == 0:
                raise Killed
            return await super().put(*arguments)

    return import_file(
        folder, body, Sink(access_with(Calls(cluster)), b"c"), batch, bucket_ttl, overwrites, _keeps_siblings(cluster)
    ).rejected


def interrupt_import(cluster: RedisCluster, folder: Path, body: bytes, puts: int, pause_ms: int, **options) -> None:
    with pytest.raises(Killed):
        run_import(cluster, folder, body, puts, **options)
    cluster.world.run(pause_ms)


def copied_siblings(cluster: RedisCluster) -> list[bytes]:
    return [row[0] for row in execute(cluster, "KV.GET c:k")[1]]


def copied_expiries(cluster: RedisCluster) -> list[int]:
    return [row[3] for row in execute(cluster, "KV.GET c:k")[1]]


def write_siblings(cluster: RedisCluster, *puts: str) -> None:
    seen = execute(cluster, "KV.GET b:k")[0].decode()
    for node, put in zip(cluster.preference_list(b"k")[0], puts, strict=False):
        assert isinstance(cluster.call(node, f"KV.PUT b:k {put} CTX {seen}"), bytes)


def in_parts(expiry_ms: int, count: int) -> bytes:
    """Return the export of one set, split into `count` lines of 100 members each."""
    documents = {at: json.dumps(list(range(at, at + 100))).encode() for at in range(0, 100 * count, 100)}
    parts = [Value(document, MEDIA_TYPES[SET], expiry_ms, at, True) for at, document in documents.items()]
    return b"".join(write_line(b"k", [part]) for part in parts)
