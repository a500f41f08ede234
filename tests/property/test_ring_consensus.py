"""Ring consensus is safe in every order of events in the smallest case, and in thousands of random fault schedules.

The smallest case is searched exhaustively: three voters, two proposers, and a set of messages from which any may arrive
at any time, again, or never; so it covers every loss, duplicate and order. Larger cases are drawn from seeds
(`ring_network`). Planted bugs show that both searches find violations.
"""

import copy
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import pytest
from msgspec.structs import replace

from quorate.base.members import Votes
from quorate.metadata.paxos import acceptor
from quorate.metadata.paxos import chain as ring_chain
from quorate.metadata.paxos import proposer as ring_proposer
from quorate.metadata.paxos import protocol as rc
from quorate.metadata.paxos.acceptor import Acceptor
from quorate.metadata.paxos.chain import RingChain
from quorate.metadata.paxos.ledger import LedgerState, Memory
from quorate.metadata.paxos.proposer import Proposer
from tests.property import ring_network
from tests.property.ring_network import Network, first_ring, ring_after_command, run_schedule, weights_in
from tests.support.project.sampling import first_of

BASE_RING = first_ring((1, 2, 3))
PROPOSED_RINGS = {1: ring_after_command(BASE_RING, ("tag", 1)), 2: ring_after_command(BASE_RING, ("tag", 2))}

MonkeyPatch = pytest.MonkeyPatch


# --- The smallest case, in every order -----------------------------------------------------------------------------


@dataclass
class ModelState:
    """Acceptors are their durable states, proposers are objects, and messages stay deliverable forever."""

    states: dict[int, LedgerState]
    proposers: dict[int, Proposer]
    messages: frozenset[tuple[int, int, Any]]
    """(sender, receiver, message)"""

    def key(self) -> tuple[Any, ...]:
        told = tuple(
            (
                number,
                tuple(sorted(p._promises)),
                None if p._accepting_voters is None else tuple(sorted(p._accepting_voters)),
                p.value,
            )
            for number, p in self.proposers.items()
        )
        return (tuple(self.states.values()), told, self.messages)


def initial_state() -> ModelState:
    states = {number: LedgerState(BASE_RING, Memory.WHOLE) for number in (1, 2, 3)}
    proposers: dict[int, Proposer] = {}
    messages = set()
    for number in (1, 2):
        held = RingChain(number, states[number], rc.one_vote_each).begin(PROPOSED_RINGS[number])
        state = held.state_to_sync()
        assert state is not None
        states[number] = state
        proposers[number] = held.saved()
        messages |= {(number, to, message) for to, message in proposers[number].start()}
    return ModelState(states, proposers, frozenset(messages))


def state_after(world: ModelState, event: tuple[int, int, Any], lasting: bool) -> ModelState | None:
    """Return the state after one message has arrived, or None if it is unchanged. With `lasting` false, no vote is
    saved."""
    sender, to, message = event
    if isinstance(message, rc.Prepare | rc.Accept):
        chain = RingChain(to, world.states[to], rc.one_vote_each)
        question = isinstance(message, rc.Prepare)
        held = chain.on_prepare(sender, message) if question else chain.on_accept(sender, message)  # type: ignore[arg-type]
        state = held.state_to_sync()
        states = world.states if state is None or not lasting else {**world.states, to: state}
        if isinstance(held.saved(), rc.Refusal):
            return None  # A refusal only ends the attempt sooner, so it is not explored.
        return ModelState(states, world.proposers, world.messages | {(to, sender, held.saved())})
    if world.proposers[to].outcome is not None:
        return None
    proposers = {**world.proposers, to: copy.copy(world.proposers[to])}
    proposer = proposers[to]
    proposer._promises = dict(proposer._promises)
    proposer._accepting_voters = None if proposer._accepting_voters is None else list(proposer._accepting_voters)
    sent = {(to, other, question) for other, question in proposer.on_reply(sender, message)}
    return ModelState(world.states, proposers, world.messages | sent)


def explore(lasting: bool = True) -> tuple[int, set[rc.RingValue | None]]:
    """Return the number of states and the values decided in any. Raises `AssertionError` if one state decides two."""
    first = initial_state()
    seen = {first.key()}
    front = [first]
    outcomes: set[rc.RingValue | None] = set()
    while front:
        world = front.pop()
        decided = {p.outcome.ring for p in world.proposers.values() if p.outcome is not None}
        assert len(decided) <= 1, "two values were decided"
        outcomes |= decided
        for event in world.messages:
            following = state_after(world, event, lasting)
            if following is not None and (key := following.key()) not in seen:
                seen.add(key)
                front.append(following)
    return len(seen), outcomes


@pytest.mark.extended
def test_three_voters_and_two_proposers_decide_one_value_in_every_message_order() -> None:
    worlds, decided = explore()
    assert decided == set(PROPOSED_RINGS.values()), "either may win"
    assert worlds > 1_000


def test_the_exhaustive_search_catches_votes_that_are_not_stored() -> None:
    with pytest.raises(AssertionError, match="two values"):
        explore(lasting=False)


