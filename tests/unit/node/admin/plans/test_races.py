"""Concurrent changes and dying proposers: there is one history, and each change happens at most once."""

from typing import Any

import pytest

from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Failure
from quorate.interface.membership import Leave
from quorate.interface.store import Admin
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.paxos.protocol import Accept, Announcement, Assent, Prepare, Promise, Refusal
from quorate.net.messages import PeerMessage
from quorate.node.common.health.messages import SyncProbe
from quorate.node.common.ring.decisions import Change, OnDecided
from tests.support.clusters.membership_cluster import MembershipCluster

MESSAGE_COUNTS = range(1, 14)
"""Message counts that cover all prepares, accepts and announcements among three voters, and a few more."""


def test_the_second_of_two_concurrent_plans_is_refused() -> None:
    cluster = MembershipCluster(4)
    cluster.stock()
    changes = {1: Leave("n3"), 2: Leave("n4")}
    plans = {number: cluster.plan(number, change)["id"] for number, change in changes.items()}
    results: dict[int, Admin | Failure] = {}
    for number, change in changes.items():
        cluster.nodes[number].admin.plans.commit(
            change, plans[number], lambda reply, number=number: results.update({number: reply})
        )  # type: ignore[misc]
    cluster.run_until(lambda: len(results) == 2, "both are answered")
    done = [number for number, result in results.items() if isinstance(result, Admin)]
    assert len(done) == 1
    (refused,) = (result for result in results.values() if isinstance(result, Failure))
    assert refused.kind == "caller" and f"plan {plans[done[0]]} is in progress" in refused.message
    cluster.until_steady()
    cluster.check_all()
    gone = {1: 3, 2: 4}[done[0]]
    assert [member.number for member in cluster.ring_now().members] == [n for n in (1, 2, 3, 4) if n != gone]


def test_a_plan_that_is_committed_twice_runs_once() -> None:
    cluster = MembershipCluster(4)
    change = Leave("n4")
    plan = cluster.plan(1, change)["id"]
    results: list[Admin | Failure] = []
    cluster.nodes[1].admin.plans.commit(change, plan, results.append)
    cluster.nodes[2].admin.plans.commit(change, plan, results.append)
    cluster.run_until(lambda: len(results) == 2, "both are answered")
    assert sum(isinstance(result, Admin) for result in results) >= 1
    for result in results:
        assert isinstance(result, Admin) or "in progress" in result.message or "already started" in result.message
    cluster.until_steady()
    assert cluster.ring_now().version == 4
    assert [gone.number for gone in cluster.ring_now().departed] == [4]


def test_two_buckets_that_are_changed_at_once_through_two_nodes_are_both_changed() -> None:
    cluster = MembershipCluster(3)
    results: list[Admin | Failure] = []
    for number in (1, 2, 3):
        bucket = b"b%d" % number
        cluster.nodes[number].admin.set_bucket(bucket, {"ttl": f"{number}"}, results.append)
        cluster.nodes[number].admin.set_bucket(
            b"same", {("n", "w", "r")[number - 1]: "1" if number > 1 else "2"}, results.append
        )
    cluster.run_until(lambda: len(results) == 6, "all are answered")
    cluster.until_steady()
    assert all(isinstance(result, Admin) for result in results)
    for node in cluster.nodes.values():
        assert node.ring().version == 1 + 3 + 3 * 3, "n, r and w take three versions each"
        same = node.bucket_properties(b"same")
        assert (same.n, same.r, same.w) == (2, 1, 1)
        assert [node.bucket_properties(b"b%d" % number).ttl for number in (1, 2, 3)] == [1, 2, 3]
    cluster.check_agreement()


class Cut(Exception):
    pass


