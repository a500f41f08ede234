"""The failure detector's messages. Those of the gossip protocol are in `gossip`."""

from quorate.base.ranges import (
    Count,
)
from quorate.net.messages import PeerMessage


class ProbeReply(PeerMessage, frozen=True, tag=17):
    id: Count


class Probe(PeerMessage, frozen=True, tag=16):
    """A ping. It measures the latency of a slow or distant peer, which gets too few reads to be measured otherwise."""

    id: Count

    replies = (ProbeReply,)
