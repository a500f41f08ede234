"""A put of a whole collection ignored its operation id. A retry or a resumed import undid every write since."""

from __future__ import annotations

import asyncio
import io
import json
from collections.abc import Iterable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.cli.common.retry import Patience
from quorate.cli.connections.bulk_client import BucketSink, ClusterAccess
from quorate.cli.import_export import importer
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import open_rows
from quorate.core.cells import HASH
from quorate.core.limits import CLOCK_SKEW_MAX_MS, GRACE_DEFAULT_MS
from quorate.core.operations import FORGOTTEN
from quorate.data.typed_values import MEDIA_TYPES
from tests.regressions.test_resumed_import_undoes_later_writes import Calls, Killed
from tests.unit.node.serving import test_resets_and_lifetimes

KINDS = ["siblings", "lww", "none"]
DOCUMENTS = {
    "hash": '{"f":"100","a":1}',
    "set": '["f","a"]',
    "sorted-set": '{"f":100,"a":1.5}',
    "list": '["f","a"]',
    "stream": '{"entries":[["1-0",["f","a"]]]}',
}


class Cluster(test_resets_and_lifetimes.Cluster):
    def attempt(self, kind: str, age_ms: int = 0, options: str = "", document: str = "") -> Any:
        """The first attempt, or a retry with this age."""
        limit = f"TIMEOUT 1000@{self.world.now_ms:.0f}:{min(1_000_000, 1001 + age_ms // 100)}" if age_ms else ""
        line = (
            f"KV.PUT b:k {document or DOCUMENTS[kind]} TYPE application/vnd.quorate.{kind}+json OP 7 {options} {limit}"
        )
        return self.call(self.fallback if age_ms else self.first, line)

    def held(self) -> list[tuple[bytes, int]]:
        return [(one[0], one[3]) for one in self.call(self.second, "KV.GET b:k")[1]]


@pytest.mark.parametrize(
    ("conflicts", "kind", "later"),
    [
        *[(one, "hash", later) for one in KINDS for later in ("HINCRBY b:k f 5", "DEL b:k", "EXPIRE b:k 100")],
        ("siblings", "set", "SREM b:k f a"),
        ("lww", "sorted-set", "ZREM b:k f"),
        ("siblings", "hash", "SET b:k text"),
        ("none", "list", "LPOP b:k"),
        ("none", "list", "LPOP b:k 2"),
        ("none", "set", "RENAME b:k b:other"),
        ("none", "set", "PEXPIRE b:k 100"),
        ("none", "stream", "XADD b:k 2-0 g b"),
    ],
)
@pytest.mark.parametrize("age_ms", [3_000, 2 * CLOCK_SKEW_MAX_MS])
def test_a_retry_leaves_later_writes_alone(conflicts: str, kind: str, later: str, age_ms: int) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    assert isinstance(cluster.attempt(kind), bytes)
    cluster.call(cluster.second, f"{later}; wait 3000; PING")
    before = cluster.held()
    assert FORGOTTEN in str(cluster.attempt(kind, age_ms))
    assert cluster.held() == before


