"""What a command may ask about its client. `api.client_presence` has the answers for a client with a connection."""

from typing import Final

from quorate.base.wait_log import OwnSpans


class Presence:
    """A client that never leaves, such as a background task."""

    def __init__(self) -> None:
        self.is_served = True
        """False once the node has discarded the client's connection, and the commands that were queued there."""
        self.may_read = True
        """False once it is certain that no reply can reach the client."""
        self.own_spans = OwnSpans()

    def gave_up(self) -> bool:
        """True if the client may have sent its unanswered writes again elsewhere, so that none of them may begin."""
        return False

    def has_sent_and_closed(self) -> bool:
        """True if the client is known to have closed without waiting. It will not retry a request that fails."""
        return False


ALWAYS_PRESENT: Final = Presence()
