"""A virtual machine was restored with its memory, and reused version numbers.

The process does not start, so nothing that is judged at a start is judged. It issues the dots again that it has issued
since the snapshot, and votes again on what it has voted for.

Its connections are gone, and when it opens new ones its peers have received more from this very process than it
remembers to have sent. It then begins a new incarnation without a restart. What was deleted and collected since the
snapshot is a matter of the same moment: each new connection begins with an introduction (`node.peers.introductions`).
"""

from __future__ import annotations

from typing import Any, NamedTuple

from quorate.core.causality.actor import EpochCounter
from quorate.core.ports import Witness
from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import Admin, Failure, PutResult
from tests.unit.small_cluster import SmallCluster

KEY = b"k"


class Picture(NamedTuple):
    """A machine's disk, and what of its memory is not on the disk."""

    data: dict[Any, bytes]
    incarnations: list[int]
    floor: int
    epochs: tuple[int, int]
    """The next one, and the first that is not reserved."""
    frames: dict[tuple[int, int, str], int]


def picture_of(cluster: SmallCluster, number: int) -> Picture:
    node = cluster.nodes[number]
    epochs = node.storage.epochs
    return Picture(
        dict(cluster.engines[number].data),
        list(node.incarnations._incarnations),
        epochs.floor,
        (epochs._counter.next_epoch, epochs._counter.ceiling),
        {place: count for place, count in cluster.frames.items() if place[0] == number},
    )


def set_back(cluster: SmallCluster, number: int, picture: Picture) -> None:
    """The machine goes on from the picture: the same process, with the memory that it had then."""
    cluster.kill(number)
    cluster.engines[number].data = dict(picture.data)
    cluster.engines[number]._witness = Witness.AGREES
    cluster.boot(number)
    node = cluster.nodes[number]
    node.incarnations._incarnations = list(picture.incarnations)
    epochs = node.storage.epochs
    counter = EpochCounter(number, picture.epochs[0])
    counter.reserve(picture.epochs[1] - picture.epochs[0])
    epochs._counter, epochs.floor = counter, picture.floor
    cluster.frames.update(picture.frames)
    for other in cluster.nodes:
        if other != number:
            cluster.connect(other, number)


def put(cluster: SmallCluster, number: int, value: bytes) -> None:
    assert isinstance(cluster.put(number, KEY, value, EMPTY_CONTEXT), PutResult)
    cluster.world.run(100)


def test_no_acknowledged_write_vanishes() -> None:
    cluster = SmallCluster(anti_entropy=True)
    put(cluster, 2, b"1")
    picture = picture_of(cluster, 2)
    put(cluster, 2, b"2")
    put(cluster, 2, b"3")
    set_back(cluster, 2, picture)
    cluster.world.run(2_000)
    assert cluster.counter("incarnations_begun_anew") == 1, "once, for all peers"
    put(cluster, 2, b"4")
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3", b"4"]


def test_one_message_since_the_snapshot_is_enough_to_notice() -> None:
    cluster = SmallCluster()
    put(cluster, 2, b"1")
    picture = picture_of(cluster, 2)
    put(cluster, 2, b"2")
    set_back(cluster, 2, picture)
    cluster.world.run(2_000)
    put(cluster, 2, b"3")
    for number in (1, 2, 3):
        assert cluster.values(number, KEY, r=3) == [b"1", b"2", b"3"]


def test_a_lost_connection_alone_means_nothing() -> None:
    cluster = SmallCluster()
    put(cluster, 2, b"1")
    for _ in range(3):
        cluster.cut(1, 2)
        cluster.world.run(2_000)
        cluster.heal()
        put(cluster, 2, b"2")
    assert cluster.counter("incarnations_begun_anew") == 0


def test_what_it_has_voted_for_counts_as_forgotten() -> None:
    """As with a disk that was set back."""
    cluster = SmallCluster()
    picture = picture_of(cluster, 2)
    cluster.kill(3)

    def set_ttl(node: int, bucket: bytes) -> Any:
        return cluster.call(lambda reply: cluster.nodes[node].set_bucket(bucket, {"ttl": "60"}, reply))

    assert isinstance(set_ttl(1, b"sessions"), Admin)
    cluster.world.run(1_000)
    set_back(cluster, 2, picture)
    cluster.kill(1)
    cluster.world.run(100)
    cluster.join(3)
    cluster.world.run(1_000)
    replies: list[Admin | Failure] = []
    cluster.nodes[3].set_bucket(b"carts", {"ttl": "60"}, replies.append)
    cluster.world.run(60_000)
    cluster.join(1)
    cluster.world.run(5_000)
    assert all(b"sessions" in node.buckets() for node in cluster.nodes.values())
