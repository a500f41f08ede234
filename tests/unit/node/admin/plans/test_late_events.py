"""A plan neither stalls nor loses a write if a disk sync, an announcement, an answer or a leaving member is late."""

import msgspec
import pytest

from quorate.base.failure import Failure
from quorate.dynamo.ring.transition import Stage
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.metadata.current_ring import RING_REQUEST_INTERVAL_MS as RING_ASK_INTERVAL_MS
from quorate.metadata.messages import StandingAsk
from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.paxos.proposer import ATTEMPT_TIMEOUT_MS, ATTEMPTS_MAX, BACKOFF_MAX_MS
from quorate.metadata.paxos.protocol import Accept, Announcement, RecoveryAnswer, RingAsk
from quorate.net.messages import PeerMessage
from quorate.node.admin.plans.departure import HANDOVER_STALL_MS, LINGER_MIN_MS
from quorate.node.admin.plans.driver import LEAVER_WAIT_MS
from quorate.node.common.ring.confirmation import ASK_ROUNDS_MAX
from quorate.node.common.ring.voter_recovery import ASK_INTERVAL_MS
from quorate.replica.tombstones.messages import HoldsAsk, HoldsTreesAsk
from tests.support.clusters.membership_cluster import MembershipCluster

N4_LEAVES = Leave("n4")


def voter_memory(cluster: MembershipCluster, number: int) -> Memory:
    return cluster.nodes[number].rings.chain.memory


def set_ttl(cluster: MembershipCluster, node: int, ttl: int) -> None:
    result = cluster.call(lambda reply: cluster.nodes[node].admin.set_bucket(b"b", {"ttl": f"{ttl}"}, reply))
    assert isinstance(result, Admin), result


def cluster_after_a_decision(size: int) -> MembershipCluster:
    """A cluster that has decided on a ring, so that none of its members is new any more."""
    cluster = MembershipCluster(size)
    set_ttl(cluster, 1, 3)
    cluster.world.run(100)
    return cluster


def test_a_metadata_change_is_answered_even_if_its_first_disk_sync_is_late() -> None:
    cluster = MembershipCluster(3)
    cluster.muted |= {2, 3}
    engine = cluster.engines[1]
    engine.held_syncs = []
    results: list[Admin | Failure] = []
    cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "7"}, results.append)
    cluster.run_until(lambda: bool(engine.held_syncs), "the attempt is to be made durable")
    cluster.world.run(ATTEMPT_TIMEOUT_MS + 5)
    held, engine.held_syncs = engine.held_syncs, None
    for synced in held:
        synced(None)
    longest_ms = ATTEMPTS_MAX * (ATTEMPT_TIMEOUT_MS + 2 * BACKOFF_MAX_MS)
    cluster.run_until(lambda: bool(results), "every attempt has a time limit, and so has the change", longest_ms)
    (result,) = results
    assert isinstance(result, Failure) and result.kind == "unavailable"


@pytest.mark.parametrize("late_ms", [5, 60])
def test_a_bucket_change_is_answered_when_all_reachable_members_have_it(late_ms: int) -> None:
    cluster = MembershipCluster(3)
    transmit = cluster.transmit

    def slow(sender: int, target: int, message: PeerMessage) -> None:
        if target == 3 and isinstance(message, Announcement):
            cluster.world.at(late_ms, lambda: transmit(sender, target, message))
        else:
            transmit(sender, target, message)

    cluster.transmit = slow  # type: ignore[method-assign]
    known: list[list[int]] = []
    cluster.nodes[1].admin.set_bucket(
        b"b", {"ttl": "7"}, lambda result: known.append([node.ring().version for node in cluster.nodes.values()])
    )
    cluster.run_until(lambda: bool(known), "it is answered", step_ms=1)
    assert known == [[2, 2, 2]]


def test_a_bucket_change_waits_only_briefly_for_a_member_that_never_gets_the_new_ring() -> None:
    cluster = MembershipCluster(3)
    transmit = cluster.transmit

    def deaf(sender: int, target: int, message: PeerMessage) -> None:
        if target != 3 or isinstance(message, StandingAsk):
            transmit(sender, target, message)

    cluster.transmit = deaf  # type: ignore[method-assign]
    set_ttl(cluster, 1, 7)
    assert cluster.nodes[3].ring().version == 1
    assert (
        sum(isinstance(message, StandingAsk) and target == 3 for _, target, message in cluster.sent) == ASK_ROUNDS_MAX
    )


def test_the_last_plan_stage_waits_a_minute_for_a_leaving_member_that_is_away() -> None:
    cluster = MembershipCluster(4)
    cluster.begin(1, N4_LEAVES)
    cluster.until_stage(Stage.READ_NEW)
    cluster.kill(4)
    cluster.world.run(LEAVER_WAIT_MS - 1_000)
    assert [cluster.stage(number) for number in (1, 2, 3)] == [Stage.READ_NEW] * 3
    cluster.until_steady()
    assert [member.number for member in cluster.ring_now().members] == [1, 2, 3]


