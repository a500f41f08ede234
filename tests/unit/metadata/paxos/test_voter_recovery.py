"""Voters that have lost their disks, one rule at a time: which must abstain, and how a new cluster starts to vote."""

import pytest

from quorate.metadata.paxos import protocol as rc
from quorate.metadata.paxos.chain import RingChain
from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.paxos.proposer import AttemptEnd, Proposer
from quorate.metadata.paxos.protocol import Ballot, Reason, RingValue
from quorate.metadata.paxos.recovery import RecoveryRound
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP
from tests.unit.metadata.paxos.votes import (
    assert_refused,
    cast_vote,
    make_voter,
    ring,
    run_proposal,
    save_and_get_reply,
)


def recover_voter(wiped: RingChain, others: list[RingChain], nonce: int = 1) -> RecoveryRound:
    recovery = RecoveryRound(wiped.number, wiped.ring, wiped.votes, nonce)
    for to, question in recovery.questions():
        for other in others:
            if other.number == to:
                recovery.on_answer(to, other.on_recovery_question(question))
    return recovery


def test_a_wiped_voter_abstains_for_the_current_ring_version_and_votes_for_the_next() -> None:
    one, two = ring(1), ring(2)
    wiped = make_voter(1, one, Memory.LOST)
    assert_refused(wiped.on_prepare(2, rc.Prepare(one.id, Ballot(1, 2))), Reason.ABSTAINS)
    busy = make_voter(3, one)
    save_and_get_reply(busy.begin(two)).start()
    counting = make_voter(2, one)
    proposer: Proposer = save_and_get_reply(counting.begin(two))
    proposer.on_reply(3, save_and_get_reply(busy.on_prepare(2, rc.Prepare(one.id, proposer.ballot))))
    proposer.on_reply(3, rc.Promise(one.id, proposer.ballot, None))
    assert proposer.awaits_votes
    recovery = recover_voter(wiped, [counting, busy])
    save_and_get_reply(wiped.recover(recovery))
    assert wiped.memory is Memory.ABSTAINING
    assert_refused(wiped.on_prepare(2, rc.Prepare(one.id, Ballot(1, 2))), Reason.ABSTAINS)
    save_and_get_reply(wiped.learn(two))
    assert isinstance(save_and_get_reply(wiped.on_prepare(2, rc.Prepare(two.id, Ballot(1, 2)))), rc.Promise)


def test_a_wiped_voter_never_votes_again_without_recovery() -> None:
    wiped = make_voter(1, ring(1), Memory.LOST)
    save_and_get_reply(wiped.learn(ring(2)))
    save_and_get_reply(wiped.learn(ring(3)))
    assert_refused(wiped.on_prepare(2, rc.Prepare(ring(3).id, Ballot(1, 2))), Reason.ABSTAINS)


def test_a_wiped_voter_does_not_trust_a_lagging_peer() -> None:
    """The voter voted on top of ring 2, lost its disk, and first hears of ring 1. Abstaining only there would be
    unsafe."""
    one, two = ring(1), ring(2)
    chains = {number: make_voter(number, one) for number in (1, 2, 3)}
    assert run_proposal(chains, 1, two) == two
    save_and_get_reply(chains[1].learn(two))
    cast_vote(chains[1], two, Ballot(1, 1), ring(3, body=b"forgotten"))
    wiped = make_voter(1, one, Memory.LOST)
    lagging = recover_voter(wiped, [chains[2], chains[3]])
    assert not lagging.done, "somebody voted upon ring 1: ring 2 may be decided"
    save_and_get_reply(chains[2].learn(two))
    ahead = recover_voter(wiped, [chains[2], chains[3]])
    assert not ahead.done
    assert ahead.newer == two
    save_and_get_reply(wiped.learn(two))
    save_and_get_reply(chains[3].learn(two))
    assert recover_voter(wiped, [chains[2], chains[3]]).done
    assert wiped.memory is Memory.LOST


@pytest.mark.parametrize(("voters", "needed"), [(2, 1), (3, 2), (4, 2), (5, 3)])
def test_voter_recovery_needs_enough_intact_voters_to_intersect_every_majority(voters: int, needed: int) -> None:
    one = ring(1, tuple(range(1, voters + 1)))
    wiped = make_voter(1, one, Memory.LOST)
    for count in range(1, voters):
        done = recover_voter(wiped, [make_voter(number, one) for number in range(2, 2 + count)]).done
        assert done == (count >= needed)


def new_cluster_voters(voters: tuple[int, ...] = (1, 2, 3)) -> dict[int, RingChain]:
    """Return the voters of a new cluster, each of which has found out that no other voter remembers anything."""
    one = ring(1, voters)
    chains = {number: make_voter(number, one, Memory.LOST) for number in voters}
    for number in voters:
        recovery = recover_voter(chains[number], list(chains.values()))
        assert recovery.memory is Memory.FOUNDING
        save_and_get_reply(chains[number].recover(recovery))
        assert chains[number].memory is Memory.FOUNDING
    return chains


