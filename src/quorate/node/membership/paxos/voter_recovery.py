"""Voter recovery: how a store that lost its disk learns how the cluster stands, before it answers anything.

Its member may have confirmed a ring, and may have voted, in an incarnation that it knows nothing of; acting by an older
ring would break what others build on that (`node.membership.plans.advance`, rule F). So it asks all voters of the ring
it knows; who is ahead sends the newer one, and the questions are put again there (`node.membership.paxos.recovery`).

It serves as soon as it is certain. If some voters stay out of reach for `PATIENCE_MS`, a majority (itself included)
that stands where it stands is enough to serve, though not to vote: a write must not be refused because one disk was
lost while another node is down. The risk: a ring that this member decided with one that is now unreachable stays
unknown until that one returns, and reads of that ring may miss writes that were acknowledged in between.

A wiped store that knows only itself, or only others that were wiped, is no new cluster: there may be members that it
does not know. It serves when one that remembers has connected, and says so until then.
"""

from __future__ import annotations

import logging
from typing import Final

from msgspec.structs import replace

from quorate.base.node_ports import Ports
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.paxos.ledger import Memory
from quorate.node.membership.paxos.protocol import RecoveryAnswer, RecoveryQuestion, majority
from quorate.node.membership.paxos.recovery import NONCE_BYTES, RecoveryRound
from quorate.node.membership.view import NodeView

log = logging.getLogger(__name__)

ASK_INTERVAL_MS: Final = 250.0
ROUNDS_HEARD_MAX: Final = 8
"""Answers may be on their way for longer than until the next question: two seconds are far more than any takes."""
PATIENCE_MS: Final = 5_000.0
WARN_AFTER_MS: Final = 1_000.0
"""Members that run connect sooner."""


class VoterRecovery:
    """Both sides: the wiped node's questions, and everybody's answers."""

    def __init__(self, ports: Ports, view: NodeView, rings: CurrentRing) -> None:
        self._ports = ports
        self._view = view
        self._rings = rings
        self._round: RecoveryRound | None = None
        self._rounds: dict[int, RecoveryRound] = {}
        """The last ones, by their nonces."""
        self._began_ms = 0.0
        self._asking = False
        self._warned = False

    def start(self) -> None:
        """Ask until the memory is whole enough to vote. Does nothing in a store that has lost nothing.

        To be called again with each newer ring: a forced one, or a gap, may be more than the memory reaches over.
        """
        if not self._asking and self._rings.chain.is_recovering:
            self._asking = True
            self._began_ms = self._ports.clock.monotonic_ms()
            self._ask()

    def on_connected(self) -> None:
        """Somebody more can be asked."""
        if self._asking and self._round is not None:
            self._put(self._round)

    def _ask(self) -> None:
        chain = self._rings.chain
        self._asking = chain.is_recovering and not self._rings.failed
        if not self._asking:
            return
        self._ports.scheduler.call_later(ASK_INTERVAL_MS, self._ask)
        if chain.memory is Memory.ABSTAINING:
            self._round = None  # Only if all are quiet at one time may it vote, and not if they are so by turns.
        self._judge(self._ask_once())

    def _ask_once(self) -> RecoveryRound:
        """Put the question upon the newest ring that this node knows."""
        base = self._rings.chain.ring
        if self._round is None or self._round.base.id != base.id:
            nonce = int.from_bytes(self._ports.rng.token_bytes(NONCE_BYTES), "big") ^ self._ports.rng.below(1 << 62)
            self._round = RecoveryRound(self._ports.number, base, nonce)
            self._rounds[nonce] = self._round
            if len(self._rounds) > ROUNDS_HEARD_MAX:
                del self._rounds[next(iter(self._rounds))]
        self._put(self._round)
        return self._round

    def _put(self, recovery: RecoveryRound) -> None:
        for member, question in recovery.questions():
            self._ports.transport.send(member, question)

    def on_question(self, member: int, message: RecoveryQuestion) -> None:
        answer = self._rings.chain.on_recovery_question(message)
        if answer.ring is not None:
            answer = replace(answer, ring=self._rings.for_member(member, answer.ring))
        self._ports.transport.send(member, answer)

    def on_answer(self, member: int, message: RecoveryAnswer) -> None:
        recovery = self._rounds.get(message.nonce)
        if recovery is None or not self._asking:
            return
        recovery.on_answer(member, message)
        newer = recovery.newer
        if newer is not None:
            self._round, self._rounds = None, {}
            self._rings.learn(newer)
            self._ports.scheduler.call_soon(self._ask_anew)
        else:
            self._judge(recovery)

    def _ask_anew(self) -> None:
        """Beside the regular round: a newer ring was heard of."""
        if self._asking and self._round is None:
            self._ask_once()

    def _judge(self, recovery: RecoveryRound) -> None:
        if recovery.base.id != self._rings.chain.ring.id:
            return
        if self._rings.chain.wiped:
            self._wait_for_reminder(recovery)
            return
        if recovery.brings_something:
            self._rings.make_durable(self._rings.chain.recover(recovery), self._recovered)
        if recovery.memory is None and not self._view.serves and self._view.version == recovery.base.version:
            enough = 1 + recovery.heard >= majority(recovery.base.voters)
            if enough and self._ports.clock.monotonic_ms() - self._began_ms >= PATIENCE_MS:
                log.warning(
                    "this store is new, or was set back, and not all members answer: it serves by what a majority says"
                )
                self._view.start_serving()

    def _wait_for_reminder(self, recovery: RecoveryRound) -> None:
        if recovery.reminds:
            self._rings.make_durable(self._rings.chain.be_reminded(), lambda _: self._judge(recovery))
        elif not self._warned and self._ports.clock.monotonic_ms() - self._began_ms >= WARN_AFTER_MS:
            self._warned = True
            log.warning("%s", self._rings.why_not_serving)

    def _recovered(self, _: None) -> None:
        if self._rings.chain.memory is not Memory.LOST:
            self._view.start_serving()
