"""The messages by which a reader asks a node whether its multi-put, such as an MSET, has finished."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.ranges import Count, Hash
from quorate.net.messages import PeerMessage, PeerReply

ASKED_MAX: Final = 64
LISTED_KEYS_MAX: Final = 4_096
"""The most keys in one reply."""

KeyHashes = Annotated[list[Hash], Meta(max_length=LISTED_KEYS_MAX)]


class MultiPutsReply(PeerReply, frozen=True, tag=146):
    ended_before: Count
    """All multi-puts of the sender that have an earlier shared time have ended."""
    ended: Annotated[dict[Count, KeyHashes | None], Meta(max_length=ASKED_MAX)]
    """The keys of each multi-put of the question that has ended, or None if they are forgotten or too many."""


class MultiPutsAsk(PeerMessage, frozen=True, tag=145):
    """The receiver replies when these multi-puts have ended, or after a short time."""

    id: Count
    shared_times: Annotated[list[Count], Meta(max_length=ASKED_MAX)]

    replies = (MultiPutsReply,)


class MultiPutsEnded(PeerMessage, frozen=True, tag=147):
    """Announces `MultiPutsReply.ended_before` without a question. It needs `LEVEL_0_18`."""

    ended_before: Count