@pytest.mark.parametrize("voters", [(1,), (1, 2), (1, 2, 3), (1, 2, 3, 4, 5)])
def test_a_new_cluster_without_any_stored_votes_starts_to_vote(voters: tuple[int, ...]) -> None:
    chains = new_cluster_voters(voters)
    two, three = ring(2, voters), ring(3, voters)
    assert run_proposal(chains, 1, two) == two
    for node in chains.values():
        save_and_get_reply(node.learn(two))
        assert node.memory is Memory.RECOVERED
    assert run_proposal(chains, voters[-1], three) == three


def test_a_cluster_counts_as_new_only_once_all_others_report_no_stored_votes() -> None:
    one = ring(1)
    wiped = make_voter(1, one, Memory.LOST)
    lost = make_voter(2, one, Memory.LOST)
    assert recover_voter(wiped, [lost]).memory is None
    for other in (
        make_voter(3, one),
        make_voter(3, one, Memory.ABSTAINING),
        make_voter(3, one, Memory.RECOVERED),
        make_voter(3, ring(2)),
    ):
        assert recover_voter(wiped, [lost, other]).memory is None, "two of three were wiped: a lost majority"
    found = recover_voter(wiped, [lost, make_voter(3, one, Memory.FOUNDING)])
    assert (found.memory, found.majority_is_at_base) == (Memory.FOUNDING, True)


def test_a_wiped_voter_votes_at_once_if_the_others_are_intact_and_no_vote_is_in_progress() -> None:
    """Otherwise it would have no vote until the next ring, and one more lost disk would cost the majority."""
    one, two = ring(1), ring(2)
    chains = {number: make_voter(number, one) for number in (2, 3)}
    save_and_get_reply(chains[3].on_prepare(2, rc.Prepare(one.id, Ballot(4, 2))))
    wiped = make_voter(1, one, Memory.LOST)
    assert recover_voter(wiped, [chains[2]]).memory is None
    recovery = recover_voter(wiped, list(chains.values()))
    assert (recovery.memory, recovery.promised) == (Memory.RECOVERED, Ballot(4, 2))
    save_and_get_reply(wiped.recover(recovery))
    assert_refused(wiped.on_prepare(3, rc.Prepare(one.id, Ballot(3, 3))), Reason.OUTBID)
    assert run_proposal({1: wiped, 2: chains[2], 3: make_voter(3, one, Memory.LOST)}, 1, two) == two


def test_an_abstaining_voter_keeps_asking_until_no_vote_is_in_progress() -> None:
    one = ring(1, (1, 2, 3, 4, 5))
    wiped = make_voter(1, one, Memory.LOST)
    others = [make_voter(number, one) for number in (2, 3, 4, 5)]
    for count, memory in ((2, None), (3, Memory.ABSTAINING), (4, Memory.RECOVERED)):
        assert wiped.is_recovering
        recovery = recover_voter(wiped, others[:count])
        assert recovery.memory is memory
        if memory is not None:
            save_and_get_reply(wiped.recover(recovery))
            assert wiped.memory is memory
    assert not wiped.is_recovering
    forgetful = [make_voter(2, one, Memory.ABSTAINING), *others[1:]]
    assert recover_voter(make_voter(1, one, Memory.LOST), forgetful).memory is Memory.RECOVERED


def test_a_wiped_member_runs_voter_recovery_even_if_it_is_not_a_voter() -> None:
    """A joining node that lost its disk during its plan does not vote, but still asks all voters."""
    one = ring(1)
    wiped = make_voter(9, one, Memory.LOST)
    chains = [make_voter(number, one) for number in (1, 2, 3)]
    assert recover_voter(wiped, chains[:2]).memory is Memory.ABSTAINING
    assert recover_voter(wiped, chains).memory is Memory.RECOVERED


def test_members_that_were_all_restored_in_the_middle_of_a_vote_can_vote_again() -> None:
    """They must behave like a new cluster, or each would wait forever for the old votes to be settled."""
    one = ring(1)
    chains = {number: make_voter(number, one) for number in (1, 2, 3)}
    for number in (1, 2):
        cast_vote(chains[number], one, Ballot(1, 1), ring(2, body=b"forgotten"))
    for each in chains.values():
        save_and_get_reply(each.forget())
    for number in (2, 3, 1):
        save_and_get_reply(chains[number].recover(recover_voter(chains[number], list(chains.values()))))
    assert run_proposal(chains, 3, ring(2)) == ring(2)


