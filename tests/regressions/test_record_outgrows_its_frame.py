"""A key collected so many siblings that its record was too large to send, and its node was busy with
retries.

A put that would make such a record is refused with advice. Several nodes that were apart may still make a large one
together, each within its limit; that one travels, is read, and can be merged by its users through any node. Values of
megabytes are too slow for the simulator.
"""

from __future__ import annotations

import pytest

from quorate.core.limits import EXCHANGE_RECORD_BYTES_MAX, MIB, RECORD_BYTES_MAX
from quorate.core.messages import Message
from quorate.core.record import EMPTY_CONTEXT
from quorate.core.store import Failure, GetResult, PutResult
from tests.unit.exchange_cluster import exchange, plant, record_of
from tests.unit.small_cluster import SmallCluster, Wire

VALUE = b"v" * (8 * MIB - 10)


def fill(cluster: SmallCluster, node: int, **more: int) -> int:
    """Put values beside each other until one is refused: how many were taken."""
    for count in range(100):
        result = cluster.put(node, b"k", b"%d %d" % (node, count) + VALUE, EMPTY_CONTEXT, **more)
        if isinstance(result, Failure):
            assert result.kind == "caller" and "merge its values" in result.message
            return count
    raise AssertionError("there is no limit")


def test_a_put_that_makes_the_record_too_large_is_refused_with_advice_that_works() -> None:
    cluster = SmallCluster()
    taken = fill(cluster, 1)
    assert taken == RECORD_BYTES_MAX // len(VALUE) == 2
    assert len(cluster.values(2, b"k", r=3)) == taken, "nothing acknowledged is lost"
    read = cluster.get(2, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.put(3, b"k", b"merged", read.context), PutResult)
    assert cluster.values(1, b"k", r=3) == [b"merged"]


def test_what_nodes_that_were_apart_have_made_together_travels_and_can_be_merged() -> None:
    cluster = SmallCluster()
    for one, other in ((1, 2), (1, 3), (2, 3)):
        cluster.cut(one, other)
    taken = sum(fill(cluster, node, w=1) for node in (1, 2, 3))
    cluster.heal()
    cluster.world.run(20_000)
    for one, other in ((1, 2), (2, 3), (1, 3)):
        exchange(cluster, one, other)
    bodies = cluster.bodies(b"k")
    assert len(set(bodies)) == 1 and bodies[0] is not None
    assert RECORD_BYTES_MAX < len(bodies[0]) < EXCHANGE_RECORD_BYTES_MAX
    assert cluster.hints() == {}
    assert len(cluster.values(2, b"k", r=3)) == taken == 6
    assert fill(cluster, 3) == 0, "it grows no more"
    read = cluster.get(3, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.put(2, b"k", b"merged", read.context), PutResult)
    assert cluster.values(1, b"k", r=3) == [b"merged"]


def test_a_record_that_cannot_be_sent_keeps_no_reader_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """More nodes than a frame has room for: then it is read through a node that holds it, and merged."""
    send = Wire.send

    def limited(self: Wire, member: int, message: Message) -> bool:
        return len(getattr(message, "body", b"")) < MIB and send(self, member, message)

    monkeypatch.setattr(Wire, "send", limited)
    cluster = SmallCluster()
    homes = cluster.preference_list(b"k")[0]
    plant(cluster, homes[0], b"k", record_of(VALUE))
    began_ms = cluster.world.now_ms
    failure = cluster.get(homes[1], b"k", r=3)
    assert isinstance(failure, Failure) and failure.kind == "unavailable"
    assert cluster.world.now_ms - began_ms < 100
    read = cluster.get(homes[0], b"k", r=3)
    assert isinstance(read, GetResult) and len(read.siblings) == 1
    assert isinstance(cluster.put(homes[0], b"k", b"merged", read.context), PutResult)
    assert cluster.values(homes[1], b"k", r=3) == [b"merged"]
