"""import and export against a real cluster that is killed while they work."""

import json
import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from itertools import takewhile
from math import inf
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

import quorate
from tests.support.processes.cluster import (
    ENVIRONMENT,
    EVENT_TIMEOUT_S,
    PATIENT_TIMEOUT_MS,
    QUORATE,
    Cluster,
    MakeCluster,
)

pytestmark = [pytest.mark.integration]

ROW_COUNT = 1_000
SLOW_IMPORT_OPTIONS = ("--batch", "1")
"""Options that slow an import down, so that it is still running when a test interrupts it."""
StartImport = Callable[..., subprocess.Popen[bytes]]


def package_rows(count: int) -> list[dict[str, Any]]:
    """Records like a package index: several fields, most of them short, a few of tens of KB."""
    source = random.Random(7)
    return [
        {
            "Package": f"lib{number}-däta",
            "Version": f"{number}.{source.randrange(100)}",
            "Size": source.randrange(10**12),
            "Depends": [f"lib{source.randrange(count)}" for _ in range(source.randrange(6))],
            "Description": "word " * (8_000 if number % 500 == 0 else source.randrange(120)),
        }
        for number in range(count)
    ]


def write_rows(path: Path, rows: list[dict[str, Any]]) -> None:
    path.write_text("".join(json.dumps(row) + "\n" for row in rows), encoding="utf-8")


def export_values(cluster: Cluster, path: Path, node: int) -> dict[str, Any]:
    done = cluster.cli("export", "packages", str(path), node=node)
    assert done.returncode == 0, done.stderr.decode()
    lines = [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]
    assert all("siblings" not in line for line in lines), "no row stands beside itself"
    assert {line["content_type"] for line in lines} <= {"application/json"}
    return {line["key"]: line["value"] for line in lines}


def assert_all_exported(cluster: Cluster, path: Path, node: int, rows: list[dict[str, Any]]) -> None:
    """Check that the export has exactly the rows, field by field. A failure lists only the keys."""
    held = export_values(cluster, path, node)
    expected = {row["Package"]: row for row in rows}
    missing = [f"line {line}: {key}" for line, key in enumerate(expected, start=1) if key not in held]
    assert missing == [], f"{len(missing)} rows are not in the export"
    assert sorted(held.keys() - expected.keys()) == [], "keys that were never written"
    assert [key for key, row in expected.items() if held[key] != row] == [], "rows with other fields"


@pytest.fixture
def start_import() -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    """A function that starts an import in the background. Imports that still run at the end of the test are killed."""
    started: list[subprocess.Popen[bytes]] = []

    def start(cluster: Cluster, path: Path, *options: str, key: str | None = "Package") -> subprocess.Popen[bytes]:
        command = [*QUORATE, "import", "packages", str(path), "--json", "--node", cluster.address(), *options]
        command += [] if key is None else ["--key", key]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=ENVIRONMENT))
        return started[-1]

    yield start
    for process in started:
        if process.poll() is None:
            process.kill()
            process.communicate()


def wait_for_progress(path: Path, process: subprocess.Popen[bytes], beyond: int = 0) -> int:
    """Wait until the journal has rows beyond a line, and return the line that it has reached."""
    journal = path.with_name(path.name + ".quorate-import")
    while True:
        assert process.poll() is None, process.communicate()
        time.sleep(0.002)
        try:
            line = int(json.loads(journal.read_bytes())["line"])
        except FileNotFoundError, ValueError:
            continue
        if line > beyond:
            return line


def test_an_export_matches_the_import_field_by_field(shared_cluster: Cluster, tmp_path: Path) -> None:
    cluster = shared_cluster
    rows = package_rows(ROW_COUNT)
    write_rows(tmp_path / "p.jsonl", rows)
    done = cluster.cli("import", "packages", str(tmp_path / "p.jsonl"), "--key", "Package", "--json")
    assert done.returncode == 0, done.stderr.decode()
    assert json.loads(done.stdout)["imported"] == ROW_COUNT
    assert_all_exported(cluster, tmp_path / "out.jsonl", 2, rows)
    assert not list(tmp_path.glob("*.quorate-import"))
    # Import again with other values: the new rows replace the old ones, and create no siblings.
    for row in rows:
        row["Version"] += "-2"
    write_rows(tmp_path / "p.jsonl", rows)
    assert cluster.cli("import", "packages", str(tmp_path / "p.jsonl"), "--key", "Package", node=3).returncode == 0
    assert_all_exported(cluster, tmp_path / "out.jsonl", 1, rows)


