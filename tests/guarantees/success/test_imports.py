"""An export and an import reproduce every value, with its TTL and the order of its siblings."""

import asyncio
import io
import json
from collections.abc import Iterable
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from quorate.base.errors import CallerError
from quorate.cli.common import retry
from quorate.cli.common.retry import RetryWindow
from quorate.cli.import_export import bulk_client
from quorate.cli.import_export.bulk_client import BucketSource
from quorate.cli.import_export.export_format import Value, read_line, write_line
from quorate.cli.import_export.exporter import Exporter, lines_in_parts
from quorate.cli.import_export.importer import Importer
from quorate.cli.import_export.journal import Journal, Progress, fingerprint
from quorate.cli.import_export.rows import JsonRows
from quorate.data.typed.typed_values import MEDIA_TYPES
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context
from quorate.values.elements.elements import HASH, SET
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import command
from tests.support.scenarios.commands import each_always_writable_kind, each_bucket_kind
from tests.support.scenarios.importing import (
    Calls,
    Killed,
    access_with,
    execute,
    export_bucket,
    import_cluster,
    import_file,
    in_parts,
    load_export,
    sink_of,
    wall_ms,
)
from tests.support.scenarios.steps import configure_bucket

# --- Keys without their own TTL follow the new bucket's `ttl`, and other keys keep their exact expiry time.


WRITES = ["APPEND @ x", "INCR @", "HINCRBY @ f 1", "SADD @ m", "ZINCRBY @ 1 m", "PFADD @ m"]
DECIDED_WRITES = ["RPUSH @ e", "XADD @ * f v"]


def fill(cluster: RedisCluster, conflicts: str, then: str) -> dict[str, str]:
    """Write one key of each type into `b`. Returns each key with the command that writes it."""
    writes = {f"k{place}": one for place, one in enumerate(WRITES + DECIDED_WRITES * (conflicts == "none"))}
    for key, write in writes.items():
        execute(cluster, f"{write}; {then}", f"b:{key}")
    return writes


