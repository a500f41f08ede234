"""The ring's Paxos, one rule at a time: when replies may leave, which votes count, and which rings are adopted."""

from random import Random
from typing import Any

import msgspec
import pytest

from quorate.base.errors import CallerError, PeerError, Unavailable
from quorate.metadata.paxos import protocol as rc
from quorate.metadata.paxos.chain import LearnOutcome, RingChain
from quorate.metadata.paxos.ledger import LedgerState, Memory
from quorate.metadata.paxos.proposer import (
    ATTEMPTS_MAX,
    BACKOFF_MAX_MS,
    BACKOFF_MIN_MS,
    CATCH_UPS_MAX,
    AttemptEnd,
    Proposer,
    retry_delay_ms,
)
from quorate.metadata.paxos.protocol import NO_BALLOT, Ballot, Reason, RingValue
from quorate.metadata.paxos.recovery import RecoveryRound
from tests.property.ring_network import SeededRng
from tests.support.scenarios.planted_bugs import caught
from tests.unit.metadata.paxos.votes import (
    assert_refused,
    cast_vote,
    make_voter,
    ring,
    run_proposal,
    save_and_get_reply,
)

# --- No reply is sent before its state is durable.


def test_a_voter_does_not_reply_before_its_state_is_handed_to_the_disk() -> None:
    one = ring(1)
    voter = make_voter(2, one)
    held = voter.on_prepare(1, rc.Prepare(one.id, Ballot(1, 1)))
    with pytest.raises(AssertionError, match="not even taken"):
        held.saved()
    state = held.state_to_sync()
    assert state == LedgerState(one, Memory.WHOLE, Ballot(1, 1))
    assert held.saved() == rc.Promise(one.id, Ballot(1, 1), None)


def test_a_repeated_prepare_waits_for_the_same_disk_write_as_the_first() -> None:
    one, question = ring(1), rc.Prepare(ring(1).id, Ballot(1, 1))
    voter = make_voter(2, one)
    first = voter.on_prepare(1, question)
    again = voter.on_prepare(1, question)
    assert first.state_to_sync() == again.state_to_sync() is not None, "the first write is not done yet"
    assert first.saved() == again.saved()
    assert voter.on_prepare(1, question).state_to_sync() is None, "now it is"


def test_a_delayed_disk_write_stores_the_newest_voter_state() -> None:
    one, two = ring(1), ring(2)
    voter = make_voter(2, one)
    early = voter.on_prepare(1, rc.Prepare(one.id, Ballot(1, 1)))
    late = voter.on_accept(1, rc.Accept(one.id, Ballot(1, 1), two))
    newest = late.state_to_sync()
    assert early.state_to_sync() == newest
    early.saved()
    assert voter.on_accept(1, rc.Accept(one.id, Ballot(1, 1), two)).state_to_sync() is None, "one write served both"


def test_a_ring_counts_as_confirmed_once_it_is_durable() -> None:
    one, two = ring(1), ring(2)
    node = make_voter(2, one)
    held = node.learn(two)
    assert node.ring == two
    assert node.confirmed == one
    assert node.ring_if_newer_than(one.id) is None
    assert save_and_get_reply(held) is LearnOutcome.ADOPTED
    assert node.confirmed == two == node.ring_if_newer_than(one.id)
    assert node.ring_if_newer_than(two.id) is None


def test_learning_a_ring_twice_waits_until_it_is_durable_and_writes_it_once() -> None:
    one, two = ring(1), ring(2)
    node = make_voter(2, one)
    first, again = node.learn(two), node.learn(two)
    assert again.state_to_sync() is not None, "a crash would still take the ring away"
    assert save_and_get_reply(again) is LearnOutcome.KNOWN and node.confirmed == two
    assert first.state_to_sync() is None
    assert node.learn(two).state_to_sync() is None, "nothing is written twice"


def test_the_durable_voter_state_round_trips_through_its_encoding() -> None:
    one, two = ring(1), ring(2, (1, 2), b"\x00more")
    voter = make_voter(2, one)
    cast_vote(voter, one, Ballot(3, 1), two)
    state = voter.on_accept(1, rc.Accept(one.id, Ballot(4, 1), two)).state_to_sync()
    assert state is not None
    assert state.accepted == rc.Accepted(Ballot(4, 1), two)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(state), type=LedgerState) == state


