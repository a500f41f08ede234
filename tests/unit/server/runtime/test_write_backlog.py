"""A node refuses writes before RocksDB would block its event loop, and goes on serving reads."""

from contextlib import closing
from functools import partial

from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.node.common.writes.write_holds import WAIT_MS_MAX
from quorate.server.runtime.compactor import READ_ONLY_BACKLOG, SLOW_DOWN_BACKLOG, limit_writes
from quorate.values.requests import PutRequest
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.disks.damage import ram_folder


def test_writes_are_refused_before_the_backlog_makes_rocksdb_stall() -> None:
    for folder in ram_folder():
        with closing(RocksDbEngine(folder, lambda callback: None)) as engine:
            data = engine._families[Space.DATA]
            data.set_options({"level0_file_num_compaction_trigger": "48"})  # Compactions fall behind.
            for _ in range(48):
                if engine.write_backlog() < READ_ONLY_BACKLOG:
                    engine.write([(Space.DATA, b"k", b"v")])
                    data.flush()
            assert READ_ONLY_BACKLOG <= engine.write_backlog() < 1
            assert data.property_int_value("rocksdb.actual-delayed-write-rate") == 0


def test_writes_without_a_deadline_wait_a_limited_time_for_the_disks_write_backlog_to_clear() -> None:
    cluster = SmallCluster(1)
    node, replies = cluster.nodes[1], []
    limit_writes(node, SLOW_DOWN_BACKLOG)
    node.put(PutRequest(b"b", b"early", b"v"), replies.append)
    cluster.world.run(WAIT_MS_MAX)
    node.put(PutRequest(b"b", b"late", b"v"), replies.append)
    limit_writes(node, SLOW_DOWN_BACKLOG)
    assert [reply.kind for reply in replies] == ["overloaded"]
    limit_writes(node, 0.0)
    cluster.world.run(100)
    assert isinstance(replies[1], PutResult)
    assert (cluster.values(1, b"early"), cluster.values(1, b"late")) == ([], [b"v"])


def test_writes_are_refused_while_the_disk_has_a_write_backlog() -> None:
    cluster = SmallCluster()
    node = cluster.nodes[1]
    cluster.put(1, b"k", b"v")
    limit_writes(node, SLOW_DOWN_BACKLOG)
    refused = cluster.call(partial(node.put, PutRequest(b"b", b"k", b"refused", timeout_ms=1_000)))
    assert isinstance(refused, Failure) and refused.kind == "overloaded" and not node.read_only_mode.reason
    limit_writes(node, READ_ONLY_BACKLOG)
    before = cluster.bodies(b"other")
    assert isinstance(cluster.put(2, b"other", b"v"), PutResult)
    assert before.count(None) - cluster.bodies(b"other").count(None) == 2, "the third replica has refused it"
    assert cluster.values(1, b"k") == [b"v"]
    limit_writes(node, 0.0)
    assert isinstance(cluster.put(1, b"k", b"again"), PutResult) and not node.read_only_mode.reason
