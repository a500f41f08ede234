"""A real node whose clients fill its disk keeps serving, restarts, and gets its space back."""

import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.base.errors import Unavailable
from quorate.cli.connections.link import Link
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, clusters
from tests.support.processes.patience import retry_until_answered
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

VALUE_BYTES = 200_000


@pytest.fixture
def on_small_disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    mount = ["mount", "-t", "tmpfs", "-o", f"size={getattr(request, 'param', 160)}m", "tmpfs", str(tmp_path)]
    if os.geteuid() != 0 or subprocess.run(mount, check=False, capture_output=True).returncode:
        pytest.skip("no file system can be mounted here")
    try:
        for make in clusters(tmp_path):
            yield make(nodes=1, patient=True)
    finally:
        subprocess.run(["umount", "-l", tmp_path], check=True)


def fill_disk(link: Link) -> list[str]:
    keys = []
    with pytest.raises(Unavailable, match="the disk is full"):
        for number in itertools.count():
            link.command("SET", f"logs:{number}", os.urandom(VALUE_BYTES))
            keys.append(f"logs:{number}")
            time.sleep(0.01)  # Such a small disk has little room for writes that arrive between two checks.
    return keys


@pytest.mark.parametrize("way", ["keys", "bucket"])
def test_a_node_with_a_full_disk_serves_reads_restarts_and_gets_its_space_back(
    on_small_disk: Cluster, way: str
) -> None:
    cluster = on_small_disk
    with Link(cluster.address()) as link:
        keys = fill_disk(link)
    assert len(keys) * VALUE_BYTES > 20_000_000
    cluster.node(1).kill()
    cluster.restart(1)
    with Link(cluster.address()) as link:
        assert [link.command("STRLEN", key) for key in keys] == [VALUE_BYTES] * len(keys)
        keys += fill_disk(link)
        if way == "keys":
            for key in keys:
                retry_until_answered(lambda: link.command("DEL", key))  # noqa: B023
        else:
            cluster.output("bucket", "delete", "logs", "--yes")
        ends_s = time.monotonic() + EVENT_TIMEOUT_S
        while cluster.document("compact")["nodes"]["n1"]["bytes"] > 5_000_000:
            assert time.monotonic() < ends_s
        assert retry_until_answered(lambda: link.command("SET", "logs:again", "v")) == b"OK"


@pytest.mark.parametrize("on_small_disk", [1280], indirect=True)
def test_deleting_a_bucket_frees_a_disk_that_another_file_has_filled(on_small_disk, tmp_path):
    cluster = on_small_disk
    cluster.output("bucket", "set", "logs", "conflicts=none")
    with Link(cluster.address()) as link:
        link.command("SET", "carts:kept", "v")
        for number in range(1_300):
            link.command("SET", f"logs:{number}", os.urandom(VALUE_BYTES))
    cluster.node(1).terminate()
    cluster.restart(1)
    eventually("the finished logs are removed", lambda: not list(tmp_path.rglob("archive/*.log")))

    def fill_and_check():
        """A node that lacks space compacts its store, so the other file must also take what that frees."""
        disk = shutil.disk_usage(tmp_path)
        if (surplus := disk.free - int(0.018 * disk.total)) > 0:
            with (tmp_path / "other").open("ab") as other:
                os.posix_fallocate(other.fileno(), other.tell(), surplus)
        return "not accepting writes" in cluster.node(1).log()

    eventually("the node is read-only", fill_and_check)
    cluster.output("bucket", "delete", "logs", "--yes")
    eventually("the space is free", lambda: shutil.disk_usage(tmp_path).free > 250_000_000)
    with Link(cluster.address()) as link:
        assert retry_until_answered(lambda: link.command("SET", "logs:again", "v")) == b"OK"
        assert link.command("MGET", "carts:kept", "logs:0") == [b"v", None]