def kill_after(cluster: MembershipCluster, number: int, messages: int) -> None:
    """Kill the node right after it has sent this many messages about the decision."""
    transmit = cluster.transmit
    left = messages

    def counting(sender: int, target: int, message: PeerMessage) -> None:
        nonlocal left
        if not cluster.ports[sender].alive:
            return
        transmit(sender, target, message)
        if sender == number and isinstance(message, (Prepare, Accept, Announcement)):
            left -= 1
            if left == 0:
                cluster.kill(number)

    cluster.transmit = counting  # type: ignore[method-assign]


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("messages", MESSAGE_COUNTS)
def test_a_metadata_change_survives_the_death_of_its_proposer_after_any_message(messages: int) -> None:
    """The plan either finishes or never begins, and all members agree on which, including the restarted proposer."""
    cluster = MembershipCluster(4)
    cluster.stock()
    change = Leave("n4")
    plan = cluster.plan(1, change)["id"]
    kill_after(cluster, 1, messages)
    answers: list[Admin | Failure] = []
    cluster.nodes[1].admin.plans.commit(change, plan, answers.append)
    cluster.world.run(30_000)
    dead = not cluster.ports[1].alive
    assert dead or messages > 6
    for number in cluster.running():
        assert cluster.nodes[number].rings.chain.undecided_ring is None, "no vote is left in the air"
    if dead:
        cluster.join(1)
    cluster.until_steady()
    ring = cluster.ring_now()
    assert ring.version in (1, 4)
    if answers and isinstance(answers[0], Admin):
        assert ring.version == 4, "what was confirmed has happened"
    cluster.check_all()


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("messages", MESSAGE_COUNTS)
def test_a_plan_survives_the_death_of_its_proposer_after_any_message(messages: int) -> None:
    """Whichever stage's proposer dies, the others finish the plan."""
    cluster = MembershipCluster(5)
    cluster.stock()
    cluster.begin(2, Leave("n5"))
    kill_after(cluster, 1, messages)  # This node is the first to advance the plan.
    cluster.world.run(60_000)
    rings = {cluster.nodes[number].ring().version for number in cluster.running()}
    assert rings == {4}, "nobody waits for the one that died"
    if not cluster.ports[1].alive:
        cluster.join(1)
    cluster.check_all()


def propose_without_votes(monkeypatch: pytest.MonkeyPatch, cluster: MembershipCluster) -> list[int]:
    """Drop all votes for n1, and give it a change that is valid only once. Returns the versions on which it was
    tried."""
    decisions = cluster.nodes[1].ring_service.decisions
    genuine, transmit = decisions.decide, cluster.transmit
    tried: list[int] = []

    def once(change: Change, done: OnDecided, awaits_vote: bool = False) -> None:
        def checked(present: ClusterMetadata) -> ClusterMetadata:
            if tried and present.ring.version != tried[0]:
                tried.append(present.ring.version)
                raise CallerError("it makes no sense any more")
            tried[:] = [present.ring.version]
            return change(present)

        genuine(checked, done, awaits_vote=awaits_vote)

    def without_assents(sender: int, target: int, message: PeerMessage) -> None:
        if not (target == 1 and isinstance(message, Assent)):
            transmit(sender, target, message)

    monkeypatch.setattr(decisions, "decide", once)
    monkeypatch.setattr(cluster, "transmit", without_assents)
    return tried


def test_a_change_that_another_proposer_completes_is_not_reported_as_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n1 receives no votes, and n2 completes n1's proposal. n1 must report success, and not apply its change again."""
    cluster = MembershipCluster(3)
    tried = propose_without_votes(monkeypatch, cluster)
    answers: dict[int, Admin | Failure] = {}
    cluster.nodes[1].admin.set_bucket(b"first", {"ttl": "7"}, lambda reply: answers.update({1: reply}))
    cluster.run_until(lambda: cluster.nodes[3].rings.chain.undecided_ring is not None, "it is voted for")
    cluster.nodes[2].admin.set_bucket(b"second", {"ttl": "8"}, lambda reply: answers.update({2: reply}))
    cluster.run_until(lambda: len(answers) == 2, "both are answered")
    assert tried == [1], "it was proposed upon one ring, and is not asked for again"
    assert all(isinstance(answer, Admin) for answer in answers.values()), answers
    assert [cluster.nodes[3].bucket_properties(bucket).ttl for bucket in (b"first", b"second")] == [7, 8]


