"""The message that forwards a change of a TTL."""

from __future__ import annotations

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.net.messages import PeerRequest
from quorate.node.store import ExpiryRequest


class ForwardExpiry(PeerRequest, frozen=True, tag=223):
    """Asks a replica to change a TTL for another region. The reply's `GetResult` has the values before the change."""

    request: ExpiryRequest

    replies = (ForwardReply,)
