"""Three acknowledged puts of one key replaced each other, and none was left.

The first put was in its second round, as a later event (`core.quorum.second_round`). The second writer had seen its
first event, and counted as having replaced the later one as well, which had replaced the third put, which had replaced
the second. Three writes replaced each other in a circle, and every replica agreed on a record without a value.

A circle takes messages that pass each other in a certain order. Each seed is one order; these were red.

A retry through another node could issue an event of the first node's actor. Then one event had two times, and what lay
between them was lost as well.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from quorate.core.buckets import BucketProperties
from quorate.core.causality.actor import member_of
from quorate.core.messages import Message
from quorate.core.record import decode_record
from quorate.core.store import PutRequest, PutResult
from tests.unit.small_cluster import SmallCluster

DELAYS_MS = (1, 2, 3, 5, 10, 20, 40)
SEEDS = (99, 145, 556, 613, 632, 675, 860, 876)
AHEAD_MS = 50


class SlowLinks(SmallCluster):
    """Each message takes another time; those from one node to another keep their order."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self._last: dict[tuple[int, int], float] = {}
        self._delays_ms: tuple[int, ...] = (1,)
        super().__init__(defaults=BucketProperties(n=3, r=2, w=2, conflicts="lww"))
        self.ports[1].skew_ms = AHEAD_MS
        self._delays_ms = DELAYS_MS

    def transmit(self, sender: int, target: int, message: Message) -> None:
        link = (sender, target)
        now_ms = self.world.now_ms
        self._last[link] = arrives_ms = max(now_ms + self.rng.choice(self._delays_ms), self._last.get(link, 0.0))
        self.delay_ms = dict.fromkeys(link, arrives_ms - now_ms)
        super().transmit(sender, target, message)


@pytest.mark.parametrize("seed", SEEDS)
def test_something_is_left_of_puts_at_one_moment(seed: int) -> None:
    cluster = SlowLinks(seed)
    answers: list[Any] = []
    first, second, third = cluster.rng.sample((1, 2, 3), 3)

    def put(node: int, value: bytes, then: Callable[[], None] = lambda: None) -> None:
        def answered(answer: Any) -> None:
            answers.append(answer)
            then()

        cluster.nodes[node].put(PutRequest(b"b", b"k", value), answered)

    put(first, b"one", lambda: put(third, b"three"))
    cluster.world.run(cluster.rng.choice((0, 0, 1, 3)))
    put(second, b"two")
    cluster.world.run(400)
    assert [type(answer) for answer in answers] == [PutResult] * 3
    assert cluster.values(1, b"k", r=3)


def test_a_retry_elsewhere_issues_events_of_its_own() -> None:
    cluster = SmallCluster(defaults=BucketProperties(n=3, r=2, w=2, conflicts="lww"))
    assert isinstance(cluster.put(3, b"k", b"one", operation=7), PutResult)
    cluster.world.run(100)
    cluster.delay_ms[1] = 60
    assert isinstance(cluster.put(2, b"k", b"two"), PutResult)
    assert isinstance(cluster.put(1, b"k", b"one", operation=7), PutResult)
    (event,) = decode_record(cluster.bodies(b"k")[0]).siblings
    assert event.value == b"one" and member_of(event.actor) == 1
