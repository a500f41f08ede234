"""One node's side of the ring's Paxos: its newest ring, its acceptor and its current proposal. It performs no I/O.

Rings are ordered by *position*: how often an operator has forced a ring without a vote, and then the version. The node
adopts any decided ring with a higher position. Skipped versions do not matter, because each ring is complete. A ring
counts as *confirmed* once it is durable. Methods that change state return a `HeldReply`, a result that the caller may
use only after it has synced the Paxos state, the *ledger*.

Two different rings with the same position are a *fork*. The node keeps its own, and reports the other
(`node.admin.forks`). Choosing one by digest would silently undo a decision on which acknowledged writes may depend.
"""

from collections.abc import Callable
from enum import IntEnum
from functools import lru_cache

from msgspec.structs import replace

from quorate.base.errors import CallerError, PeerError, Unavailable
from quorate.base.members import Votes
from quorate.metadata.paxos import voting_rights
from quorate.metadata.paxos.acceptor import Acceptor
from quorate.metadata.paxos.ledger import HeldReply, Ledger, LedgerState, Memory, with_votes_lost
from quorate.metadata.paxos.proposer import Proposer
from quorate.metadata.paxos.protocol import (
    NO_BALLOT,
    ROUND_MAX,
    Accept,
    Announcement,
    Ballot,
    Prepare,
    RecoveryAnswer,
    RecoveryQuestion,
    Reply,
    RingId,
    RingValue,
    why_not_successor,
    why_ring_is_invalid,
)
from quorate.metadata.paxos.recovery import RecoveryRound


class LearnOutcome(IntEnum):
    """How a ring passed to `RingChain.learn` relates to the node's own."""

    ADOPTED = 0
    KNOWN = 1
    OLDER = 2
    FORKED = 3
    """The ring has the same version as the node's own, but different contents. The node keeps its own."""