def test_a_wiped_voter_does_not_treat_a_cluster_with_votes_as_new() -> None:
    chains = new_cluster_voters()
    cast_vote(chains[2], ring(1), Ballot(1, 2), ring(2, body=b"accepted"))
    wiped = make_voter(1, ring(1), Memory.LOST)
    recovery = recover_voter(wiped, [chains[2], chains[3]])
    assert recovery.memory is None


def test_a_vote_from_before_a_disk_wipe_cannot_decide_a_second_ring() -> None:
    """Voter 1 votes for 2's ring, loses its disk while the answer is in flight, and could then vote for 3's ring
    too."""
    chains = new_cluster_voters()
    one, ours, theirs = ring(1), ring(2, body=b"ours"), ring(2, body=b"theirs")
    proposer: Proposer = save_and_get_reply(chains[2].begin(ours))
    prepare = dict(proposer.start())[1]
    assert isinstance(prepare, rc.Prepare)
    accepts = dict(proposer.on_reply(1, save_and_get_reply(chains[1].on_prepare(2, prepare))))
    assert isinstance(accepts[1], rc.Accept)
    late = save_and_get_reply(chains[1].on_accept(2, accepts[1]))
    wiped = make_voter(1, one, Memory.LOST)
    assert recover_voter(wiped, [chains[2], chains[3]]).memory is None, "2 counts votes"
    proposer.on_timeout()
    recovery = recover_voter(wiped, [chains[2], chains[3]])
    assert recovery.memory is Memory.FOUNDING
    save_and_get_reply(wiped.recover(recovery))
    assert run_proposal({1: wiped, 3: chains[3]} | {2: make_voter(2, one, Memory.LOST)}, 3, theirs) == theirs
    assert proposer.on_reply(1, late) == []
    assert proposer.outcome is not None and proposer.outcome.end is AttemptEnd.LATE


def test_starting_a_second_proposal_attempt_ends_the_first_one() -> None:
    node = make_voter(1, ring(1))
    first: Proposer = save_and_get_reply(node.begin(ring(2)))
    second: Proposer = save_and_get_reply(node.begin(ring(2)))
    assert first.outcome is not None and first.outcome.end is AttemptEnd.LATE
    assert second.outcome is None and second.ballot > first.ballot


def test_a_ballot_of_an_earlier_incarnation_is_not_used_again() -> None:
    """Reusing the ballot would be unsafe, because messages that carry it may still be in flight."""
    chains = new_cluster_voters()
    save_and_get_reply(chains[3].on_prepare(1, rc.Prepare(ring(1).id, Ballot(7, 1))))
    wiped = make_voter(1, ring(1), Memory.LOST)
    recovery = recover_voter(wiped, [chains[2], chains[3]])
    impossible = rc.RecoveryAnswer(ring(1).id, 1, True, None, True, True, Ballot(rc.ROUND_MAX, 2))
    recovery.on_answer(2, impossible)
    save_and_get_reply(wiped.recover(recovery))
    assert wiped.memory is Memory.FOUNDING
    proposer: Proposer = save_and_get_reply(wiped.begin(ring(2)))
    assert proposer.ballot == Ballot(8, 1)


def test_a_wiped_sole_voter_stops_voting_when_it_learns_of_much_newer_rings() -> None:
    alone = ring(1, (1,))
    for version, memory in ((2, Memory.RECOVERED), (3, Memory.LOST), (40, Memory.LOST)):
        node = new_cluster_voters((1,))[1]
        save_and_get_reply(node.learn(ring(version, (1, 2, 3))))
        assert node.memory is memory, "it may have voted on ring 3, or 40"
    forced = make_voter(1, alone, Memory.FOUNDING)
    save_and_get_reply(forced.learn(ring(2, (1,), forced=1)))
    assert forced.memory is Memory.LOST
    wiped = make_voter(1, alone, Memory.LOST)
    save_and_get_reply(wiped.force(ring(2, (1,), forced=1)))
    assert run_proposal({1: wiped}, 1, ring(3, (1,), forced=1)).version == 3


def test_recovery_ignores_answers_from_wiped_voters_non_members_and_earlier_requests() -> None:
    one = ring(1, (1, 2, 3))
    wiped = make_voter(1, one, Memory.LOST)
    forgetful = [make_voter(2, one, Memory.LOST), make_voter(3, one, Memory.ABSTAINING)]
    assert not recover_voter(wiped, forgetful).done
    recovery = RecoveryRound(1, one, rc.one_vote_each(one), nonce=2)
    for sender, nonce in ((2, 1), (3, 1), (1, 2), (4, 2), (2, 2), (2, 2)):
        recovery.on_answer(sender, rc.RecoveryAnswer(one.id, nonce, True))
    assert not recovery.done
    recovery.on_answer(3, rc.RecoveryAnswer(one.id, 2, True))
    assert recovery.done


