"""`backup --history` and `restore --to` on real nodes."""

import json
import os
import shutil
import signal
import time
from contextlib import suppress
from itertools import combinations
from pathlib import Path
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from quorate.cli.connections.link import Link
from quorate.cli.main import run
from quorate.interface.backups.backups import ID_FORMAT
from quorate.interface.backups.history import utc_text
from quorate.server.backups.history import moments
from tests.integration.restoring import next_second
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.children import children_of
from tests.support.processes.cluster import Cluster, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def command(cluster: Cluster, *words: str | bytes | int):
    with Link(cluster.address()) as link:
        return link.command(*words)


def history_of(cluster: Cluster):
    with Link(cluster.address()) as link:
        return link.document("KV.BACKUP", "SHIP")["history"]


def await_second(cluster: Cluster, second: int) -> None:
    eventually("the second is archived", lambda: (history_of(cluster)["latest_s"] or 0) >= second)


def shipper_of(cluster: Cluster) -> int:
    for child in children_of(cluster.node(1).pid):
        with suppress(FileNotFoundError, ProcessLookupError):  # A killed shipper can disappear at any time.
            if b"shipper" in Path(f"/proc/{child}/cmdline").read_bytes():
                return child
    return 0


def test_a_second_is_restored_from_an_encrypted_history_that_shows_no_data_or_secret(make_cluster, tmp_path):
    cluster, backups, key = make_cluster(1, patient=True), tmp_path / "backups", ["--key-file", str(tmp_path / "key")]
    assert run_cli("backup", "new-key", key[1]).returncode == 0
    command(cluster, "SET", "carts:before-the-backup", "0")
    assert cluster.document("backup", str(backups), "--history", *key)["history"]["works"]
    command(cluster, "MSET", "carts:alice", "the-first-value", "carts:bob", "2")
    second = next_second()
    command(cluster, "MSET", "carts:alice", "broken", "carts:late", "3")
    command(cluster, "DEL", "carts:bob")

    restore = ["restore", str(backups), "--bucket", "carts", "--as", "old", "--to"]
    assert b"encrypted with key" in cluster.cli(*restore, str(second)).stderr
    assert f"keys of the state of {utc_text(second)}".encode() in cluster.output(*restore, utc_text(second), *key)
    assert b"in the future" in cluster.cli(*restore, str(second + 3_600), *key).stderr
    names = [f"old:{name}" for name in ("before-the-backup", "alice", "bob", "late")]
    assert command(cluster, "MGET", *names) == [b"0", b"the-first-value", b"2", None]
    refused = cluster.cli(*restore, str(second - 3_600), *key)
    assert refused.returncode and b"The nearest that it covers: --to 20" in b" ".join(refused.stderr.split())
    await_second(cluster, second)  # The node learns of an upload from its shipper, after `restore` can see it.
    assert b"can restore up to" in b" ".join(cluster.output("status").split())
    stored = b"".join(file.read_bytes() for file in (backups / "history").rglob("*") if file.is_file())
    assert not [one for one in (b"first-value", b"carts", cluster.plan.cluster.secret.encode()) if one in stored]
    assert cluster.cli("backup", str(backups), "--history").returncode == 1, "the key was forgotten"
    assert history_of(cluster)["key_id"]


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="finds the shipper in /proc")
def test_a_history_outlasts_its_destination_its_shipper_and_its_node(make_cluster, tmp_path):
    cluster, backups = make_cluster(1, patient=True), tmp_path / "backups"
    cluster.output("backup", str(backups), "--history")
    backups.rename(tmp_path / "unmounted")
    command(cluster, "SET", "k", "during the outage")
    outage_s = next_second()
    eventually("the outage is reported", lambda: "is missing" in history_of(cluster)["problem"])
    assert b"is interrupted" in cluster.cli("status").stdout
    assert (history_of(cluster)["latest_s"] or 0) < outage_s
    killed = shipper_of(cluster)
    os.kill(killed, signal.SIGKILL)
    eventually("the shipper is restarted", lambda: shipper_of(cluster) not in (0, killed))
    next_second()  # A kill at the turn of a second could cost that second's mark too.
    cluster.kill(1)
    down_s = next_second()
    (tmp_path / "unmounted").rename(backups)
    cluster.restart(1)
    await_second(cluster, int(time.time()))
    command(cluster, "SET", "k", "just before the stop")
    assert cluster.node(1).terminate() == 0

    other = make_cluster(1, patient=True)
    before = b"during the outage"
    for to, value in ((str(outage_s), before), (str(down_s), before), ("latest", b"just before the stop")):
        other.output("restore", str(backups), "--to", to, "--replace", "--yes")
        assert command(other, "GET", "k") == value
    assert b"gap from" not in run_cli("backup", "list", str(backups)).stdout, "the node was idle when it was killed"


