"""The messages of flow control. All exist since level 13."""

from quorate.base.ranges import Body, Count, Small
from quorate.dynamo.bulk import Lane
from quorate.net.messages import PeerMessage


class Fragment(PeerMessage, frozen=True, tag=99):
    """A slice of an encoded list of messages, which is too large to send without holding up other traffic."""

    lane: Lane
    serial: Count
    """The same in all fragments of one list."""
    offset: Count
    is_last: bool
    body: Body

    is_light = True


class RepliesQueued(PeerMessage, frozen=True, tag=100):
    """Reports that replies for the receiver are waiting for a full link, so its requests should not time out."""

    is_light = True


class CatchingUp(PeerMessage, frozen=True, tag=101):
    """Reports that the sender is moving a backlog (`node.upkeep.repair.catching_up`)."""

    peer: Small
    """The member at the other end."""
    by_repair: bool
    """True for an exchange, and False for writes and hints."""

    is_light = True
