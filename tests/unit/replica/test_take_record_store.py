"""The stored form of take records."""

from quorate.base.ports import Space
from quorate.storage.documents import strip_checksum
from quorate.values.crdt.takes import TakeRecord
from quorate.values.elements.changes import VersionRange
from quorate.values.requests import OriginNode
from tests.support.clusters.small_cluster import SmallCluster

KEY = b"\x00\x01\x01bk"
TAKE_RECORDS = [
    TakeRecord((VersionRange(b"sjob", 7, 2, 3),), OriginNode(2, 9, 1), 4),
    TakeRecord((VersionRange(b"sjob", 8, 0, 5, 1, 2.5, (1, 6), False),), is_vague=True),
]
ROW_KEY = Space.META, b"receipts \x00\x00\x00\x00\x00\x00\x00\x01"
RELEASED_ENCODING = bytes.fromhex(
    "09c0abcb8619131992c405000101626b92949198c404736a6f620702030000c0c39302090104c294"
    "9198c404736a6f6208000501cb4004000000000000920106c2c000c3"
)


def restart_with_stored_row(stored: bytes) -> SmallCluster:
    cluster = SmallCluster()
    cluster.world.run(5_000)
    cluster.kill(1)
    cluster.engines[1].data[ROW_KEY] = stored
    cluster.come_back(1)
    return cluster


def test_take_records_are_stored_in_their_released_form() -> None:
    cluster = SmallCluster()
    cluster.nodes[1].storage.take_records.add(KEY, TAKE_RECORDS)
    cluster.nodes[1].storage.commits.flush()
    assert cluster.engines[1].data[ROW_KEY] == RELEASED_ENCODING
    assert int(strip_checksum(cluster.engines[1].data[Space.META, b"receipts_complete"])) <= cluster.ports[1].wall_ms()


def test_stored_take_records_are_read() -> None:
    cluster = restart_with_stored_row(RELEASED_ENCODING)
    store = cluster.nodes[1].storage.take_records
    assert (
        store.records_about(KEY, {b"sjob"}, 0) == TAKE_RECORDS
        and store.complete_since_ms < cluster.world.now_ms - 5_000
    )


def test_a_damaged_row_makes_the_take_records_incomplete() -> None:
    cluster = restart_with_stored_row(RELEASED_ENCODING[:-1] + b"\x00")
    store = cluster.nodes[1].storage.take_records
    assert store.records_about(KEY, {b"sjob"}, 0) == [] and store.complete_since_ms > cluster.world.now_ms - 5_000
