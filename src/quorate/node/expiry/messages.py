"""The message that forwards a change of a TTL."""

from __future__ import annotations

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.net.messages import PeerRequest
from quorate.node.store import ExpiryRequest


class ForwardExpiry(PeerRequest, frozen=True, tag=223):
    """From a region that does not store the key. A `GetResult` has the values as they were."""

    request: ExpiryRequest

    replies = (ForwardReply,)