def test_the_last_plan_stage_continues_when_the_leaving_member_returns() -> None:
    cluster = MembershipCluster(4)
    cluster.begin(1, N4_LEAVES)
    cluster.until_stage(Stage.READ_NEW)
    cluster.kill(4)
    cluster.world.run(10_000)
    cluster.join(4)
    cluster.until_steady(LEAVER_WAIT_MS / 4)


def test_the_last_plan_stage_does_not_wait_for_a_leaving_member_that_was_declared_stopped() -> None:
    cluster = MembershipCluster(4)
    cluster.kill(4)
    cluster.begin(1, Leave("n4", stopped=True))
    cluster.until_steady(LEAVER_WAIT_MS / 2)


def test_a_node_requests_the_ring_again_immediately_when_it_needs_a_newer_one() -> None:
    cluster = MembershipCluster(2)
    rings = cluster.nodes[1].rings

    def asked(wanted: int) -> bool:
        before = sum(isinstance(message, RingAsk) for _, _, message in cluster.sent)
        rings.ask(2, wanted)
        return sum(isinstance(message, RingAsk) for _, _, message in cluster.sent) > before

    cluster.world.run(RING_ASK_INTERVAL_MS + 1)
    assert [asked(wanted) for wanted in (3, 3, 2, 0, 4, 4)] == [True, False, False, False, True, False]
    cluster.world.run(RING_ASK_INTERVAL_MS + 1)
    assert asked(0)


def test_a_voter_recovers_again_after_a_forced_ring_has_superseded_its_recovery() -> None:
    cluster = cluster_after_a_decision(5)
    cluster.world.run(4 * ASK_INTERVAL_MS)
    assert voter_memory(cluster, 2) == Memory.RECOVERED
    ledger = cluster.nodes[2].rings.chain._ledger
    ledger.now = msgspec.structs.replace(ledger.now, younger_from=0)  # An earlier release wrote this form.
    for number in (3, 4, 5):
        cluster.kill(number)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[1].admin.plans.force(["n3", "n4", "n5"], reply)), Admin)
    cluster.run_until(lambda: voter_memory(cluster, 2) == Memory.LOST, "it may have known this ring, and voted on it")
    cluster.until_steady()
    assert voter_memory(cluster, 2) == Memory.RECOVERED


def test_an_abstaining_member_votes_again_only_when_no_voter_has_a_vote_in_progress() -> None:
    """A voter's earlier answer does not count if another voter was counting votes at that time."""
    cluster = cluster_after_a_decision(3)
    transmit = cluster.transmit
    counting = 0

    def told(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, RecoveryAnswer) and sender == counting:
            message = msgspec.structs.replace(message, quiet=False)
        transmit(sender, target, message)

    cluster.transmit = told  # type: ignore[method-assign]
    cluster.wipe(1)
    cluster.join(1)
    for number in (2, 3, 2, 3):
        counting = number
        cluster.world.run(4 * ASK_INTERVAL_MS)
        assert voter_memory(cluster, 1) == Memory.ABSTAINING
    counting = 0
    cluster.world.run(4 * ASK_INTERVAL_MS)
    assert voter_memory(cluster, 1) == Memory.RECOVERED


@pytest.mark.sample(1)
@pytest.mark.parametrize("heard", [True, False])
def test_a_leaving_member_exits_but_keeps_its_data_if_the_handover_stalls(
    heard: bool,
) -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    transmit = cluster.transmit
    held: list[tuple[int, int, PeerMessage]] = []

    def holding(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, (HoldsAsk, HoldsTreesAsk)):
            held.append((sender, target, message))
        else:
            transmit(sender, target, message)

    cluster.transmit = holding  # type: ignore[method-assign]
    cluster.begin(1, N4_LEAVES)
    cluster.until_stage(None)
    cluster.world.run(LINGER_MIN_MS + 2_000)
    assert cluster.ended == [] and cluster.held(4)
    if heard:
        cluster.transmit = transmit  # type: ignore[method-assign]
        for late in held:
            transmit(*late)
    cluster.run_until(lambda: cluster.ended == [4], "it ends", 2 * HANDOVER_STALL_MS)
    assert bool(cluster.held(4)) is not heard


def test_rival_proposers_decide_a_ring_although_it_travels_slowly() -> None:
    cluster = MembershipCluster(12)
    transmit = cluster.transmit

    def slow(sender: int, target: int, message: PeerMessage) -> None:
        cluster.world.at(700 if isinstance(message, Accept) else 40, lambda: transmit(sender, target, message))

    cluster.transmit = slow
    results: list[Admin | Failure] = []
    for number, node in cluster.nodes.items():
        node.admin.set_bucket(b"b", {"ttl": f"{number}"}, results.append)
    cluster.run_until(lambda: bool(results), "the others let one proposer finish", 5_000)
    assert isinstance(results[0], Admin)
