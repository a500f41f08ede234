"""Of concurrent writes to one key from one client, an older one stayed.

Rows of an import that repeated a key left siblings, or an older row. Reports of this kind elsewhere are of duplicate
rows in bulk loaders; siblings that a single writer makes are riak_kv#1648. The import now puts rows with one key one
after the other, and a node that is no replica hands all puts of a key to the same one.
"""

from __future__ import annotations

import asyncio
import io
import json
from pathlib import Path
from typing import Any

import pytest

from quorate.cli.common.retry import Patience
from quorate.cli.import_export.export_format import Value
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import JsonRows
from quorate.core.errors import CallerError
from quorate.core.store import PutRequest, PutResult
from tests.unit.small_cluster import SmallCluster


class LaterIsFaster:
    """A cluster that answers the sooner, the later a row began; refuses the lines named."""

    def __init__(self, refused: tuple[int, ...]) -> None:
        self.stored: dict[bytes, int] = {}
        self._turns = 200
        self._refused = refused

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        self._turns -= 1
        for _ in range(self._turns):
            await asyncio.sleep(0)
        number = json.loads(value.data)["n"]
        if number in self._refused:
            raise CallerError("too large")
        self.stored[key] = number
        return ""


@pytest.mark.parametrize("refused", [(), (57, 58)])
def test_of_rows_that_repeat_a_key_the_last_one_stays(tmp_path: Path, refused: tuple[int, ...]) -> None:
    body = b"".join(json.dumps({"id": "ann" if n % 3 else f"k{n % 2}", "n": n}).encode() + b"\n" for n in range(60))
    sink = LaterIsFaster(refused)
    wanted = Progress("b", "id", fingerprint(io.BytesIO(body)), 0, 0)
    journal = Journal.open(tmp_path / "journal", tmp_path / "rejects", wanted)
    importer = Importer(JsonRows(io.BytesIO(body), "id"), sink, journal, Patience(1.0), concurrency=32)
    asyncio.run(importer.run())
    assert sink.stored == {b"ann": 59, b"k0": 54, b"k1": 51 if refused else 57}
    rejected = 1 if refused else 0  # Row 58 is not even sent, since row 59 replaces it.
    assert (journal.progress.imported, journal.progress.rejected) == (60 - rejected, rejected)


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_pipelined_puts_take_effect_in_their_order_through_any_node(conflicts: str) -> None:
    cluster = SmallCluster(size=5)
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"conflicts": conflicts}, reply))
    cluster.world.run(20)
    homes, fallbacks = cluster.preference_list(b"k")
    for index, home in enumerate(homes):
        cluster.delay_ms[home] = 10 - 4 * index
        cluster.ports[home].skew_ms = -50 * index
    for coordinator in (*homes, *fallbacks):
        replies: list[Any] = []
        for number in range(7):
            request = PutRequest(b"b", b"k", b"%d from n%d" % (number, coordinator))
            cluster.nodes[coordinator].put(request, replies.append)
        cluster.world.run(200)
        assert len(replies) == 7 and all(isinstance(reply, PutResult) for reply in replies)
        assert cluster.values(homes[0], b"k", r=3) == [b"6 from n%d" % coordinator]
