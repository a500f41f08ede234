"""A voter loses its disk during two competing proposals, and later votes again. The tests try every order of events.

There are three voters. Voters 1 and 2 each propose a ring, and voter 3 is wiped once. Messages stay deliverable forever
and may arrive at any time, again, or never: that includes messages that voter 3 sent before its wipe. Voters 1 and 2
never receive each other's `Prepare`, so both depend on a promise of voter 3, which it may forget. (Without this
restriction there are 247,052 states, and none decides two rings either.) Planted bugs show that each condition for
voter 3 to vote again is needed.
"""

import copy
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any

import msgspec
import pytest

from quorate.metadata.paxos import protocol as rc
from quorate.metadata.paxos.chain import RingChain
from quorate.metadata.paxos.ledger import HeldReply, LedgerState, Memory
from quorate.metadata.paxos.proposer import Proposer
from quorate.metadata.paxos.recovery import RecoveryRound
from tests.property.ring_network import first_ring, ring_after_command

BASE_RING = first_ring((1, 2, 3))
PROPOSED_RINGS = {1: ring_after_command(BASE_RING, ("tag", 1)), 2: ring_after_command(BASE_RING, ("tag", 2))}
WIPED_VOTER = 3
RECOVERY_QUESTION = rc.RecoveryQuestion(BASE_RING.id, 9)
STATES_MAX = 50_000

MonkeyPatch = pytest.MonkeyPatch
Event = tuple[Any, ...]
AddressedMessage = tuple[int, int, Any]
"""(sender, receiver, message)"""


@dataclass(frozen=True)
class ModelState:
    states: tuple[LedgerState, ...]
    """The state of voters 1, 2 and 3, which is always durable here."""
    proposers: tuple[Proposer, Proposer]
    messages: tuple[AddressedMessage, ...]
    """The messages, each once, in the order in which they were first sent."""
    wiped: bool = False
    answers: frozenset[tuple[int, rc.RecoveryAnswer]] = frozenset()
    """The answers that voter 3 has received since it lost its disk."""

    def key(self) -> Any:
        told = tuple(
            (
                tuple(sorted(p._promises)),
                None if p._accepting_voters is None else tuple(sorted(p._accepting_voters)),
                p.value,
                p.outcome,
            )
            for p in self.proposers
        )
        return self.states, told, frozenset(self.messages), self.wiped, self.answers

    def sent(self, messages: Iterable[AddressedMessage]) -> tuple[AddressedMessage, ...]:
        return tuple(dict.fromkeys([*self.messages, *messages]))

    def chain(self, number: int) -> RingChain:
        chain = RingChain(number, self.states[number - 1], rc.one_vote_each)
        if number != WIPED_VOTER:
            chain._attempt = self.proposers[number - 1]
        return chain

    def saved(self, number: int, held: HeldReply[Any]) -> ModelState:
        """Return the state after the data that `held` depends on has become durable."""
        state = held.state_to_sync()
        held.saved()
        if state is None:
            return self
        return replace(self, states=tuple(state if at == number else s for at, s in enumerate(self.states, 1)))


def initial_state() -> ModelState:
    world = ModelState((LedgerState(BASE_RING, Memory.WHOLE),) * 3, (None, None), ())  # type: ignore[arg-type]
    proposers = []
    messages: list[AddressedMessage] = []
    for number in (1, 2):
        held = RingChain(number, world.states[number - 1], rc.one_vote_each).begin(PROPOSED_RINGS[number])
        world = world.saved(number, held)
        proposers.append(held.saved())
        messages += [(number, to, message) for to, message in proposers[-1].start() if to == WIPED_VOTER]
    return replace(world, proposers=(proposers[0], proposers[1]), messages=tuple(messages))


def events(world: ModelState) -> list[Event]:
    found: list[Event] = [("late", 1), ("late", 2), *(("deliver", *message) for message in world.messages)]
    if not world.wiped:
        return [*found, ("wipe",)]
    if Memory(world.states[WIPED_VOTER - 1].memory) in (Memory.LOST, Memory.ABSTAINING):
        asked = [voter for voter, _ in world.answers]
        found += [("ask", voter) for voter in (1, 2) if voter not in asked] + [("recover",)]
    return found


