"""A resumed import put its rows back over values that clients had written since.

An import that is interrupted repeats its last rows. The nodes recognised a repeated row
only while its value was still there.
"""

from __future__ import annotations

import asyncio
import io
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.api.resp.server import RespServer
from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import BucketSink, ClusterAccess
from quorate.cli.import_export import importer
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import open_rows
from quorate.client.wire.protocol import Command
from quorate.core.buckets import BucketProperties
from quorate.core.errors import CallerError, OutcomeUnknown
from quorate.core.record import Context
from quorate.core.store import GetResult, PutResult
from tests.unit.resp_session import Session
from tests.unit.small_cluster import SmallCluster

PLAIN = [b"changed", b"changed often", b"replaced without a context", b"deleted", b"untouched"]
ROWS = {**{key: [b"imported"] for key in PLAIN}, b"resolved": [b"one", b"two", b"three"]}


class Killed(Exception):
    """The importer's process is killed here."""


class Calls:
    """Takes the importer's commands to one node after the other; is killed after `last` replies."""

    def __init__(self, cluster: SmallCluster, last: int = 0) -> None:
        self.cluster, self.last, self.count = cluster, last, 0
        servers = [RespServer(node, cluster.ports[number], cluster.ports[number]) for number, node in nodes(cluster)]
        self.sessions = [Session(server=server) for server in servers]

    async def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Any:
        self.count += 1
        session = self.sessions[self.count % len(self.sessions)]
        session.connection.data_received(command.payload(1_000.0, self.cluster.world.now_ms))
        for _ in range(250):
            self.cluster.world.run(20)
            if replies := session.replies():
                break
        (reply,) = replies
        if str(reply).startswith("UNKNOWN"):
            raise OutcomeUnknown(str(reply))
        if not command.accepts(reply):
            raise CallerError(str(reply))
        if self.count == self.last:
            raise Killed
        return reply


def nodes(cluster: SmallCluster) -> list[tuple[int, Any]]:
    return sorted(cluster.nodes.items())


def run_import(folder: Path, calls: Calls) -> Progress:
    body = b"".join(write_line(key, [Value(value, "", 0) for value in values]) for key, values in ROWS.items())
    wanted = Progress("b", None, fingerprint(io.BytesIO(body)), 0, 0)
    journal = Journal.open(folder / "journal", folder / "rejects", wanted)
    rows = open_rows(Path("f.jsonl"), io.BytesIO(body), None)
    sink = BucketSink(cast(ClusterAccess, SimpleNamespace(calls=calls)), b"b")
    asyncio.run(Importer(rows, sink, journal, Patience(), concurrency=1).run())
    return journal.progress


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_what_clients_wrote_after_the_interruption_stays(tmp_path: Path, conflicts: str) -> None:
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
    cluster.world.run(20)

    def seen(key: bytes) -> Context:
        got = cluster.get(2, key)
        assert isinstance(got, GetResult) and got.siblings
        return got.context

    with pytest.raises(Killed):
        run_import(tmp_path, Calls(cluster, last=sum(map(len, ROWS.values()))))
    for key in (b"changed", b"changed often", b"resolved"):
        assert isinstance(cluster.put(2, key, b"later", seen(key)), PutResult)
    for number in range(40):
        assert isinstance(cluster.put(1 + number % 3, b"changed often", b"%d" % number), PutResult)
    assert isinstance(cluster.put(3, b"replaced without a context", b"later"), PutResult)
    assert isinstance(cluster.delete(1, b"deleted", seen(b"deleted")), PutResult)

    progress = run_import(tmp_path, Calls(cluster))

    assert {key: cluster.values(1, key, r=3) for key in ROWS} == {
        b"changed": [b"later"],
        b"changed often": [b"39"],
        b"replaced without a context": [b"later"],
        b"deleted": [],
        b"untouched": [b"imported"],
        b"resolved": [b"later"],
    }
    assert (progress.imported, progress.rejected) == (len(ROWS), 0)


@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_row_whose_id_is_forgotten_is_reported_and_not_stored_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conflicts: str
) -> None:
    cluster = SmallCluster(defaults=BucketProperties(conflicts=cast(Any, conflicts), strict=conflicts == "none"))
    cluster.world.run(3_000)
    monkeypatch.setattr(importer, "time", SimpleNamespace(time=lambda: cluster.world.now_ms / 1000))
    with pytest.raises(Killed):
        run_import(tmp_path, Calls(cluster, last=1))
    for operation in range(1, 100):  # Marked writes push the row's id out of the record.
        assert isinstance(cluster.put(1, b"changed", b"later", operation=operation, repeated=True), PutResult)
    cluster.world.run(181_000)  # The key keeps all retries for a while.
    cluster.pass_time_in_touch()
    assert isinstance(cluster.put(1, b"changed", b"later"), PutResult)
    cluster.world.run(20)
    for number in (1, 2, 3):
        cluster.kill(number)
    cluster.come_back(1, 2, 3)
    cluster.world.run(200)

    progress = run_import(tmp_path, Calls(cluster))

    assert cluster.values(1, b"changed") == [b"later"]
    assert cluster.values(1, b"untouched") == [b"imported"]
    assert (progress.imported, progress.rejected) == (len(ROWS) - 1, 1)