def test_killing_all_nodes_during_an_import_loses_no_acknowledged_row(
    cluster: Cluster, tmp_path: Path, start_import: StartImport
) -> None:
    """All nodes are killed together, twice. The importer waits for them, and continues automatically."""
    rows = package_rows(ROW_COUNT)
    write_rows(tmp_path / "p.jsonl", rows)
    process = start_import(cluster, tmp_path / "p.jsonl", *SLOW_IMPORT_OPTIONS)
    done_before = 0
    for _ in range(2):
        done_before = wait_for_progress(tmp_path / "p.jsonl", process, beyond=done_before)
        cluster.kill_all()
        process.send_signal(signal.SIGSTOP)  # Pause the import, so that it is still running at the second kill.
        cluster.start()
        held = export_values(cluster, tmp_path / "out.jsonl", node=2)
        missing = [row["Package"] for row in rows[:done_before] if row["Package"] not in held]
        assert missing == [], "what the journal calls done is there after a kill of all nodes"
        process.send_signal(signal.SIGCONT)
    out, err = process.communicate(timeout=EVENT_TIMEOUT_S)
    assert process.returncode == 0, err.decode()
    assert json.loads(out)["imported"] == ROW_COUNT
    assert_all_exported(cluster, tmp_path / "out.jsonl", 3, rows)


def test_an_import_can_resume_after_its_process_is_killed(
    cluster: Cluster, tmp_path: Path, start_import: StartImport
) -> None:
    """Changes that clients have made since the interruption stay."""
    rows = package_rows(ROW_COUNT)
    write_rows(tmp_path / "p.jsonl", rows)
    process = start_import(cluster, tmp_path / "p.jsonl", *SLOW_IMPORT_OPTIONS)
    line = wait_for_progress(tmp_path / "p.jsonl", process)
    with quorate.connect(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        bucket = db.bucket("packages")
        while not bucket.get(rows[line]["Package"]):
            assert process.poll() is None, process.communicate()
        process.kill()
        process.communicate()
        for row in takewhile(lambda row: bucket.get(row["Package"]), rows[line:]):
            row["Version"] = "changed by a client"
            bucket.put(row["Package"], row, context=bucket.get(row["Package"]).context)
    done = cluster.cli("import", "packages", str(tmp_path / "p.jsonl"), "--key", "Package", "--json", node=2)
    assert done.returncode == 0, done.stderr.decode()
    assert b"resuming after line" in done.stderr
    assert json.loads(done.stdout)["imported"] == ROW_COUNT
    assert_all_exported(cluster, tmp_path / "out.jsonl", 3, rows)


def test_an_import_interrupted_by_ctrl_c_explains_how_to_resume(
    make_cluster: MakeCluster, tmp_path: Path, start_import: StartImport
) -> None:
    write_rows(tmp_path / "p.jsonl", package_rows(ROW_COUNT))
    process = start_import(make_cluster(1), tmp_path / "p.jsonl", *SLOW_IMPORT_OPTIONS)
    wait_for_progress(tmp_path / "p.jsonl", process)
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=EVENT_TIMEOUT_S)
    assert (process.returncode, out) == (130, b"")
    told = [line for line in err.decode().splitlines() if line]
    assert told[0].endswith("Run the same command again to resume")
    assert told[1:] == ["interrupted"]


def test_an_import_exits_with_code_5_if_all_nodes_die_and_can_be_resumed_later(
    cluster: Cluster, tmp_path: Path, start_import: StartImport
) -> None:
    rows = package_rows(ROW_COUNT)
    write_rows(tmp_path / "p.jsonl", rows)
    process = start_import(cluster, tmp_path / "p.jsonl", "--patience", "1", *SLOW_IMPORT_OPTIONS)
    wait_for_progress(tmp_path / "p.jsonl", process)
    cluster.kill_all()
    _, err = process.communicate(timeout=EVENT_TIMEOUT_S)
    assert process.returncode == 5, err.decode()
    assert b"Run the same command again to resume" in err
    cluster.start()
    done = cluster.cli("import", "packages", str(tmp_path / "p.jsonl"), "--key", "Package")
    assert done.returncode == 0, done.stderr.decode()
    assert_all_exported(cluster, tmp_path / "out.jsonl", 3, rows)


