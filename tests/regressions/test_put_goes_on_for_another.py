"""A put restored the value of another put that had already been replaced.

A node had taken a later put of the key, which was acknowledged and then replaced through another node. The second round
of the earlier put made a new event of the later put's value, and that replaced what had come after it.
"""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.buckets import BucketProperties
from quorate.core.messages import Message
from quorate.core.store import PutRequest, PutResult
from tests.unit.small_cluster import SmallCluster


class Links(SmallCluster):
    """Links have delays of their own in each direction."""

    def __init__(self, **more: Any) -> None:
        self.link_ms: dict[tuple[int, int], float] = {}
        super().__init__(**more)

    def transmit(self, sender: int, target: int, message: Message) -> None:
        self.delay_ms = {sender: self.link_ms.get((sender, target), 1)}
        super().transmit(sender, target, message)


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_an_answered_put_is_not_sent_again_for_an_earlier_one(conflicts: str) -> None:
    cluster = Links(defaults=BucketProperties(n=3, r=2, w=2, conflicts=conflicts))
    cluster.put(1, b"k", b"before", w=3)
    cluster.link_ms[1, 2] = 40
    cluster.nodes[1].put(PutRequest(b"b", b"k", b"slow", w=3), lambda _: None)
    cluster.world.run(3)
    assert isinstance(cluster.put(1, b"k", b"one"), PutResult)
    cluster.link_ms[3, 1] = 200
    assert isinstance(cluster.put(3, b"k", b"two"), PutResult)
    cluster.world.run(1_000)
    assert cluster.values(1, b"k", r=3) == cluster.values(3, b"k", r=3) != [b"one"]
