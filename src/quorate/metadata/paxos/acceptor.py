"""The Paxos acceptor, which votes on the successor of the newest ring that it knows.

The acceptor never votes below its promise, and never for two values under one ballot. If a proposal is based on an
older ring, the acceptor refuses it and sends the newer ring. So a node stores only one promise and one vote, however
many rings there have been. A repeated request gets the same answer.
"""

from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.metadata.paxos.ledger import HeldReply, Ledger, Memory
from quorate.metadata.paxos.protocol import (
    ROUND_MAX,
    Accept,
    Accepted,
    Assent,
    Prepare,
    Promise,
    Reason,
    Refusal,
    Reply,
    why_not_successor,
)


class Acceptor:
    """Answers proposers, and records its promise and its vote in the ledger."""

    def __init__(self, number: int, ledger: Ledger) -> None:
        self.number = number
        self._ledger = ledger

    @property
    def may_vote(self) -> bool:
        """True if the current ring lists this node as a voter, and the node has not lost the record of its votes."""
        state = self._ledger.now
        forgetful = state.doubted or state.memory in (Memory.LOST, Memory.ABSTAINING)
        return self.number in state.ring.voters and not forgetful

    def on_prepare(self, sender: int, message: Prepare) -> HeldReply[Reply]:
        """Promise the message's ballot, or refuse. Raises `PeerError` if no correct proposer would send the message."""
        refused = self._refused(sender, message)
        if refused is not None:
            return refused
        state = self._ledger.now
        self._ledger.change(replace(state, promised=message.ballot))
        return self._ledger.hold(Promise(message.base, message.ballot, state.accepted))

    def on_accept(self, sender: int, message: Accept) -> HeldReply[Reply]:
        """Vote for the proposed ring, or refuse.

        Raises `PeerError` if the ring is invalid, or differs from one already proposed under the same ballot.
        """
        refused = self._refused(sender, message)
        if refused is not None:
            return refused
        state, value = self._ledger.now, message.value
        fault = why_not_successor(state.ring, value)
        if fault:
            raise PeerError(f"member {sender} proposed an invalid ring: {fault}")
        if state.accepted is not None and state.accepted.ballot == message.ballot and state.accepted.value != value:
            raise PeerError(f"member {sender} proposed two different rings with the same ballot, {message.ballot}")
        self._ledger.change(replace(state, promised=message.ballot, accepted=Accepted(message.ballot, value)))
        return self._ledger.hold(Assent(message.base, message.ballot))

    def _refused(self, sender: int, message: Prepare | Accept) -> HeldReply[Reply] | None:
        """Return the refusal to send for `message`, or None if this acceptor may act on it."""
        state, base, ballot = self._ledger.now, message.base, message.ballot
        if ballot.member != sender or not 1 <= ballot.round <= ROUND_MAX:
            raise PeerError(
                f"member {sender} asked for votes with the ballot {ballot}, which is invalid or belongs to another "
                "member"
            )
        known = state.ring.id
        if base.position < known.position:
            # Send this node's ring only once it is on disk. A ring from `quorate force` may not be synced yet.
            return self._ledger.hold(Refusal(base, ballot, Reason.OUTDATED, ring=state.ring))
        if base.position > known.position:
            return self._ledger.free(Refusal(base, ballot, Reason.BEHIND))
        if base != known:
            return self._ledger.free(Refusal(base, ballot, Reason.FORKED))
        if not self.may_vote:
            return self._ledger.free(Refusal(base, ballot, Reason.ABSTAINS))
        if sender not in state.ring.voters:
            raise PeerError(
                f"member {sender} proposed a ring, but is not a voter of the current ring at {base.position}"
            )
        if ballot < state.promised:
            return self._ledger.free(Refusal(base, ballot, Reason.OUTBID, promised=state.promised))
        return None
