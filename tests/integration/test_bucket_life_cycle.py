"""`bucket list`, `delete`, `load`, `rollback`, `read_only` and `restore --replace`, on real nodes."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.link import Link
from quorate.cli.recovery import restore
from quorate.cli.recovery.bucket_restore import BucketRestore
from tests.support.processes.cluster import Cluster, MakeCluster

pytestmark = pytest.mark.integration


def run_cli_json(cluster: Cluster, *arguments: object) -> Any:
    done = cluster.cli(*map(str, arguments), "--json")
    assert done.returncode == 0, done.stderr.decode()
    return json.loads(done.stdout)


def key_counts_by_bucket(cluster: Cluster) -> dict[str, int]:
    return {name: found["keys"] for name, found in run_cli_json(cluster, "bucket", "list").items()}


def write_rows_file(path: Path, *pairs: tuple[str, int]) -> Path:
    path.write_text("".join(json.dumps({"id": key, "price": price}) + "\n" for key, price in pairs))
    return path


def test_a_bucket_can_be_loaded_rolled_back_deleted_and_restored(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1, patient=True)
    with Link(cluster.address()) as link:

        def prices() -> list[int | None]:
            return [(found := link.command("GET", f"p:{key}")) and json.loads(found)["price"] for key in "abc"]

        link.command("SET", "shop:a", "1")
        for first in range(0, 6_000, 2_000):  # Enough members for the collection to be stored in pages.
            link.command("HSET", "shop:large", *[word for n in range(first, first + 2_000) for word in (n, "v" * 50)])
        link.command("KV.BUCKET", "p", "read_only=true")
        first = (
            write_rows_file(tmp_path / "1.jsonl", ("a", 0), ("b", 1)),
            write_rows_file(tmp_path / "2.jsonl", ("a", 1)),
        )
        run_cli_json(cluster, "bucket", "load", "p", *first, "--key", "id", "--allow-lost-rows")
        packed = gzip.compress(write_rows_file(tmp_path / "3.jsonl", ("c", 2)).read_bytes())
        assert cluster.cli("bucket", "load", "p", "-", "--key", "id", stdin=packed).returncode == 0
        assert prices() == [None, None, 2]
        for write in (("SET", "p:a", "x"), ("DEL", "p:c"), ("EXPIRE", "p:c", 1), ("KV.DROP", "p")):
            with pytest.raises(CallerError, match="read-only"):
                link.command(*write)

        (tmp_path / "bad.jsonl").write_text('{"id": "a", "price": 9}\n{"no id": 1}\n')
        failed = cluster.cli("bucket", "load", "p", str(tmp_path / "bad.jsonl"), "--key", "id")
        assert failed.returncode and b"line 2" in failed.stderr
        run_cli_json(cluster, "bucket", "rollback", "p")
        assert prices() == [1, 1, None]

        run_cli_json(cluster, "backup", tmp_path / "backups")
        run_cli_json(cluster, "bucket", "delete", "shop", "--yes")
        link.command("KV.SWAP", "ROLLBACK", "p")
        link.command("SET", "later:a", "1")
        assert key_counts_by_bucket(cluster) == {"later": 1, "p": 1}
        assert cluster.document("restore", str(tmp_path / "backups"), "--merge", code=9)["left_out"] == 4
        assert (prices(), link.command("GET", "shop:a")) == ([None, None, 2], None)
        assert run_cli_json(cluster, "restore", tmp_path / "backups", "--replace")["keys"] == 4
        assert (link.command("HLEN", "shop:large"), link.command("HGET", "shop:large", 77)) == (6_000, b"v" * 50)
        assert (prices(), link.command("GET", "shop:a"), link.command("GET", "later:a")) == ([1, 1, None], b"1", None)
        link.command("KV.SWAP", "ROLLBACK", "")
        assert (prices(), link.command("GET", "later:a")) == ([None, None, 2], b"1")
        run_cli_json(cluster, "restore", tmp_path / "backups", "--replace", "--bucket", "shop")
        sizes = {one["bucket"]: one["bytes"] for one in link.document("KV.SIZES")["buckets"]}
        assert set(sizes) == {"p", "shop", "later"} and sizes["shop"] > 6_000 * 50


def test_a_conflicts_none_bucket_refuses_client_writes_during_a_merging_restore(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(1, patient=True)
    with Link(cluster.address()) as link:
        link.command("KV.BUCKET", "ids", "conflicts=none")
        link.command("INCRBY", "ids:next", 5_000)
        run_cli_json(cluster, "backup", tmp_path / "backups")
        link.command("KV.BUCKET", "copy", "conflicts=none")
        load = BucketRestore._load

        def write_and_load(*arguments: Any) -> Any:
            link.command("SET", "shop:a", "always writable")
            with pytest.raises(Unavailable):
                link.command("INCR", "copy:next", write=True)
            return load(*arguments)

        monkeypatch.setattr(BucketRestore, "_load", write_and_load)
        arguments = [str(tmp_path / "backups"), "--merge", "--bucket", "ids", "--as", "copy"]
        done = CliRunner().invoke(restore.restore_command, [*arguments, "--node", cluster.address()])
        assert done.exit_code == 0, done.output
        assert link.command("INCR", "copy:next") == 5_001
