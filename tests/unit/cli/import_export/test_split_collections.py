"""An exported collection arrives whole, although its JSON is larger than the cluster's limit for a value."""

import asyncio
import io
import random
from pathlib import Path

import pytest

from quorate.base.errors import OutcomeUnknown
from quorate.base.limits import ELEMENT_NAME_BYTES_MAX
from quorate.cli.common.retry import RetryWindow
from quorate.cli.connections.link import reply_error
from quorate.cli.import_export.export_format import read_value, write_line
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress
from quorate.cli.import_export.rows import open_rows
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.resp_session import Session
from tests.support.scenarios.importing import sink_of

VALUE_SIZE_LIMIT = 16 * 1024
SET_CONTENT_TYPE = "application/vnd.quorate.set+json"
ADD_COMMAND_BY_TYPE = {
    "hash": lambda number, member: ("HSET", "b:k", number, member),
    "list": lambda number, member: ("RPUSH", "b:k", member),
    "set": lambda number, member: ("SADD", "b:k", member),
    "sorted set": lambda number, member: ("ZADD", "b:k", str(number / 3), member),
    "stream": lambda number, member: ("XADD", "b:k", number + 1, "field", member),
}


def lower_value_size_limit(cluster):
    cluster.server(1).value_bytes_max = cluster.server(1).database.value_bytes_max = VALUE_SIZE_LIMIT


class SimulatedCalls:
    """Sends an import's commands to a simulated node, and drops the reply to KV.PUTPART number `lost`."""

    def __init__(self, cluster, lost):
        self._cluster, self._parts_until_lost_reply = cluster, lost
        lower_value_size_limit(cluster)
        self._session = Session(server=cluster.server(1))

    async def execute(self, asked, bucket, timeout_ms):
        self._session.connection.data_received(asked.payload(1_000.0, self._cluster.world.now_ms))
        self._cluster.world.run(50)
        (reply,) = self._session.replies()
        if isinstance(reply, Exception):
            raise reply_error(str(reply))
        self._parts_until_lost_reply -= b"KV.PUTPART" in asked.head
        if self._parts_until_lost_reply == 0:
            self._parts_until_lost_reply = -1
            raise OutcomeUnknown("the connection was lost")
        return reply


def export_and_import(tmp_path, kind, members, lost=-1, consumers=("ann",)):
    """Export and import a collection, and return the values of the original and of the copy."""
    cluster = TransactionCluster(1)
    client = cluster.client(1)
    for number, member in enumerate(members):
        client.call(*ADD_COMMAND_BY_TYPE[kind](number, member))
    if kind == "stream":
        for group in ("workers", "auditors"):
            client.call("XGROUP", "CREATE", "b:k", group, 0)
            for consumer in consumers:
                client.call("XREADGROUP", "GROUP", group, consumer, "COUNT", 10, "STREAMS", "b:k", ">")
    client.call("SET", "b:copy", "replaced")
    ((data, content_type, *_),) = client.call("KV.GET", "b:k")[1]
    rows = open_rows(Path("f"), io.BytesIO(write_line(b"copy", [read_value(data, content_type, 0)])), None)
    journal = Journal.open(tmp_path / "journal", tmp_path / "rejects", Progress("b", None, "", 0, 0))
    sink = sink_of(SimulatedCalls(cluster, lost))
    asyncio.run(Importer(rows, sink, journal, RetryWindow()).run())
    assert not journal.progress.rejected, journal.rejects_path.read_text()
    return data, client.call("KV.GET", "b:copy")[1][0][0]


@pytest.mark.parametrize("kind", ADD_COMMAND_BY_TYPE)
@pytest.mark.parametrize("lost", [-1, 2])
def test_a_large_collection_is_split_until_its_parts_fit(tmp_path, kind, lost):
    members = [random.randbytes(500) + 'é"\\'.encode() + b"x" * 15_000 for _ in range(11)]
    original, copy = export_and_import(tmp_path, kind, members, lost)
    assert len(original) > 6 * VALUE_SIZE_LIMIT and copy == original


@pytest.mark.parametrize("kind", ADD_COMMAND_BY_TYPE)
def test_the_largest_binary_member_can_be_imported(tmp_path, kind):
    original, copy = export_and_import(tmp_path, kind, [b"\xff" * VALUE_SIZE_LIMIT, b"\0" * VALUE_SIZE_LIMIT])
    assert len(original) > 12 * VALUE_SIZE_LIMIT and copy == original


def test_the_pending_entries_of_a_large_stream_are_split_into_parts(tmp_path):
    original, copy = export_and_import(tmp_path, "stream", [b"x"] * 20, consumers=("a" * 5_000, "b" * 5_000, "idle"))
    assert len(original) > 12 * VALUE_SIZE_LIMIT and copy == original


@pytest.mark.parametrize(
    ("value", "content_type"),
    [
        (b"\\u0000" * VALUE_SIZE_LIMIT, "text/plain"),
        (b" " * (2 * VALUE_SIZE_LIMIT + ELEMENT_NAME_BYTES_MAX), SET_CONTENT_TYPE),
    ],
    ids=["text", "set"],
)
def test_an_oversized_value_that_is_not_a_collection_aborts_its_transaction(value, content_type):
    cluster = TransactionCluster(1)
    lower_value_size_limit(cluster)
    commands = [("MULTI",), ("KV.PUT", "b:k", value, "TYPE", content_type), ("EXEC",)]
    client = cluster.client(1)
    assert "EXECABORT" in str([client.call(*words) for words in commands][-1])
