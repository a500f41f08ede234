"""The messages of the history."""

from quorate.base.ranges import Body, Count
from quorate.net.checks import Checks
from quorate.net.messages import PeerMessage


class MarkReached(PeerMessage, tag=185, frozen=True):
    """The sender's latest mark. It precedes all messages that the sender has sent since."""

    is_light = True

    history: Count
    second: Count

    def check(self, checks: Checks) -> None:
        checks.time(1000 * self.second)


class Archived(PeerMessage, tag=186, frozen=True):
    """The first and the latest seconds that the sender's history can restore."""

    is_light = True

    body: Body
    """A list of `Span`, as msgpack."""
