"""A restored node voted again, and two different rings got the same version.

n1 and n2 decide on a bucket while n3 is down. n2 is set back to an earlier state of its
disk, and so has forgotten its vote; with n3 it decides on another bucket, as the same version of the ring. When n1 is
back, each side keeps its own, and one of the two decided changes is gone.

A store that was set back has lost the memory of its votes, as one that was wiped: it abstains until those who could
remember have answered. A change that needs its vote meanwhile is refused, and the refusal names who has to be there.
"""

from __future__ import annotations

from typing import Any

import pytest

from quorate.core.ports import Witness
from quorate.core.store import Admin, Failure
from quorate.node.peers.known_incarnations import SETTLED_MS
from tests.unit.small_cluster import SmallCluster


def set_bucket(cluster: SmallCluster, node: int, bucket: bytes, **changes: str) -> Any:
    replies: list[Any] = []
    cluster.nodes[node].set_bucket(bucket, changes, replies.append)
    for _ in range(3_000):
        if replies:
            break
        cluster.world.run(10)
    return replies[0]


@pytest.mark.parametrize("copy", ["of a stopped node", "of a running node"])
def test_no_decided_change_is_lost_or_decided_twice(copy: str) -> None:
    cluster = SmallCluster(anti_entropy=True)
    if copy == "of a stopped node":
        cluster.nodes[2].stop()
        cluster.kill(2)
    snapshot = dict(cluster.engines[2].data)
    if copy == "of a stopped node":
        cluster.join(2)
        cluster.world.run(1_000)
    cluster.kill(3)
    assert isinstance(set_bucket(cluster, 1, b"sessions", ttl="3600"), Admin), "decided by n1 and n2"
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(10_000)
    refused = set_bucket(cluster, 3, b"carts", n="2", r="1", w="2")
    assert isinstance(refused, Failure) and refused.kind == "unavailable", "n1 alone knows what n2 has voted for"
    assert "nothing was changed: n2 cannot vote" in refused.message
    assert "Start n1" in refused.message and "quorate force --lost n1" in refused.message
    cluster.join(1)
    cluster.world.run(2_000)
    assert isinstance(set_bucket(cluster, 3, b"carts", n="2", r="1", w="2"), Admin)
    cluster.world.run(2_000)
    tables = [(node.ring().version, node.buckets()) for node in cluster.nodes.values()]
    assert tables[0] == tables[1] == tables[2]
    assert set(tables[0][1]) == {b"sessions", b"carts"}


def test_the_way_out_that_the_refusal_names() -> None:
    """n1 never comes back."""
    cluster = SmallCluster(anti_entropy=True)
    snapshot = dict(cluster.engines[2].data)
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.join(2)
    cluster.world.run(10_000)
    assert isinstance(set_bucket(cluster, 3, b"b", ttl="60"), Failure)
    forced: list[Any] = []
    cluster.nodes[3].force(["n1"], forced.append)
    cluster.world.run(300_000)
    assert isinstance(forced[0], Admin)
    assert isinstance(set_bucket(cluster, 3, b"b", ttl="60"), Admin)


def test_the_way_out_if_most_members_were_set_back() -> None:
    """Two of three: what they may have decided between them is known to none."""
    cluster = SmallCluster(anti_entropy=True)
    snapshots = {number: dict(cluster.engines[number].data) for number in (2, 3)}
    assert isinstance(set_bucket(cluster, 1, b"a", ttl="60"), Admin)
    for number in (2, 3):
        cluster.kill(number)
        cluster.engines[number].data = snapshots[number]
    for number in (2, 3):
        cluster.join(number)
    cluster.world.run(10_000)
    refused = set_bucket(cluster, 1, b"b", ttl="60")
    assert isinstance(refused, Failure) and "Stop n3, run `quorate force --lost n3`" in refused.message
    cluster.kill(3)
    forced: list[Any] = []
    cluster.nodes[1].force(["n3"], forced.append)
    cluster.world.run(30_000)
    assert isinstance(set_bucket(cluster, 1, b"b", ttl="60"), Admin)
    cluster.join(3)
    cluster.world.run(30_000)
    assert cluster.ended == [3], "it has handed over what it held"


