"""The data directory of a running node disappeared, and the node continued to acknowledge writes.

A volume is unmounted, or somebody deletes the directory: the files that the process has
open live on without a name, so no write fails, and after a restart everything is gone. The node now compares the
directory once a second with the one it has opened, and fences itself.
"""

from __future__ import annotations

import os
import shutil
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from quorate.adapters.storage import directory_check as presence_module
from quorate.adapters.storage.directory_check import Presence
from quorate.core.errors import StorageError
from quorate.core.store import Failure, PutResult
from tests.conftest import Cluster
from tests.settled import eventually
from tests.unit.small_cluster import SmallCluster


def place(path: Path) -> Path:
    """What a store's directory looks like."""
    (path / "rocksdb").mkdir(parents=True)
    (path / "rocksdb" / "CURRENT").write_text("MANIFEST-000005\n")
    return path


def made_anew(path: Path) -> None:
    path.rename(path.with_name("unmounted"))
    place(path)


WAYS: dict[str, tuple[Callable[[Path], object], str]] = {
    "deleted": (shutil.rmtree, "is gone"),
    "unmounted": (lambda path: path.parent.rename(path.parent.with_name("elsewhere")), "is gone"),
    "replaced": (made_anew, "another directory has taken the place"),
    "its files deleted": (lambda path: shutil.rmtree(path / "rocksdb"), "is gone"),
}


@pytest.mark.parametrize("way", list(WAYS))
def test_it_is_noticed(tmp_path: Path, way: str) -> None:
    store = place(tmp_path / "n1" / "store")
    presence = Presence(store, store / "rocksdb")
    presence.check()
    vanish, words = WAYS[way]
    vanish(store)
    with pytest.raises(StorageError, match=words) as caught:
        presence.check()
    assert "restart the node" in str(caught.value) and "empty directory" in str(caught.value), "it says what to do"


def test_a_file_system_that_has_become_read_only_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = place(tmp_path / "store")
    presence = Presence(store, store / "rocksdb")
    monkeypatch.setattr(presence_module.os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_RDONLY))
    with pytest.raises(StorageError, match=r"has become read-only.*restart the node"):
        presence.check()


def test_the_node_takes_no_writes_any_more() -> None:
    cluster = SmallCluster()
    engine = cluster.engines[1]

    def gone() -> float:
        raise StorageError("the data directory is gone")

    engine.free_fraction = gone  # type: ignore[method-assign]
    cluster.world.run(2_000)
    assert "the data directory is gone" in cluster.nodes[1].fence.reason
    assert cluster.nodes[1].report()["state"] == "fenced"
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult), "another node coordinates"
    cluster.kill(2)
    cluster.kill(3)
    assert isinstance(cluster.put(1, b"k", b"w", w=1), Failure), "this one acknowledges nothing"


@pytest.mark.integration
def test_a_real_node_is_fenced_within_seconds(cluster: Cluster) -> None:
    member = cluster.members[1]
    directory = cluster.plan.data_path(member)

    def ready() -> int:
        try:
            with urllib.request.urlopen(f"http://{member.http_address}/readyz") as reply:
                return int(reply.status)
        except urllib.error.HTTPError as error:
            return error.code

    assert ready() == 200
    directory.rename(directory.with_name("detached"))
    eventually("the node reports that it is not ready", lambda: ready() == 503)
    status = cluster.cli("status", node=2)
    assert status.returncode != 0
    assert b"is gone" in status.stdout + status.stderr
    refused = cluster.cli("put", "b", "k", "v", "--w", "3", "--strict", node=2)
    assert refused.returncode != 0, "one of the three replicas stores nothing"
    assert cluster.cli("put", "b", "k", "v", node=2).returncode == 0, "the other two take its writes"