@pytest.mark.slow
def test_verify_finds_damage_keep_prunes_and_stop_ends_the_history(make_cluster, tmp_path):
    cluster, backups = make_cluster(1, patient=True), tmp_path / "backups"
    cluster.output("backup", str(backups), "--history")
    command(cluster, "SET", "k", "1")
    old_s = next_second()
    await_second(cluster, old_s)
    assert run_cli("backup", "verify", str(backups)).returncode == 0
    segment = max(backups.glob("history/n1/*.segment"))
    content = bytearray(segment.read_bytes())
    content[20] ^= 1
    segment.write_bytes(content)
    verified = run_cli("backup", "verify", str(backups))
    assert verified.returncode == 1 and segment.name.encode() in verified.stdout
    refused = cluster.cli("restore", str(backups), "--to", str(old_s), "--replace", "--yes")
    assert refused.returncode == 1 and segment.name.encode() in refused.stderr and b"--id" not in refused.stderr

    next_second()
    assert cluster.document("backup", str(backups), "--keep", "1")["history"]["works"], "it stays on"
    assert not segment.exists() and run_cli("backup", "verify", str(backups)).returncode == 0
    command(cluster, "SET", "k", "2")
    cluster.output("backup", "stop-history")
    command(cluster, "SET", "k", "3")
    assert history_of(cluster) is None
    eventually("the spool is removed", lambda: not list(cluster.plan.path.glob("n1/*/history")))
    assert cluster.cli("restore", str(backups), "--to", str(old_s), "--replace", "--yes").returncode
    cluster.output("restore", str(backups), "--to", "latest", "--replace", "--yes")
    assert command(cluster, "GET", "k") == b"2"


@pytest.mark.slow
def test_verify_names_a_missing_segment_and_restore_the_second_before_it(make_cluster, tmp_path):
    cluster, backups = make_cluster(1, patient=True), tmp_path / "backups"
    cluster.output("backup", str(backups), "--history")
    for _ in range(2):
        await_second(cluster, next_second())
    *_, segment, _ = sorted(backups.glob("history/n1/*.segment"))
    after_s, last_s = map(int, segment.name.split("-")[:2])
    segment.write_bytes(b"")
    refused = cluster.cli("restore", str(backups), "--to", str(last_s), "--replace", "--yes")
    assert f"--to {utc_text(after_s)}".encode() in refused.stderr
    segment.unlink()
    verified = run_cli("backup", "verify", str(backups))
    assert verified.returncode == 1 and f"to {utc_text(last_s)} are missing".encode() in verified.stdout


