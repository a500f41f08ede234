"""A node whose disk fails, fills up or vanishes acknowledges nothing more, and the other nodes take its writes."""

import errno
import os
import shutil
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.adapters.storage import directory_check as presence_module
from quorate.adapters.storage.directory_check import DirectoryCheck
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.ports import Space, WriteOperation
from quorate.dynamo.quorum.batch_messages import PeerWriteBatch
from quorate.dynamo.quorum.messages import Write
from quorate.dynamo.requests import PutResult
from quorate.interface.store import Admin
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.node.node import Node
from quorate.replica.storage import NodeStorage
from quorate.server.directory import json_files
from tests.support.clusters.redis_cluster import on_numbered_key, tagged_cluster
from tests.support.clusters.small_cluster import DictEngine, SmallCluster, messages_to
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.processes.settled import eventually
from tests.support.scenarios.collecting import OPTIONS
from tests.support.scenarios.steps import configure_bucket

pytestmark = pytest.mark.cheap_cases

# --- A failed write or sync makes the node read-only until it restarts. Compare riak_kv PR1717.


FENCED_WITHIN_MS = 5_000
DISK_ERRORS = ["EIO: input/output error", "EROFS: read-only file system", "ENOSPC: no space left on device"]


def fetch_node_report(cluster: SmallCluster, number: int, asked: int) -> dict[str, Any]:
    document = cluster.call(cluster.nodes[asked].admin.inspection.status).document
    report: dict[str, Any] = document["members"][number - 1]["report"]
    return report


@pytest.mark.parametrize("text", DISK_ERRORS)
@pytest.mark.parametrize(("durability", "only_sync"), [("os", False), ("fsync", False), ("fsync", True)])
def test_a_node_with_a_failed_disk_is_fenced_and_others_take_the_writes(
    text: str, durability: str, only_sync: bool
) -> None:
    cluster = SmallCluster(options=OPTIONS)
    configure_bucket(cluster, durability=durability)
    cluster.put(1, b"before", b"v")
    cluster.world.run(100)
    engine = cluster.engines[1]
    if only_sync:
        engine.sync = lambda done: cluster.world.at(0, lambda: done(StorageError(text)))
    else:
        engine.failure = StorageError(text)
    begin_ms = cluster.world.now_ms
    cluster.put(2, b"k", b"w")  # Node 2 replicates this put to node 1, whose disk then reports the error.
    while not cluster.nodes[1].read_only_mode.reason:
        cluster.world.run(10)
        assert cluster.world.now_ms - begin_ms < FENCED_WITHIN_MS
    report = fetch_node_report(cluster, 1, asked=2)
    assert report["state"] == "fenced"
    assert text in report["reason"]
    engine.failure = None  # The disk recovers, but it is unknown which writes it lost.
    for index in range(20):
        for node in cluster.nodes:
            assert isinstance(cluster.put(node, b"k%d" % index, b"v"), PutResult), "not one put fails"
    assert cluster.values(1, b"before", r=3) == [b"v"], "reads go on"
    assert fetch_node_report(cluster, 1, asked=1)["state"] == "fenced"


def test_a_write_that_could_not_be_stored_is_not_acknowledged() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.engines[1].failure = StorageError(DISK_ERRORS[0])
    cluster.kill(3)
    result = cluster.put(1, b"k", b"v", w=2)
    assert isinstance(result, Failure)
    assert result.kind == "unknown"


def test_a_node_with_a_failed_disk_accepts_writes_again_after_a_restart_on_a_good_disk() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.engines[1].failure = StorageError(DISK_ERRORS[1])
    cluster.put(1, b"k", b"v")
    cluster.world.run(100)
    assert fetch_node_report(cluster, 1, asked=2)["state"] == "fenced"
    cluster.engines[1].failure = None
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(1_000)
    assert fetch_node_report(cluster, 1, asked=2)["state"] == "up"


@pytest.mark.sources
def test_a_read_succeeds_even_if_its_read_repair_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object) -> None:
        raise StorageError("EIO")

    cluster = tagged_cluster("r=3")
    cluster.drops = messages_to({cluster.first}, Write | PeerWriteBatch)
    cluster.put(cluster.second, b"{k}0", b"new")
    monkeypatch.setattr(NodeStorage, "merge", fail)
    assert cluster.call(cluster.first, on_numbered_key(0, "GET @")) == b"new"
    assert cluster.counter("records_not_repaired") == 1


# --- A full disk leaves the old ring and the old metadata whole. Compare riak_core#190, #166.


DISK_FULL_ERROR = "ENOSPC: no space left on device"


class LimitedWritesEngine(DictEngine):
    """An engine that accepts `room` more writes, and then reports a full disk."""

    room = 1 << 30

    def write(self, batch: Sequence[WriteOperation]) -> None:
        if self.room <= 0:
            raise StorageError(DISK_FULL_ERROR)
        self.room -= 1
        super().write(batch)


def limit_disk_writes(cluster: SmallCluster, number: int, room: int) -> LimitedWritesEngine:
    """Put the node's data on a disk that accepts only this many more writes."""
    engine = LimitedWritesEngine(cluster.ports[number])
    engine._data = cluster.engines[number].data
    engine.report = cluster.engines[number].report
    engine.room = room
    cluster.engines[number] = engine
    return engine


