"""The messages of cross-region replication."""

from __future__ import annotations

from quorate.base.ranges import (
    Body,
    Count,
    Small,
    StorageKey,
)
from quorate.dynamo.quorum.messages import WriteReply
from quorate.net.messages import PeerMessage, PeerRequest
from quorate.replica.retries.messages import DeduplicationReply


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


class BacklogAsk(PeerMessage, frozen=True, tag=235):
    """Asks whether a member may still hold an undelivered attempt of an old write, for example in a hint.

    The reply's status is `NOT_READY` if it may, and `OK` otherwise.
    """

    id: Count

    replies = (DeduplicationReply,)