# --- Voting --------------------------------------------------------------------------------------------------------


def test_a_paxos_promise_is_binding_and_reports_the_voters_earlier_vote() -> None:
    one, two, other = ring(1), ring(2, body=b"a"), ring(2, body=b"b")
    voter = make_voter(2, one)
    cast_vote(voter, one, Ballot(1, 1), two)
    promise = save_and_get_reply(voter.on_prepare(3, rc.Prepare(one.id, Ballot(2, 3))))
    assert promise == rc.Promise(one.id, Ballot(2, 3), rc.Accepted(Ballot(1, 1), two))
    late = rc.Accept(one.id, Ballot(2, 1), other)
    assert assert_refused(voter.on_accept(1, late), Reason.OUTBID).promised == Ballot(2, 3)
    assert_refused(voter.on_prepare(1, rc.Prepare(one.id, Ballot(2, 1))), Reason.OUTBID)
    assert voter.undecided_ring == two


def test_a_voter_votes_only_on_the_successor_of_its_newest_ring() -> None:
    one, two, three = ring(1), ring(2), ring(3)
    voter = make_voter(2, two)
    told = assert_refused(voter.on_prepare(1, rc.Prepare(one.id, Ballot(9, 1))), Reason.OUTDATED)
    assert told.ring == two
    assert_refused(voter.on_prepare(1, rc.Prepare(three.id, Ballot(9, 1))), Reason.BEHIND)
    assert_refused(voter.on_prepare(1, rc.Prepare(ring(2, body=b"another").id, Ballot(9, 1))), Reason.FORKED)
    assert_refused(make_voter(4, two).on_prepare(1, rc.Prepare(two.id, Ballot(9, 1))), Reason.ABSTAINS)


def test_a_lagging_voter_stores_the_newer_ring_and_its_promise_in_one_disk_write() -> None:
    one, five = ring(1), ring(5, (2, 3, 4))
    voter = make_voter(2, one)
    cast_vote(voter, one, Ballot(1, 1), ring(2))
    held = voter.on_prepare(4, rc.Prepare(five.id, Ballot(1, 4), five))
    assert held.state_to_sync() == LedgerState(five, Memory.WHOLE, Ballot(1, 4))
    assert isinstance(held.saved(), rc.Promise)


@pytest.mark.parametrize(
    ("sender", "message"),
    [
        (1, rc.Prepare(ring(1).id, Ballot(1, 3))),
        (1, rc.Prepare(ring(1).id, Ballot(0, 1))),
        (1, rc.Prepare(ring(1).id, Ballot(rc.ROUND_MAX + 1, 1))),
        (7, rc.Prepare(ring(1).id, Ballot(1, 7))),
        (1, rc.Prepare(ring(2).id, Ballot(1, 1), ring(3))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), ring(3))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), ring(2, forced=1))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), ring(2, ()))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), ring(2, (2, 1)))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), ring(2, (0, 1)))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), ring(2, body=bytes(rc.RING_BYTES_MAX + 1)))),
        (1, rc.Accept(ring(1).id, Ballot(1, 1), msgspec.structs.replace(ring(2), cluster_id="d" * 32))),
    ],
)
def test_invalid_proposals_change_nothing(sender: int, message: Any) -> None:
    voter = make_voter(2, ring(1))
    with pytest.raises(PeerError):
        voter.on_prepare(sender, message) if isinstance(message, rc.Prepare) else voter.on_accept(sender, message)
    assert voter.ring == ring(1)
    assert voter.undecided_ring is None


def test_one_paxos_attempt_cannot_propose_two_different_rings() -> None:
    one = ring(1)
    voter = make_voter(2, one)
    cast_vote(voter, one, Ballot(1, 1), ring(2, body=b"a"))
    with pytest.raises(PeerError, match="two different rings with the same ballot"):
        voter.on_accept(1, rc.Accept(one.id, Ballot(1, 1), ring(2, body=b"b")))


