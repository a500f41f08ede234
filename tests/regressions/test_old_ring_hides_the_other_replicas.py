"""A restored store used its old ring to look for the other replicas.

A founder that was set back to when it was alone learned from the others that tombstones
had been collected without it. By its own ring its old copies had no other replica that could tell, so it kept them all,
and deleted values were back on every node. The same happened with a snapshot from when the bucket had n=1.

It now waits until it goes by the newest ring that any of its peers does, and looks again if the ring changes.
"""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.membership.ring_consensus import Announcement
from quorate.core.messages import Message
from quorate.core.store import Admin, MembershipChange, PutResult
from quorate.node.options import NodeOptions
from quorate.node.ring.keeper import HESITATION_MS
from tests.unit.collecting import GRACE_HOURS, QUIET_MS, collect, sweep
from tests.unit.membership_cluster import KEYS, MembershipCluster

OPTIONS = NodeOptions(collect_quiet_ms=QUIET_MS)
KEY = b"k"


def delete_and_collect(cluster: MembershipCluster) -> None:
    assert isinstance(cluster.delete(2, KEY, None), PutResult)
    cluster.world.run(1_000)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect(cluster)
    assert cluster.bodies(KEY) == [None] * 3


def founder_set_back(machine_restarts: bool) -> MembershipCluster:
    """n1 is down, and its disk is from when it was alone and held a value that has been deleted and collected since."""
    cluster = MembershipCluster(1, anti_entropy=True, options=OPTIONS)
    assert isinstance(cluster.put(1, KEY, b"v"), PutResult)
    snapshot = dict(cluster.engines[1].data)
    for number in (2, 3):
        cluster.wait_to_join(number)
        cluster.begin(1, MembershipChange("join", f"n{number}"))
        cluster.until_steady()
    delete_and_collect(cluster)
    cluster.kill(1)
    cluster.set_back(1, snapshot, machine_restarts)
    return cluster


def check_gone(cluster: MembershipCluster) -> None:
    cluster.world.run(60_000)
    assert not any(node.storage.stamps.missed for node in cluster.nodes.values())
    assert [cluster.values(number, KEY) for number in (1, 2, 3)] == [[]] * 3


@pytest.mark.parametrize("machine_restarts", [False, True])
@pytest.mark.parametrize("alone_ms", [0, HESITATION_MS + 100])
def test_a_founder_brings_nothing_back(machine_restarts: bool, alone_ms: float) -> None:
    cluster = founder_set_back(machine_restarts)
    if alone_ms:
        cluster.cut(1, 2)
        cluster.cut(1, 3)
    cluster.join(1)
    cluster.world.run(alone_ms)
    cluster.heal()
    check_gone(cluster)


def test_nor_if_it_crashes_before_it_has_the_newest_ring() -> None:
    cluster = founder_set_back(machine_restarts=False)
    transmit = cluster.transmit

    def without_rings(sender: int, target: int, message: Message) -> None:
        if target != 1 or not isinstance(message, Announcement):
            transmit(sender, target, message)

    cluster.transmit = without_rings  # type: ignore[method-assign]
    cluster.join(1)
    cluster.run_until(lambda: bool(cluster.nodes[1].storage.stamps.missed), "it hears of the collection")
    cluster.world.run(5_000)
    assert cluster.nodes[1].ring().version == 1 and cluster.bodies(KEY)[0] is not None
    cluster.kill(1)
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.join(1)
    cluster.world.run(HESITATION_MS / 2)
    cluster.heal()
    check_gone(cluster)


@pytest.mark.parametrize("alone_ms", [500, QUIET_MS + 1_000])
def test_what_a_founder_collects_alone_does_not_hide_what_it_has_missed(alone_ms: float) -> None:
    """The value was deleted and collected before the others joined. Set back to before that, the founder collects other
    keys of the same partition, or is about to."""
    cluster = MembershipCluster(1, anti_entropy=True, options=OPTIONS)
    assert isinstance(cluster.put(1, KEY, b"v"), PutResult)
    for key in KEYS:
        assert isinstance(cluster.put(1, key, b"x"), PutResult)
        assert isinstance(cluster.delete(1, key, None), PutResult)
    snapshot = dict(cluster.engines[1].data)
    assert isinstance(cluster.delete(1, KEY, None), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect(cluster)
    for number in (2, 3):
        cluster.wait_to_join(number)
        cluster.begin(1, MembershipChange("join", f"n{number}"))
        cluster.until_steady()
    assert isinstance(cluster.put(1, b"other", b"v", w=3), PutResult)
    cluster.kill(1)
    cluster.engines[1].data = snapshot
    cluster.cut(1, 2)
    cluster.cut(1, 3)
    cluster.join(1)
    cluster.world.run(HESITATION_MS + 100)
    sweep(cluster, 1)
    cluster.world.run(alone_ms)
    assert place_of(cluster, KEY) in cluster.nodes[1].storage.stamps.stamps
    cluster.heal()
    check_gone(cluster)


def place_of(cluster: MembershipCluster, key: bytes) -> int:
    partition: int = cluster.nodes[1].coordinator.place(cluster.bucket_view(), b"b", key)[0]
    return partition


def test_a_snapshot_from_when_the_bucket_had_one_replica_brings_nothing_back() -> None:
    cluster = MembershipCluster(3, anti_entropy=True, options=OPTIONS)

    def set_bucket(**properties: Any) -> None:
        assert isinstance(cluster.call(lambda reply: cluster.nodes[1].set_bucket(b"b", properties, reply)), Admin)
        cluster.until_steady()
        cluster.world.run(30_000)

    set_bucket(n="1")
    home = cluster.preference_list(KEY)[0][0]
    assert isinstance(cluster.put(1, KEY, b"v"), PutResult)
    snapshot = dict(cluster.engines[home].data)
    set_bucket(n="3", r="2", w="2")
    delete_and_collect(cluster)
    cluster.kill(home)
    cluster.engines[home].data = snapshot
    cluster.join(home)
    check_gone(cluster)
