"""After an export and an import, an older sibling was the newest.

The export listed siblings in the order of the nodes that had written them. The import stores the last one last, so GET
then showed another value than before, and a bucket with `conflicts=lww` kept only that one.

The import must keep the order even if the nodes' clocks differ, and if it is interrupted anywhere and run again.
"""

from __future__ import annotations

import asyncio
import io
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.api.resp.server import RespServer
from quorate.cli.common import retry
from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import BucketSink, ClusterAccess
from quorate.cli.connections.link import reply_error
from quorate.cli.connections.new_options import NewOption
from quorate.cli.import_export.export_format import Value, read_line, write_line
from quorate.cli.import_export.exporter import Exporter
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import open_rows
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.wire.protocol import Command
from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import PutResult
from tests.unit.resp_session import Session, command
from tests.unit.small_cluster import SmallCluster

VALUES = [b"oldest", b"older", b"old", b"new"]
ORDERS = list(permutations((1, 2, 3)))


class Killed(Exception):
    """The importer's process is killed here."""


class Calls:
    """Takes commands to the nodes in `order`, again and again; is killed after `last` replies."""

    timeout_ms = 1_000.0

    def __init__(self, cluster: SmallCluster, order: tuple[int, ...], last: int = 0) -> None:
        self.cluster, self.last, self.count = cluster, last, 0
        ports = cluster.ports
        self.sessions = [
            Session(server=RespServer(cluster.nodes[number], ports[number], ports[number])) for number in order
        ]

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
    access.calls, access.lifetimes = cast(AsyncCalls, calls), NewOption(b"LIFETIMES")
    return access


def exported(cluster: SmallCluster) -> dict[bytes, list[bytes]]:
    async def export() -> list[bytes]:
        return [line async for line in Exporter(access_with(Calls(cluster, (1,))).source(b"b"), Patience()).lines()]

    rows = dict(map(read_line, asyncio.run(export())))
    return {key: [value.data for value in values] for key, values in rows.items()}


def shown(cluster: SmallCluster, key: bytes) -> Any:
    """The reply to a Redis GET."""
    session = Session(server=RespServer(cluster.nodes[2], cluster.ports[2], cluster.ports[2]))
    session.connection.data_received(command("GET", b"b:" + key))
    cluster.world.run(20)
    (reply,) = session.replies()
    return reply


def test_an_export_has_the_oldest_sibling_first() -> None:
    cluster = SmallCluster()
    for order in ORDERS:
        key = b"%d%d%d" % order
        for value, node in zip(VALUES, order, strict=False):
            assert isinstance(cluster.put(node, key, value, EMPTY_CONTEXT), PutResult)
            cluster.world.run(5)
        assert shown(cluster, key) == VALUES[2]
    assert exported(cluster) == {b"%d%d%d" % order: VALUES[:3] for order in ORDERS}


def run_import(folder: Path, calls: Calls) -> Progress:
    body = write_line(b"k", [Value(value, "", 0) for value in VALUES])
    journal = Journal.open(
        folder / "journal", folder / "rejects", Progress("b", None, fingerprint(io.BytesIO(body)), 0, 0)
    )
    sink = BucketSink(cast(ClusterAccess, SimpleNamespace(calls=calls)), b"b")
    rows = open_rows(Path("f.jsonl"), io.BytesIO(body), None)
    asyncio.run(Importer(rows, sink, journal, Patience(5), concurrency=4).run())
    return journal.progress


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize("last", range(5))
def test_an_import_keeps_the_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conflicts: str, last: int) -> None:
    """`last`: the reply after which it is killed, and run again through a node that has received none of its puts."""
    monkeypatch.setattr(retry, "DELAY_MIN_S", 0.0)
    for number, order in enumerate(ORDERS):
        cluster = SmallCluster()
        cluster.call(lambda reply, nodes=cluster.nodes: nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
        cluster.world.run(20)
        for place, node in enumerate(order):
            cluster.ports[node].skew_ms = -100 * place
        folder = tmp_path / str(number)
        folder.mkdir()
        if last:
            cluster.delay_ms[order[2]] = 300
            with pytest.raises(Killed):
                run_import(folder, Calls(cluster, order[:2], last))
            cluster.delay_ms.clear()
        progress = run_import(folder, Calls(cluster, order[::-1]))
        assert (progress.imported, progress.rejected) == (1, 0), (folder / "rejects").read_bytes()
        cluster.world.run(1_000)
        assert shown(cluster, b"k") == VALUES[-1]
        assert exported(cluster) == {b"k": VALUES if conflicts == "siblings" else VALUES[-1:]}


def test_a_node_with_a_slow_clock_that_lacks_the_older_siblings_adds_a_newer_one(tmp_path: Path) -> None:
    cluster = SmallCluster()
    cluster.ports[2].skew_ms = -400
    cluster.cut(1, 2)
    run_import(tmp_path, Calls(cluster, (1, 2)))
    assert exported(cluster) == {b"k": VALUES}
    assert shown(cluster, b"k") == VALUES[-1]
