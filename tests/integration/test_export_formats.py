"""`quorate export` in the format that its file's name asks for, and with `--plain`."""

import bz2
import gzip
import json
import lzma
import time
from compression import zstd
from datetime import datetime

import pytest
from redis import Redis

from quorate.cli.main import run
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import clusters
from tests.support.processes.patience import retry_until_success

pytestmark = [pytest.mark.integration]


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    for make in clusters(tmp_path_factory.mktemp("shared")):
        cluster = make(1, patient=True)
        retry_until_success(cluster, "bucket", "set", "none", "conflicts=none")
        yield cluster


@pytest.fixture
def command(shared_cluster):
    return lambda *words: run([*map(str, words), "--node", shared_cluster.address()])


@pytest.fixture
def db(shared_cluster):
    with Redis.from_url(f"redis://{shared_cluster.address()}", protocol=2) as db:
        yield db
        db.flushall()


@pytest.mark.parametrize(
    ("bucket", "suffix", "module"),
    [("none", "gz", gzip), ("any", "BZ2", bz2), ("any", "xz", lzma), ("any", "zst", zstd)],
)
def test_an_export_is_compressed_as_its_name_says_and_can_be_imported(command, db, tmp_path, bucket, suffix, module):
    db.set(f"{bucket}:a", "milk")
    plain, packed = tmp_path / "a.jsonl", tmp_path / f"a.jsonl.{suffix}"
    assert command("export", bucket, plain) == command("export", bucket, packed) == 0
    assert module.decompress(packed.read_bytes()) == plain.read_bytes()
    assert (command("import", "copy", packed), db.get("copy:a")) == (0, b"milk")


@pytest.mark.parametrize("name", ["a.csv", "a.Parquet", "a.csv.gz", "a.csv.zst", "a.tar.gz", "a.gz.gz"])
def test_the_name_of_another_format_is_refused(command, db, tmp_path, name):
    db.set("any:a", "milk")
    assert (command("export", "any", tmp_path / name), list(tmp_path.iterdir())) == (2, [])


@pytest.mark.parametrize("bucket", ["none", "any"])
def test_a_plain_export_has_nested_values_and_write_times(command, db, tmp_path, bucket):
    began = time.time()
    db.set(f"{bucket}:text", '{"a": [1]}', ex=900)
    db.set(f"{bucket}:bytes", b"\xff")
    db.hset(f"{bucket}:small", "f", "v")
    db.hset(f"{bucket}:paged", mapping=dict.fromkeys(map(str, range(3_000)), "v"))
    for field in range(20):
        db.hset(f"{bucket}:parts", str(field), "x" * 500_000)
    ended, path = time.time(), tmp_path / "plain.jsonl"
    assert command("export", bucket, path, "--plain") == 0
    values = {}
    for line in map(json.loads, path.read_text().splitlines()):
        values[line["key"]] = values.get(line["key"], {}) | line["value"]
        assert began - 1 <= datetime.fromisoformat(line["last_modified"]).timestamp() <= ended + 1
        assert ("expires" in line) == (line["key"] == "text")
    assert (len(values.pop("paged")), len(values.pop("parts"))) == (3_000, 20)
    assert values == {"text": {"a": [1]}, "bytes": {"base64": "/w=="}, "small": {"f": "v"}}
    assert command("import", "copy", path) == 1


def test_a_plain_export_of_a_table_has_only_its_items(shared_cluster, command, capfd):
    client = BOTO_SESSION.client("dynamodb", **connection_options(shared_cluster))
    client.create_table(
        TableName="orders",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    client.put_item(TableName="orders", Item={"id": {"S": "a"}, "sums": {"L": [{"N": "1.5"}]}})
    assert command("export", "dynamodb.orders", "--plain") == 0
    assert json.loads(capfd.readouterr().out)["value"] == {"id": "a", "sums": [1.5]}
