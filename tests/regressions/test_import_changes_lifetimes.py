"""An import turned a bucket's `ttl` into each key's own lifetime, so keys expired although clients kept writing them.

It also rounded every expiry up to seconds.
"""

from __future__ import annotations

import asyncio
import io
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.cli.common.retry import Patience
from quorate.cli.connections import bulk_client
from quorate.cli.connections.bulk_client import BucketSink
from quorate.cli.import_export import importer
from quorate.cli.import_export.export_format import Value, read_line, write_line
from quorate.cli.import_export.exporter import Exporter, lines_in_parts
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import open_rows
from quorate.client.wire.protocol import Command
from quorate.core.cells import SET
from quorate.core.errors import CallerError
from quorate.data.typed_values import MEDIA_TYPES
from tests.regressions.test_import_reorders_siblings import Calls, Killed, access_with
from tests.unit.node.serving import test_resets_and_lifetimes

KINDS = ["siblings", "lww", "none"]
WRITES = ["APPEND @ x", "INCR @", "HINCRBY @ f 1", "SADD @ m", "ZINCRBY @ 1 m", "PFADD @ m"]
DECIDED_WRITES = ["RPUSH @ e", "XADD @ * f v"]


class OldCalls(Calls):
    async def execute(self, asked: Command, bucket: bytes, timeout_ms: float | None) -> Any:
        for option in ("LIFETIMES", "PXAT"):
            if option.encode() in asked.head:
                raise CallerError(f"unknown option '{option}'; there are: TIMEOUT")
        return await super().execute(asked, bucket, timeout_ms)