class RingChain:
    """One member's newest ring, its votes on the next one, and its attempts to propose that one."""

    def __init__(self, number: int, saved: LedgerState, weigh: Callable[[RingValue], Votes]) -> None:
        """`saved` is the Paxos state as it is on disk. If it is new, the caller must store it first.

        `weigh` returns the votes on a ring's successor. It must depend on that ring alone.
        """
        self.number = number
        self._weigh = lru_cache(maxsize=1)(weigh)
        self._ledger = Ledger(saved)
        self._acceptor = Acceptor(number, self._ledger)
        self._attempt: Proposer | None = None
        """This node's latest attempt to propose a ring. `begin` ends it before starting the next."""

    @property
    def ring(self) -> RingValue:
        """The newest decided ring that this node knows."""
        return self._ledger.now.ring

    @property
    def votes(self) -> Votes:
        """The votes that decide the successor of `ring`."""
        return self._weigh(self.ring)

    @property
    def confirmed(self) -> RingValue:
        """The newest decided ring that this node would still know after a crash."""
        return self._ledger.durable.ring

    @property
    def memory(self) -> Memory:
        """How much this node remembers of its Paxos votes."""
        return Memory(self._ledger.now.memory)

    @property
    def may_be_restored(self) -> bool:
        """True while it is unknown whether the store was restored from a backup. The node then does not vote."""
        return self._ledger.now.doubted

    def doubt(self, doubted: bool) -> HeldReply[None]:
        """Record whether the store is suspected of having been restored from a backup."""
        self._ledger.change(replace(self._ledger.now, doubted=doubted))
        return self._ledger.hold(None)

    def forget(self) -> HeldReply[None]:
        """Record that the store was restored from a backup, so the votes cast since that backup are unknown."""
        self._ledger.change(with_votes_lost(self._ledger.now))
        return self._ledger.hold(None)

    @property
    def wiped(self) -> bool:
        """True if the store started empty in an existing cluster, and no member with data has answered yet."""
        return self._ledger.now.wiped

    def clear_wiped(self) -> HeldReply[None]:
        """Record that a member with data has answered, so this store no longer counts as `wiped`."""
        self._ledger.change(replace(self._ledger.now, wiped=False))
        return self._ledger.hold(None)

    @property
    def is_recovering(self) -> bool:
        """True if this node has lost the record of its votes, and may not vote on the next ring yet (`recovery`)."""
        return self.memory in (Memory.LOST, Memory.ABSTAINING)

    @property
    def undecided_ring(self) -> RingValue | None:
        """The ring that this node has voted for but not seen decided, or None."""
        accepted = self._ledger.now.accepted
        return None if accepted is None else accepted.value

    def learn(self, ring: RingValue) -> HeldReply[LearnOutcome]:
        """Adopt the decided `ring` if it is newer. Raises `PeerError` if it is invalid, or belongs to another cluster.

        Even for a known ring, the caller must sync before using the result, because that ring may not be durable yet.
        """
        verdict = self._adopt(ring)
        rests_on_disk = verdict in (LearnOutcome.ADOPTED, LearnOutcome.KNOWN)
        return self._ledger.hold(verdict) if rests_on_disk else self._ledger.free(verdict)

    def ring_if_newer_than(self, known: RingId) -> RingValue | None:
        ring = self.confirmed
        return ring if ring.position > known.position else None

    def on_prepare(self, sender: int, message: Prepare) -> HeldReply[Reply]:
        """Adopt the ring attached to the message, if any, and let the acceptor answer. Raises `PeerError`."""
        self._adopt_attached_ring(sender, message)
        return self._acceptor.on_prepare(sender, message)

    def on_accept(self, sender: int, message: Accept) -> HeldReply[Reply]:
        """Adopt the ring attached to the message, if any, and let the acceptor vote. Raises `PeerError`."""
        self._adopt_attached_ring(sender, message)
        return self._acceptor.on_accept(sender, message)

    def begin(self, value: RingValue, above: Ballot = NO_BALLOT) -> HeldReply[Proposer]:
        """Start an attempt to have `value` decided as the next ring, with a ballot higher than `above`.

        Raises `CallerError` if `value` does not follow the current ring. Raises `Unavailable` if this node may not
        vote: a node that has forgotten its votes could reuse one of its earlier ballots.
        """
        state = self._ledger.now
        fault = why_not_successor(state.ring, value)
        if fault:
            raise CallerError(f"cannot propose this ring: {fault}. Plan the change again")
        if not self._acceptor.may_vote:
            raise Unavailable("this node is still recovering, and cannot vote. Retry, or use another node")
        ballot = Ballot(max(state.promised.round, above.round) + 1, self.number)
        if ballot.round > ROUND_MAX:
            raise Unavailable(
                "this node cannot propose changes, because a peer has made it promise a ballot that is "
                "too high. Use another node"
            )
        self._ledger.change(replace(state, promised=ballot))
        if self._attempt is not None:
            self._attempt.on_timeout()
        self._attempt = Proposer(state.ring, self.votes, ballot, value, state.accepted)
        return self._ledger.hold(self._attempt)

    def force(self, value: RingValue) -> HeldReply[Announcement]:
        """Adopt `value` without a vote, because an operator has declared the majority lost.

        The operator must ensure that no other node decides or forces a ring. Raises `CallerError` unless `value`
        outranks the current ring.
        """
        ring = self.ring
        fault = why_ring_is_invalid(value)
        if value.cluster_id != ring.cluster_id:
            fault = f"it belongs to cluster {value.cluster_id}, not to {ring.cluster_id}"
        if value.forced != ring.forced + 1 or value.version <= ring.version:
            fault = f"its position (forced, version) is {value.position}, which is not far enough above {ring.position}"
        if fault:
            raise CallerError(f"this ring cannot be forced: {fault}")
        self._ledger.change(voting_rights.state_after_force(self._ledger.now, value))
        return self._ledger.hold(Announcement(value))

    def on_recovery_question(self, question: RecoveryQuestion) -> RecoveryAnswer:
        """Report this node's ring and voting state to a voter that has lost the record of its own votes
        (`recovery`)."""
        state = self._ledger.now
        if question.base != state.ring.id:
            return RecoveryAnswer(question.base, question.nonce, False, self.ring_if_newer_than(question.base))
        if state.wiped:
            return RecoveryAnswer(question.base, question.nonce, False)
        counting = self._attempt is not None and self._attempt.awaits_votes
        lost = self.memory in (Memory.LOST, Memory.FOUNDING)
        blank = self._acceptor.may_vote and not lost and state.accepted is None
        quiet = state.accepted is None and not counting
        return RecoveryAnswer(question.base, question.nonce, blank, None, quiet, lost, state.promised)

    def recover(self, recovery: RecoveryRound) -> HeldReply[None]:
        """Store what the other voters' answers in `recovery` prove about this node's right to vote.

        Does nothing if the node has since learned a newer ring, or may vote again already.
        """
        assert recovery.has_result and recovery.number == self.number
        if self.is_recovering and recovery.base.id == self.ring.id:
            self._ledger.change(voting_rights.state_after_recovery(self._ledger.now, recovery))
        return self._ledger.hold(None)

    def _adopt(self, ring: RingValue) -> LearnOutcome:
        known = self.ring
        fault = why_ring_is_invalid(ring)
        if ring.cluster_id != known.cluster_id:
            fault = f"it belongs to cluster {ring.cluster_id}, not to {known.cluster_id}"
        if fault:
            raise PeerError(f"refused a received ring: {fault}")
        if ring.position == known.position:
            return LearnOutcome.KNOWN if ring == known else LearnOutcome.FORKED
        if ring.position < known.position:
            return LearnOutcome.OLDER
        self._ledger.change(
            replace(voting_rights.state_after_adoption(self._ledger.now, ring), doubted=self.may_be_restored)
        )
        return LearnOutcome.ADOPTED

    def _adopt_attached_ring(self, sender: int, message: Prepare | Accept) -> None:
        ring = message.catch_up
        if ring is None:
            return
        if ring.id != message.base:
            raise PeerError(f"member {sender} sent a ring that is not the base of its proposal")
        self._adopt(ring)