def test_a_recovery_reply_for_an_outdated_ring_changes_nothing() -> None:
    one = ring(1)
    wiped = make_voter(1, one, Memory.LOST)
    recovery = recover_voter(wiped, [make_voter(2, one), make_voter(3, one)])
    save_and_get_reply(wiped.learn(ring(2)))
    save_and_get_reply(wiped.recover(recovery))
    assert wiped.memory is Memory.LOST


def test_a_voter_must_recover_again_after_a_ring_is_forced() -> None:
    """A forced ring may predate the loss of the disk, so the voter may have voted on top of it."""
    wiped = make_voter(1, ring(1), Memory.RECOVERED)
    memories = []
    for following in (ring(2), ring(3, forced=1)):
        save_and_get_reply(wiped.learn(following))
        memories.append(wiped.memory)
    assert memories == [Memory.RECOVERED, Memory.LOST]


def forced_ring_from(base: RingValue, voters: tuple[int, ...], forces: int = 1) -> RingValue:
    return ring(base.version + forces * FORCED_VERSION_JUMP, voters, forced=base.forced + forces)


def test_a_forced_ring_invalidates_a_partial_voter_recovery() -> None:
    """Member 1 forces out member 6. Member 2 votes on top of that ring, is wiped, and meets three that never saw it."""
    one = ring(1, (1, 2, 3, 4, 5, 6))
    forced = forced_ring_from(one, (1, 2, 3, 4, 5))
    wiped = make_voter(2, one, Memory.LOST)
    recovery = recover_voter(wiped, [make_voter(number, one) for number in (3, 4, 5)])
    assert recovery.memory is Memory.ABSTAINING
    save_and_get_reply(wiped.recover(recovery))
    save_and_get_reply(wiped.learn(forced))
    assert wiped.memory is Memory.LOST


@pytest.mark.parametrize(("answering", "memory"), [((3, 4, 5), Memory.LOST), ((1, 3, 4, 5, 6), Memory.RECOVERED)])
def test_a_recovery_that_all_voters_answered_stays_valid_through_later_rings(
    answering: tuple[int, ...], memory: Memory
) -> None:
    """A forced ring can drop decisions made after the disk was lost, so it may be as old as the ring before the
    loss."""
    one, two = (ring(version, (1, 2, 3, 4, 5, 6)) for version in (1, 2))
    left = (1, 2, 3, 4, 5)
    for base, expected in ((one, memory), (two, Memory.RECOVERED)):
        wiped = make_voter(2, one, Memory.LOST)
        save_and_get_reply(wiped.recover(recover_voter(wiped, [make_voter(number, one) for number in answering])))
        save_and_get_reply(wiped.learn(two))
        save_and_get_reply(wiped.learn(forced_ring_from(base, left)))
        assert wiped.memory is expected
        save_and_get_reply(wiped.learn(forced_ring_from(wiped.ring, left, 2)))
        assert wiped.memory is expected, "whatever is forced upon a forced ring is worth no less"


def test_a_ring_forced_from_an_older_version_invalidates_a_voters_recovery() -> None:
    three = ring(3)
    for base, memory in ((ring(2), Memory.LOST), (three, Memory.RECOVERED), (ring(9), Memory.RECOVERED)):
        wiped = make_voter(1, three, Memory.LOST)
        save_and_get_reply(wiped.recover(recover_voter(wiped, [make_voter(2, three), make_voter(3, three)])))
        save_and_get_reply(wiped.learn(forced_ring_from(base, (1, 2))))
        assert wiped.memory is memory


def test_a_founder_keeps_its_vote_only_if_force_is_used_on_ring_version_1_or_2() -> None:
    for version, memory in ((1, Memory.RECOVERED), (2, Memory.RECOVERED), (3, Memory.LOST)):
        node = new_cluster_voters()[2]
        save_and_get_reply(node.learn(forced_ring_from(ring(version), (1, 2))))
        assert node.memory is memory, "somebody remembers more"


def test_a_wiped_voter_that_reached_all_peers_can_vote_after_a_force() -> None:
    one, left = ring(1, (1, 2, 3, 4, 5)), (1, 2, 3)
    stuck = forced_ring_from(one, left)
    nodes = {1: make_voter(1, stuck), 2: make_voter(2, stuck, Memory.LOST), 3: make_voter(3, stuck, Memory.LOST)}
    again = forced_ring_from(stuck, left)
    recovery = recover_voter(nodes[2], [nodes[1], nodes[3]])
    assert recovery.memory is None and recovery.has_result
    save_and_get_reply(nodes[2].recover(recovery))
    assert nodes[2].memory is Memory.LOST
    assert not recover_voter(nodes[3], [nodes[1]]).has_result
    for node in (nodes[2], nodes[3]):
        save_and_get_reply(node.learn(again))
    assert (nodes[2].memory, nodes[3].memory) == (Memory.RECOVERED, Memory.LOST)