def hold_syncs_without_withdrawal(cluster: MembershipCluster) -> list[Any]:
    """Hold the syncs of n1. It cannot compare its disk with the others, and so still receives their rings."""
    cluster.drops = lambda sender, target, message: isinstance(message, SyncProbe)
    cluster.engines[1].held_syncs = []
    return cluster.engines[1].held_syncs


def test_a_change_is_reported_as_done_only_once_its_ring_is_durable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n2 completes n1's proposal while n1's disk is slow. n1 must report success only once that ring is durable on
    it."""
    cluster, answers = MembershipCluster(3), list[Admin | Failure]()
    tried = propose_without_votes(monkeypatch, cluster)
    cluster.nodes[1].admin.set_bucket(b"first", {"ttl": "7"}, answers.append)
    chains = {number: cluster.nodes[number].rings.chain for number in cluster.nodes}
    cluster.run_until(lambda: None not in {chain.undecided_ring for chain in chains.values()}, "all have voted for it")
    held = hold_syncs_without_withdrawal(cluster)
    cluster.run_until(lambda: chains[1].ring.version == 2, "another proposer has brought it to its end")
    cluster.world.run(5_000)
    assert chains[1].confirmed.version == 1
    assert answers == []
    assert tried == [1]
    cluster.engines[1].held_syncs = None
    for synced in held:
        synced(None)
    cluster.run_until(lambda: bool(answers), "it is answered")
    assert isinstance(answers[0], Admin) and answers[0].document["ttl"] == 7, answers


def test_a_metadata_change_has_an_unknown_outcome_if_its_proposers_disk_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """n1 hears that its change was decided, and then its disk fails. The other members use the new ring, and n1 does
    not."""
    cluster, answers = MembershipCluster(3), list[Admin | Failure]()
    propose_without_votes(monkeypatch, cluster)
    cluster.nodes[1].admin.set_bucket(b"first", {"ttl": "7"}, answers.append)
    chains = {number: cluster.nodes[number].rings.chain for number in cluster.nodes}
    cluster.run_until(lambda: None not in {chain.undecided_ring for chain in chains.values()}, "all have voted for it")
    held = hold_syncs_without_withdrawal(cluster)
    cluster.run_until(lambda: chains[1].ring.version == 2, "another proposer has brought it to its end")
    cluster.world.run(5_000)
    for synced in held:
        synced(StorageError("the disk is broken"))
    cluster.run_until(lambda: bool(answers), "it is answered")
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown", answers
    assert cluster.nodes[3].bucket_properties(b"first").ttl == 7


def test_a_change_that_was_decided_and_then_overridden_is_not_applied_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """n1 misses both the decision on its proposal and a later change. Applying its change again would undo the later
    one."""
    cluster = MembershipCluster(3)
    transmit = cluster.transmit
    deaf_to: tuple[type[PeerMessage], ...] = (Assent,)

    def without_rings(sender: int, target: int, message: PeerMessage) -> None:
        if not (target == 1 and isinstance(message, deaf_to)):
            transmit(sender, target, message)

    monkeypatch.setattr(cluster, "transmit", without_rings)
    answers: dict[int, Admin | Failure] = {}
    cluster.nodes[1].admin.set_bucket(b"b", {"ttl": "7"}, lambda reply: answers.update({1: reply}))
    chain = cluster.nodes[3].rings.chain
    cluster.run_until(lambda: chain.undecided_ring is not None, "it is voted for")
    deaf_to = (Assent, Announcement, Refusal, Promise, Prepare, Accept)
    cluster.nodes[2].admin.set_bucket(b"b", {"ttl": "8"}, lambda reply: answers.update({2: reply}))
    cluster.run_until(lambda: chain.confirmed.version == 3, "both are decided")
    assert 1 not in answers
    deaf_to = ()
    cluster.run_until(lambda: len(answers) == 2, "both are answered")
    cluster.world.run(10_000)
    assert [node.bucket_properties(b"b").ttl for node in cluster.nodes.values()] == [8, 8, 8]
    assert isinstance(answers[1], Failure) and "aborted or overridden" in answers[1].message, answers[1]
