"""The failure detector's messages. Those of the gossip protocol are in `gossip`."""

from __future__ import annotations

from quorate.base.ranges import (
    Count,
)
from quorate.net.messages import PeerMessage


class ProbeReply(PeerMessage, frozen=True, tag=17):
    id: Count


class Probe(PeerMessage, frozen=True, tag=16):
    """Asks for an empty reply, to measure a peer that is suspected, slow, silent or distant."""

    id: Count

    replies = (ProbeReply,)
