"""Lets a node that has lost its disk vote on ring changes again, by asking the other voters
(`metadata.paxos.recovery`).

Before the loss, the node may have confirmed a newer ring than it knows now. Serving under an older ring could miss
writes (`plans.advance`), so the node serves only after it has found the current one.

If some voters stay unreachable for `ABSENT_VOTER_WAIT_MS`, the node serves (but does not vote) once a majority reports
the same ring. Otherwise one lost disk and one node down would block writes. The risk is that reads may miss writes: if
this node and an unreachable one decided a newer ring, that ring stays unknown until the other node returns. Reads under
the newer ring may then miss writes that were acknowledged in the meantime.

A *wiped* store is one that started empty in an existing cluster. It does not serve while it reaches only other wiped
stores, because the data may be on members that it does not know.
"""

import logging
from typing import Final

from msgspec.structs import replace

from quorate.metadata.paxos.ledger import Memory
from quorate.metadata.paxos.protocol import RecoveryAnswer, RecoveryQuestion
from quorate.metadata.paxos.recovery import NONCE_BYTES, RecoveryRound
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext

log = logging.getLogger(__name__)

ASK_INTERVAL_MS: Final = 250.0
ROUNDS_KEPT_MAX: Final = 8
"""Late answers are accepted for this many recent rounds of questions, which span two seconds."""
ABSENT_VOTER_WAIT_MS: Final = 5_000.0
WARN_AFTER_MS: Final = 1_000.0
"""A wiped node logs a warning if no member with data has answered after this long. Running members answer sooner."""


class VoterRecovery(Component):
    """Asks the other voters for their Paxos state after this node has lost its own, and answers such requests."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._current_round: RecoveryRound | None = None
        self._rounds_by_nonce: dict[int, RecoveryRound] = {}
        """The most recent rounds of questions to the other voters, by each round's nonce."""
        self._began_ms = 0.0
        self._is_asking = False
        self._has_warned = False
        self._task = node.ports.tasks.add("ring-vote-recovery", self._ask_while_recovering)

    def start(self) -> None:
        """Start asking the other voters, if this node has lost the record of its votes.

        Call this after each ring change too: some rings show that the node must recover again
        (`metadata.paxos.voting_rights`).
        """
        if not self._is_asking and self._rings.chain.is_recovering:
            self._is_asking = True
            self._began_ms = self._ports.clock.monotonic_ms()
            self._task.wake(ASK_INTERVAL_MS)
            self._ask_while_recovering()

    def on_connected(self, member: int) -> None:
        """Send the current question to `member`, which can now be reached."""
        if (
            self._is_asking
            and self._current_round is not None
            and (question := dict(self._current_round.questions()).get(member))
        ):
            self._ports.transport.send(member, question)

    def _ask_while_recovering(self) -> float | None:
        chain = self._rings.chain
        self._is_asking = chain.is_recovering and not self._rings.failed
        if not self._is_asking:
            return None
        if chain.memory is Memory.ABSTAINING:
            # Start a new round. To vote again, this node needs all other voters to report in one round that no vote is
            # in progress.
            self._current_round = None
        self._evaluate_round(self._ask_voters())
        return ASK_INTERVAL_MS

    def _ask_voters(self) -> RecoveryRound:
        """Ask the voters of this node's newest ring for their Paxos state. Returns the round that collects their
        answers."""
        base = self._rings.chain.ring
        if self._current_round is None or self._current_round.base.id != base.id:
            nonce = int.from_bytes(self._ports.rng.token_bytes(NONCE_BYTES), "big") ^ self._ports.rng.below(1 << 62)
            self._current_round = RecoveryRound(self._ports.number, base, self._rings.chain.votes, nonce)
            self._rounds_by_nonce[nonce] = self._current_round
            if len(self._rounds_by_nonce) > ROUNDS_KEPT_MAX:
                del self._rounds_by_nonce[next(iter(self._rounds_by_nonce))]
        for member, question in self._current_round.questions():
            self._ports.transport.send(member, question)
        return self._current_round

    def on_question(self, member: int, message: RecoveryQuestion) -> None:
        answer = self._rings.chain.on_recovery_question(message)
        if answer.ring is not None:
            answer = replace(answer, ring=self._rings.ring_for_member(member, answer.ring))
        self._ports.transport.send(member, answer)

    def on_answer(self, member: int, message: RecoveryAnswer) -> None:
        recovery = self._rounds_by_nonce.get(message.nonce)
        if recovery is None or not self._is_asking:
            return
        recovery.on_answer(member, message)
        newer = recovery.newer
        if newer is not None:
            self._current_round, self._rounds_by_nonce = None, {}
            self._rings.learn(newer)
            self._ports.scheduler.call_soon(self._ask_about_new_ring)
        else:
            self._evaluate_round(recovery)

    def _ask_about_new_ring(self) -> None:
        """Send the recovery question to the voters of a newly learned ring, without waiting for the next interval."""
        if self._is_asking and self._current_round is None:
            self._ask_voters()

    def _evaluate_round(self, recovery: RecoveryRound) -> None:
        if recovery.base.id != self._rings.chain.ring.id:
            return
        if self._rings.chain.wiped:
            self._wait_for_intact_voter(recovery)
            return
        if recovery.has_result:
            self._rings.make_durable(self._rings.chain.recover(recovery), self._on_recovered)
        if recovery.memory is None and not self._view.serves and self._view.version == recovery.base.version:
            waited_ms = self._ports.clock.monotonic_ms() - self._began_ms
            if recovery.majority_is_at_base and waited_ms >= ABSENT_VOTER_WAIT_MS:
                if recovery.base.version == 1:  # At a cluster's first start, all stores are new.
                    log.info("serving with a majority of the members; the others have not answered yet")
                else:
                    log.warning(
                        "this store is new or was restored, and some members do not answer; serving with the ring that "
                        "a majority reports"
                    )
                self._view.start_serving()

    def _wait_for_intact_voter(self, recovery: RecoveryRound) -> None:
        if recovery.has_intact_voter:
            self._rings.make_durable(self._rings.chain.clear_wiped(), lambda _: self._evaluate_round(recovery))
        elif not self._has_warned and self._ports.clock.monotonic_ms() - self._began_ms >= WARN_AFTER_MS:
            self._has_warned = True
            log.warning("%s", self._rings.why_not_serving)

    def _on_recovered(self, _: None) -> None:
        if self._rings.chain.memory is not Memory.LOST:
            self._view.start_serving()
