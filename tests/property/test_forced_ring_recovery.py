"""Members are wiped, vote and are forced in thousands of random orders, and none votes on a ring that it has forgotten.

The checker records what a member forgets: every ring that it adopted in a former incarnation, where it may have voted.
If a member may vote on a forced ring that it had already adopted before a wipe, it could vote twice.
Operators follow the rules in `metadata.paxos.voting_rights`: a member that was declared lost never returns, and no
other ring is decided or forced while a force spreads. They may force without a lost majority, and may force at a member
that lags, or that was wiped just now.

Rings contain only their position and voters, so forcing twice can produce the same ring.
"""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from quorate.metadata.paxos import protocol as rc
from quorate.metadata.paxos import voting_rights
from quorate.metadata.paxos.chain import RingChain
from quorate.metadata.paxos.ledger import HeldReply, LedgerState, Memory
from quorate.metadata.paxos.proposer import Proposer
from quorate.metadata.paxos.protocol import RingId, RingValue
from quorate.metadata.paxos.recovery import RecoveryRound
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP

RUNS = 3_000
STEPS = 40
CLUSTER_SIZES = (3, 4, 5, 6, 7)
MonkeyPatch = pytest.MonkeyPatch


class RecoveryModel:
    """The members of one cluster. Their disks sync immediately, so every reply reports a durable state."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        numbers = tuple(range(1, 1 + self.random.choice(CLUSTER_SIZES)))
        self.genesis = RingValue("c" * 32, 0, 1, numbers, b"")
        memory = self.random.choice((Memory.WHOLE, Memory.LOST))
        self.chains = {
            number: RingChain(number, LedgerState(self.genesis, memory), rc.one_vote_each) for number in numbers
        }
        """The votes of the running members."""
        self.recovery_rounds: dict[int, RecoveryRound] = {}
        self.former: dict[int, set[RingId]] = {number: set() for number in numbers}
        """For each member, the rings that it adopted in incarnations which it has forgotten."""
        self.incarnation: dict[int, set[RingId]] = {number: set() for number in numbers}
        """For each member, the rings that it adopted in its present incarnation."""
        self.kept: dict[Memory, int] = dict.fromkeys(Memory, 0)
        """The number of members that reached a forced ring, by the state of their memory."""
        self.told = 0
        """The number of members that could vote on a forced ring although they had skipped an earlier forced ring."""

    def random_member(self) -> int:
        return self.random.choice(list(self.chains))

    def step(self) -> None:
        actions: list[tuple[int, Callable[[], None]]] = [
            (2, self.wipe),
            (1, self.die),
            (9, self.ask),
            (5, self.spread_ring),
            (3, self.decide),
            (3, self.force),
        ]
        self.random.choices([action for _, action in actions], [weight for weight, _ in actions])[0]()

    # --- Events.

    def wipe(self) -> None:
        number = self.random_member()
        self.former[number] |= self.incarnation[number]
        self.incarnation[number] = set()
        self.recovery_rounds.pop(number, None)
        self.chains[number] = RingChain(number, LedgerState(self.genesis, Memory.LOST), rc.one_vote_each)

    def die(self) -> None:
        """Kill a member for good."""
        if len(self.chains) > 2:
            del self.chains[self.random_member()]

    def ask(self) -> None:
        """Let a recovering member send its recovery question to some voters, and act on the answers so far."""
        number = self.random_member()
        chain = self.chains[number]
        if not chain.is_recovering:
            return
        recovery = self.recovery_rounds.get(number)
        if recovery is None or recovery.base.id != chain.ring.id:
            recovery = self.recovery_rounds[number] = RecoveryRound(
                number, chain.ring, chain.votes, self.random.getrandbits(60)
            )
        for voter, question in recovery.questions():
            if voter in self.chains and self.random.random() < 0.8:
                recovery.on_answer(voter, self.chains[voter].on_recovery_question(question))
        if recovery.newer is not None:
            self.adopt(number, recovery.newer)
        elif recovery.has_result:
            sync_and_get_reply(chain.recover(recovery))

    def spread_ring(self) -> None:
        ring = self.chains[self.random_member()].ring
        for number in list(self.chains):
            if self.random.random() < 0.5:
                self.adopt(number, ring)

    def adopt(self, number: int, ring: RingValue) -> None:
        chain = self.chains[number]
        known = chain.ring
        sync_and_get_reply(chain.learn(ring))
        if chain.ring.forced > known.forced:
            self.kept[chain.memory] += 1
            self.told += ring.forced > known.forced + 1 and chain.memory is Memory.RECOVERED
            if chain.memory is not Memory.LOST:
                assert ring.id not in self.former[number], "it may have voted upon this forced ring already"
        self.incarnation[number].add(chain.ring.id)

    def decide(self) -> None:
        """Run one proposal attempt, which some voters do not receive."""
        number = self.random_member()
        chain = self.chains[number]
        base = chain.ring
        if base.forced < max(other.ring.forced for other in self.chains.values()):
            return  # Operators do not do this while a force spreads.
        if number not in base.voters or chain.memory in (Memory.LOST, Memory.ABSTAINING):
            return
        heard = [to for to in base.voters if to == number or (to in self.chains and self.random.random() < 0.8)]
        value = RingValue(base.cluster_id, base.forced, base.version + 1, base.voters, b"")
        proposer: Proposer = sync_and_get_reply(chain.begin(value))
        questions = proposer.start()
        while questions and proposer.outcome is None:
            to, question = questions.pop(0)
            if to in heard:
                voter = self.chains[to]
                ask: Any = voter.on_prepare if isinstance(question, rc.Prepare) else voter.on_accept
                questions += proposer.on_reply(to, sync_and_get_reply(ask(number, question)))
        if proposer.outcome is None:
            proposer.on_timeout()
        assert proposer.outcome is not None
        if proposer.outcome.ring is not None:
            self.adopt(number, proposer.outcome.ring)

    def force(self) -> None:
        number = self.random_member()
        chain = self.chains[number]
        ring = chain.ring
        survivors = tuple(voter for voter in ring.voters if voter in self.chains)
        if number not in survivors or survivors == ring.voters:
            return
        for other in self.chains.values():
            alive = [voter for voter in other.ring.voters if voter in self.chains]
            ahead = other.ring.position > ring.position
            if other.ring.forced > ring.forced or (ahead and 2 * len(alive) > len(other.ring.voters)):
                return  # Operators do not force while the others could decide.
        version = ring.version + FORCED_VERSION_JUMP
        sync_and_get_reply(chain.force(RingValue(ring.cluster_id, ring.forced + 1, version, survivors, b"")))
        self.incarnation[number].add(chain.ring.id)


def sync_and_get_reply(held: HeldReply[Any]) -> Any:
    held.state_to_sync()
    return held.saved()


def explore(runs: int = RUNS) -> tuple[dict[Memory, int], int]:
    """Run many seeds, and return the totals of `RecoveryModel.kept` and `RecoveryModel.told`."""
    kept, told = dict.fromkeys(Memory, 0), 0
    for seed in range(runs):
        world = RecoveryModel(seed)
        for _ in range(STEPS):
            world.step()
        kept = {memory: count + world.kept[memory] for memory, count in kept.items()}
        told += world.told
    return kept, told


@pytest.mark.extended
def test_no_member_votes_on_a_forced_ring_that_it_has_forgotten() -> None:
    kept, told = explore()
    assert kept[Memory.WHOLE] and kept[Memory.LOST] and kept[Memory.RECOVERED] and told
    assert not kept[Memory.ABSTAINING] and not kept[Memory.FOUNDING]


def plant_always_trust_votes(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(voting_rights, "_was_forced_after_loss", lambda state, ring: True)


def plant_abstainer_votes_too_early(monkeypatch: MonkeyPatch) -> None:
    monkeypatch.setattr(voting_rights, "_younger_from", lambda state: state.younger_from or state.ring.version)


def plant_lost_voter_votes_too_early(monkeypatch: MonkeyPatch) -> None:
    honest = voting_rights._was_forced_after_loss

    def is_younger(state: LedgerState, ring: RingValue) -> bool:
        sure = LedgerState(state.ring, state.memory, younger_from=state.ring.version)
        return honest(sure if state.memory == Memory.LOST else state, ring)

    monkeypatch.setattr(voting_rights, "_was_forced_after_loss", is_younger)


@pytest.mark.slow
@pytest.mark.parametrize(
    "plant",
    [
        plant_always_trust_votes,
        plant_abstainer_votes_too_early,
        plant_lost_voter_votes_too_early,
    ],
)
def test_the_model_catches_each_planted_bug_in_recovering_from_a_forced_ring(
    monkeypatch: MonkeyPatch, plant: Callable[[MonkeyPatch], None]
) -> None:
    plant(monkeypatch)
    with pytest.raises(AssertionError, match="voted upon this forced ring"):
        explore()
