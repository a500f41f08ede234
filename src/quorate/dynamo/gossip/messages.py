"""The messages of gossip and failure detection."""

from __future__ import annotations

from quorate.base.ranges import (
    Count,
)
from quorate.net.messages import PeerMessage


class ProbeReply(PeerMessage, frozen=True, tag=17):
    id: Count


class Probe(PeerMessage, frozen=True, tag=16):
    """Are you well? Sent to peers that have fallen silent."""

    id: Count

    replies = (ProbeReply,)
