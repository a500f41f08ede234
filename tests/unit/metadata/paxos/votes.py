"""Voters and votes for the tests of consensus on the ring."""

from typing import Any

from quorate.metadata.paxos import protocol as rc
from quorate.metadata.paxos.chain import RingChain
from quorate.metadata.paxos.ledger import HeldReply, LedgerState, Memory
from quorate.metadata.paxos.proposer import AttemptEnd, Proposer
from quorate.metadata.paxos.protocol import Ballot, Reason, RingValue

CLUSTER_ID = "c" * 32


def ring(version: int, voters: tuple[int, ...] = (1, 2, 3), body: bytes = b"", forced: int = 0) -> RingValue:
    return RingValue(CLUSTER_ID, forced, version, voters, body)


def make_voter(number: int, at: RingValue, memory: Memory = Memory.WHOLE) -> RingChain:
    return RingChain(number, LedgerState(at, memory), rc.one_vote_each)


def save_and_get_reply(held: HeldReply[Any]) -> Any:
    held.state_to_sync()
    return held.saved()


def assert_refused(held: HeldReply[Any], reason: Reason) -> rc.Refusal:
    reply = save_and_get_reply(held)
    assert isinstance(reply, rc.Refusal)
    assert reply.reason == reason
    return reply


def cast_vote(voter: RingChain, base: RingValue, ballot: Ballot, value: RingValue) -> None:
    assert isinstance(save_and_get_reply(voter.on_accept(ballot.member, rc.Accept(base.id, ballot, value))), rc.Assent)


def run_proposal(chains: dict[int, RingChain], number: int, value: RingValue) -> RingValue:
    """Run one attempt over a perfect network, without announcing the result."""
    proposer: Proposer = save_and_get_reply(chains[number].begin(value))
    questions = proposer.start()
    while proposer.outcome is None:
        to, question = questions.pop(0)
        voter = chains[to]
        held: HeldReply[Any] = (
            voter.on_prepare(number, question)
            if isinstance(question, rc.Prepare)
            else voter.on_accept(number, question)
        )
        questions += proposer.on_reply(to, save_and_get_reply(held))
    assert proposer.outcome.end is AttemptEnd.DECIDED
    assert proposer.outcome.ring is not None
    return proposer.outcome.ring