# --- Proposing -----------------------------------------------------------------------------------------------------


def start_proposer(voters: tuple[int, ...] = (1, 2, 3)) -> Proposer:
    proposer: Proposer = save_and_get_reply(make_voter(1, ring(1, voters)).begin(ring(2, voters, b"mine")))
    return proposer


def end_of(proposer: Proposer) -> AttemptEnd | None:
    return None if proposer.outcome is None else proposer.outcome.end


def test_a_single_voter_decides_a_proposal_alone() -> None:
    lone = make_voter(1, ring(1, (1,)))
    assert run_proposal({1: lone}, 1, ring(2, (1, 2))) == ring(2, (1, 2))


def test_a_proposer_adopts_the_highest_vote_among_the_promises() -> None:
    proposer = start_proposer((1, 2, 3, 4, 5))
    base, ballot = proposer.base.id, proposer.ballot
    proposer = Proposer(
        proposer.base,
        rc.one_vote_each(proposer.base),
        Ballot(9, 1),
        proposer.value,
        rc.Accepted(Ballot(2, 2), ring(2, body=b"low")),
    )
    ballot = Ballot(9, 1)
    proposer.on_reply(2, rc.Promise(base, ballot, rc.Accepted(Ballot(3, 1), ring(2, body=b"high"))))
    questions = proposer.on_reply(3, rc.Promise(base, ballot, None))
    assert [(to, question.value.body) for to, question in questions if isinstance(question, rc.Accept)] == [
        (to, b"high") for to in (1, 2, 3, 4, 5)
    ]


def test_a_proposer_ignores_duplicate_votes_and_those_of_non_voters_or_other_ballots() -> None:
    proposer = start_proposer()
    base, ballot = proposer.base.id, proposer.ballot
    useless: list[tuple[int, rc.Reply]] = [
        (4, rc.Promise(base, ballot, None)),
        (1, rc.Promise(base, ballot, None)),
        (2, rc.Promise(ring(1).id, Ballot(2, 1), None)),
        (2, rc.Promise(ring(5).id, ballot, None)),
        (2, rc.Promise(base, ballot, rc.Accepted(Ballot(1, 1), ring(7)))),
        (2, rc.Assent(base, ballot)),
        (3, rc.Assent(base, ballot)),
    ]
    for sender, reply in useless:
        assert proposer.on_reply(sender, reply) == []
    assert len(proposer.on_reply(2, rc.Promise(base, ballot, None))) == 3
    for sender in (2, 2, 4):
        proposer.on_reply(sender, rc.Assent(base, ballot))
    assert end_of(proposer) is None
    proposer.on_reply(1, rc.Assent(base, ballot))
    assert end_of(proposer) is AttemptEnd.DECIDED


def test_a_proposal_ends_as_outbid_once_too_few_voters_can_still_accept_it() -> None:
    proposer = start_proposer((1, 2, 3, 4))
    base, ballot = proposer.base.id, proposer.ballot
    for _ in range(2):
        proposer.on_reply(2, rc.Refusal(base, ballot, Reason.OUTBID, Ballot(7, 4)))
    assert end_of(proposer) is None
    proposer.on_reply(3, rc.Refusal(base, ballot, Reason.ABSTAINS))
    assert proposer.outcome is not None
    assert (proposer.outcome.end, proposer.outcome.highest) == (AttemptEnd.OUTBID, Ballot(7, 4))
    again: Proposer = save_and_get_reply(make_voter(1, proposer.base).begin(proposer.value, proposer.outcome.highest))
    assert again.ballot == Ballot(8, 1)


def test_a_proposal_on_an_old_ring_ends_by_learning_the_newer_one() -> None:
    proposer = start_proposer()
    refused = rc.Refusal(proposer.base.id, proposer.ballot, Reason.OUTDATED, ring=ring(4))
    proposer.on_reply(2, refused)
    assert proposer.outcome is not None
    assert (proposer.outcome.end, proposer.outcome.ring) == (AttemptEnd.OUTDATED, ring(4))


