"""Other users of the machine could read all values on the disk, although the cluster had a password.

PostgreSQL, MySQL, MongoDB and etcd keep their data directories to their owner.
"""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from quorate.server.directory.data_directory import DataDirectory
from quorate.server.directory.private_files import OTHERS
from tests.conftest import MakeCluster

VALUE = "4111-1111-1111-1111"


def open_to_others(folder: Path) -> list[str]:
    found = [folder, *folder.rglob("*")]
    return [f"{path} {path.stat().st_mode:o}" for path in found if path.stat().st_mode & OTHERS]


@pytest.mark.integration
def test_only_its_owner_can_read_what_a_node_stores(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(nodes=1, password="sesame")
    assert cluster.cli("put", "cards", "alice", VALUE, "--password", "sesame").returncode == 0
    backups = tmp_path / "backups"
    assert cluster.cli("backup", str(backups), "--password", "sesame").returncode == 0
    data = cluster.plan.data_path(cluster.members[0])
    assert any(VALUE.encode() in path.read_bytes() for path in data.rglob("*") if path.is_file()), (
        "the value is on the disk"
    )
    assert open_to_others(data) == open_to_others(backups) == []


def test_a_directory_that_others_can_read_is_closed_and_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    data = tmp_path / "n1"
    table = data / "store" / "rocksdb" / "000012.sst"
    table.parent.mkdir(parents=True)
    for path in (table, data / "identity.json", data / "lock"):
        path.touch(mode=0o644)
    link = data / "store" / "link"
    link.symlink_to(tmp_path)
    parent_mode = tmp_path.stat().st_mode
    with caplog.at_level(logging.WARNING):
        DataDirectory.open(data).close()
    link.unlink()
    assert open_to_others(data) == []
    assert tmp_path.stat().st_mode == parent_mode, "links are not followed"
    assert f"other users of this machine could read {data}" in caplog.text
    caplog.clear()
    DataDirectory.open(data).close()
    assert caplog.text == ""
