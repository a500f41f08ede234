"""The messages with which a compaction has the stored replies to other members' writes erased (`stored_replies`)."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.ranges import Bucket, Count, Key
from quorate.net.messages import PeerMessage, PeerReply

RELEASED_KEYS_MAX: Final = 64


class RepliesReleased(PeerReply, frozen=True, tag=174):
    """The receiver of a `ReleaseReplies` has tried each key."""


class ReleaseReplies(PeerMessage, frozen=True, tag=173):
    """Asks a member to drop, from these keys, the replies to its writes that it no longer awaits. Since level 17."""

    id: Count
    keys: Annotated[list[tuple[Bucket, Key]], Meta(max_length=RELEASED_KEYS_MAX)]

    replies = (RepliesReleased,)