def state_after(world: ModelState, event: Event) -> ModelState | None:
    """Return the state after `event`, or None if it has no effect."""
    if event[0] == "deliver":
        return deliver(world, *event[1:])
    if event[0] == "late":
        proposers, proposer = copy_proposer(world, event[1])
        proposer.on_timeout()
        return replace(world, proposers=proposers)
    if event[0] == "wipe":
        states = (*world.states[:2], LedgerState(BASE_RING, Memory.LOST))
        return replace(world, states=states, wiped=True)
    if event[0] == "ask":
        outcome = world.proposers[event[1] - 1].outcome
        if outcome is not None and outcome.ring is not None:
            return None  # The proposer has adopted the ring that it got decided, and announces it.
        answer = world.chain(event[1]).on_recovery_question(RECOVERY_QUESTION)
        return replace(world, answers=world.answers | {(event[1], answer)})
    recovery = RecoveryRound(WIPED_VOTER, BASE_RING, rc.one_vote_each(BASE_RING), RECOVERY_QUESTION.nonce)
    for voter, answer in world.answers:
        recovery.on_answer(voter, answer)
    if recovery.memory is None:
        return None
    return world.saved(WIPED_VOTER, world.chain(WIPED_VOTER).recover(recovery))


def copy_proposer(world: ModelState, number: int) -> tuple[tuple[Proposer, Proposer], Proposer]:
    """Copy proposer `number`, so that a step can change it. Returns both proposers with the copy in place, and the
    copy."""
    proposer = copy.copy(world.proposers[number - 1])
    proposer._promises = dict(proposer._promises)
    proposer._accepting_voters = None if proposer._accepting_voters is None else list(proposer._accepting_voters)
    return ((proposer, world.proposers[1]) if number == 1 else (world.proposers[0], proposer)), proposer


def deliver(world: ModelState, sender: int, to: int, message: Any) -> ModelState | None:
    if isinstance(message, rc.Prepare | rc.Accept):
        chain = world.chain(to)
        held: HeldReply[Any] = (
            chain.on_prepare(sender, message) if isinstance(message, rc.Prepare) else chain.on_accept(sender, message)
        )
        following = world.saved(to, held)
        if isinstance(held.saved(), rc.Refusal):
            return None  # A refusal only ends the attempt sooner, so it is not explored.
        return replace(following, messages=world.sent([(to, sender, held.saved())]))
    if world.proposers[to - 1].outcome is not None:
        return None
    proposers, proposer = copy_proposer(world, to)
    sent = [(to, other, question) for other, question in proposer.on_reply(sender, message)]
    return replace(world, proposers=proposers, messages=world.sent(sent))


def check(world: ModelState) -> set[rc.RingValue]:
    """Return the rings that were decided in this state. Raises `AssertionError` if there is more than one."""
    decided = {p.outcome.ring for p in world.proposers if p.outcome is not None and p.outcome.ring is not None}
    assert len(decided) <= 1, "two rings were decided"
    return decided


def explore() -> tuple[int, set[Memory], set[rc.RingValue]]:
    """Return the number of states, the memory states of voter 3 after its wipe, and the rings decided with its new
    vote.

    Raises `AssertionError` if two rings are decided in one state.
    """
    first = initial_state()
    seen = {first.key()}
    front = [first]
    memories: set[Memory] = set()
    outcomes: set[rc.RingValue] = set()
    while front:
        world = front.pop()
        decided = check(world)
        if world.wiped:
            memories.add(Memory(world.states[WIPED_VOTER - 1].memory))
            outcomes |= decided if Memory(world.states[WIPED_VOTER - 1].memory) is Memory.RECOVERED else set()
        for event in events(world):
            following = state_after(world, event)
            if following is not None and (key := following.key()) not in seen:
                seen.add(key)
                front.append(following)
        assert len(seen) <= STATES_MAX, "this model is too large to be explored"
    return len(seen), memories, outcomes


@pytest.mark.slow
def test_wiping_a_voter_at_any_moment_never_lets_two_rings_be_decided() -> None:
    worlds, memories, outcomes = explore()
    assert worlds > 10_000
    assert memories == {Memory.LOST, Memory.ABSTAINING, Memory.RECOVERED}
    assert outcomes == set(PROPOSED_RINGS.values()), "it comes to vote, and its vote counts"


def plant_early_vote_after_wipe(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(RecoveryRound, "memory", property(lambda self: Memory.RECOVERED if self.done else None))


def plant_forgotten_promises(monkeypatch: MonkeyPatch) -> None:
    honest = RingChain.on_recovery_question

    def silent(self: RingChain, question: rc.RecoveryQuestion) -> rc.RecoveryAnswer:
        return msgspec.structs.replace(honest(self, question), promised=rc.NO_BALLOT)

    monkeypatch.setattr(RingChain, "on_recovery_question", silent)


def plant_hidden_attempts(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(Proposer, "awaits_votes", property(lambda _: False))


@pytest.mark.slow
@pytest.mark.parametrize("plant", [plant_early_vote_after_wipe, plant_forgotten_promises, plant_hidden_attempts])
def test_the_model_catches_each_planted_bug_in_the_recovery_of_a_wiped_voter(
    monkeypatch: MonkeyPatch, plant: Callable[[MonkeyPatch], None]
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match="two rings"):
        explore()