@pytest.mark.slow
def test_a_history_moves_only_to_a_destination_that_works(make_cluster, tmp_path):
    cluster, old, new = make_cluster(1, patient=True), tmp_path / "old", tmp_path / "new"
    cluster.output("backup", str(old), "--history")
    new.mkdir()  # The node may write here, but files are in the way of its part.
    for ahead_s in range(120):
        (new / time.strftime(ID_FORMAT, time.gmtime(time.time() + ahead_s))).touch()
    assert cluster.cli("backup", str(new), "--history").returncode == 1
    assert history_of(cluster)["destination"] == str(old)
    assert str(old).encode() in cluster.cli("backup", str(tmp_path / "once")).stderr
    command(cluster, "SET", "carts:alice", "1")
    before_s = next_second()

    shutil.rmtree(new)
    assert cluster.document("backup", str(new), "--history", "--keep", "1")["history"]["works"]
    command(cluster, "SET", "carts:alice", "2")
    for place, to, value in ((old, str(before_s), b"1"), (new, "latest", b"2")):
        cluster.output("restore", str(place), "--to", to, "--bucket", "carts", "--as", place.name)
        assert command(cluster, "GET", f"{place.name}:alice") == value


@pytest.mark.slow
def test_dynamodb_reports_the_real_window_and_names_a_restore_that_works(make_cluster, tmp_path):
    cluster = make_cluster(3, patient=True)
    tables, table = BOTO_SESSION.client("dynamodb", **connection_options(cluster, 2)), {"TableName": "orders"}
    key = {"KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}], "BillingMode": "PAY_PER_REQUEST"}
    tables.create_table(**table, **key, AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}])
    enable = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}

    def recovery():
        described = tables.describe_continuous_backups(**table)
        return described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]

    with pytest.raises(ClientError, match="--history"):
        tables.update_continuous_backups(**table, **enable)
    cluster.output("backup", str(tmp_path / "backups"), "--history")
    tables.update_continuous_backups(**table, **enable)
    tables.put_item(**table, Item={"id": {"S": "1"}})
    second = next_second()
    tables.delete_item(**table, Key={"id": {"S": "1"}})
    with pytest.raises(ClientError) as refusal:
        tables.restore_table_to_point_in_time(SourceTableName="orders", TargetTableName="old", RestoreDateTime=second)
    cluster.output(*str(refusal.value).split("`")[1].split()[1:])
    assert tables.scan(TableName="old")["Items"] == [{"id": {"S": "1"}}]
    eventually("the window has that second", lambda: recovery()["LatestRestorableDateTime"].timestamp() >= second)
    assert recovery()["EarliestRestorableDateTime"].timestamp() < second
    assert cluster.document("status")["echoed_options"]["point_in_time_recovery"] == []
    cluster.output("backup", "stop-history")
    assert recovery() == {"PointInTimeRecoveryStatus": "DISABLED"}


@pytest.mark.slow
def test_a_dead_host_ends_the_history_only_of_buckets_that_tolerate_none(make_cluster, tmp_path):
    cluster, backups = make_cluster(3, patient=True), str(tmp_path / "backups")
    cluster.output("bucket", "set", "orders", "conflicts=none", "--yes")
    cluster.output("bucket", "set", "carts", "r=1", "w=1", "--yes")
    good = cluster.document("backup", backups, "--history")["id"]
    cluster.kill(3)
    next_second()
    command(cluster, "MSET", "orders:1", "paid", "orders:2", "paid")
    command(cluster, "SET", "carts:ann", "tea")
    second = next_second()
    await_second(cluster, second)
    history = history_of(cluster)
    assert history["incomplete_buckets"] == ["carts"] and 0 < history["complete_s"] < second
    assert b"except bucket carts" in b" ".join(cluster.cli("status").stdout.split())
    partial = [json.loads(cluster.cli("backup", backups, "--keep", "1", "--json").stdout) for _ in range(2)]
    assert partial[1]["incomplete_buckets"] == ["carts"] and partial[1]["removed"] == [partial[0]["id"]]
    assert json.loads(run_cli("backup", "list", backups, "--json").stdout)[0]["id"] == good
    assert run_cli("backup", "verify", backups).returncode == 9
    cluster.kill(1, 2)

    other = make_cluster(1, patient=True)
    restored = other.cli("restore", backups, "--to", "latest", "--yes")
    assert restored.returncode == 9 and b"carts may lack" in b" ".join(restored.stderr.split())
    assert command(other, "MGET", "orders:1", "orders:2") == [b"paid", b"paid"]
    for name, source in (("second", ["--to", str(second)]), ("backup", ["--id", partial[1]["id"]])):
        other.output("restore", backups, *source, "--bucket", "orders", "--as", name)
        assert other.cli("restore", backups, *source, "--bucket", "carts", "--as", "refused").returncode
        assert (command(other, "GET", f"{name}:1"), command(other, "GET", "refused:ann")) == (b"paid", None)


