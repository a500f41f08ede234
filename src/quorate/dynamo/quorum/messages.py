"""The messages of gets and puts."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.failure import Failure
from quorate.base.limits import CONTEXT_TOKEN_BYTES_MAX
from quorate.base.ranges import (
    Body,
    Count,
    Hash,
    Number,
    ReplicaNumbers,
    Small,
    StorageKey,
)
from quorate.dynamo.quorum.requests import GetRequest, GetResult, PlainPutRequest, PutResult
from quorate.dynamo.versions.record_types import Context
from quorate.net.codec import weigh_elements
from quorate.net.messages import LIGHT_BYTES, NO_PREVIOUS, PeerMessage, PeerReply, PeerRequest

FLAG_FSYNC: Final = 1
FLAG_LAST_WRITE_WINS: Final = 2
FLAG_REPLACES_ALL: Final = 8
"""Of a `Write`: its sibling replaces everything, so a replica that holds anything else reports it."""
FLAG_CHANGES_ELEMENTS: Final = 16
"""Of a `Write`: a replica that knows more than the record returns the record that it held."""
FLAG_KEEPS_ELEMENTS: Final = 32
"""With `FLAG_REPLACES_ALL`: elements that the writer has not seen stay. Set by a put with a context in a
last-write-wins bucket."""
FLAG_REGISTER: Final = 64
"""Of a `Write`: the bucket has `conflicts=none`, so the record with the greater ballot wins."""
FLAG_MAJORITY: Final = 128
"""Of a `FarWrite`: the answer waits for a majority of the replicas, even if w is less."""


class WriteReply(PeerReply, frozen=True, tag=2):
    """It is done, or why it is not."""

    is_light = True


class Conflict(PeerReply, frozen=True, tag=56):
    """Sent instead of a `WriteReply`: the write is stored, but is not the only version, or has lost by its time."""

    others: Context
    """The sender's clock, the latest time of the competing versions, and the operations that ended with them. If
    those include the put's own id, or 0 for a put without one, the put must have no second round."""
    held: Body = b""
    """The record that the sender held before, if the write changes elements. For a put: the sender's
    clock and its trees with sums, if `others` lacks their marks (`node.pages.conflicts`)."""


class Write(PeerRequest, frozen=True, tag=1):
    """Sync `body` (a whole record) into the replica's own. Idempotent: also used by read repair.

    `previous_digest` is the digest of the record that the coordinator added exactly one event of its own to, or
    `NO_PREVIOUS`: a replica that holds just that record may take `body` as it is, because nothing else could come out
    of a sync.
    """

    key: StorageKey
    body: Body
    flags: Small
    previous_digest: Annotated[int, Meta(ge=NO_PREVIOUS)] = NO_PREVIOUS

    replies = (WriteReply, Conflict)
    is_light = True


class ReadReply(PeerReply, frozen=True, tag=4):
    """`digest` is the xxh3-64 of the canonical body; `body` is empty unless it was asked for in full."""

    digest: Hash = 0
    body: Body = b""

    is_light = True


class Read(PeerRequest, frozen=True, tag=3):
    """Ask for a record, or (`full` false) only for its digest."""

    key: StorageKey
    full: bool

    replies = (ReadReply,)
    is_light = True


class ForwardReply(PeerMessage, frozen=True, tag=7):
    id: Count
    result: GetResult | PutResult | Failure

    def weigh(self) -> int:
        result = self.result
        if type(result) is not GetResult or (result.collection is not None and result.collection.is_paged):
            return super().weigh()
        size_bytes = LIGHT_BYTES + 18 * len(result.context.clock)
        for sibling in result.siblings:
            size_bytes += LIGHT_BYTES + len(sibling.value)
        return size_bytes if result.collection is None else size_bytes + weigh_elements(result.collection.elements)


class ForwardPlainPut(PeerRequest, frozen=True, tag=6):
    """Hands a client's put to a replica, which coordinates it."""

    request: PlainPutRequest

    replies = (ForwardReply,)

    def weigh(self) -> int:
        return LIGHT_BYTES + CONTEXT_TOKEN_BYTES_MAX + len(self.request.value)


class ForwardGet(PeerRequest, frozen=True, tag=5):
    """A client's get, handed to a replica that coordinates it. A forward is never forwarded again."""

    request: GetRequest

    replies = (ForwardReply,)


class HintedWrite(PeerRequest, frozen=True, tag=14):
    """Keep `body` for `replica`, which cannot be reached, and hand it over when it can (SOSP 2007, §4.6)."""

    replica: Number
    key: StorageKey
    body: Body
    flags: Small

    replies = (WriteReply, Conflict)
    is_light = True
    checks_key = True


class HintedRead(PeerRequest, frozen=True, tag=15):
    """Ask a fallback for what it holds of `key` for any home. Answered by a `ReadReply`."""

    write_replicas: ReplicaNumbers
    key: StorageKey
    full: bool

    replies = (ReadReply,)
    checks_key = True
