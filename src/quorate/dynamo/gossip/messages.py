"""The failure detector's messages. Those of the gossip protocol are in `gossip`."""

from __future__ import annotations

from quorate.base.ranges import (
    Count,
)
from quorate.net.messages import PeerMessage


class ProbeReply(PeerMessage, frozen=True, tag=17):
    id: Count


class Probe(PeerMessage, frozen=True, tag=16):
    """A ping. The failure detector sends it to measure a peer that reads avoid, such as a slow or distant one."""

    id: Count

    replies = (ProbeReply,)
