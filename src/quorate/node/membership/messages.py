"""The messages of joins, and of questions about members."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    MEMBERS_MAX,
)
from quorate.base.ranges import (
    Count,
    Numbers,
    Reason,
    Text,
    WaitMs,
)
from quorate.net.messages import PeerMessage
from quorate.node.membership.paxos.protocol import RingValue


class StandingReply(PeerMessage, frozen=True, tag=43):
    """Ranks (forced, version): the newest ring that the sender has adopted durably, and the ring that began the plan
    for which it holds all that it is to own ((0, 0): none). With the id 0 it answers no question, but reports to the
    member that takes a plan on."""

    id: Count
    confirmed: tuple[Count, Count]
    filled: tuple[Count, Count]


class StandingAsk(PeerMessage, frozen=True, tag=42):
    """Where do you stand in the change of the ring that is under way?"""

    id: Count

    replies = (StandingReply,)


class ReachableReply(PeerMessage, frozen=True, tag=51):
    id: Count
    answering: Numbers


class ReachableAsk(PeerMessage, frozen=True, tag=50):
    """Which of these `members` answer the receiver right now?"""

    id: Count
    remaining_ms: WaitMs
    members: Numbers

    replies = (ReachableReply,)


class Candidacy(PeerMessage, frozen=True, tag=44):
    """A node that is no member yet says what it would be as one; its number is 0.

    A member answers with a `CandidacyReply`, another candidate with its own `Candidacy`.
    """

    id: Reason
    name: Reason
    host: Reason
    zone: Reason
    weight: Count
    peer_address: Reason
    client_address: Reason
    http_address: Reason
    software: Reason
    engine: Reason
    peers: Annotated[list[Reason], Meta(max_length=MEMBERS_MAX)] = []
    """For other candidates: the peer addresses of all that found a cluster together, sorted."""
    key: Text = ""
    """For members: proves that the sender has this id (`adapters.transport.candidate_proof`). In the candidate itself
    its private key, and in a member, once that is proven, the public one."""
    region: Reason = ""


class CandidacyReply(PeerMessage, frozen=True, tag=45):
    """`ring` is the newest that the sender knows: the candidate is a member when its id stands there. Only then, and
    only if it has proved that the id is its own, does the ring have the cluster's secrets.

    `refused`: why it never can be; empty: it is noted, and waits for an operator. `grace_s` is what a member has to
    know of its cluster beside the ring.
    """

    ring: RingValue
    refused: Reason
    grace_s: Count
    returns_as: Text = ""
    """The id of the member whose disk was lost, and that the candidate is from now on."""
    waits_for: Reason = ""
    """Why it cannot be that member yet."""
