"""`quorate backup` and `quorate restore` on real nodes: all data comes back, into a cluster of any size."""

import json
import shutil
import time
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from quorate.base.errors import CallerError, Unavailable
from quorate.base.limits import MIB
from quorate.cli.connections.link import Link
from quorate.cli.main import run
from quorate.values.versions.context_tokens import decode_context
from tests.support.processes.cluster import Cluster, MakeCluster, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

KEYS = 100
KEY_NAMES = [
    *(b"b:k%d" % number for number in range(KEYS)),
    *(
        b"b:siblings",
        b"b:deleted",
        b"b:expiring",
        b"b:typed",
        b"b:\x00\xff:binary",
        b"lww:k",
        b"late:k",
        b"plain",
        b"b:large",
    ),
]


def store_sample_data(link: Link) -> None:
    for number in range(KEYS):
        link.command("KV.PUT", b"b:k%d" % number, b"v%d" % number)
    for value in ("one", "two", "three"):
        link.command("KV.PUT", "b:siblings", value, "CTX", "")
    link.command("KV.PUT", "b:deleted", "v")
    link.command("KV.DEL", "b:deleted")
    link.command("KV.PUT", "b:expiring", "v", "TTL", 5_000)
    link.command("KV.PUT", "b:typed", '{"a": 1}', "TYPE", "application/json")
    link.command("KV.PUT", b"b:\x00\xff:binary", bytes(range(256)))
    link.command("KV.PUT", "lww:k", "v")
    link.command("SET", "plain", "v")
    link.command("SET", "b:large", bytes(7 * MIB))


def visible_state(cluster: Cluster) -> dict[bytes, Any]:
    """What clients can see of each key: siblings with types and times, vector clock, expiry."""
    with Link(cluster.address()) as link:

        def state_of(name: bytes) -> Any:
            token, *found = link.command("KV.GET", name)
            context = decode_context(token)  # The token also names the bucket's epoch, which a restore changes.
            return context.clock, context.time, found, link.command("PEXPIRETIME", name)

        return {name: state_of(name) for name in KEY_NAMES}


def run_backup(cluster: Cluster, folder: Path, *options: str) -> tuple[int, dict[str, Any]]:
    done = cluster.cli("backup", *options, str(folder), "--json")
    assert done.stdout, done.stderr.decode()
    return done.returncode, json.loads(done.stdout)


@pytest.mark.parametrize("nodes", [1, pytest.param(5, marks=pytest.mark.slow)])
def test_a_backup_restores_all_data_into_a_cluster_of_another_size(
    make_cluster: MakeCluster, tmp_path: Path, nodes: int
) -> None:
    cluster = make_cluster(3, patient=True)
    assert cluster.cli("bucket", "set", "lww", "conflicts=lww", "ttl=9000").returncode == 0
    assert cluster.cli("bucket", "set", "wide", "n=3", "r=1", "w=3", "ttl=60").returncode == 0
    password = json.loads(cluster.cli("user", "set", "shop", "--write", "b", "--json").stdout)["password"]
    with Link(cluster.address()) as link:
        users = link.document("KV.USERS")
        store_sample_data(link)
        cluster.node(3).kill()
        link.command("KV.PUT", "late:k", "kept as a hint where n3 is a replica")
    code, document = run_backup(cluster, tmp_path / "partial")
    assert (code, document["complete"], document["covered"]) == (5, False, True)
    assert "n3" in document["nodes"] and document["nodes"]["n3"]["state"] == "failed"
    cluster.restart(3)
    before = visible_state(cluster)
    code, document = run_backup(cluster, tmp_path / "whole")
    assert (code, document["complete"]) == (0, True)
    cluster.kill_all()
    for member in cluster.members:
        shutil.rmtree(cluster.plan.data_path(member))

    for folder in ("partial", "whole"):
        other = make_cluster(nodes, patient=True)
        done = other.cli("restore", str(tmp_path / folder), "--json")
        assert done.returncode == 0, done.stderr.decode()
        assert json.loads(done.stdout)["keys"] == len(KEY_NAMES) - 1, "one is deleted"
        with Link(other.address()) as link:
            assert link.document("KV.USERS") == users
            assert link.command("AUTH", "shop", password)
        assert visible_state(other) == before
        assert json.loads(other.cli("bucket", "show", "lww", "--json").stdout)["ttl"] == 9000
        wide = json.loads(other.cli("bucket", "show", "wide", "--json").stdout)
        assert (wide["ttl"], wide["w"]) == (60, min(nodes, 3))
        assert (b"n=3 needs 3 nodes" in done.stderr) == (nodes < 3)
        assert other.cli("restore", str(tmp_path / folder)).returncode == 1, "it holds data"
        assert other.cli("user", "delete", "shop").returncode == 0
        again = other.cli("restore", str(tmp_path / folder), "--merge")
        assert again.returncode == 0 and b"has no users" in again.stdout and b"added users" not in again.stdout
        assert visible_state(other) == before
        other.close()


