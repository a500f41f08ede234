"""An import replaces what imports have written, and no client's write unless it is told to."""

from pathlib import Path

import pytest

from quorate.cli.import_export.bulk_client import BucketSink
from quorate.cli.import_export.export_format import Value, write_line
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.scenarios.commands import each_bucket_kind
from tests.support.scenarios.importing import (
    copied_siblings,
    execute,
    export_bucket,
    import_cluster,
    in_parts,
    interrupt_import,
    run_import,
    wall_ms,
)

pytestmark = pytest.mark.cheap_cases

CREATION_AND_CHANGE_BY_TYPE = {
    "string": ("SET @ 1", "SET @ 2"),
    "counter": ("INCR @", "INCR @"),
    "deleted": ("SET @ 1", "DEL @"),
    "ttl": ("SET @ 1 EX 50", "PERSIST @"),
    "hash": ("HSET @ a 1 b 2", "HSET @ b 3"),
    "set": ("SADD @ a b", "SREM @ a"),
    "set's ttl": ("SADD @ a b", "EXPIRE @ 50"),
    "sorted set": ("ZADD @ 1 a inf b", "ZINCRBY @ 1 a"),
    "hyperloglog": ("PFADD @ a", "PFADD @ b"),
}
CONSENSUS_ONLY = {
    "field's ttl": ("HSET @ a 1 b 2; HEXPIRE @ 50 FIELDS 1 a", "HPERSIST @ FIELDS 1 a"),
    "list": ("RPUSH @ a b", "LMOVE @ @ LEFT RIGHT"),
    "stream": ("XADD @ 1 a b; XGROUP CREATE @ g 0", "XREADGROUP GROUP g c STREAMS @ >"),
}


def import_anew(cluster: RedisCluster, folder: Path, body: bytes, overwrites: bool = False) -> int:
    (folder / "journal").unlink(missing_ok=True)
    return run_import(cluster, folder, body, overwrites=overwrites)


def line_of(*values: bytes) -> bytes:
    return write_line(b"k", [Value(value, "", 0) for value in values])


@each_bucket_kind
@pytest.mark.parametrize("target_ttl", [0, 300])
def test_a_second_import_leaves_clients_writes_of_every_type(tmp_path, monkeypatch, conflicts, target_ttl) -> None:
    cluster = import_cluster(monkeypatch, conflicts, target_ttl)
    kinds = [*CREATION_AND_CHANGE_BY_TYPE.values(), *(CONSENSUS_ONLY.values() if conflicts == "none" else ())]

    def read_all() -> list[object]:
        return [execute(cluster, f"KV.GET c:{key}")[1] for key in range(len(kinds))]

    for key, (creation, _) in enumerate(kinds):
        execute(cluster, creation, f"b:{key}")
    body = export_bucket(cluster)
    assert [import_anew(cluster, tmp_path, body) for _ in range(2)] == [0, 0]
    (tmp_path / "copies").unlink()
    assert import_anew(cluster, tmp_path, body) == 0, "equal keys need no record"
    for key, (_, change) in enumerate(kinds):
        execute(cluster, change, f"c:{key}")
    changed = read_all()
    assert (import_anew(cluster, tmp_path, body), read_all()) == (len(kinds), changed)
    assert [import_anew(cluster, tmp_path, body, overwrites) for overwrites in (True, False)] == [0, 0]


@each_bucket_kind
def test_an_import_replaces_the_values_of_an_earlier_import(tmp_path, monkeypatch, conflicts) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    for body in (line_of(b"1"), in_parts(0, 3), in_parts(0, 3), line_of(b"2", b"3"), *[line_of(b"4", b"5")] * 2):
        assert import_anew(cluster, tmp_path, body) == 0
    assert copied_siblings(cluster) == ([b"4", b"5"] if conflicts == "siblings" else [b"5"])


@each_bucket_kind
def test_no_part_of_a_collection_changes_a_clients_collection(tmp_path, monkeypatch, conflicts) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    first, second = in_parts(0, 2).splitlines(keepends=True)
    assert [import_anew(cluster, tmp_path, body) for body in (first, second)] == [0, 0]
    execute(cluster, "SREM c:k 150")
    assert [import_anew(cluster, tmp_path, body) for body in (first + second, second)] == [2, 1]
    assert execute(cluster, "SCARD c:k") == 199


def test_an_import_stores_a_key_again_after_it_has_expired_or_its_bucket_was_deleted(tmp_path, monkeypatch) -> None:
    cluster = import_cluster(monkeypatch, "siblings", target_ttl=5)
    body = write_line(b"k", [Value(b"v", "", wall_ms(cluster) + 100_000, 0, True)])
    for ending in ("PING", "wait 3000; PING", "wait 6000; PING", "FLUSHALL; wait 1000; PING"):
        execute(cluster, ending)
        assert (import_anew(cluster, tmp_path, body), execute(cluster, "TTL c:k")) == (0, 5)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_write_between_the_check_and_the_put_stays(tmp_path, monkeypatch, conflicts, is_first) -> None:
    cluster, put = import_cluster(monkeypatch, conflicts), BucketSink.put
    if not is_first:
        import_anew(cluster, tmp_path, line_of(b"old"))

    async def put_after_a_client(sink, *arguments):
        execute(cluster, "SET c:k client")
        return await put(sink, *arguments)

    monkeypatch.setattr(BucketSink, "put", put_after_a_client)
    assert import_anew(cluster, tmp_path, line_of(b"row")) == (conflicts == "none")
    assert b"client" in copied_siblings(cluster)


@each_bucket_kind
@pytest.mark.parametrize("is_before", [True, False])
@pytest.mark.parametrize("body", [line_of(b"row"), line_of(b"1", b"2"), in_parts(0, 1)], ids=["one", "two", "set"])
def test_a_resumed_import_leaves_a_clients_write_to_a_key_that_it_has_not_reached(
    tmp_path, monkeypatch, conflicts, is_before, body
) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    body = write_line(b"first", [Value(b"v", "", 0)]) + body
    execute(cluster, "SET c:k client; wait 61000; PING" if is_before else "PING")
    interrupt_import(cluster, tmp_path, body, 0, 100, overwrites=False)
    execute(cluster, "PING" if is_before else "SET c:k client")
    assert run_import(cluster, tmp_path, body, overwrites=False) == 1
    assert (execute(cluster, "GET c:first"), copied_siblings(cluster)) == (b"v", [b"client"])


@each_bucket_kind
@pytest.mark.parametrize("puts", range(1, 6))
def test_an_import_resumes_within_siblings_and_parts(tmp_path, monkeypatch, conflicts, puts) -> None:
    cluster = import_cluster(monkeypatch, conflicts)
    body = line_of(b"1", b"2").replace(b'"k"', b'"s"') + in_parts(0, 5)
    interrupt_import(cluster, tmp_path, body, puts, 100, overwrites=False)
    assert run_import(cluster, tmp_path, body, overwrites=False) == 0
    assert (execute(cluster, "KV.GET c:s")[1][-1][0], execute(cluster, "SCARD c:k")) == (b"2", 500)
    assert import_anew(cluster, tmp_path, body) == 0