OTHER_CLUSTERS_RING = msgspec.structs.replace(ring(9), cluster_id="d" * 32)


@pytest.mark.parametrize("told", [None, ring(1), ring(9, ()), OTHER_CLUSTERS_RING])
def test_a_proposer_treats_an_unproven_outdated_reply_as_being_outbid(
    told: RingValue | None,
) -> None:
    proposer = start_proposer()
    refused = rc.Refusal(proposer.base.id, proposer.ballot, Reason.OUTDATED, ring=told)
    proposer.on_reply(2, refused)
    assert end_of(proposer) is None
    proposer.on_reply(3, refused)
    assert end_of(proposer) is AttemptEnd.OUTBID


@pytest.mark.parametrize("told", [ring(1), ring(9, ()), OTHER_CLUSTERS_RING])
def test_voter_recovery_keeps_the_newest_ring_among_its_answers(told: RingValue) -> None:
    recovery = RecoveryRound(1, ring(1), rc.one_vote_each(ring(1)), 1)
    recovery.on_answer(2, rc.RecoveryAnswer(ring(1).id, 1, False, ring(5)))
    recovery.on_answer(3, rc.RecoveryAnswer(ring(1).id, 1, False, ring(4)))
    recovery.on_answer(3, rc.RecoveryAnswer(ring(1).id, 1, False, told))
    assert recovery.newer == ring(5)


def test_a_voter_that_is_behind_is_sent_the_ring_a_bounded_number_of_times() -> None:
    proposer = start_proposer()
    behind = rc.Refusal(proposer.base.id, proposer.ballot, Reason.BEHIND)
    sent = [proposer.on_reply(2, behind) for _ in range(CATCH_UPS_MAX + 2)]
    question = (2, rc.Prepare(proposer.base.id, proposer.ballot, proposer.base))
    assert sent == [[question]] * CATCH_UPS_MAX + [[], []]


def test_a_proposal_attempt_that_has_timed_out_ignores_later_replies() -> None:
    proposer = start_proposer()
    proposer.on_timeout()
    assert proposer.outcome is not None
    assert proposer.outcome.end is AttemptEnd.LATE
    assert proposer.on_reply(2, rc.Promise(proposer.base.id, proposer.ballot, None)) == []


def test_a_restarted_proposer_does_not_reuse_a_ballot() -> None:
    node = make_voter(1, ring(1))
    held = node.begin(ring(2, body=b"before"))
    state = held.state_to_sync()
    assert state is not None
    ballot = held.saved().ballot
    assert save_and_get_reply(RingChain(1, state, rc.one_vote_each).begin(ring(2, body=b"after"))).ballot > ballot
    assert save_and_get_reply(node.begin(ring(2, body=b"beside"))).ballot > ballot


def test_a_member_that_may_not_propose_a_ring_gets_an_error_with_advice() -> None:
    with pytest.raises(CallerError, match="Plan the change again"):
        make_voter(1, ring(2)).begin(ring(2))
    for node in (
        make_voter(1, ring(1), Memory.LOST),
        make_voter(4, ring(1)),
        make_voter(1, ring(1), Memory.ABSTAINING),
    ):
        with pytest.raises(Unavailable, match="another node"):
            node.begin(ring(2))


def test_two_concurrent_joins_both_succeed() -> None:
    one = ring(1)
    chains = {number: make_voter(number, one) for number in (1, 2, 3, 4, 5)}
    four = run_proposal(chains, 1, ring(2, (1, 2, 3, 4)))
    assert run_proposal(chains, 2, ring(2, (1, 2, 3, 5))) == four, "the second attempt finishes the first one's"
    save_and_get_reply(chains[2].learn(four))
    # The joining node is already a voter, and receives the base ring together with the question.
    assert run_proposal(chains, 2, ring(3, (1, 2, 3, 4, 5))).voters == (1, 2, 3, 4, 5)