@pytest.mark.parametrize("dead", [1, 2, 3])
def test_crashes_cost_no_vote(dead: int) -> None:
    """All processes are killed, and one never comes back."""
    cluster = SmallCluster()
    for number in (1, 2, 3):
        cluster.kill(number)
    alive = [number for number in (1, 2, 3) if number != dead]
    for number in alive:
        cluster.join(number)
    cluster.world.run(100)
    assert isinstance(set_bucket(cluster, alive[0], b"b", ttl="60"), Admin)


@pytest.mark.parametrize("dead", [1, 2, 3])
def test_nor_does_a_loss_of_power_for_long(dead: int) -> None:
    """Nobody's memory vouches for the stores that come back, but they vouch for each other."""
    cluster = SmallCluster()
    for number in (1, 2, 3):
        cluster.kill(number)
        cluster.engines[number].lose_power()
    alive = [number for number in (1, 2, 3) if number != dead]
    for number in alive:
        cluster.join(number)
    cluster.world.run(3 * SETTLED_MS)
    assert isinstance(set_bucket(cluster, alive[0], b"b", ttl="60"), Admin)


@pytest.mark.parametrize("lost", ["its votes", "nothing"])
def test_only_those_who_were_there_can_vouch_for_a_machine_that_comes_back(lost: str) -> None:
    """n2's machine is restored from a snapshot and started; the only one that is there was away all the time."""
    cluster = SmallCluster()
    cluster.kill(3)
    cluster.world.run(60_000)
    snapshot = dict(cluster.engines[2].data)
    if lost == "its votes":
        assert isinstance(set_bucket(cluster, 1, b"sessions", ttl="60"), Admin), "decided by n1 and n2"
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.engines[2]._witness = Witness.SILENT
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(60_000)
    assert isinstance(set_bucket(cluster, 3, b"carts", ttl="60"), Failure)
    cluster.join(1)
    cluster.world.run(3 * SETTLED_MS)
    assert isinstance(set_bucket(cluster, 3, b"carts", ttl="60"), Admin)
    assert all((b"sessions" in node.buckets()) == (lost == "its votes") for node in cluster.nodes.values())


@pytest.mark.parametrize("ahead", ["neither", "the ring of one", "the ring of two"])
def test_two_rings_of_one_version_become_one(ahead: str) -> None:
    """n3 left just after n2's snapshot, so its word is not enough to find out that n2 has voted since."""
    cluster = SmallCluster()
    snapshot = dict(cluster.engines[2].data)
    cluster.kill(3)
    assert isinstance(set_bucket(cluster, 1, b"sessions", ttl="3600"), Admin), "decided by n1 and n2"
    version = cluster.nodes[1].ring().version
    if ahead == "the ring of one":
        assert isinstance(set_bucket(cluster, 1, b"sessions", ttl="60"), Admin)
    cluster.kill(1)
    cluster.kill(2)
    cluster.engines[2].data = snapshot
    cluster.engines[2]._witness = Witness.SILENT
    cluster.join(2)
    cluster.join(3)
    cluster.world.run(3 * SETTLED_MS)
    assert isinstance(set_bucket(cluster, 3, b"carts", ttl="60"), Admin), "decided by n2 and n3"
    assert cluster.nodes[3].ring().version == version, "a second ring of that version"
    if ahead == "the ring of two":
        assert isinstance(set_bucket(cluster, 3, b"carts", ttl="90"), Admin)
    cluster.join(1)
    cluster.world.run(10_000)
    tables = [(node.ring().version, node.buckets()) for node in cluster.nodes.values()]
    assert tables[0] == tables[1] == tables[2]
    assert set(tables[0][1]) == {b"sessions", b"carts"}


def test_nodes_that_are_all_set_back_decide_again() -> None:
    cluster = SmallCluster()
    snapshots = {number: dict(cluster.engines[number].data) for number in (1, 2, 3)}
    assert isinstance(set_bucket(cluster, 1, b"forgotten", ttl="60"), Admin)
    for number in (1, 2, 3):
        cluster.kill(number)
        cluster.engines[number].data = snapshots[number]
    for number in (1, 2, 3):
        cluster.join(number)
    cluster.world.run(1_000)
    assert isinstance(set_bucket(cluster, 2, b"b", ttl="60"), Admin)
    assert all(list(node.buckets()) == [b"b"] for node in cluster.nodes.values())