class Cluster(test_resets_and_lifetimes.Cluster):
    """Copies the bucket `b` to `c`. The importer has the nodes' clock."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch, conflicts: str, target_ttl: int = 300) -> None:
        super().__init__(f"conflicts={conflicts}", "ttl=100")
        self.do(f"KV.BUCKET c conflicts={conflicts} ttl={target_ttl}; wait 1000; PING")
        self._folder = folder
        for module in (importer, bulk_client):
            patch.setattr(module, "time", SimpleNamespace(time=lambda: self.now_ms() / 1000))

    def now_ms(self) -> int:
        return self.ports[1].wall_ms()

    def do(self, lines: str, key: str = "") -> Any:
        reply = self.call(self.first, lines.replace("@", key))
        assert not isinstance(reply, Exception), lines
        return reply

    def export(self, calls: type[Calls] = Calls) -> bytes:
        async def lines() -> bytes:
            source = access_with(calls(self, (1, 2))).source(b"b")
            return b"".join([line async for line in Exporter(source, Patience()).lines()])

        return asyncio.run(lines())

    def load(self, body: bytes, calls: type[Calls] = Calls, last: int = 0, rejected: int = 0) -> None:
        wanted = Progress("c", None, fingerprint(io.BytesIO(body)), 0, 0)
        journal = Journal.open(self._folder / "journal", self._folder / "rejects", wanted)
        rows = open_rows(Path("f.jsonl"), io.BytesIO(body), None)
        sink = BucketSink(access_with(calls(self, (1, 2, 3, 4), last)), b"c")
        asyncio.run(importer.Importer(rows, sink, journal, Patience(), concurrency=1).run())
        assert journal.progress.rejected == rejected

    def fill(self, conflicts: str, then: str) -> dict[str, str]:
        """Key → the command that writes it."""
        writes = {f"k{place}": one for place, one in enumerate(WRITES + DECIDED_WRITES * (conflicts == "none"))}
        for key, write in writes.items():
            self.do(f"{write}; {then}", f"b:{key}")
        return writes


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("held", ["PING", "SET @ old EX 7000", "SADD @ old; EXPIRE @ 7000", "HSET @ f 1; PERSIST @"])
def test_writes_renew_the_ttl_of_the_new_bucket(tmp_path, monkeypatch, conflicts: str, held: str) -> None:
    cluster = Cluster(tmp_path, monkeypatch, conflicts)
    writes = cluster.fill(conflicts, "PING")
    for key in writes:
        cluster.do(held, f"c:{key}")
    cluster.load(cluster.export())
    cluster.world.run(5_000)
    for key, write in writes.items():
        assert 290 < cluster.do(f"TTL c:{key}") < 296, write
        assert cluster.do(f"{write}; TTL @", f"c:{key}") == 300, write


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize(("then", "target_ttl"), [("PERSIST @", 300), ("PEXPIRE @ 50500", 300), ("PING", 0)])
def test_other_lifetimes_stay_exactly(tmp_path, monkeypatch, conflicts: str, then: str, target_ttl: int) -> None:
    cluster = Cluster(tmp_path, monkeypatch, conflicts, target_ttl)
    writes = cluster.fill(conflicts, then)
    body = cluster.export()
    assert (b"bucket_ttl" in body) == (then == "PING")
    cluster.load(body)
    for key, write in writes.items():
        assert cluster.do(f"{write}; PEXPIRETIME @", f"c:{key}") == cluster.do(f"PEXPIRETIME b:{key}"), write


def test_each_sibling_has_its_lifetime(tmp_path, monkeypatch) -> None:
    cluster = Cluster(tmp_path, monkeypatch, "siblings")
    seen, expiry_ms = cluster.do("KV.GET b:k")[0].decode(), cluster.now_ms() + 50_500
    for node, option in zip(cluster.preference_list(b"k")[0], ("", "TTL 0", f"PXAT {expiry_ms}"), strict=True):
        cluster.call(node, f"KV.PUT b:k {node} CTX {seen} {option}")
    cluster.load(cluster.export())
    renewed, permanent, own = [row[3:] for row in cluster.do("KV.GET c:k LIFETIMES")[1]]
    assert renewed[0] > cluster.now_ms() + 290_000 and (renewed[1], permanent, own) == (1, [0, 0], [expiry_ms, 0])


def test_expired_values_are_not_renewed(tmp_path, monkeypatch) -> None:
    cluster = Cluster(tmp_path, monkeypatch, "lww")
    cluster.do("KV.BUCKET b ttl=2; wait 1000; INCR b:k; HSET b:h f 1")
    body = cluster.export()
    cluster.world.run(2_000)
    cluster.load(body)
    assert body.count(b"\n") == 2 and cluster.do("EXISTS c:k c:h") == 0


def test_older_nodes_get_whole_seconds(tmp_path, monkeypatch) -> None:
    cluster = Cluster(tmp_path, monkeypatch, "lww")
    cluster.do("INCR b:k; HSET b:h f 1")
    cluster.load(cluster.export(OldCalls), OldCalls)
    for key in "kh":
        assert 0 <= cluster.do(f"PEXPIRETIME c:{key}") - cluster.do(f"PEXPIRETIME b:{key}") < 1_100


def in_parts(expiry_ms: int, count: int) -> bytes:
    """`count` lines of 100 members each."""
    documents = {at: json.dumps(list(range(at, at + 100))).encode() for at in range(0, 100 * count, 100)}
    parts = [Value(document, MEDIA_TYPES[SET], expiry_ms, at, True) for at, document in documents.items()]
    return b"".join(write_line(b"k", [part]) for part in parts)


@pytest.mark.parametrize("last", [2, 10, 36], ids=["first part", "first batch", "second batch"])
@pytest.mark.parametrize(("target_ttl", "members"), [(300, 4_000), (3, 0)])
def test_a_collection_that_expires_during_its_import_is_whole_or_absent(
    tmp_path, monkeypatch, last: int, target_ttl: int, members: int
) -> None:
    cluster = Cluster(tmp_path, monkeypatch, "siblings", target_ttl)
    body = in_parts(cluster.now_ms() + 3_000, 40)
    with pytest.raises(Killed):
        cluster.load(body, last=last)
    cluster.world.run(4_000)
    cluster.load(body, rejected=8 if last == 36 and not members else 0)
    assert cluster.do("SCARD c:k") == members


def test_no_part_of_an_expired_collection_is_added_to_the_key(tmp_path, monkeypatch) -> None:
    cluster = Cluster(tmp_path, monkeypatch, "siblings")
    cluster.do("SADD c:k held")
    cluster.load(in_parts(cluster.now_ms() - 1, 40))
    assert cluster.do("SMEMBERS c:k") == [b"held"]


def test_all_parts_are_exported_with_the_lifetime_of_the_first() -> None:
    async def read(cursor: bytes) -> list[Any]:
        return [b'["b"]', b"t", 0, 1, b"", 0] if cursor else [b'["a"]', b"t", 5_000, 1, b"b", 1]

    async def values() -> list[Value]:
        return [read_line(line)[1][0] async for line in lines_in_parts(b"k", read)]

    assert asyncio.run(values()) == [Value(b'["a"]', "t", 5_000, 0, True), Value(b'["b"]', "t", 5_000, 1, True)]


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize(
    "put", ["KV.PUT @ v", f'KV.PUT @ ["a"] TYPE {MEDIA_TYPES[SET]}', f'KV.PUTPART @ 0 {MEDIA_TYPES[SET]} ["a"]']
)
def test_the_option_for_an_exact_expiry(tmp_path, monkeypatch, conflicts: str, put: str) -> None:
    cluster = Cluster(tmp_path, monkeypatch, conflicts)
    now_ms = cluster.now_ms()
    assert cluster.do(f"{put} PXAT {now_ms + 5_500}; PEXPIRETIME @", "b:k") == now_ms + 5_500
    for refused in ("PXAT 0", "PXAT soon", f"TTL 5 PXAT {now_ms}"):
        assert "PXAT" in str(cluster.call(cluster.first, f"{put} {refused}".replace("@", "b:k")))
    emptied = "DEL @; " if "PUTPART" in put else ""  # A part leaves the lifetime of an existing key alone.
    for past_ms in (now_ms - 1, 1):
        assert cluster.do(f"{emptied}{put} PXAT {past_ms}; EXISTS @", "b:k") == 0
    assert cluster.do("SADD b:k new; SMEMBERS b:k") == [b"new"]
    cluster.do(f"{put} PXAT {1 << 61}", "b:far")
    assert all(json.loads(line)["expires"] for line in cluster.export().splitlines())
