"""Forcing a ring when the survivors once had no record of votes, because the cluster was new or they were wiped.

With three or more survivors, those must regain their votes, or the forced plan never leaves its first stage.
"""

from typing import Any

import msgspec
import pytest

from quorate.base.ports import Space
from quorate.dynamo.ring.transition import Stage
from quorate.interface.store import Admin
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.metadata.paxos.ledger import LedgerState, Memory
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP
from quorate.storage.documents import add_checksum
from tests.support.clusters.membership_cluster import MembershipCluster


def ring_chain_of(cluster: MembershipCluster, number: int) -> Any:
    return cluster.nodes[number].rings.chain


def voter_memories(cluster: MembershipCluster) -> set[Memory]:
    return {ring_chain_of(cluster, number).memory for number in cluster.running()}


def change_bucket_ttl(cluster: MembershipCluster, ttl: int) -> None:
    """Change a bucket's TTL, to advance the ring by one version."""
    answer = cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"ttl": f"{ttl}"}, reply))
    assert isinstance(answer, Admin)
    version = cluster.nodes[1].ring().version
    cluster.run_until(
        lambda: all(cluster.nodes[number].ring().version == version for number in cluster.running()), "all hear of it"
    )


def kill_and_force_out(cluster: MembershipCluster, lost: tuple[int, ...]) -> None:
    """Kill the `lost` members, force them out through member 1, and wait for the plan to finish."""
    for number in lost:
        cluster.kill(number)
    names = [f"n{number}" for number in lost]
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(names, reply)), Admin)
    cluster.until_steady()
    left = [number for number in cluster.nodes if cluster.ports[number].alive]
    assert [member.number for member in cluster.ring_now().members] == left
    assert Memory.LOST not in voter_memories(cluster)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("size", "lost"), [(5, (4, 5)), (7, (4, 5, 6, 7))])
@pytest.mark.parametrize("decisions", [0, 1, 2])
def test_forcing_a_ring_works_in_a_cluster_whose_disks_were_never_wiped(
    size: int, lost: tuple[int, ...], decisions: int
) -> None:
    """Founders begin without stored votes, just like wiped members."""
    cluster = MembershipCluster(size)
    for ttl in range(1, 1 + decisions):
        change_bucket_ttl(cluster, ttl)
    cluster.world.run(100)
    assert voter_memories(cluster) == {Memory.RECOVERED if decisions else Memory.FOUNDING}
    kill_and_force_out(cluster, lost)
    change_bucket_ttl(cluster, 9)


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("decisions_after", [0, 1])
def test_force_works_if_the_surviving_members_were_once_wiped_and_have_recovered(decisions_after: int) -> None:
    cluster = MembershipCluster(7)
    change_bucket_ttl(cluster, 1)
    for number in (2, 3):
        cluster.wipe(number)
        cluster.join(number)
        cluster.run_until(
            lambda number=number: ring_chain_of(cluster, number).memory is Memory.RECOVERED, "it votes again"
        )  # type: ignore[misc]
    for ttl in range(2, 2 + decisions_after):
        change_bucket_ttl(cluster, ttl)
    kill_and_force_out(cluster, (4, 5, 6, 7))
    change_bucket_ttl(cluster, 9)


@pytest.mark.extended
def test_a_ring_can_be_forced_several_times_in_a_row() -> None:
    cluster = MembershipCluster(9)
    change_bucket_ttl(cluster, 1)
    kill_and_force_out(cluster, (8, 9))
    kill_and_force_out(cluster, (6, 7))
    change_bucket_ttl(cluster, 2)
    kill_and_force_out(cluster, (4, 5))
    change_bucket_ttl(cluster, 3)
    assert cluster.ring_now().version > 3 * FORCED_VERSION_JUMP


def test_members_that_missed_two_forced_rings_catch_up_with_the_latest() -> None:
    cluster = MembershipCluster(5)
    change_bucket_ttl(cluster, 1)
    for number in (4, 5):
        cluster.kill(number)
    for number in (2, 3):
        cluster.cut(1, number)
    for _ in range(2):
        assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n4", "n5"], reply)), Admin)
    cluster.heal()
    cluster.until_steady()
    assert [member.number for member in cluster.ring_now().members] == [1, 2, 3]
    assert cluster.ring_now().version > 2 * FORCED_VERSION_JUMP


def written_by_an_earlier_release(cluster: MembershipCluster, number: int) -> None:
    """Restart the node with a ledger in the older format, which does not record when it recovered its votes."""
    cluster.kill(number)
    state = LedgerState(ring_chain_of(cluster, number).ring, Memory.RECOVERED)
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(state))[:4]
    cluster.engines[number].data[(Space.META, LEDGER_KEY)] = add_checksum(msgspec.msgpack.encode(fields))
    cluster.join(number)


@pytest.mark.slow
def test_a_forced_plan_that_is_stuck_finishes_after_a_second_force() -> None:
    cluster = MembershipCluster(5)
    change_bucket_ttl(cluster, 1)
    for number in (2, 3):
        written_by_an_earlier_release(cluster, number)
    for number in (4, 5):
        cluster.kill(number)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n4", "n5"], reply)), Admin)
    cluster.world.run(60_000)
    assert [ring_chain_of(cluster, number).memory for number in (2, 3)] == [Memory.LOST, Memory.LOST]
    assert cluster.stage(1) is Stage.READ_OLD
    kill_and_force_out(cluster, (4, 5))
    change_bucket_ttl(cluster, 9)


def test_force_works_on_old_voter_state_after_one_more_ring_change() -> None:
    cluster = MembershipCluster(5)
    change_bucket_ttl(cluster, 1)
    for number in (2, 3):
        written_by_an_earlier_release(cluster, number)
    change_bucket_ttl(cluster, 2)
    kill_and_force_out(cluster, (4, 5))
