"""The rules by which a voter that has lost its disk may vote again.

Such a voter may have voted on any ring. If it voted again, two majorities could overlap only in it, and a version could
be decided twice. The first ring that it hears of proves nothing, because that peer may lag. So it repeatedly asks the
other voters of its ring B. There are n voters, and four outcomes:

- A voter is ahead, and sends its ring. The round starts again from there.
- ABSTAINING: ⌈n/2⌉ others are *blank*: they are at B, remember their votes, and have accepted nothing. Had B's
  successor been decided before the loss, at least ⌊n/2⌋ others would have accepted it, including a blank one. So the
  asker has voted on nothing beyond B's successor. It abstains there, and votes from the next ring on.
- RECOVERED: in addition, all others are *quiet*: they are at B, know of no vote, and are not counting votes. The asker
  may then vote on B's successor, above every ballot that they report. A forgotten vote is harmless, because no proposer
  is counting it. A forgotten promise is covered by the reported ballots. No ballot is reused, because a blank voter
  must have promised any that reached phase 2. Without this rule, the node would have no vote until the ring next
  changes.
- FOUNDING: all others are quiet, and are LOST or FOUNDING themselves. This is how a new cluster starts. FOUNDING does
  not count as blank, or one half of a new cluster would make the other half abstain.

An empty store that starts from a cluster file that has been used before is *wiped*: the cluster may have grown since.
It gives no answers, and recovers only after a member with data has answered.

If too few voters remember, the majority is lost, and only `quorate force` helps. Knowing that all others were quiet at
B still matters then (`voting_rights`).
"""

from __future__ import annotations

from typing import Final

from quorate.node.membership.paxos.ledger import Memory
from quorate.node.membership.paxos.protocol import (
    NO_BALLOT,
    ROUND_MAX,
    RecoveryAnswer,
    RecoveryQuestion,
    RingValue,
    value_fault,
)

NONCE_BYTES: Final = 8


class RecoveryRound:
    """Collects the answers to one question about the ring `base`, until they yield a `memory` or a `newer` ring."""

    __slots__ = ("_blank", "_lost", "_others", "_question", "_quiet", "base", "newer", "number", "promised")

    def __init__(self, number: int, base: RingValue, nonce: int) -> None:
        """`nonce` is a fresh random integer of `NONCE_BYTES`."""
        self.number = number
        self.base = base
        self.newer: RingValue | None = None
        """The newest ring in any answer. The caller must adopt it, and start a new round."""
        self._others = [voter for voter in base.voters if voter != number]
        self._question = RecoveryQuestion(base.id, nonce)
        self._blank: list[int] = []
        self._quiet: list[int] = []
        self._lost: list[int] = []
        self.promised = NO_BALLOT
        """The highest ballot that any voter has promised on `base`."""

    def questions(self) -> list[tuple[int, RecoveryQuestion]]:
        return [(voter, self._question) for voter in self._others]

    def on_answer(self, sender: int, answer: RecoveryAnswer) -> None:
        if answer.base != self._question.base or answer.nonce != self._question.nonce:
            return
        if sender not in self._others or answer.promised.round >= ROUND_MAX:
            return
        ring = answer.ring
        if ring is not None:
            floor = self.base if self.newer is None else self.newer
            same_cluster = ring.cluster_id == floor.cluster_id
            if same_cluster and ring.position > floor.position and not value_fault(ring):
                self.newer = ring
            return
        self.promised = max(self.promised, answer.promised)
        for said, those in ((answer.blank, self._blank), (answer.quiet, self._quiet), (answer.lost, self._lost)):
            if said and sender not in those:
                those.append(sender)

    @property
    def done(self) -> bool:
        """True if it is certain that no successor of `base` was decided before this node lost its votes."""
        count = len(self.base.voters)
        return len(self._blank) >= count - count // 2

    @property
    def memory(self) -> Memory | None:
        """The outcome that the answers justify (see the module docstring), or None if they do not suffice yet."""
        if self.done:
            return Memory.RECOVERED if self.all_stand else Memory.ABSTAINING
        nothing_to_remember = self.all_stand and len(self._lost) == len(self._others)
        return Memory.FOUNDING if nothing_to_remember else None

    @property
    def brings_something(self) -> bool:
        """True if the round has a result to store: an outcome, or that no other voter has a vote under way."""
        return self.memory is not None or self.all_stand

    @property
    def reminds(self) -> bool:
        """True if a voter has answered whose store did not start empty, or has since heard from one with data."""
        return bool(self._blank or self._quiet or self._lost)

    @property
    def heard(self) -> int:
        """The number of other voters that are at `base` and know of no vote."""
        return len({*self._blank, *self._quiet})

    @property
    def all_stand(self) -> bool:
        """True if all other voters were at `base` after the loss, and knew of no vote."""
        return len(self._quiet) == len(self._others)
