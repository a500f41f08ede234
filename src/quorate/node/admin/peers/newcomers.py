"""Restricts *newcomers*: connected peers that are not in this node's ring, and claim to belong to a newer one.

A newcomer has proved that it holds the secret that members share. But so could any former member, or anyone who has
read a member's disk. So a newcomer can read and write nothing until this node's ring contains it. Its requests are
queued if they name a newer ring, and dropped otherwise.

This node normally learns a newer ring from the Paxos voters of its own ring, since any majority of them includes one
that knows it. It accepts a ring from a newcomer only if it cannot reach such a majority. In that case the node may have
been away so long that newcomers have replaced all the members that it knows.
"""

from collections.abc import Callable
from typing import Any, Final

from quorate.dynamo.gossip import gossip
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.metadata.paxos import protocol as consensus
from quorate.metadata.paxos.ledger import Memory
from quorate.net.messages import PeerMessage
from quorate.node.admin.history.messages import MarkReached
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.introductions.messages import Introduction, IntroductionReply

_RING_CARRYING_MESSAGES: Final = (
    consensus.Announcement,
    consensus.Prepare,
    consensus.Accept,
    consensus.Refusal,
    consensus.RecoveryAnswer,
)
"""The messages that can carry a ring."""
_HARMLESS_MESSAGES: Final = (
    consensus.RingAsk,
    consensus.RecoveryQuestion,
    gossip.GossipSyn,
    gossip.GossipDigest,
    gossip.GossipStates,
    Probe,
    ProbeReply,
    IntroductionReply,
    MarkReached,
)
"""The messages that a newcomer may always send."""


class Newcomers(Component):
    """Filters the messages of connected peers that are not in this node's ring."""

    def __init__(self, node: NodeContext, introduce: Callable[[int], None]) -> None:
        """`introduce(member)` makes this node and a newly admitted peer describe their stores to each other
        (`node.common.introductions.introductions`)."""
        super().__init__(node)
        self._introduce = introduce
        self._dispatch = node.peers.dispatch
        self._deferred_introductions: dict[int, tuple[PeerMessage, float]] = {}
        """The latest `Introduction` from each peer that is not yet a member, with the message's age. It is handled once
        the peer is in the ring.
        """
        self._rounds_of_asking = 0

    def on_connected(self, member: int) -> None:
        view = self._rings.view
        if member not in view.names and all(gone.number != member for gone in view.ring.departed):
            self._dispatch.newcomers[member] = self._refuse_if_restricted

    def on_disconnected(self, member: int) -> None:
        self._dispatch.newcomers.pop(member, None)
        self._deferred_introductions.pop(member, None)

    def on_member(self, member: int) -> None:
        """Lift the restrictions on a connected peer that the ring now contains."""
        self._dispatch.newcomers.pop(member, None)
        introduction = self._deferred_introductions.pop(member, None)
        if introduction is not None:
            self._dispatch.deliver(member, *introduction)
        self._introduce(member)

    def on_ring(self) -> None:
        """Lift the restrictions on newcomers that the new ring lists as former members. They may have data to hand
        over."""
        for gone in self._rings.view.ring.departed:
            self._dispatch.newcomers.pop(gone.number, None)
            self._deferred_introductions.pop(gone.number, None)

    def _refuse_if_restricted(self, member: int, message: Any, age_ms: float) -> bool:
        """Return True if this message from a newcomer must not be handled now."""
        if isinstance(message, _HARMLESS_MESSAGES):
            return False
        if not isinstance(message, (Introduction, *_RING_CARRYING_MESSAGES)):
            return bool(getattr(message, "ring_version", 0) <= self._rings.view.version)
        if not self._reaches_voter_majority():
            return False
        if isinstance(message, Introduction):
            self._deferred_introductions[member] = (message, age_ms)
            return True
        self._ports.count("rings_of_newcomers_not_believed")
        for other in self._members_to_ask():
            self._rings.ask(other)
        return True

    def _members_to_ask(self) -> list[int]:
        """Return this region's members, and one other, in turn. Each answers with a whole ring, and a ring from every
        member to every member would fill the link between two regions for seconds."""
        view = self._rings.view
        connected = list(filter(self._ports.transport.connected, view.other_numbers))
        far = [member for member in connected if not view.is_near(member)]
        self._rounds_of_asking += 1
        chosen = [far[(self._ports.number + self._rounds_of_asking) % len(far)]] if far else []
        return [*filter(view.is_near, connected), *chosen]

    def _reaches_voter_majority(self) -> bool:
        """True if a majority of the voters is reachable, so that one of them must know of any newer ring.

        False if this node is the only voter: its store may be an old backup that lacks the newer ring.
        """
        chain, connected = self._rings.chain, self._ports.transport.connected
        voters = chain.ring.voters
        remembers = chain.memory is Memory.WHOLE and not chain.may_be_restored and not self._rings.view.awaits_members
        reached = [number for number in voters if (remembers if number == self._ports.number else connected(number))]
        return len(voters) > 1 and chain.votes.is_majority(reached)