def test_proposal_retries_back_off_randomly_and_are_bounded() -> None:
    rng = SeededRng(Random(5))
    first = [retry_delay_ms(1, rng) for _ in range(50)]
    later = [retry_delay_ms(ATTEMPTS_MAX - 1, rng) for _ in range(50)]
    assert len(set(first)) == 50
    assert all(d is not None and BACKOFF_MIN_MS <= d <= 3 * BACKOFF_MIN_MS for d in first)
    assert all(d is not None and d <= BACKOFF_MIN_MS + BACKOFF_MAX_MS for d in later)
    assert max(d for d in later if d is not None) > BACKOFF_MAX_MS / 2
    assert retry_delay_ms(ATTEMPTS_MAX, rng) is None


# --- Adopting ------------------------------------------------------------------------------------------------------


def test_a_ring_of_another_cluster_is_refused_with_that_clusters_id() -> None:
    node = make_voter(1, ring(1))
    with pytest.raises(PeerError, match="ddddd"):
        node.learn(msgspec.structs.replace(ring(9), cluster_id="d" * 32))
    assert node.ring == ring(1)


def test_rings_are_ordered_by_force_count_and_then_by_version() -> None:
    node = make_voter(1, ring(3))
    assert save_and_get_reply(node.learn(ring(2))) is LearnOutcome.OLDER
    assert save_and_get_reply(node.learn(ring(3))) is LearnOutcome.KNOWN
    assert save_and_get_reply(node.learn(ring(8))) is LearnOutcome.ADOPTED
    assert save_and_get_reply(node.learn(ring(5, forced=1))) is LearnOutcome.ADOPTED
    assert save_and_get_reply(node.learn(ring(9))) is LearnOutcome.OLDER
    assert node.ring == ring(5, forced=1)


def test_a_node_reports_a_ring_fork_and_keeps_its_own_ring_until_a_newer_one_is_forced() -> None:
    ours, theirs = ring(5, (1,), b"ours", forced=1), ring(5, (2,), b"theirs", forced=1)
    node = make_voter(1, ours)
    assert save_and_get_reply(node.learn(theirs)) is LearnOutcome.FORKED
    assert node.ring == ours
    assert save_and_get_reply(node.learn(ring(6, forced=2))) is LearnOutcome.ADOPTED


def test_a_forced_ring_outranks_others_and_is_served_once_it_is_durable() -> None:
    node = make_voter(1, ring(4))
    forced = ring(5, (1,), forced=1)
    held = node.force(forced)
    assert node.ring_if_newer_than(ring(4).id) is None
    assert save_and_get_reply(held) == rc.Announcement(forced)
    assert node.ring_if_newer_than(ring(99).id) == forced
    assert run_proposal({1: node}, 1, ring(6, (1, 7), forced=1)).position == (1, 6)
    assert save_and_get_reply(node.learn(ring(99))) is LearnOutcome.OLDER
    for wrong in (ring(6, forced=1), ring(5, forced=2), ring(6, (), forced=2)):
        with pytest.raises(CallerError, match="cannot be forced"):
            node.force(wrong)


def test_a_voter_reveals_a_forced_ring_to_a_proposer_only_once_it_is_durable() -> None:
    four, forced = ring(4), ring(5, forced=1)
    node = make_voter(1, four)
    node.force(forced)
    held = node.on_prepare(2, rc.Prepare(four.id, Ballot(1, 2)))
    assert held.state_to_sync() == LedgerState(forced, Memory.WHOLE)
    assert held.saved() == rc.Refusal(four.id, Ballot(1, 2), Reason.OUTDATED, ring=forced)


def test_ballots_are_ordered_by_round_and_then_by_member() -> None:
    assert NO_BALLOT < Ballot(1, 1) < Ballot(1, 2) < Ballot(2, 1)


@pytest.mark.sources
def test_the_tests_catch_a_proposer_that_ignores_votes() -> None:
    with caught("a-proposer-ignores-earlier-votes"):
        test_a_proposer_adopts_the_highest_vote_among_the_promises()


@pytest.mark.sources
def test_the_tests_catch_a_voter_that_does_not_store_its_vote() -> None:
    with caught("a-voter-does-not-note-its-vote"):
        test_a_paxos_promise_is_binding_and_reports_the_voters_earlier_vote()