@pytest.mark.slow
def test_a_restore_falls_back_to_an_earlier_backup_and_reports_writes_beyond_a_gap(make_cluster, tmp_path):
    cluster, backups = make_cluster(1, patient=True), tmp_path / "backups"
    for value in ("first", "second"):
        command(cluster, "SET", "carts:ann", value)
        latest = cluster.document("backup", str(backups), "--history", "--full")["id"]
    for value in ("third", "lost", "beyond the gap"):
        command(cluster, "SET", "carts:ann", value)
        await_second(cluster, next_second())
        if value == "third":
            before_gap = set(backups.glob("history/n1/*.segment"))
        elif value == "lost":
            gap = set(backups.glob("history/n1/*.segment")) - before_gap
    table = max((backups / latest).rglob("*.sst"), key=lambda one: one.stat().st_size)
    table.write_bytes(bytes(64) + table.read_bytes()[64:])
    restore = ["restore", str(backups), "--to", "latest", "--bucket", "carts", "--as"]
    cluster.output("backup", "stop-history")
    cluster.output(*restore, "whole")
    for segment in gap:
        segment.unlink()
    assert cluster.cli(*restore, "early").returncode == 9
    assert command(cluster, "MGET", "whole:ann", "early:ann") == [b"beyond the gap", b"third"]


@pytest.mark.slow
def test_the_end_of_a_window_continues_from_its_start(make_cluster, tmp_path, monkeypatch, capfd):
    cluster, backups, key = make_cluster(1, patient=True), str(tmp_path / "backups"), str(tmp_path / "key")
    run_cli("backup", "new-key", key)
    command(cluster, "MSET", "carts:ann", "saved", "carts:bob", "saved")
    cluster.output("backup", backups, "--history", "--key-file", key)
    seconds = []
    for number in range(5):
        command(cluster, "MSET", "carts:ann", number, f"carts:new{number}", number)
        seconds.append(next_second())
        if number % 2 == 0:  # Each segment but the first has two of these seconds.
            await_second(cluster, seconds[-1])
    monkeypatch.setattr(moments, "fetch_backup", fetch := Mock(wraps=moments.fetch_backup))
    for start, end in combinations(range(5), 2):
        fetch.reset_mock()
        window = ("--written-between", str(seconds[start]), str(seconds[end]))
        assert run(["diff", backups, *window, "--key-file", key, "--json", "--node", cluster.address()]) == 0
        lines = map(json.loads, capfd.readouterr().out.splitlines())
        created = {f"new{number}": (None, str(number)) for number in range(start + 1, end + 1)}
        assert {one["key"]: (one["before"], one["after"]) for one in lines} == {"ann": (str(start), str(end))} | created
        assert fetch.call_count == 1


@pytest.mark.slow
def test_status_stops_naming_a_second_when_the_backup_is_removed(make_cluster, tmp_path):
    cluster, backups = make_cluster(1, patient=True), tmp_path / "backups"
    shutil.rmtree(backups / cluster.document("backup", str(backups), "--history")["id"])
    for segment in backups.glob("history/n1/*.segment"):
        segment.unlink()
    eventually("the loss is noticed", lambda: history_of(cluster)["latest_s"] is None)
