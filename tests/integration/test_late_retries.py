"""Two real nodes run in turns. One has a put and many writes that replace it, and the other has the put's retry."""

import time
from pathlib import Path

import pytest

from quorate.base.limits import ENDED_MAX
from quorate.cli.connections.link import Link
from tests.support.processes.cluster import Cluster, MakeCluster
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

KEY_NAMES = ["siblings:k", "lww:k"]
BACKUP_ID = "20260101T000000Z"


def back_up(link: Link, folder: Path) -> None:
    link.document("KV.BACKUP", "START", str(folder), BACKUP_ID)
    eventually("the part is written", lambda: link.document("KV.BACKUP", "STATUS")["state"] == "done")


def read_sibling_values(cluster: Cluster, *options: object) -> list[list[bytes]]:
    with Link(cluster.address()) as link:
        return [[row[0] for row in link.command("KV.GET", name, *options)[1]] for name in KEY_NAMES]


def test_a_late_retry_revives_no_value_in_the_cluster_or_in_its_backup(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster, folder = make_cluster(2, patient=True), tmp_path / "backups"
    for conflicts in ("siblings", "lww"):
        assert cluster.cli("bucket", "set", conflicts, f"conflicts={conflicts}", "r=1", "w=1").returncode == 0
    cluster.node(2).kill()
    with Link(cluster.address(1)) as link:
        for name in KEY_NAMES:
            link.command("KV.PUT", name, "old", "OP", 25)
            for number in range(2 * ENDED_MAX):
                link.command("KV.PUT", name, "new", "OP", 100 + number, "CTX", link.command("KV.GET", name)[0])
        back_up(link, folder)
    cluster.node(1).kill()
    cluster.restart(2)
    with Link(cluster.address(2)) as link:
        for name in KEY_NAMES:
            link.command("KV.PUT", name, "old", "OP", 25, "TIMEOUT", f"30000@{int(time.monotonic() * 1000)}:1100")
        back_up(link, folder)
    cluster.restart(1)
    assert read_sibling_values(cluster, "R", 2) == [[b"new"], [b"new"]]

    other = make_cluster(1, patient=True)
    done = other.cli("restore", str(folder))
    assert done.returncode == 0, done.stderr.decode()
    assert read_sibling_values(other) == [[b"new"], [b"new"]]