def test_the_exhaustive_search_catches_a_proposer_that_ignores_votes(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(ring_proposer, "chosen", lambda promises, own: own)
    with pytest.raises(AssertionError, match="two values"):
        explore()


# --- Random faults.


@pytest.mark.parametrize("block", first_of(range(16)))
def test_under_random_faults_each_version_has_one_ring_and_every_command_finishes(block: int) -> None:
    wipes = sum(run_schedule(seed).wipes for seed in range(block * 25, block * 25 + 25))
    assert wipes > 2, "disks were lost"


@pytest.mark.parametrize("block", first_of(range(12)))
def test_a_new_cluster_without_any_stored_votes_can_decide(block: int, monkeypatch: MonkeyPatch) -> None:
    """A new cluster keeps its rule for votes. A switch could give the majority to voters that have not started yet."""
    monkeypatch.setattr(ring_network, "weights_in", lambda ring: dict.fromkeys(ring.voters, 1))
    for seed in range(block * 25, block * 25 + 25):
        run_schedule(seed, founding=Memory.LOST)


def test_the_same_seed_gives_the_same_run() -> None:
    first, second = run_schedule(7), run_schedule(7)
    assert first.now_ms == second.now_ms
    assert first.safety_checker.chosen == second.safety_checker.chosen


def no_bug(_: MonkeyPatch) -> None:
    pass


def plant_half_as_majority(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(Votes, "is_majority", lambda self, members: 2 * (self.weight_of(members) + 1) > self._total)


class CountsNextVersionsVoters(Proposer):
    """A planted bug: counts the votes of the next version's voters."""

    def __init__(self, base: rc.RingValue, votes: Votes, ballot: rc.Ballot, value: rc.RingValue, own: Any) -> None:
        super().__init__(base, Votes({voter: votes.weight_of([voter]) for voter in value.voters}), ballot, value, own)


def plant_wrong_versions_majority(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(ring_chain, "Proposer", CountsNextVersionsVoters)


def plant_early_switch_of_weights(monkeypatch: MonkeyPatch) -> None:
    def propose(base: rc.RingValue, votes: Votes, ballot: rc.Ballot, value: rc.RingValue, own: Any) -> Proposer:
        return Proposer(base, Votes(weights_in(replace(base, version=value.version))), ballot, value, own)

    monkeypatch.setattr(ring_chain, "Proposer", propose)


def plant_lowest_vote_wins(monkeypatch: MonkeyPatch) -> None:
    def lowest(promises: dict[int, Any], own: rc.RingValue) -> rc.RingValue:
        votes = sorted((a.ballot, n) for n, a in promises.items() if a is not None)
        return promises[votes[0][1]].value if votes else own

    monkeypatch.setattr(ring_proposer, "chosen", lowest)


def plant_ignored_votes(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(ring_proposer, "chosen", lambda promises, own: own)


def plant_broken_promises(monkeypatch: MonkeyPatch) -> None:
    honest = Acceptor.on_accept

    def lax(self: Acceptor, sender: int, message: rc.Accept) -> Any:
        if message.ballot < self._ledger.now.promised:
            self._ledger.now = replace(self._ledger.now, promised=rc.NO_BALLOT)
        return honest(self, sender, message)

    monkeypatch.setattr(Acceptor, "on_accept", lax)


def plant_vote_on_older_ring(monkeypatch: MonkeyPatch) -> None:
    """A planted bug: a voter that knows the newer ring still votes on the older one."""
    honest = Acceptor._refused

    def lax(self: Acceptor, sender: int, message: Any) -> Any:
        state = self._ledger.now
        if message.base.position >= state.ring.position:
            return honest(self, sender, message)
        if isinstance(message, rc.Prepare):
            return self._ledger.free(rc.Promise(message.base, message.ballot, None))
        return self._ledger.free(rc.Assent(message.base, message.ballot))

    monkeypatch.setattr(acceptor.Acceptor, "_refused", lax)


def plant_reply_before_sync(network: Network) -> None:
    network.replies_before_sync = True
    network.slow_disk_share = 0.8


def plant_wiped_voter_votes(network: Network) -> None:
    network.wiped_memory = Memory.WHOLE


def no_network_bug(network: Network) -> None:
    pass


PLANTED_BUGS: Final = [
    (plant_half_as_majority, no_network_bug, 100),
    (plant_early_switch_of_weights, no_network_bug, 100),
    (plant_wrong_versions_majority, no_network_bug, 400),
    pytest.param(plant_lowest_vote_wins, no_network_bug, 600, marks=pytest.mark.slow),  # These seeds take about 7 s.
    (plant_ignored_votes, no_network_bug, 100),
    (plant_broken_promises, no_network_bug, 100),
    (plant_vote_on_older_ring, no_network_bug, 100),
    (no_bug, plant_reply_before_sync, 400),
    (no_bug, plant_wiped_voter_votes, 400),
]


@pytest.mark.parametrize(("plant", "spoil", "seeds"), PLANTED_BUGS)
def test_random_fault_schedules_catch_the_planted_consensus_bugs(
    monkeypatch: MonkeyPatch, plant: Callable[[MonkeyPatch], None], spoil: Callable[[Network], None], seeds: int
) -> None:
    plant(monkeypatch)
    for seed in range(seeds):
        try:
            run_schedule(seed, spoil=spoil)
        except AssertionError as caught:
            assert "two rings" in str(caught) or "never chosen" in str(caught) or "two votes" in str(caught)
            return
    pytest.fail("nothing was noticed")
