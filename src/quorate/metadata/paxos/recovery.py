"""The rules by which a voter that has lost its disk may vote again in the ring's Paxos.

Such a voter may have voted on any ring. If it voted again, it could be the only member that two majorities share, and a
version could be decided twice. Adopting one peer's ring is not enough, because that peer may lag. So the voter
repeatedly asks all other voters of its current ring B. A voter that answers is:

- *blank* if it is at B, remembers its votes, and has accepted no successor of B;
- *quiet* if it is at B, has accepted no successor, and is not collecting votes as a proposer.

A round of questions has four possible outcomes:

- A voter has a newer ring, and sends it. A new round starts from that ring.
- ABSTAINING: blank voters have at least half of the votes. Had B's successor been decided before the loss, one of them
  would have accepted it. So the asker has voted on nothing beyond B's successor. It abstains from that
  decision, and votes from the next ring on.
- RECOVERED: in addition, all others are quiet. The asker may then vote on B's successor, above every ballot that they
  report. A forgotten vote is harmless, because no proposer is counting it. A forgotten promise is covered by the
  reported ballots. No ballot is reused, because a blank voter must have promised any that reached phase 2. Without this
  rule, the node would have no vote until the ring next changes.
- FOUNDING: all others are quiet, and have no record of earlier votes either. This is how a new cluster starts. A
  FOUNDING voter does not count as blank, or one half of a new cluster would make the other half abstain.

An empty store that starts from a previously used cluster file is *wiped*. The cluster may have grown since the file was
written. So a wiped store's answers count for nothing, and it recovers only after a member with data has answered.

If too few voters remember their votes, only `quorate force` helps. A round in which all others were quiet is still
recorded, because it lets the asker vote after the force (`voting_rights`).
"""

from typing import Final

from quorate.base.members import Votes
from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.paxos.protocol import (
    NO_BALLOT,
    ROUND_MAX,
    RecoveryAnswer,
    RecoveryQuestion,
    RingValue,
    why_ring_is_invalid,
)

NONCE_BYTES: Final = 8


class RecoveryRound:
    """Collects the other voters' answers about the ring `base`, until they allow an outcome or reveal a newer ring."""

    def __init__(self, number: int, base: RingValue, votes: Votes, nonce: int) -> None:
        """`nonce` is a fresh random integer of `NONCE_BYTES`."""
        self.number = number
        self.base = base
        self._votes = votes
        self.newer: RingValue | None = None
        """The newest ring in any answer. The caller must adopt it, and start a new round."""
        self._other_voters = [voter for voter in base.voters if voter != number]
        self._question = RecoveryQuestion(base.id, nonce)
        self._blank_voters: list[int] = []
        self._quiet_voters: list[int] = []
        self._lost_voters: list[int] = []
        self.promised = NO_BALLOT
        """The highest ballot that any voter has promised on `base`."""

    def questions(self) -> list[tuple[int, RecoveryQuestion]]:
        return [(voter, self._question) for voter in self._other_voters]

    def on_answer(self, sender: int, answer: RecoveryAnswer) -> None:
        if answer.base != self._question.base or answer.nonce != self._question.nonce:
            return
        if sender not in self._other_voters or answer.promised.round >= ROUND_MAX:
            return
        ring = answer.ring
        if ring is not None:
            floor = self.base if self.newer is None else self.newer
            same_cluster = ring.cluster_id == floor.cluster_id
            if same_cluster and ring.position > floor.position and not why_ring_is_invalid(ring):
                self.newer = ring
            return
        self.promised = max(self.promised, answer.promised)
        for said, those in (
            (answer.blank, self._blank_voters),
            (answer.quiet, self._quiet_voters),
            (answer.lost, self._lost_voters),
        ):
            if said and sender not in those:
                those.append(sender)

    @property
    def done(self) -> bool:
        """True if it is certain that no successor of `base` was decided before this node lost its votes."""
        return self._votes.blocks_majority(self._blank_voters)

    @property
    def memory(self) -> Memory | None:
        """The outcome that the answers justify (RECOVERED, ABSTAINING or FOUNDING), or None if more are needed."""
        if self.done:
            return Memory.RECOVERED if self.all_are_quiet else Memory.ABSTAINING
        nothing_to_remember = self.all_are_quiet and len(self._lost_voters) == len(self._other_voters)
        return Memory.FOUNDING if nothing_to_remember else None

    @property
    def has_result(self) -> bool:
        """True if the round has a result to store: it has an outcome (`memory`), or all other voters are quiet."""
        return self.memory is not None or self.all_are_quiet

    @property
    def has_intact_voter(self) -> bool:
        """True if a voter that has not lost its data has answered. The caller may then clear `LedgerState.wiped`."""
        return bool(self._blank_voters or self._quiet_voters or self._lost_voters)

    @property
    def majority_is_at_base(self) -> bool:
        """True if a majority, including this node, is at the ring `base` without a vote on its successor."""
        return self._votes.is_majority([self.number, *self._blank_voters, *self._quiet_voters])

    @property
    def all_are_quiet(self) -> bool:
        """True if all other voters have answered that their ring is `base`, and that they know of no vote on its
        successor."""
        return len(self._quiet_voters) == len(self._other_voters)
