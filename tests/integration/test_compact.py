"""`quorate compact` on real nodes."""

import json
import os
from contextlib import suppress
from pathlib import Path

import pytest

from quorate.base.limits import MIB, PAGES_STAGED_MS
from quorate.cli.connections.link import Link
from tests.support.processes.cluster import ENVIRONMENT, Cluster, MakeCluster
from tests.support.processes.forked import run_forked
from tests.support.processes.settled import eventually


def compact_and_get_disk_bytes(cluster: Cluster) -> int:
    size_bytes: int = json.loads(cluster.cli("compact", "n1", "--json").stdout)["nodes"]["n1"]["bytes"]
    return size_bytes


def test_compact_frees_the_space_of_deleted_values_and_keeps_the_rest(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1, patient=True)
    kept = os.urandom(1_000)
    with Link(cluster.address(1)) as link:
        link.command("SET", "b:kept", kept)
        for index in range(4):
            link.command("SET", f"b:{index}", os.urandom(MIB))
            link.command("DEL", f"b:{index}")
        done = cluster.cli("compact", "--json")
        assert done.returncode == 0, done.stderr.decode()
        document = json.loads(done.stdout)
        assert document["complete"] and document["nodes"]["n1"]["bytes_before"] > 4 * MIB
        # RocksDB deletes its old log in a thread of its own.
        eventually("the space is free", lambda: compact_and_get_disk_bytes(cluster) < MIB)
        assert link.command("GET", "b:kept") == kept
        assert link.command("GET", "b:0") is None
    assert cluster.cli("compact", "n9").returncode != 0


@pytest.mark.slow
def test_compact_exits_with_9_while_deleted_values_may_wait_for_the_history(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster, backups = make_cluster(1, patient=True), tmp_path / "backups"
    cluster.output("backup", str(backups), "--history")
    backups.rename(tmp_path / "unmounted")
    cluster.output("put", "customers", "c7", "personal")
    cluster.output("delete", "customers", "c7")
    with Link(cluster.address()) as link:
        eventually("the outage is reported", lambda: link.document("KV.BACKUP", "SHIP")["history"]["problem"])
        document = cluster.document("compact", code=9)
        assert not document["complete"] and "history" in document["nodes"]["n1"]["reason"]
        (tmp_path / "unmounted").rename(backups)
        eventually("the outage ends", lambda: not link.document("KV.BACKUP", "SHIP")["history"]["problem"])
    assert cluster.document("compact")["complete"]


def kinds_on_disk(cluster: Cluster, values: dict[str, bytes]) -> list[str]:
    contents = []
    for path in cluster.plan.path.rglob("*"):
        with suppress(OSError):
            contents.append(path.read_bytes())
    return [kind for kind, value in values.items() if any(value[8:40] in content for content in contents)]


@pytest.mark.slow
def test_compact_leaves_no_deleted_value_on_any_disk(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(3, patient=True)
    cluster.output("bucket", "set", "strict", "conflicts=none", "--yes")
    cluster.output("backup", str(tmp_path / "backups"), "--history")
    keys = [f"{bucket}:{kind}" for bucket in ("loose", "strict") for kind in ("string", "large", "field")]
    values = {key: os.urandom(48) for key in keys}  # Random bytes survive compression.
    with Link(cluster.address(1)) as link:
        for key, value in values.items():
            if key.endswith("string"):
                link.command("SET", key, value)
            else:
                link.command("HSET", key, "secret", value)
                for first in range(0, 1_000, 50):
                    link.command("HSET", key, *(one for n in range(first, first + 50) for one in (n, os.urandom(100))))
        values["strict:taken"] = os.urandom(48)  # The reply is stored for a retry.
        link.command("RPUSH", "strict:taken", values["strict:taken"])
        link.command("LPOP", "strict:taken")
        assert kinds_on_disk(cluster, values) == list(values)
        cluster.kill(3)
        for key in keys[::3]:
            link.command("DEL", key)
        cluster.restart(3)  # It has missed the deletes of the strings.
        for large, field in zip(keys[1::3], keys[2::3], strict=True):
            link.command("DEL", large)
            link.command("HDEL", field, "secret")
    done = run_forked(("compact", "--node", cluster.address(1)), ENVIRONMENT, b"", PAGES_STAGED_MS / 1000 + 120)
    assert done.returncode == 0, done.stdout
    assert kinds_on_disk(cluster, values) == []