@pytest.mark.slow
def test_several_backups_can_share_one_folder(make_cluster: MakeCluster, tmp_path: Path) -> None:
    """Backups share files, are verified and pruned, and one of their buckets is restored under another name."""
    cluster, folder = make_cluster(3, patient=True), tmp_path / "backups"
    assert cluster.cli("bucket", "set", "lww", "conflicts=lww").returncode == 0
    with Link(cluster.address()) as link:
        store_sample_data(link)
        first = run_backup(cluster, folder)[1]
        link.command("KV.PUT", "b:k1", "changed")
        code, second = run_backup(cluster, folder, "--keep", "2")
        assert code == 0 and 0 < second["copied_bytes"] < second["size_bytes"] / 2
        done = cluster.cli("restore", str(folder), "--bucket", "b")
        assert done.returncode == 1 and b"--as NAME" in done.stderr
        named = ["--id", first["id"], "--bucket", "b", "--as", "before"]
        done = cluster.cli("restore", str(folder), *named, "--json")
        assert done.returncode == 0 and json.loads(done.stdout)["keys"] == KEYS + 5, done.stderr.decode()
        assert [link.command("GET", f"{bucket}:k1") for bucket in ("b", "before")] == [b"changed", b"v1"]
        link.command("KV.PUT", "before:k1", "changed, too")
        assert link.command("GET", "before:k1") == b"changed, too"

    third = run_backup(cluster, folder, "--keep", "2")[1]
    assert third["removed"] == [first["id"]]
    listed = json.loads(run_cli("backup", "list", str(folder), "--json").stdout)
    assert [(one["id"], one["complete"]) for one in listed] == [(second["id"], True), (third["id"], True)]
    assert run_cli("backup", "verify", str(folder)).returncode == 0

    table = max((folder / third["id"] / "n2" / "store").glob("*.sst"), key=lambda file: file.stat().st_size)
    body = table.read_bytes()
    table.write_bytes(body[:100] + bytes([body[100] ^ 1]) + body[101:])
    done = run_cli("backup", "verify", str(folder))
    assert done.returncode == 5 and table.name.encode() in done.stdout
    other = make_cluster(2, patient=True)
    with Link(other.address()) as link:
        link.command("KV.PUT", "health:check", "v")
    done = other.cli("restore", str(folder))
    assert done.returncode == 1 and b"--merge" in done.stderr
    done = other.cli("restore", str(folder), "--merge")
    assert done.returncode == 0 and b"the part of n2" in done.stderr
    assert json.loads(other.cli("bucket", "show", "lww", "--json").stdout)["conflicts"] == "lww"
    assert visible_state(other) == visible_state(cluster)
    shutil.rmtree(folder / third["id"] / "n1")
    done = run_cli("backup", "verify", str(folder))
    assert done.returncode == 1 and b"n1: its part is missing" in done.stdout
    done = other.cli("restore", str(folder), "--merge")
    assert done.returncode == 1 and b"--incomplete" in done.stderr
    assert other.cli("restore", str(folder), "--merge", "--incomplete").returncode == 9


def test_the_time_of_the_last_good_backup_survives_a_restart(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(1, patient=True)

    def reported() -> list[float]:
        with urllib.request.urlopen(f"http://{cluster.members[0].http_address}/metrics") as reply:
            lines = reply.read().decode().splitlines()
        return [float(line.split()[1]) for line in lines if line.startswith("quorate_last_backup_seconds")]

    (tmp_path / "file").touch()
    assert run_backup(cluster, tmp_path / "file")[0] == 1 and not reported()
    assert b"no good backup" in cluster.output("status")
    began_s = int(time.time())
    assert run_backup(cluster, tmp_path / "backups")[0] == 0
    cluster.node(1).kill()
    cluster.restart(1)
    assert began_s <= reported()[0] <= time.time()
    eventually("the restarted node is ready", lambda: cluster.cli("status").returncode == 0)
    assert b"last good backup" in cluster.output("status") and b"Check the job" not in cluster.output("status")
    with Link(cluster.address()) as link:
        link.command("KV.BACKUP", "DONE", "20200101T000000Z")
        with pytest.raises(CallerError):
            link.command("KV.BACKUP", "NOTHING")
    assert b"Check the job" in cluster.output("status")


def test_a_restore_brings_back_settings_functions_and_field_ttls(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster, later_ms = make_cluster(1, patient=True), 4 * 10**12
    assert cluster.cli("bucket", "set", "b", "conflicts=none").returncode == 0
    with Link(cluster.address()) as link:
        link.command("FUNCTION", "LOAD", "#!lua name=shop\nredis.register_function('seven', function() return 7 end)")
        link.command("CONFIG", "SET", "as_redis", "yes", "notify-keyspace-events", "KEA")
        link.command("HSETEX", "b:k", "PXAT", later_ms, "FIELDS", 500, *[number // 2 for number in range(1_000)])
    assert run_backup(cluster, tmp_path / "backup")[0] == 0
    other = make_cluster(1, patient=True)
    assert other.cli("restore", str(tmp_path / "backup")).returncode == 0
    with Link(other.address()) as link:
        assert link.command("CONFIG", "GET", "as_redis")[1] == b"yes"
        assert link.command("CONFIG", "GET", "notify-keyspace-events")[1] == b"AKE"
        assert link.command("FCALL", "seven", 0) == 7
        assert link.command("HPEXPIRETIME", "b:k", "FIELDS", 1, 499) == [later_ms]
        assert link.command("HPERSIST", "b:k", "FIELDS", 1, 499) == [1]


def test_backup_and_restore_need_only_one_reachable_port(make_cluster, tmp_path, monkeypatch, capfd):
    cluster, connect = make_cluster(patient=True), Link._connect_to
    cluster.output("bucket", "set", "jobs", "conflicts=none")
    forwarded = cluster.address().replace("127.0.0.1", "localhost")

    def connect_only_to_forwarded(link, address):
        if address != forwarded:
            raise Unavailable("no route")
        return connect(link, address)

    with monkeypatch.context() as patch:
        patch.setattr(Link, "_connect_to", connect_only_to_forwarded)
        for command in (["repair"], ["compact"], ["backup", str(tmp_path / "backups"), "--keep=1"]):
            assert run([*command, "--node", forwarded, "--json"]) == 0
            assert list(json.loads(capfd.readouterr().out)["nodes"]) == ["n1", "n2", "n3"]
    assert run(["backup", "verify", str(tmp_path / "backups")]) == 0
