"""Lifetimes through `export`, and then `import` or `bucket load`, with collections of every size."""

import json
from pathlib import Path

import pytest
from redis import Redis

from tests.support.processes.cluster import Cluster, MakeCluster

pytestmark = [pytest.mark.integration]

LARGE_VALUE = "x" * 500_000


def run_cli_for_stderr(cluster: Cluster, *arguments: object) -> str:
    done = cluster.cli(*map(str, arguments))
    assert done.returncode == 0, done.stderr.decode()
    return done.stderr.decode()


def store_collections(db: Redis, prefix: str) -> list[str]:
    db.incr(f"{prefix}counter")
    db.hset(f"{prefix}small", "f", 1)
    db.hset(f"{prefix}paged", mapping=dict.fromkeys(map(str, range(3_000)), 1))
    for field in range(20):
        db.hset(f"{prefix}parts", str(field), LARGE_VALUE)
    return [prefix + key for key in ("counter", "small", "paged", "parts")]


@pytest.mark.parametrize("conflicts", ["none", pytest.param("siblings", marks=pytest.mark.slow)])
def test_export_and_import_preserve_each_ttl(make_cluster: MakeCluster, tmp_path: Path, conflicts: str) -> None:
    cluster, path = make_cluster(1, patient=True), tmp_path / "export.jsonl"
    with Redis.from_url(f"redis://{cluster.address()}") as db:
        for bucket, ttl in {"b": 1_000, "imported": 5_000, "loaded": 5_000, "without": 0}.items():
            run_cli_for_stderr(cluster, "bucket", "set", bucket, f"conflicts={conflicts}", f"ttl={ttl}")
        renewed, own, permanent = (
            store_collections(db, "b:"),
            store_collections(db, "b:own-"),
            store_collections(db, "b:permanent-"),
        )
        assert all(db.pexpire(key, 900_500) for key in own) and all(map(db.persist, permanent))
        run_cli_for_stderr(cluster, "export", "b", path)
        lines = [json.loads(line) for line in path.read_bytes().splitlines()]
        assert [line.get("export_format") for line in lines] == [3] + [None] * (len(lines) - 1)
        assert {f"b:{line['key']}" for line in lines if line.get("bucket_ttl")} == set(renewed)
        assert any("members_before" in line for line in lines)

        assert "no ttl" not in run_cli_for_stderr(cluster, "import", "imported", path)
        assert "no ttl" in run_cli_for_stderr(cluster, "import", "without", path)
        run_cli_for_stderr(cluster, "bucket", "load", "loaded", path)
        for bucket in ("imported", "loaded", "without"):
            assert db.hlen(f"{bucket}:parts") == 20
            for key in renewed + own + permanent:
                copy = bucket + key[1:]
                before = db.pexpiretime(copy)
                db.incr(copy) if "counter" in key else db.hset(copy, "new", 1)
                if key in renewed and bucket != "without":
                    assert db.pexpiretime(key) + 4_000_000 < before < db.pexpiretime(copy), copy
                else:
                    assert db.pexpiretime(key) == before == db.pexpiretime(copy), copy


def test_imported_hash_fields_keep_their_ttls_even_if_the_first_fields_have_expired(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster, path, later_ms = make_cluster(1, patient=True), tmp_path / "export.jsonl", 4 * 10**12
    for bucket in ("b", "imported", "loaded"):
        run_cli_for_stderr(cluster, "bucket", "set", bucket, "conflicts=none")
    with Redis.from_url(f"redis://{cluster.address()}") as db:
        fields = list("abcdefghijklmnop")
        db.hset("b:k", mapping=dict.fromkeys(fields, LARGE_VALUE))
        db.hpexpireat("b:k", later_ms + 1, *fields[:9])
        db.hpexpireat("b:k", later_ms, *fields[9:15])
        run_cli_for_stderr(cluster, "export", "b", path)
        path.write_bytes(path.read_bytes().replace(b"%d" % (later_ms + 1), b"1"))
        run_cli_for_stderr(cluster, "import", "imported", path)
        run_cli_for_stderr(cluster, "bucket", "load", "loaded", path)
        for key in ("imported:k", "loaded:k"):
            assert db.hpexpiretime(key, *fields) == [-2] * 9 + [later_ms] * 6 + [-1]
