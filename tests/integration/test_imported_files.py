"""Files from DynamoDB, Cassandra and Redis, imported into real nodes."""

import gzip
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.link import Link
from quorate.cli.import_export.bulk_client import BucketSink
from quorate.cli.import_export.export_format import Value, write_line
from quorate.cli.main import run
from tests.support.clusters.table_cluster import definition, index, item
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import EVENT_TIMEOUT_S
from tests.support.project.programs import find_program

pytestmark = pytest.mark.integration


@pytest.fixture
def command(shared_cluster, capfd):
    """Returns a function that runs `quorate`, and gives its JSON result or error."""

    def run_command(*words, code=0):
        found = run([*map(str, words), "--node", shared_cluster.address(1), "--json"])
        out, err = capfd.readouterr()
        assert found == code, err
        return json.loads(out or err.splitlines()[-1])

    return run_command


def test_changes_after_a_scan_reach_the_table_and_its_index(shared_cluster, command, tmp_path):
    client = BOTO_SESSION.client("dynamodb", **connection_options(shared_cluster))
    indexes = [index("by-n", "n")]
    client.create_table(**definition({"pk": "S", "n": "N"}, TableName="moved", GlobalSecondaryIndexes=indexes))
    file = tmp_path / "file.json"
    file.write_text(json.dumps({"Items": [item(pk="a", n=1), item(pk="b", n=2)]}, indent=4))
    assert command("import", "dynamodb.moved", file)["imported"] == 2
    changes = [{"Keys": item(pk="a")}, {"Keys": item(pk="c")}, {"Keys": item(pk="b"), "NewImage": item(pk="b", n=3)}]
    rows = [{"Item": item(pk="a", n=1)}, {"Item": item(pk="b", n=2)}, *[{"Metadata": {}, **one} for one in changes]]
    file.write_text("\n".join(map(json.dumps, rows)))
    for target in (["dynamodb.moved", file], ["moved-plain", file, "--key", "pk"]):
        summary = command("import", *target)
        assert (summary["deleted"], summary["replaced"]) == (2, 0)
    for options in ({}, {"IndexName": "by-n"}):
        assert client.scan(TableName="moved", **options)["Items"] == [item(pk="b", n=3)]


def write_dynamodb_export(folder, first_hour, last_hour, **items):
    """Write a full export if `first_hour` is None. An item whose value is None is deleted."""
    rows = [
        {"Item": item(pk=key, n=n)}
        if first_hour is None
        else {"Metadata": {}, "Keys": item(pk=key)} | ({} if n is None else {"NewImage": item(pk=key, n=n)})
        for key, n in items.items()
    ]
    start, end = [f"2026-01-01T{hour or 0:02}:00:00Z" for hour in (first_hour, last_hour)]
    changes = {"exportType": "INCREMENTAL_EXPORT", "exportFromTime": start, "exportToTime": end}
    export = folder / f"{first_hour}-{last_hour}/AWSDynamoDB/01"
    (export / "data").mkdir(parents=True)
    (export / "data/a.json.gz").write_bytes(gzip.compress("\n".join(map(json.dumps, rows)).encode()))
    (export / "manifest-files.json").write_text(json.dumps({"dataFileS3Key": "data/a.json.gz"}))
    (export / "manifest-summary.json").write_text(json.dumps({"exportTime": end} if first_hour is None else changes))
    return export


@pytest.mark.parametrize("target", [["dynamodb.continued"], ["continued", "--key", "pk"]], ids=["table", "bucket"])
def test_separate_commands_import_exports_only_in_order(shared_cluster, command, tmp_path, monkeypatch, target):
    monkeypatch.chdir(tmp_path)
    client = BOTO_SESSION.client("dynamodb", **connection_options(shared_cluster))
    bucket, *options = target

    def create():
        if not options:
            client.create_table(**definition(TableName="continued"))

    def load(export, *more, code=0):
        return command("import", bucket, export, *options, *more, code=code)

    create()
    full, second = (
        write_dynamodb_export(tmp_path, None, 1, a=1, b=1),
        write_dynamodb_export(tmp_path, 1, 2, a=2, b=None),
    )
    third, fourth = write_dynamodb_export(tmp_path, 2, 3, a=3), write_dynamodb_export(tmp_path, 3, 4, a=4, c=4)
    load(full)
    assert "--allow-lost-rows" in load(third, code=1)["error"]
    for export in (second, second, third):
        load(export)
    assert "--allow-lost-rows" in load(second, code=1)["error"]
    if options:
        command("put", bucket, "a", "a client's")
    else:
        client.update_table(TableName="continued", DeletionProtectionEnabled=False)
        client.put_item(TableName="continued", Item=item(pk="a", n=500))
    assert load(fourth, code=1)["rejected"] == 1
    if not options:
        assert client.get_item(TableName="continued", Key=item(pk="a"))["Item"] == item(pk="a", n=500)
    load(fourth, "--overwrite")
    load(second, "--allow-lost-rows")
    load(third)
    command("bucket", "delete", bucket, "--yes")
    create()
    assert "--allow-lost-rows" in load(fourth, code=1)["error"]
    assert load(full)["imported"] == 2