@pytest.mark.extended
@each_bucket_kind
@pytest.mark.parametrize("held", ["PING", "SET @ old EX 7000", "SADD @ old; EXPIRE @ 7000", "HSET @ f 1; PERSIST @"])
def test_a_write_to_an_imported_key_resets_its_ttl_to_that_of_the_target_bucket(
    tmp_path, monkeypatch, conflicts: str, held: str
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    writes = fill(cluster, conflicts, "PING")
    for key in writes:
        execute(cluster, held, f"c:{key}")
    load_export(cluster, tmp_path, export_bucket(cluster))
    cluster.world.run(5_000)
    for key, write in writes.items():
        assert 290 < execute(cluster, f"TTL c:{key}") < 296, write
        assert execute(cluster, f"{write}; TTL @", f"c:{key}") == 300, write


@pytest.mark.extended
@each_bucket_kind
@pytest.mark.parametrize(("then", "target_ttl"), [("PERSIST @", 300), ("PEXPIRE @ 50500", 300), ("PING", 0)])
def test_explicit_ttls_are_imported_exactly(tmp_path, monkeypatch, conflicts: str, then: str, target_ttl: int) -> None:
    cluster = import_cluster(monkeypatch, conflicts, target_ttl)
    writes = fill(cluster, conflicts, then)
    body = export_bucket(cluster)
    assert (b"bucket_ttl" in body) == (then == "PING")
    load_export(cluster, tmp_path, body)
    for key, write in writes.items():
        assert execute(cluster, f"{write}; PEXPIRETIME @", f"c:{key}") == execute(cluster, f"PEXPIRETIME b:{key}"), (
            write
        )


def test_each_imported_sibling_keeps_its_own_ttl(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    seen, expiry_ms = execute(cluster, "KV.GET b:k")[0].decode(), wall_ms(cluster) + 50_500
    for node, option in zip(cluster.preference_list(b"k")[0], ("", "TTL 0", f"PXAT {expiry_ms}"), strict=True):
        cluster.call(node, f"KV.PUT b:k {node} CTX {seen} {option}")
    load_export(cluster, tmp_path, export_bucket(cluster))
    renewed, permanent, own = [row[3:] for row in execute(cluster, "KV.GET c:k LIFETIMES")[1]]
    assert renewed[0] > wall_ms(cluster) + 290_000 and (renewed[1], permanent, own) == (1, [0, 0], [expiry_ms, 0])


def test_an_import_does_not_renew_expired_values(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "lww")
    execute(cluster, "KV.BUCKET b ttl=2; wait 1000; INCR b:k; HSET b:h f 1")
    body = export_bucket(cluster)
    cluster.world.run(2_000)
    load_export(cluster, tmp_path, body)
    assert body.count(b"\n") == 2 and execute(cluster, "EXISTS c:k c:h") == 0


@pytest.mark.extended
@pytest.mark.parametrize("last", [2, 10, 36], ids=["first part", "first batch", "second batch"])
@pytest.mark.parametrize(("target_ttl", "members"), [(300, 4_000), (3, 0)])
def test_a_collection_that_expires_during_its_import_is_whole_or_absent(
    tmp_path, monkeypatch, last: int, target_ttl: int, members: int
) -> None:
    cluster = import_cluster(monkeypatch, "siblings", target_ttl)
    body = in_parts(wall_ms(cluster) + 3_000, 40)
    with pytest.raises(Killed):
        load_export(cluster, tmp_path, body, last=last)
    cluster.world.run(4_000)
    load_export(cluster, tmp_path, body, rejected=8 if last == 36 and not members else 0)
    assert execute(cluster, "SCARD c:k") == members


def test_no_part_of_an_expired_collection_is_imported(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings")
    execute(cluster, "SADD c:k held")
    load_export(cluster, tmp_path, in_parts(wall_ms(cluster) - 1, 40))
    assert execute(cluster, "SMEMBERS c:k") == [b"held"]


def test_all_exported_parts_of_a_collection_get_the_ttl_of_its_first_part() -> None:
    async def read(cursor: bytes) -> list[Any]:
        return [b'["b"]', b"t", 0, 1, b"", 0] if cursor else [b'["a"]', b"t", 5_000, 1, b"b", 1]

    async def values() -> list[Value]:
        return [read_line(line)[1][0] async for line in lines_in_parts(b"k", read, write_line)]

    assert asyncio.run(values()) == [Value(b'["a"]', "t", 5_000, 0, True), Value(b'["b"]', "t", 5_000, 1, True)]


@each_bucket_kind
@pytest.mark.parametrize(
    "put", ["KV.PUT @ v", f'KV.PUT @ ["a"] TYPE {MEDIA_TYPES[SET]}', f'KV.PUTPART @ 0 {MEDIA_TYPES[SET]} ["a"]']
)
def test_pxat_gives_a_put_an_exact_expiry(tmp_path, monkeypatch, conflicts: str, put: str) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    now_ms = wall_ms(cluster)
    assert execute(cluster, f"{put} PXAT {now_ms + 5_500}; PEXPIRETIME @", "b:k") == now_ms + 5_500
    for refused in ("PXAT 0", "PXAT soon", f"TTL 5 PXAT {now_ms}"):
        assert "PXAT" in str(cluster.call(cluster.first, f"{put} {refused}".replace("@", "b:k")))
    emptied = "DEL @; " if "PUTPART" in put else ""  # KV.PUTPART does not change an existing key's TTL.
    for past_ms in (now_ms - 1, 1):
        assert execute(cluster, f"{emptied}{put} PXAT {past_ms}; EXISTS @", "b:k") == 0
    assert execute(cluster, "SADD b:k new; SMEMBERS b:k") == [b"new"]
    execute(cluster, f"{put} PXAT {1 << 61}", "b:far")
    assert all(json.loads(line)["expires"] for line in export_bucket(cluster).splitlines())


# --- The newest sibling stays the newest, even if clocks differ and the import is interrupted.


VALUES = [b"oldest", b"older", b"old", b"new"]
ORDERS = list(permutations((1, 2, 3)))


def export_values(cluster: SmallCluster) -> dict[bytes, list[bytes]]:
    async def export() -> list[bytes]:
        return [
            line
            async for line in Exporter(BucketSource(access_with(Calls(cluster, (1,))), b"b"), RetryWindow()).lines()
        ]

    rows = dict(map(read_line, asyncio.run(export())))
    return {key: [value.data for value in values] for key, values in rows.items()}


def latest_sibling(cluster: SmallCluster, key: bytes) -> Any:
    session = session_of(cluster, 2)
    session.connection.data_received(command("KV.GET", b"b:" + key))
    cluster.world.run(20)
    (reply,) = session.replies()
    return reply[1][-1][0]


def test_an_export_has_the_oldest_sibling_first() -> None:
    cluster = SmallCluster()
    for order in ORDERS:
        key = b"%d%d%d" % order
        for value, node in zip(VALUES, order, strict=False):
            assert isinstance(cluster.put(node, key, value, EMPTY_CONTEXT), PutResult)
            cluster.world.run(5)
        assert latest_sibling(cluster, key) == VALUES[2]
    assert export_values(cluster) == {b"%d%d%d" % order: VALUES[:3] for order in ORDERS}


def import_siblings(folder: Path, calls: Calls) -> Progress:
    return import_file(folder, write_line(b"k", [Value(value, "", 0) for value in VALUES]), sink_of(calls), 4)


@pytest.mark.extended
@each_always_writable_kind
@pytest.mark.parametrize("last", range(5))
def test_an_import_keeps_the_order_of_siblings_within_a_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conflicts: str, last: int
) -> None:
    """The importer is killed after `last` replies, and resumes through a node that has received none of its puts."""
    monkeypatch.setattr(retry, "DELAY_MIN_S", 0.0)
    for number, order in enumerate(ORDERS):
        cluster = SmallCluster()
        cluster.call(
            lambda reply, nodes=cluster.nodes: nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, reply)
        )
        cluster.world.run(20)
        for place, node in enumerate(order):
            cluster.ports[node].skew_ms = -100 * place
        folder = tmp_path / str(number)
        folder.mkdir()
        if last:
            cluster.delay_ms[order[2]] = 300
            with pytest.raises(Killed):
                import_siblings(folder, Calls(cluster, order[:2], last))
            cluster.delay_ms.clear()
        progress = import_siblings(folder, Calls(cluster, order[::-1]))
        assert (progress.imported, progress.rejected) == (1, 0), (folder / "rejects").read_bytes()
        cluster.world.run(1_000)
        assert latest_sibling(cluster, b"k") == VALUES[-1]
        assert export_values(cluster) == {b"k": VALUES if conflicts == "siblings" else VALUES[-1:]}


def test_imported_siblings_keep_their_order_across_disconnected_nodes_with_skewed_clocks(tmp_path: Path) -> None:
    cluster = SmallCluster()
    cluster.ports[2].skew_ms = -400
    cluster.cut(1, 2)
    import_siblings(tmp_path, Calls(cluster, (1, 2)))
    assert export_values(cluster) == {b"k": VALUES}
    assert latest_sibling(cluster, b"k") == VALUES[-1]


class OutOfOrderSink:
    """A cluster that answers later rows sooner than earlier ones, and refuses the named lines."""

    def __init__(self, refused: tuple[int, ...]) -> None:
        self.stored: dict[bytes, int] = {}
        self._turns = 200
        self._refused = refused

    def now_ms(self) -> float:
        return 0.0

    async def put(self, key: bytes, value: Value, operation: int, context: str | None, age_ms: float) -> str:
        self._turns -= 1
        for _ in range(self._turns):
            await asyncio.sleep(0)
        number = json.loads(value.data)["n"]
        if number in self._refused:
            raise CallerError("too large")
        self.stored[key] = number
        return ""


@pytest.mark.every_case
@pytest.mark.parametrize("refused", [(), (57, 58)])
def test_the_last_of_several_import_rows_with_the_same_key_wins(tmp_path: Path, refused: tuple[int, ...]) -> None:
    body = b"".join(json.dumps({"id": "ann" if n % 3 else f"k{n % 2}", "n": n}).encode() + b"\n" for n in range(60))
    sink = OutOfOrderSink(refused)
    wanted = Progress("b", "id", fingerprint(io.BytesIO(body)), 0, 0)
    journal = Journal.open(tmp_path / "journal", tmp_path / "rejects", wanted)
    importer = Importer(JsonRows(io.BytesIO(body), "id"), sink, journal, RetryWindow(1.0), concurrency=32)
    asyncio.run(importer.run())
    assert sink.stored == {b"ann": 59, b"k0": 54, b"k1": 51 if refused else 57}
    rejected = 1 if refused else 0  # Row 58 is not even sent, since row 59 replaces it.
    assert (journal.progress.imported, journal.progress.rejected) == (60 - rejected, rejected)


# --- A resumed import keeps the writes that clients have made since the interruption.


PLAIN = [b"changed", b"changed often", b"replaced without a context", b"deleted", b"untouched"]
ROWS = {**{key: [b"imported"] for key in PLAIN}, b"resolved": [b"one", b"two", b"three"]}


def import_rows(folder: Path, calls: Calls, keeps_siblings: bool = True) -> Progress:
    body = b"".join(write_line(key, [Value(value, "", 0) for value in values]) for key, values in ROWS.items())
    return import_file(folder, body, sink_of(calls), keeps_siblings=keeps_siblings)


@each_always_writable_kind
def test_client_writes_made_after_an_import_was_interrupted_survive_its_resumption(
    tmp_path: Path, conflicts: str
) -> None:
    cluster = SmallCluster()
    configure_bucket(cluster, conflicts=conflicts)
    cluster.world.run(20)

    def seen(key: bytes) -> Context:
        got = cluster.get(2, key)
        assert isinstance(got, GetResult) and got.siblings
        return got.context

    with pytest.raises(Killed):
        import_rows(tmp_path, Calls(cluster, last=sum(map(len, ROWS.values()))))
    for key in (b"changed", b"changed often", b"resolved"):
        assert isinstance(cluster.put(2, key, b"later", seen(key)), PutResult)
    for number in range(40):
        assert isinstance(cluster.put(1 + number % 3, b"changed often", b"%d" % number), PutResult)
    assert isinstance(cluster.put(3, b"replaced without a context", b"later"), PutResult)
    assert isinstance(cluster.delete(1, b"deleted", seen(b"deleted")), PutResult)

    progress = import_rows(tmp_path, Calls(cluster))

    assert {key: cluster.values(1, key, r=3) for key in ROWS} == {
        b"changed": [b"later"],
        b"changed often": [b"39"],
        b"replaced without a context": [b"later"],
        b"deleted": [],
        b"untouched": [b"imported"],
        b"resolved": [b"later"],
    }
    assert (progress.imported, progress.rejected) == (len(ROWS), 0)


@pytest.mark.slow
@each_bucket_kind
def test_a_resumed_import_rejects_a_row_that_it_may_already_have_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conflicts: str
) -> None:
    cluster = SmallCluster(defaults=BucketProperties(conflicts=cast(Any, conflicts), strict=conflicts == "none"))
    cluster.world.run(3_000)
    monkeypatch.setattr(bulk_client, "time", SimpleNamespace(time=lambda: cluster.world.now_ms / 1000))
    with pytest.raises(Killed):
        import_rows(tmp_path, Calls(cluster, last=1))
    for operation in range(1, 100):  # Writes marked as retries push the row's id out of the record.
        assert isinstance(cluster.put(1, b"changed", b"later", operation=operation, repeated=True), PutResult)
    cluster.world.run(181_000)  # The key keeps all retries for a while.
    cluster.pass_time_in_touch()
    assert isinstance(cluster.put(1, b"changed", b"later"), PutResult)
    cluster.world.run(20)
    for number in (1, 2, 3):
        cluster.kill(number)
    cluster.come_back(1, 2, 3)
    cluster.world.run(200)

    progress = import_rows(tmp_path, Calls(cluster), keeps_siblings=conflicts == "siblings")

    assert cluster.values(1, b"changed") == [b"later"]
    assert cluster.values(1, b"untouched") == [b"imported"]
    assert (progress.imported, progress.rejected) == (len(ROWS) - 1, 1)


