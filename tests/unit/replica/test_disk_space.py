"""When a disk fills up, RocksDB keeps its reserved space, and clients can still delete."""

import pytest

from quorate.base.limits import MIB
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.reports.compaction import DiskRoom
from quorate.replica.disk_space import enforce_disk_reserve
from tests.support.scenarios.isolated_sessions import Clients

GIB = 1024 * MIB
NEARLY_FULL = DiskRoom(GIB, 500 * MIB, 400 * MIB)


@pytest.mark.parametrize(
    ("room", "takes"),
    [
        (DiskRoom(GIB, 900 * MIB, 100 * MIB), "all"),
        (NEARLY_FULL, "deletes"),
        (DiskRoom(GIB, 450 * MIB, 400 * MIB), "nothing"),
        (DiskRoom(96 * MIB, 80 * MIB, 2 * MIB), "all"),
        (DiskRoom(1000 * GIB, 40 * GIB, 2 * GIB), "all"),
        (DiskRoom(1000 * GIB, 25 * GIB, 2 * GIB), "deletes"),
    ],
)
def test_the_disk_reserve_depends_on_the_stores_size_not_the_disks(room: DiskRoom, takes: str) -> None:
    read_only_mode = ReadOnlyMode()
    assert (enforce_disk_reserve(read_only_mode, room, 0.02) > 0) == (takes == "all")
    assert ("nothing" if read_only_mode.reason else "deletes" if read_only_mode.no_growth_reason else "all") == takes
    assert not read_only_mode.broken
    enforce_disk_reserve(read_only_mode, DiskRoom(room.disk_bytes, room.disk_bytes, 0), 0.02)
    assert not read_only_mode.no_growth_reason


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_nodes_with_full_disks_refuse_only_writes_that_add_data(conflicts: str) -> None:
    clients = Clients(3, BucketProperties(conflicts=conflicts, strict=conflicts == "none"))
    client, nodes = clients.client(), clients.cluster.nodes
    enforce_disk_reserve(nodes[1].read_only_mode, NEARLY_FULL, 0.02)
    for key in "abcdef":
        assert client.call("SET", key, "v") == b"OK", "the other nodes have room"
    assert client.call("SADD", "set", "x", "y", "z") == 3

    for node in nodes.values():
        enforce_disk_reserve(node.read_only_mode, NEARLY_FULL, 0.02)
    for write in [("SET", "new", "v"), ("SET", "new", ""), ("APPEND", "a", "v"), ("SADD", "set", "w"), ("INCR", "n")]:
        assert client.call(*write).startswith("UNAVAILABLE"), write
    removals = [("DEL", "a"), ("DEL", "b", "c"), ("GETDEL", "d"), ("EXPIRE", "e", 9), ("SREM", "set", "x")]
    assert [client.call(*removal) for removal in removals] == [1, 2, b"v", 1, 1]
    assert client.call("MGET", "a", "b", "d", "f", "new") == [None, None, None, b"v", None]
    assert [(node.admin.inspection.report().document["state"], node.unready_reason()) for node in nodes.values()] == [
        ("fenced", "")
    ] * 3


@pytest.mark.parametrize("pop", [("LPOP", "queue"), ("BLPOP", "queue", 0)])
@pytest.mark.parametrize("after_ms", [1, 2, 3])
def test_nodes_with_full_disks_put_back_an_element_whose_client_has_left(pop: tuple, after_ms: int) -> None:
    clients = Clients(3)
    client, leaving = clients.client(), clients.client()
    client.call("RPUSH", "queue", "a", "b")
    for node in clients.cluster.nodes.values():
        enforce_disk_reserve(node.read_only_mode, NEARLY_FULL, 0.02)
    leaving.send(pop)
    clients.cluster.world.run(after_ms)
    has_element = bool(leaving.transport.written)
    leaving.connection.connection_lost(None)
    clients.cluster.world.run(500)
    assert client.call("LRANGE", "queue", 0, -1) == [b"a", b"b"][has_element:]


@pytest.mark.parametrize("full", [1, 2, 3])
def test_sunionstore_into_one_of_its_sources_works_while_the_disk_of_one_node_is_full(full: int) -> None:
    clients = Clients(3, BucketProperties())
    client = clients.client()
    assert client.together(("SADD", "all", "a"), ("SADD", "more", "b")) == [1, 1]
    enforce_disk_reserve(clients.cluster.nodes[full].read_only_mode, NEARLY_FULL, 0.02)
    assert client.call("SUNIONSTORE", "all", "all", "more") == 2
