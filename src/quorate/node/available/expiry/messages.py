"""The message that forwards a change of a TTL."""

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.interface.store import ExpiryRequest
from quorate.net.messages import PeerRequest


class ForwardExpiry(PeerRequest, frozen=True, tag=223):
    """Asks a replica to change a key's TTL. Sent by a node whose region does not store the key.

    The reply's `GetResult` has the values before the change.
    """

    request: ExpiryRequest

    replies = (ForwardReply,)