@pytest.mark.parametrize("conflicts", KINDS)
def test_an_immediate_retry_is_not_applied_twice_either(conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.attempt("set")
    assert cluster.call(cluster.second, "SREM b:k f") == 1
    assert FORGOTTEN in str(cluster.attempt("set", 100))
    assert cluster.call(cluster.second, "SMEMBERS b:k") == [b"a"]


@pytest.mark.parametrize(("conflicts", "kind"), [("siblings", "hash"), *[("none", kind) for kind in DOCUMENTS]])
@pytest.mark.parametrize("options", ["", "TTL 0", "TTL 100", "PXAT {}"])
def test_a_retry_is_done_if_the_key_holds_its_value(conflicts: str, kind: str, options: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    options = options.format(cluster.ports[1].wall_ms() + 100_000)
    cluster.attempt(kind, 0, options)
    cluster.world.run(3_000)
    before = cluster.held()
    assert isinstance(cluster.attempt(kind, 3_100, options), bytes)
    assert cluster.held() == before


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("earlier", ["PING", f"HSET b:k old 1; wait {CLOCK_SKEW_MAX_MS + 4_000}; PING"])
def test_a_retry_is_applied_if_the_first_attempt_never_arrived(conflicts: str, earlier: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(cluster.second, earlier)
    assert FORGOTTEN in str(cluster.attempt("hash", GRACE_DEFAULT_MS + 100_000_000))
    assert isinstance(cluster.attempt("hash", 3_000), bytes)
    assert cluster.call(cluster.second, "HKEYS b:k") == [b"a", b"f"]


def run_import(folder: Path, calls: Calls) -> Progress:
    def line(key: bytes, fields: Iterable[str], before: int = 0) -> bytes:
        return write_line(key, [Value(json.dumps(dict.fromkeys(fields, "1")).encode(), MEDIA_TYPES[HASH], 0, before)])

    body = b"".join([line(key, "f") for key in (b"changed", b"deleted", b"untouched")])
    body += line(b"large", map(str, range(100))) + line(b"large", "cd", 100) + line(b"large", "e", 102)
    body += line(b"unsent", "f")
    journal = Journal.open(
        folder / "journal", folder / "rejects", Progress("b", None, fingerprint(io.BytesIO(body)), 0, 0)
    )
    sink = BucketSink(cast(ClusterAccess, SimpleNamespace(calls=calls)), b"b")
    rows = open_rows(Path("f.jsonl"), io.BytesIO(body), None)
    asyncio.run(importer.Importer(rows, sink, journal, Patience(), concurrency=1).run())
    return journal.progress


@pytest.mark.parametrize("conflicts", KINDS)
def test_a_resumed_import_keeps_later_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conflicts: str) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    monkeypatch.setattr(importer, "time", SimpleNamespace(time=lambda: cluster.world.now_ms / 1000))
    with pytest.raises(Killed):
        run_import(tmp_path, Calls(cluster, last=5))
    cluster.call(1, "HINCRBY b:changed f 5; DEL b:deleted")

    progress = run_import(tmp_path, Calls(cluster))

    keys = ("changed", "deleted", "untouched", "unsent")
    assert [cluster.call(1, f"HGET b:{key} f") for key in keys] == [b"6", None, b"1", b"1"]
    assert cluster.call(1, "HLEN b:large") == 103
    assert (progress.imported, progress.rejected) == (5, 2)


@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize(
    ("later", "wanted", "rejected"), [("HINCRBY b:large c 5", b"6", 0), ("HDEL b:large c", None, 2)]
)
def test_a_resumed_import_keeps_later_writes_of_a_part(
    tmp_path, monkeypatch, conflicts, later, wanted, rejected
) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    monkeypatch.setattr(importer, "time", SimpleNamespace(time=lambda: cluster.world.now_ms / 1000))
    with pytest.raises(Killed):
        run_import(tmp_path, Calls(cluster, last=6))
    cluster.call(1, later)
    assert run_import(tmp_path, Calls(cluster)).rejected == rejected
    assert [cluster.call(1, f"HGET b:large {field}") for field in "cde"] == [wanted, b"1", b"1"]


@pytest.mark.parametrize(
    ("kind", "part", "size", "removal"),
    [
        ("set", '["x","y","z"]', "SCARD b:k", "SREM b:k x"),
        ("sorted-set", '{"x":1,"y":2,"z":3}', "ZCARD b:k", "ZREM b:k x"),
        ("list", '["x","y","z"]', "LLEN b:k", "RPOP b:k"),
        ("stream", '{"entries":[["2-0",["f","x"]],["3-0",["f","y"]],["4-0",["f","z"]]]}', "XLEN b:k", "XDEL b:k 2-0"),
    ],
)
def test_the_retry_of_a_part_is_applied_once(kind: str, part: str, size: str, removal: str) -> None:
    cluster = Cluster("conflicts=none")
    retry = f"KV.PUTPART b:k 2 application/vnd.quorate.{kind}+json {part} RETRY"
    cluster.attempt(kind)
    before = cluster.call(1, size)
    assert cluster.call(1, retry) == b"OK" and cluster.call(1, size) == before + 3
    assert cluster.call(1, f"{removal}; {retry}") == b"OK" and cluster.call(1, size) == before + 2
    assert FORGOTTEN in str(cluster.call(1, f"DEL b:k; {retry}")) and not cluster.call(1, "EXISTS b:k")


def large(kind: str, begin: int, end: int) -> str:
    names = [f"{at + 1}-0" for at in range(begin, end)]
    document = {"entries": [[name, ["f", "v"]] for name in names]} if kind == "stream" else dict.fromkeys(names, 1)
    return json.dumps(names if kind in ("set", "list") else document, separators=(",", ":"))


def part(kind: str, begin: int, end: int) -> str:
    """As the command line of release 0.6 sends it: with a lifetime, and never marked as a retry."""
    return f"KV.PUTPART b:k {begin} application/vnd.quorate.{kind}+json {large(kind, begin, end)} TTL 0"


EVERY_TYPE = [("siblings", "set"), ("lww", "hash"), *[("none", kind) for kind in DOCUMENTS]]


@pytest.mark.parametrize(("conflicts", "kind"), EVERY_TYPE)
@pytest.mark.parametrize("members", [100, 1_000])
def test_the_retry_of_a_first_part_is_done_after_later_parts(conflicts: str, kind: str, members: int) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.attempt(kind, document=large(kind, 0, members))
    expiry_ms = cluster.call(1, "EXPIRE b:k 100; PEXPIRETIME b:k")
    assert cluster.call(1, part(kind, members, members + 50)) == b"OK"
    before = cluster.held()
    assert isinstance(cluster.attempt(kind, 3_000, document=large(kind, 0, members)), bytes)
    assert cluster.held() == before and before[0][1] == expiry_ms


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize(
    ("members", "held", "then"),
    [
        (100, 101, "PING"),
        (100, 100, "HSET b:k more 1 5-0 changed"),
        (100, 100, "HSET b:k more 1 most 1; HDEL b:k 5-0"),
        (100, 100, f"wait {CLOCK_SKEW_MAX_MS + 4_000}; HSET b:k more 1"),
        (2, 2, "HSET b:k more 1"),
    ],
)
def test_a_lost_put_is_not_done_because_the_key_has_its_members(
    conflicts: str, members: int, held: int, then: str
) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    cluster.call(1, f"KV.PUT b:k {large('hash', 0, held)} TYPE {MEDIA_TYPES[HASH]}; {then}")
    assert FORGOTTEN in str(cluster.attempt("hash", 100, document=large("hash", 0, members)))


@pytest.mark.parametrize(("conflicts", "kind"), EVERY_TYPE)
@pytest.mark.parametrize("left", [0, 1])
def test_a_part_does_not_continue_another_collection(conflicts: str, kind: str, left: int) -> None:
    cluster = Cluster(f"conflicts={conflicts}")
    if left:
        cluster.attempt(kind)
    before = cluster.held()
    assert isinstance(cluster.call(1, part(kind, 100, 150) + " RETRY" * left), Exception)
    assert cluster.held() == before


def test_a_part_continues_a_list_that_workers_are_popping() -> None:
    cluster = Cluster("conflicts=none")
    cluster.attempt("list", document=large("list", 0, 100))
    assert cluster.call(1, f"LPOP b:k 60; {part('list', 100, 150)}; LLEN b:k") == 90
