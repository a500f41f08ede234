"""The messages of cross-region replication."""

from quorate.base.ranges import (
    Body,
    Small,
    StorageKey,
)
from quorate.dynamo.quorum.messages import WriteReply
from quorate.net.messages import PeerRequest
from quorate.values.crdt.messages import PartialWrite


class FarWrite(PeerRequest, frozen=True, tag=61):
    """A `Write` from another region. The receiver merges `body`, passes it on to the other replicas in its region, and
    answers with a `WriteReply` when a write quorum there has stored it."""

    key: StorageKey
    body: Body
    flags: Small
    """The same flags as in a `Write`."""

    replies = (WriteReply,)
    is_light = True
    checks_key = True


class FarEdits(PartialWrite, frozen=True, tag=102):
    """A `FarWrite` in the form of edits to the receiver's record. Since level 13."""

    replies = (WriteReply,)
    checks_key = True
