"""A put was retried through another node, so a record has two attempts at it when `conflicts` changes."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest

from quorate.core.causality.dotted_version_vectors import resolve_last_write_wins, sync
from quorate.core.messages import Contested, HoldsAsk, Message, Write
from quorate.core.record import EMPTY_CONTEXT, Record, decode_record
from quorate.core.store import LifetimeRequest, PutRequest, PutResult
from tests.unit.exchange_cluster import stored_key
from tests.unit.node.ring.test_conversion import Cluster, started

MODES = pytest.mark.parametrize("conflicts", ["lww", "none"])
ORDERS = pytest.mark.parametrize("nodes", list(permutations((1, 2, 3))))


def apart() -> Cluster:
    cluster = started()
    cluster.isolate(1)
    cluster.isolate(2)
    cluster.world.run(10)
    return cluster


def put(cluster: Cluster, node: int, value: bytes, **more: Any) -> None:
    assert isinstance(cluster.put(node, b"k", value, EMPTY_CONTEXT, w=1, **more), PutResult)
    cluster.world.run(10)


def heal(cluster: Cluster) -> None:
    cluster.heal(introduced=True)
    cluster.world.run(3_000)


@MODES
@ORDERS
def test_a_late_attempt_does_not_beat_the_value_that_reads_return(conflicts: str, nodes: tuple[int, ...]) -> None:
    cluster = apart()
    put(cluster, nodes[0], b"retried", operation=7)
    put(cluster, nodes[1], b"latest")
    put(cluster, nodes[2], b"retried", operation=7)
    heal(cluster)
    assert cluster.shown(1, b"k") == b"latest"
    cluster.convert(conflicts)
    assert cluster.values(1, b"k") == [b"latest"]


@MODES
@ORDERS
def test_a_late_attempt_does_not_bring_back_a_removed_lifetime(conflicts: str, nodes: tuple[int, ...]) -> None:
    cluster = started()
    cluster.isolate(nodes[0])
    put(cluster, nodes[1], b"v", operation=7, ttl_ms=20_000)
    cluster.call(lambda reply: cluster.nodes[nodes[1]].change_lifetime(LifetimeRequest(b"b", b"k"), reply))
    put(cluster, nodes[0], b"v", operation=7, ttl_ms=20_000)
    heal(cluster)
    cluster.convert(conflicts)
    cluster.world.run(20_000)
    assert cluster.values(1, b"k") == [b"v"]


def stored(cluster: Cluster, node: int) -> Record:
    found = cluster.nodes[node].storage.records.read(stored_key(cluster, b"k"))
    return Record({}, []) if found is None else decode_record(found[2])


class LateSecondRound(Cluster):
    """The node `late` does not learn that its put is contested, nor how the others have settled the key."""

    late = 0

    def __init__(self) -> None:
        self.delayed: list[tuple[int, int, Message]] = []
        super().__init__(3)

    def transmit(self, sender: int, target: int, message: Message) -> None:
        is_news = target == self.late and (isinstance(message, Contested) or self._settles(message))
        if is_news or (sender == self.late and isinstance(message, HoldsAsk)):
            self.delayed.append((sender, target, message))
        else:
            super().transmit(sender, target, message)

    def _settles(self, message: Message) -> bool:
        """True if it changes the record without a new event."""
        if not isinstance(message, Write):
            return False
        old, new = stored(self, self.late), decode_record(message.body)
        return new != old and new.clock == old.clock


@MODES
@ORDERS
@pytest.mark.parametrize("between", [False, True], ids=["alone", "beside another value"])
def test_a_second_round_and_the_change_do_not_each_remove_one_attempt(
    conflicts: str, nodes: tuple[int, ...], between: bool
) -> None:
    cluster, (first, late, other), replies = LateSecondRound(), nodes, list[Any]()
    cluster.world.run(3_000)
    cluster.isolate(late)
    assert isinstance(cluster.put(first, b"k", b"v", operation=7), PutResult)
    cluster.world.run(10)
    if between:
        put(cluster, other, b"other")
    for node in cluster.nodes.values():
        node.handoff.wake = lambda home: None  # type: ignore[method-assign]
    cluster.heal(introduced=True)
    cluster.late = late
    cluster.nodes[late].put(PutRequest(b"b", b"k", b"v", operation=7, timeout_ms=5_000), replies.append)
    cluster.begin_change(other, conflicts)
    cluster.world.run(100)
    cluster.late, before = 0, stored(cluster, other)
    for envelope in cluster.delayed:
        cluster.transmit(*envelope)
    cluster.until_steady()
    assert isinstance(replies[0], PutResult)
    assert cluster.values(1, b"k") == [b"v"]
    # A replica may get the second round only when it has the new mode.
    assert sync(resolve_last_write_wins(before), stored(cluster, late)).siblings
