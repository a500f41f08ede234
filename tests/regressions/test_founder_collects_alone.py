"""A founding node was restored to when it was alone, and removed tombstones without asking
the others.

When the others connected, they saw collections that they had taken no part in, took
themselves for older copies, and removed whatever the founder did not hold. Acknowledged values were gone on all nodes.

A collection now says up to which member it was proven, and those who joined later have missed nothing.
"""

from __future__ import annotations

import pytest

from quorate.core.store import MembershipChange, PutResult
from quorate.node.options import NodeOptions
from quorate.node.ring.keeper import HESITATION_MS
from tests.unit.collecting import GRACE_HOURS, QUIET_MS, collect
from tests.unit.membership_cluster import KEYS, MembershipCluster

OLD = [b"session%d" % index for index in range(40)]


def set_back(founders: tuple[int, ...], machine_restarts: bool) -> MembershipCluster:
    """The founders run as they were before the others joined, and are cut off from them. All hold old tombstones."""
    cluster = MembershipCluster(len(founders), anti_entropy=True, options=NodeOptions(collect_quiet_ms=QUIET_MS))
    for key in OLD:
        assert isinstance(cluster.put(1, key, b"x"), PutResult)
        assert isinstance(cluster.delete(1, key, None), PutResult)
    cluster.world.run(100)
    snapshots = {number: dict(cluster.engines[number].data) for number in founders}
    others = [number for number in (1, 2, 3) if number not in founders]
    for number in others:
        cluster.wait_to_join(number)
        cluster.begin(1, MembershipChange("join", f"n{number}"))
        cluster.until_steady()
    for key in KEYS:
        assert isinstance(cluster.put(2, key, b"v", w=3), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(8_000)
    for number in founders:
        cluster.kill(number)
        if machine_restarts:
            cluster.engines[number].data.clear()
            cluster.engines[number].data.update(snapshots[number])
            cluster.engines[number].lose_power()
        else:
            cluster.engines[number].data = snapshots[number]
        for other in others:
            cluster.cut(number, other)
    for number in founders:
        cluster.join(number)
    cluster.world.run(HESITATION_MS + 100)
    return cluster


def test_what_a_founder_has_collected_before_others_joined_counts() -> None:
    cluster = MembershipCluster(1, anti_entropy=True, options=NodeOptions(collect_quiet_ms=QUIET_MS))
    for key in OLD:
        assert isinstance(cluster.put(1, key, b"x"), PutResult)
        assert isinstance(cluster.delete(1, key, None), PutResult)
    assert isinstance(cluster.put(1, KEYS[0], b"v"), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect(cluster)
    stamps = dict(cluster.nodes[1].storage.stamps.stamps)
    for number in (2, 3):
        cluster.wait_to_join(number)
        cluster.begin(1, MembershipChange("join", f"n{number}"))
        cluster.until_steady()
    cluster.kill(1)
    cluster.join(1)
    cluster.world.run(10_000)
    assert stamps and [node.storage.stamps.stamps for node in cluster.nodes.values()] == [stamps] * 3
    assert not any(node.storage.stamps.missed for node in cluster.nodes.values())


@pytest.mark.parametrize("machine_restarts", [False, True])
@pytest.mark.parametrize("founders", [(1,), (1, 2)])
def test_the_others_keep_what_they_have(founders: tuple[int, ...], machine_restarts: bool) -> None:
    cluster = set_back(founders, machine_restarts)
    collect(cluster, *founders)
    assert cluster.counter("records_collected") == len(OLD) * len(founders), "without the others"
    cluster.heal()
    cluster.world.run(60_000)
    for number in (1, 2, 3):
        assert [cluster.read(number, key) for key in KEYS] == [[b"v"]] * len(KEYS)
    assert all(None not in cluster.bodies(key) for key in KEYS + OLD), "the founders have got back what they lacked"
    collect(cluster)
    assert all(cluster.bodies(key) == [None] * 3 for key in OLD), "now everybody was asked"