@pytest.mark.parametrize("room", range(6))
def test_a_node_whose_disk_fills_up_at_its_first_start_never_forgets_its_cluster(room: int) -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.wipe(1)
    engine = limit_disk_writes(cluster, 1, room)
    try:
        cluster.join(1)
    except StorageError as error:
        assert str(error) == DISK_FULL_ERROR
    else:
        cluster.world.run(3_000)
        assert cluster.nodes[1].ring() == cluster.ring
    cluster.kill(1)
    engine.room = 1 << 30
    cluster.join(1)
    cluster.world.run(10_000)
    assert cluster.nodes[1].ring() == cluster.ring
    assert not cluster.nodes[1].read_only_mode.reason
    assert cluster.values(1, b"k", r=3) == []


def test_a_property_change_that_does_not_fit_on_disk_is_not_confirmed() -> None:
    cluster = SmallCluster(options=OPTIONS)
    result = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "7"}, reply))
    assert isinstance(result, Admin)
    ring = cluster.nodes[1].ring()
    before = cluster.engines[1].data[Space.META, LEDGER_KEY]
    cluster.kill(1)
    engine = limit_disk_writes(cluster, 1, 1 << 30)
    cluster.join(1)
    cluster.world.run(3_000)
    engine.room = 0
    result = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "8"}, reply))
    assert isinstance(result, Failure) and DISK_FULL_ERROR in result.message
    assert DISK_FULL_ERROR in cluster.nodes[1].read_only_mode.reason
    assert engine.data[Space.META, LEDGER_KEY] == before
    cluster.kill(1)
    engine.room = 1 << 30
    cluster.boot(1)
    node: Node = cluster.nodes[1]
    assert node.bucket_properties(b"b").ttl == 7
    assert node.ring() == ring != cluster.ring


@pytest.mark.every_case
@pytest.mark.parametrize("call", ["open", "write", "fsync", "replace"])
def test_a_metadata_file_is_replaced_as_a_whole_or_not_at_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    path = tmp_path / "cluster.json"
    json_files.write_document(path, {"ring": "of three"})

    def full(*_: object, **__: object) -> int:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, call, full)
    with pytest.raises(OSError, match="No space"):
        json_files.write_document(path, {"ring": "of one"})
    monkeypatch.undo()
    assert json_files.read_as(path, dict, "the ring", "") == {"ring": "of three"}


# --- A node notices that its data directory is gone.


def create_store_directory(path: Path) -> Path:
    """Create the minimal files that make `path` look like a store's directory."""
    (path / "rocksdb").mkdir(parents=True)
    (path / "rocksdb" / "CURRENT").write_text("MANIFEST-000005\n")
    return path


def replace_directory(path: Path) -> None:
    path.rename(path.with_name("unmounted"))
    create_store_directory(path)


WAYS_TO_LOSE_DIRECTORY: dict[str, tuple[Callable[[Path], object], str]] = {
    "deleted": (shutil.rmtree, "is gone"),
    "unmounted": (lambda path: path.parent.rename(path.parent.with_name("elsewhere")), "is gone"),
    "replaced": (replace_directory, "another directory has taken the place"),
    "its files deleted": (lambda path: shutil.rmtree(path / "rocksdb"), "is gone"),
}


@pytest.mark.every_case
@pytest.mark.parametrize("way", list(WAYS_TO_LOSE_DIRECTORY))
def test_a_node_detects_that_its_data_directory_has_vanished(tmp_path: Path, way: str) -> None:
    store = create_store_directory(tmp_path / "n1" / "store")
    presence = DirectoryCheck(store, store / "rocksdb")
    presence.check()
    vanish, words = WAYS_TO_LOSE_DIRECTORY[way]
    vanish(store)
    with pytest.raises(StorageError, match=words) as caught:
        presence.check()
    assert "restart the node" in str(caught.value) and "empty directory" in str(caught.value), "it says what to do"


def test_a_file_system_that_has_become_read_only_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = create_store_directory(tmp_path / "store")
    presence = DirectoryCheck(store, store / "rocksdb")
    monkeypatch.setattr(presence_module.os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_RDONLY))
    with pytest.raises(StorageError, match=r"has become read-only.*restart the node"):
        presence.check()


def test_a_node_without_its_directory_accepts_no_writes() -> None:
    cluster = SmallCluster()
    engine = cluster.engines[1]

    def gone() -> float:
        raise StorageError("the data directory is gone")

    engine.free_fraction = gone
    cluster.world.run(2_000)
    assert "the data directory is gone" in cluster.nodes[1].read_only_mode.reason
    assert cluster.nodes[1].admin.inspection.report().document["state"] == "fenced"
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult), "another node coordinates"
    cluster.kill(2)
    cluster.kill(3)
    assert isinstance(cluster.put(1, b"k", b"w", w=1), Failure), "this one acknowledges nothing"


@pytest.mark.extended
@pytest.mark.integration
def test_a_real_node_with_a_failed_disk_stops_accepting_writes_within_seconds(cluster: RealCluster) -> None:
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


def test_a_disk_that_fails_while_a_restored_node_gives_up_its_votes_makes_it_read_only() -> None:
    cluster = SmallCluster(3)
    router = cluster.nodes[1].router

    def save_abstention() -> None:
        raise StorageError("EIO")

    router.rings.on_votes_lost.append(save_abstention)
    router.rings.forget()
    cluster.run_until(lambda: router.read_only_mode.broken)
