"""A value returned after its reader had deleted it.

A put that hears of a later value in its first round is sent once more, as a new event. Whoever had read the value in
between had a context of the first event only. All events of a put are one write: whoever has seen one of them replaces
the others as well, if the coordinator holds them.

What cannot be had is that a delete holds which was acknowledged before the put was. Such a put takes effect when it
ends. Contexts that covered its later events in advance made writes replace each other in a circle.
"""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.store import GetRequest, GetResult, PutRequest, PutResult
from tests.unit.small_cluster import SmallCluster


def _cluster(ahead_ms: float) -> SmallCluster:
    """Node 1's clock is fast, and it has put `old`, which has not reached node 3."""
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", {"strict": "true", "durability": "fsync"}, reply))
    cluster.ports[1].skew_ms = ahead_ms
    cluster.delay_ms[3] = 40
    assert isinstance(cluster.put(1, b"k", b"old"), PutResult)
    return cluster


@pytest.mark.parametrize("new", [None, b"new"])
def test_who_has_read_a_value_replaces_what_its_put_went_on_as(new: bytes | None) -> None:
    cluster = _cluster(ahead_ms=50)
    cluster.delay_ms.update({1: 30, 3: 1})
    put: list[Any] = []
    cluster.engines[2].held_syncs = []  # Node 2 is the one that makes W, and its disk takes a moment.
    cluster.nodes[3].put(PutRequest(b"b", b"k", b"value"), put.append)
    cluster.world.run(2)
    read = cluster.get(2, b"k")
    assert isinstance(read, GetResult) and b"value" in [sibling.value for sibling in read.siblings] and not put
    syncs, cluster.engines[2].held_syncs = cluster.engines[2].held_syncs, None
    for synced in syncs or []:
        synced(None)
    cluster.world.run(500)
    assert isinstance(put[0], PutResult) and cluster.counter("puts_in_two_rounds") >= 1
    second = cluster.call(
        lambda reply: cluster.nodes[2].put(
            PutRequest(b"b", b"k", new or b"", context=read.context, delete=new is None), reply
        )
    )
    assert isinstance(second, PutResult)
    cluster.world.run(500)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[new] if new else []] * 3


def test_a_reader_of_two_puts_at_one_moment_can_delete_both() -> None:
    cluster = SmallCluster()
    cluster.delay_ms[3] = 20
    answers: list[Any] = []
    cluster.nodes[3].put(PutRequest(b"b", b"k", b"one"), answers.append)
    cluster.world.run(1)
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"other"), answers.append)
    cluster.world.run(5)
    read: list[Any] = []
    cluster.nodes[3].get(GetRequest(b"b", b"k"), read.append)
    cluster.world.run(200)
    assert [sibling.value for sibling in read[0].siblings] == [b"one", b"other"]
    assert isinstance(cluster.delete(3, b"k", read[0].context), PutResult)
    cluster.world.run(500)
    assert [cluster.values(node, b"k", r=3) for node in (1, 2, 3)] == [[]] * 3


def test_of_two_puts_at_one_moment_through_one_node_one_is_left() -> None:
    """Both hear of `old` in their first round."""
    cluster = _cluster(ahead_ms=50)
    answers: list[Any] = []
    for value in (b"first", b"second"):
        cluster.nodes[3].put(PutRequest(b"b", b"k", value), answers.append)
    cluster.world.run(1000)
    assert [type(answer) for answer in answers] == [PutResult] * 2
    assert cluster.values(1, b"k", r=3) in ([b"first"], [b"second"])
    assert isinstance(cluster.put(2, b"k", b"third"), PutResult)
    cluster.world.run(300)
    assert cluster.values(1, b"k", r=3) == [b"third"]