def import_hashes(folder: Path, calls: Calls) -> Progress:
    def line(key: bytes, fields: Iterable[str], before: int = 0) -> bytes:
        return write_line(key, [Value(json.dumps(dict.fromkeys(fields, "1")).encode(), MEDIA_TYPES[HASH], 0, before)])

    body = b"".join([line(key, "f") for key in (b"changed", b"deleted", b"untouched")])
    body += line(b"large", map(str, range(100))) + line(b"large", "cd", 100) + line(b"large", "e", 102)
    body += line(b"unsent", "f")
    return import_file(folder, body, sink_of(calls))


@each_bucket_kind
def test_a_resumed_import_keeps_later_writes_of_collections(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conflicts: str
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    monkeypatch.setattr(bulk_client, "time", SimpleNamespace(time=lambda: cluster.world.now_ms / 1000))
    with pytest.raises(Killed):
        import_hashes(tmp_path, Calls(cluster, last=5))
    cluster.call(1, "HINCRBY b:changed f 5; DEL b:deleted")

    progress = import_hashes(tmp_path, Calls(cluster))

    keys = ("changed", "deleted", "untouched", "unsent")
    assert [cluster.call(1, f"HGET b:{key} f") for key in keys] == [b"6", None, b"1", b"1"]
    assert cluster.call(1, "HLEN b:large") == 103
    assert (progress.imported, progress.rejected) == (5, 2)


@each_bucket_kind
@pytest.mark.parametrize(
    ("later", "wanted", "rejected"), [("HINCRBY b:large c 5", b"6", 0), ("HDEL b:large c", None, 2)]
)
def test_a_resumed_import_keeps_later_writes_to_a_partly_imported_collection(
    tmp_path, monkeypatch, conflicts, later, wanted, rejected
) -> None:
    cluster = RedisCluster(f"conflicts={conflicts}")
    monkeypatch.setattr(bulk_client, "time", SimpleNamespace(time=lambda: cluster.world.now_ms / 1000))
    with pytest.raises(Killed):
        import_hashes(tmp_path, Calls(cluster, last=6))
    cluster.call(1, later)
    assert import_hashes(tmp_path, Calls(cluster)).rejected == rejected
    assert [cluster.call(1, f"HGET b:large {field}") for field in "cde"] == [wanted, b"1", b"1"]