def test_replaced_rows_are_counted_across_batches_files_and_interruptions(
    shared_cluster, command, tmp_path, monkeypatch
):
    file = tmp_path / "readings.csv"
    file.write_text("".join(f"s{row % 37},{row}\n" for row in range(100)))
    options = ["--columns", "sensor,minute", "--batch", 1]
    assert command("import", "minutes", file, *options, "--key", "sensor,minute")["replaced"] == 0
    for words in (["import"], ["bucket", "load"]):
        assert "--allow-lost-rows" in command(*words, "lossy", file, *options, "--key", "sensor", code=1)["error"]
    assert not shared_cluster.output("keys", "lossy")
    options.append("--allow-lost-rows")
    assert command("bucket", "load", "twice", file, file, *options, "--key", "sensor")["replaced"] == 163
    put = BucketSink.put

    async def fail_twice(sink, key, value, *more):
        errors = {"3": CallerError("refused"), "70": Unavailable("interrupted")}
        if error := errors.get(json.loads(value.data)["minute"]):
            raise error
        return await put(sink, key, value, *more)

    with monkeypatch.context() as patch:
        patch.setattr(BucketSink, "put", fail_twice)
        stopped = command("import", "sensors", file, *options, "--key", "sensor", "--patience", 2, code=5)
    assert "up to line 64" in stopped["error"]
    result = command("import", "sensors", file, *options, "--key", "sensor", code=1)
    assert (result["imported"], result["rejected"], result["replaced"]) == (99, 1, 62)


@pytest.mark.needs("redis-server", "redis-cli")
@pytest.mark.parametrize("kind", ["rdb", "directory", "part", "plain", "preamble"])
def test_the_commands_printed_for_a_redis_file_import_it_and_leave_it_unchanged(
    shared_cluster, command, start_redis, tmp_path, kind
):
    folder = tmp_path / "Ann's data"
    folder.mkdir()
    redis, _ = start_redis("--dir", str(folder), "--appendonly", "yes", "--appendfsync", "always")
    redis.set(f"from-file:{kind}", "saved")
    redis.save()
    base, log = sorted(folder.glob("appendonlydir/*.1.*"))
    (folder / "plain").write_bytes(log.read_bytes())
    (folder / "preamble").write_bytes(base.read_bytes() + log.read_bytes())
    before = {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}
    path = {"rdb": folder / "dump.rdb", "directory": folder, "part": base}.get(kind, folder / kind)
    script = command("import", path, code=1)["error"].partition("\n\n")[2]
    (tmp_path / "redis-server").symlink_to(find_program("redis-server"))
    programs = os.pathsep.join([str(tmp_path), str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = {**os.environ, "PATH": programs}
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, timeout=EVENT_TIMEOUT_S, check=True)
    assert shared_cluster.cli("get", "from-file", kind).stdout.strip() == b"saved"
    assert {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()} == before


def test_invalid_json_that_an_earlier_release_has_stored_survives_export_and_import(shared_cluster, command, tmp_path):
    with Link(shared_cluster.address()) as link:
        link.command("KV.PUT", "broken:k", "{", "TYPE", "application/json", "IMPORT")
    shared_cluster.output("export", "broken", str(tmp_path / "rows"))
    command("import", "broken-imported", tmp_path / "rows")
    command("bucket", "load", "broken-loaded", tmp_path / "rows")
    assert [shared_cluster.output("get", name, "k") for name in ("broken-imported", "broken-loaded")] == [b"{"] * 2


@pytest.mark.parametrize("words", [["import"], ["bucket", "load"]], ids="-".join)
@pytest.mark.parametrize("skew_s", [7_200, -7_200])
def test_a_wrong_clock_of_the_command_neither_drops_nor_revives_keys(
    shared_cluster, command, tmp_path, monkeypatch, words, skew_s
):
    bucket, real_time = f"skewed-{words[0]}{skew_s}", time.time
    now_ms = int(real_time() * 1000)
    values = {
        b"live": Value(b"v", "", now_ms + 600_000),
        b"set": Value(b'["a"]', "application/vnd.quorate.set+json", now_ms + 600_000),
        b"by-bucket": Value(b"v", "", now_ms + 600_000, by_bucket=True),
        b"expired": Value(b"v", "", now_ms - 600_000, by_bucket=True),
    }
    (tmp_path / "rows").write_bytes(b"".join(write_line(key, [value]) for key, value in values.items()))
    command("bucket", "set", bucket, "ttl=1h")
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: real_time() + skew_s)
        command(*words, bucket, tmp_path / "rows")
    assert sorted(shared_cluster.output("keys", bucket).split()) == [b"by-bucket", b"live", b"set"]
