"""The message about late attempts at a write."""

from quorate.base.ranges import (
    Count,
)
from quorate.net.messages import PeerMessage
from quorate.replica.retries.messages import DeduplicationReply


class BacklogAsk(PeerMessage, frozen=True, tag=235):
    """Asks whether a member may still hold an undelivered attempt of an old write, for example in a hint.

    The reply's status is `NOT_READY` if it may, and `OK` otherwise.
    """

    id: Count

    replies = (DeduplicationReply,)
