"""Newcomers: connected peers that this node's ring does not have, and that say they are members of a newer one.

They have proved the membership key (`node.membership.secrets`). So could every node that ever was a member, and whoever
has read its disk. So a newcomer reads and changes nothing until this node's ring has it. A request that names a newer
ring waits for that (`node.membership.current_ring`), any other is dropped.

The ring that it brings, and what it says of its store, is believed only if this node cannot find out by itself. With a
majority of the voters that it knows in reach, it can: one of them has accepted what was decided, and has it, or
completes the vote. Without, it may have been away for so long that only newcomers are left, or was set back to a time
when it was alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from quorate.base.node_ports import Ports
from quorate.dynamo.gossip import gossip
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.net.dispatch import Dispatch
from quorate.net.messages import PeerMessage
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.paxos import protocol as consensus
from quorate.node.membership.paxos.ledger import Memory
from quorate.node.peers.messages import Introduction, IntroductionReply

_RING_NEWS: Final = (
    consensus.Announcement,
    consensus.Prepare,
    consensus.Accept,
    consensus.Refusal,
    consensus.RecoveryAnswer,
)
"""What can bring a ring."""
_HARMLESS: Final = (
    consensus.RingAsk,
    consensus.RecoveryQuestion,
    gossip.GossipSyn,
    gossip.GossipDigest,
    gossip.GossipStates,
    Probe,
    ProbeReply,
    IntroductionReply,
)


class Newcomers:
    """Of one node."""

    def __init__(self, ports: Ports, rings: CurrentRing, dispatch: Dispatch, introduce: Callable[[int], None]) -> None:
        """`introduce(member)` begins to use a member."""
        self._introduce = introduce
        self._ports = ports
        self._rings = rings
        self._dispatch = dispatch
        self._introductions: dict[int, tuple[PeerMessage, float]] = {}
        """The latest of each."""
        dispatch.refuses_newcomer = self._refuses

    def on_connected(self, member: int) -> None:
        view = self._rings.view
        if member not in view.names and all(gone.number != member for gone in view.ring.departed):
            self._dispatch.newcomers[member] = True

    def on_disconnected(self, member: int) -> None:
        self._dispatch.newcomers.pop(member, None)
        self._introductions.pop(member, None)

    def on_member(self, member: int) -> None:
        """The ring has it now."""
        self._dispatch.newcomers.pop(member, None)
        introduction = self._introductions.pop(member, None)
        if introduction is not None:
            self._dispatch.deliver(member, *introduction)
        self._introduce(member)

    def on_ring(self) -> None:
        """A newcomer may have joined and left in rings that this node has skipped. It still has to hand over."""
        for gone in self._rings.view.ring.departed:
            self._dispatch.newcomers.pop(gone.number, None)
            self._introductions.pop(gone.number, None)

    def _refuses(self, member: int, message: Any, age_ms: float) -> bool:
        if isinstance(message, _HARMLESS):
            return False
        if not isinstance(message, (Introduction, *_RING_NEWS)):
            return bool(getattr(message, "ring_version", 0) <= self._rings.view.version)
        if not self._can_find_out():
            return False
        if isinstance(message, Introduction):
            self._introductions[member] = (message, age_ms)
            return True
        self._ports.count("rings_of_newcomers_not_believed")
        for other in self._rings.view.other_numbers:
            if self._ports.transport.connected(other):
                self._rings.ask(other)
        return True

    def _can_find_out(self) -> bool:
        """Are so many voters in reach that what they decided must be known to one of them?

        A node that is alone in its ring has only its own word, and its store may be an older copy.
        """
        chain, connected = self._rings.chain, self._ports.transport.connected
        voters = chain.ring.voters
        remembers = chain.memory is Memory.WHOLE and not chain.doubted and not self._rings.view.awaits_members
        reached = [number for number in voters if (remembers if number == self._ports.number else connected(number))]
        return len(voters) > 1 and len(reached) >= consensus.majority(voters)
