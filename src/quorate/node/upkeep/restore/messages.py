"""The messages that carry blocks of restored records to their replicas."""

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import BLOCK_RECORDS_MAX
from quorate.base.ranges import Body, Small
from quorate.net.messages import PeerReply, PeerRequest


class BlockReply(PeerReply, frozen=True, tag=172):
    """The reply to a `WriteBlock`. Its status is OK if all records are stored."""

    not_new: Annotated[list[Small], Meta(max_length=BLOCK_RECORDS_MAX)] = []
    """The indexes of the records whose keys already existed."""


class WriteBlock(PeerRequest, frozen=True, tag=171):
    """Asks a replica to merge each record in `body`, an encoded list of (storage key, record)."""

    body: Body

    replies = (BlockReply,)
    is_light = True