def test_rejected_rows_are_reported_and_the_rest_is_imported(shared_cluster: Cluster, tmp_path: Path) -> None:
    path = tmp_path / "mixed.jsonl"
    large = json.dumps({"id": "large", "text": "x" * (8 * 1024 * 1024)})
    path.write_text(f'{{"id": "a"}}\nbroken\n{{"name": "b"}}\n{large}\n{{"id": "z"}}\n')
    done = shared_cluster.cli("import", "mixed", str(path), "--key", "id")
    assert done.returncode == 1
    assert b"imported 2 rows from 5 lines" in done.stdout
    told = done.stderr.decode()
    assert "line 2: not valid JSON" in told
    assert "line 3: the row has no field 'id'" in told
    assert "line 4: a value has at most 8388608 bytes" in told
    report = [json.loads(line)["line"] for line in (tmp_path / "mixed.jsonl.rejects.jsonl").read_text().splitlines()]
    assert report == [2, 3, 4]
    assert shared_cluster.cli("get", "mixed", "z").stdout == b'{"id": "z"}'


def test_a_csv_file_is_imported(shared_cluster: Cluster, tmp_path: Path) -> None:
    path = tmp_path / "people.csv"
    path.write_text('email,name\na@x,"Al\nice"\nb@x,Bob,extra\n', encoding="utf-8")
    done = shared_cluster.cli("import", "people", str(path), "--key", "email")
    assert done.returncode == 1
    assert b"line 4: the row has 3 fields, but the header has 2 columns" in done.stderr
    assert json.loads(shared_cluster.cli("get", "people", "a@x").stdout) == {"email": "a@x", "name": "Al\nice"}
    assert b"The columns are: email, name" in shared_cluster.cli("import", "people", str(path), "--key", "id").stderr


def values_and_expiries(bucket: quorate.Bucket, key: str | bytes) -> list[tuple[bytes, str, int]]:
    """The values of a key, and when each expires, in an order that does not depend on the bucket."""
    return sorted((each.data, each.content_type, each.expires_ms) for each in bucket.get(key).siblings)


def test_an_import_restores_what_was_exported(shared_cluster: Cluster, tmp_path: Path) -> None:
    path = tmp_path / "odd.jsonl"
    with quorate.connect(shared_cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS) as db:
        odd, restored = db.bucket("odd"), db.bucket("restored")
        odd.put("text", "hello")
        odd.put("json", {"a": [1, None]})
        odd.put("lines", b'{\n "a": 1.50\n}', content_type="application/json")
        odd.put("bytes", b"\x00\xff")
        odd.put(b"\xff\xfe", "the key is not text")
        odd.put("session", "x", ttl=3_600)
        odd.put("deleted", "x")
        odd.delete("deleted")
        for value in ("one", b"two", "three"):
            odd.put("siblings", value, context="", ttl=600 if value == "one" else 0)
        odd.put("twins", "same", context="")
        odd.put("twins", "same", context="")
        odd.counter("counter").increment(5)
        odd.map("map").update({"a": 1, b"\xff": "two"})
        odd.set("set").add("a", "b")
        odd.sorted_set("sorted set").update({"a": 1.5, "b": inf})
        odd.expire("set", 3_600)
        with Redis(port=int(shared_cluster.address(0).rpartition(":")[2])) as redis:
            redis.pfadd("odd:hyperloglog", "a", "b", "c")
        for command in ("export", "import"):
            done = shared_cluster.cli(command, "odd" if command == "export" else "restored", str(path), node=2)
            assert done.returncode == 0, done.stderr.decode()
        assert sorted(restored.keys()) == sorted(odd.keys())
        assert len(restored.get("siblings")) == 3 and len(restored.get("twins")) == 2
        for key in list(odd.keys()):
            assert values_and_expiries(restored, key) == values_and_expiries(odd, key), key
        assert restored.get("hyperloglog").value["count"] == 3
        assert restored.map("map").all() == odd.map("map").all()


