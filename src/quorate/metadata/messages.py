"""The messages for joining a cluster, probing members, and following a ring change (a *plan*, see `plans`)."""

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
from quorate.metadata.paxos.protocol import RingValue
from quorate.net.messages import PeerMessage

_SETTINGS_MAX = 32


class StandingReply(PeerMessage, frozen=True, tag=43):
    """The sender's progress in the running ring change (a *plan*).

    A ring's *rank* is (number of forced changes, ring version). `id` is 0 if the report answers no `StandingAsk`.
    """

    id: Count
    confirmed: tuple[Count, Count]
    """The rank of the newest ring that the sender has stored."""
    bootstrapped: tuple[Count, Count]
    """The last plan for which the sender has copied all data, as the rank of the ring that began it, or (0, 0)."""
    vetoes: bool = False
    """True if the next stage must not begin, because it could expose a half-applied transaction."""


class StandingAsk(PeerMessage, frozen=True, tag=42):
    """Asks a member for its progress in the running ring change."""

    id: Count

    replies = (StandingReply,)


class ReachableReply(PeerMessage, frozen=True, tag=51):
    """Answers a `ReachableAsk`."""

    id: Count
    answering: Numbers
    """The members that have answered the probe."""


class ReachableAsk(PeerMessage, frozen=True, tag=50):
    """Asks the receiver to probe `members`, and to report those that answer."""

    id: Count
    remaining_ms: WaitMs
    members: Numbers

    replies = (ReachableReply,)


class Candidacy(PeerMessage, frozen=True, tag=44):
    """Describes a node that wants to join.

    A member answers with a `CandidacyReply`. Another candidate answers with its own `Candidacy`.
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
    """The node's version of Quorate."""
    engine: Reason
    peers: Annotated[list[Reason], Meta(max_length=MEMBERS_MAX)] = []
    """When several nodes create a new cluster together, all their peer addresses, sorted. Sent only to those nodes."""
    key: Text = ""
    """Proves to a member that the sender owns `id` (`adapters.transport.candidate_proof`).

    The joining node puts its private key here. Its transport sends a proof in place of the key, and the receiving
    transport replaces that proof with the verified public key.
    """
    region: Reason = ""
    spare_workers: Count = 0
    """The number of workers on the node's host if that is a spare, and otherwise 0."""
    room_bytes: Count | None = None
    """How much a spare's disk can still take."""
    settings: Annotated[dict[Text, Text], Meta(max_length=_SETTINGS_MAX)] = {}
    """Digests of the settings that clients depend on (`metadata.client_settings`). Sent only to members."""


class CandidacyReply(PeerMessage, frozen=True, tag=45):
    """A member's answer to a *candidate*, a node that wants to join.

    `ring` is the member's newest ring. The candidate has joined once the ring contains its id. The ring includes the
    cluster's secrets only if the candidate has joined and has proved its id. Until it has joined or is refused, the
    candidate waits for an operator.
    """

    ring: RingValue
    refused: Reason
    """Why the candidate can never join. Empty if it may join."""
    grace_s: Count
    """How long the cluster keeps tombstones."""
    returns_as: Text = ""
    """The id that the candidate takes over, if it replaces a member whose disk was lost."""
    waits_for: Reason = ""
    """Why the candidate cannot yet take over the id of the member with its name. Empty if nothing prevents that."""
