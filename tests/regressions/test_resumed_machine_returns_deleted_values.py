"""A virtual machine was restored with its memory, and a deleted value returned.

The store judged at its start how long it had been away. A machine that is resumed from a snapshot has no start: it goes
on where it was, and gave the others what they had deleted and forgotten, with its own consent, since the snapshot.
"""

from __future__ import annotations

import pytest

from quorate.core.messages import Message, Read, ReadReply
from quorate.core.store import Failure, GetRequest, GetResult, PutResult
from quorate.node.options import NodeOptions
from tests.unit.collecting import GRACE_HOURS, QUIET_MS, collect
from tests.unit.small_cluster import SmallCluster
from tests.unit.virtual_machines import Snapshot

OPTIONS = NodeOptions(collect_quiet_ms=QUIET_MS)
KEYS = [b"k%d" % index for index in range(20)]
DELETED = KEYS[:10]


def stocked(size: int = 3) -> SmallCluster:
    cluster = SmallCluster(size=size, options=OPTIONS, anti_entropy=True)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"v", w=3), PutResult)
    return cluster


def delete_and_collect(cluster: SmallCluster) -> None:
    for key in DELETED:
        read = cluster.get(1, key, r=3)
        assert isinstance(read, GetResult)
        assert isinstance(cluster.delete(1, key, read.context), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(5_000)
    collect(cluster)
    assert all(cluster.bodies(key) == [None] * len(cluster.nodes) for key in DELETED), "nothing tells that it is old"


@pytest.mark.parametrize("size", [3, 5])
def test_what_was_deleted_stays_deleted(size: int) -> None:
    cluster = stocked(size)
    number = cluster.preference_list(DELETED[0])[0][2]
    snapshot = Snapshot(cluster, number)
    cluster.world.run(20_000)
    delete_and_collect(cluster)
    snapshot.restore()
    assert cluster.bodies(DELETED[0])[number - 1] is not None
    for _ in range(60):
        cluster.world.run(1_000)
        for other in cluster.nodes:
            for key in DELETED:
                read = cluster.get(other, key, r=2)
                assert isinstance(read, Failure) or read.siblings == []
    assert all(cluster.bodies(key) == [None] * size for key in DELETED)
    for key in KEYS[10:]:
        assert cluster.values(number, key, r=3) == [b"v"]
    assert cluster.nodes[number].storage.stamps.missed == {}


@pytest.mark.parametrize("answer_after_ms", [0, 7_000])
def test_a_read_that_was_under_way_repairs_nobody_with_it(answer_after_ms: int) -> None:
    """It is in the machine's memory: it has read the old copy, and asks another replica when the first is silent."""
    cluster = stocked()
    key = DELETED[0]
    cluster.muted = {1, 2}
    cluster.sent.clear()
    answers: list[object] = []
    cluster.nodes[3].get(GetRequest(b"b", key, 2, 60_000), answers.append)
    (asked,) = [target for sender, target, message in cluster.sent if sender == 3 and isinstance(message, Read)]
    snapshot = Snapshot(cluster, 3)
    cluster.muted = set()
    cluster.world.run(20_000)
    delete_and_collect(cluster)
    transmit = cluster.transmit

    def late(sender: int, target: int, message: Message) -> None:
        delay_ms = answer_after_ms if isinstance(message, ReadReply) and target == 3 else 0
        cluster.world.at(delay_ms, lambda: transmit(sender, target, message))

    cluster.transmit = late  # type: ignore[method-assign]
    snapshot.restore(unnoticed=asked)
    cluster.world.run(answer_after_ms + 2_000)
    assert answers, "the other has answered"
    cluster.nodes[3].on_disconnected(asked)
    cluster.connect(asked, 3)
    cluster.world.run(60_000)
    assert all(cluster.bodies(one) == [None] * 3 for one in DELETED)