def test_importing_a_file_that_is_not_an_export_requires_the_key_option(
    shared_cluster: Cluster, tmp_path: Path
) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text('{"id": "a"}\n')
    done = shared_cluster.cli("import", "rows", str(path))
    assert (done.returncode, done.stdout) == (1, b"")
    assert done.stderr.count(b"\n") == 1 and b"--key FIELD" in done.stderr


def test_an_interrupted_import_of_an_export_resumes(
    cluster: Cluster, tmp_path: Path, start_import: StartImport
) -> None:
    """After a kill in the middle, no sibling is duplicated or missing."""
    path = tmp_path / "conflicts.jsonl"
    value = {"content_type": "text/plain", "value": "x" * 100}
    lines = [{"key": f"k{n}", "siblings": [{**value, "value": f"{n}-{each}"} for each in range(3)]} for n in range(400)]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    process = start_import(cluster, path, *SLOW_IMPORT_OPTIONS, key=None)
    wait_for_progress(path, process)
    process.kill()
    process.communicate()
    done = cluster.cli("import", "packages", str(path), "--json", node=2)
    assert done.returncode == 0, done.stderr.decode()
    assert b"resuming after line" in done.stderr
    assert json.loads(done.stdout)["imported"] == len(lines)
    exported = cluster.cli("export", "packages", node=3).stdout.splitlines()
    found = {line["key"]: sorted(each["value"] for each in line["siblings"]) for line in map(json.loads, exported)}
    assert found == {line["key"]: sorted(each["value"] for each in line["siblings"]) for line in lines}


def test_exporting_a_misspelled_bucket_does_not_overwrite_an_earlier_export(
    shared_cluster: Cluster, tmp_path: Path
) -> None:
    path = tmp_path / "cities.jsonl"
    path.write_text("earlier")
    assert shared_cluster.cli("export", "ctiies", str(path)).returncode == 4
    assert [file.read_text() for file in tmp_path.iterdir()] == ["earlier"]
    for command in (("repair", "ctiies"), ("bucket", "delete", "ctiies", "--yes"), ("index", "create", "ciites", "i")):
        assert b"quorate bucket list" in shared_cluster.cli(*command).stderr
    assert shared_cluster.cli("export", "ctiies", "--allow-empty").returncode == 0


def test_exporting_a_deleted_bucket_with_properties_does_not_overwrite_an_earlier_export(
    shared_cluster: Cluster, tmp_path: Path
) -> None:
    path = tmp_path / "towns.jsonl"
    for command in (("bucket", "set", "towns", "ttl=600"), ("put", "towns", "k", "v"), ("export", "towns", str(path))):
        assert shared_cluster.cli(*command).returncode == 0
    earlier = path.read_text()
    assert shared_cluster.cli("bucket", "delete", "towns", "--yes").returncode == 0
    assert (shared_cluster.cli("export", "towns", str(path)).returncode, path.read_text()) == (4, earlier)
    new = shared_cluster.cli("export", "towns", str(tmp_path / "new.jsonl"))
    assert (new.returncode, b"warning" in new.stderr, (tmp_path / "new.jsonl").read_text()) == (0, True, "")
    assert (shared_cluster.cli("export", "towns", str(path), "--allow-empty").returncode, path.read_text()) == (0, "")


def test_exporting_a_deleted_table_does_not_overwrite_an_earlier_export(
    shared_cluster: Cluster, tmp_path: Path
) -> None:
    path = tmp_path / "orders.jsonl"
    path.write_text("earlier")
    # A deleted table leaves its bucket's properties behind.
    assert shared_cluster.cli("bucket", "set", "dynamodb.gone", "conflicts=none").returncode == 0
    assert (shared_cluster.cli("export", "dynamodb.gone", str(path)).returncode, path.read_text()) == (4, "earlier")


def test_export_refuses_a_folder_as_its_target_and_restore_refuses_to_turn_a_bucket_into_a_table(
    shared_cluster: Cluster, tmp_path: Path
) -> None:
    assert shared_cluster.cli("export", "b", f"{tmp_path}/folder/", "--allow-empty").returncode == 2
    refused = shared_cluster.cli("restore", str(tmp_path), "--bucket", "b", "--as", "dynamodb.orders", "--replace")
    assert (refused.returncode, b"table" in refused.stderr) == (2, True)
    assert not list(tmp_path.iterdir())
