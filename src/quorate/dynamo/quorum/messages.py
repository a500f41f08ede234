"""The messages of gets and puts between nodes."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.failure import Failure
from quorate.base.limits import CONTEXT_TOKEN_BYTES_MAX
from quorate.base.ranges import Body, Count, Hash, Number, ReplicaNumbers, Small, StorageKey
from quorate.dynamo.requests import GetRequest, GetResult, PlainPutRequest, PutResult
from quorate.dynamo.versions.record_types import Context
from quorate.net.codec import weigh_elements
from quorate.net.messages import LIGHT_BYTES, NO_PREVIOUS, PeerMessage, PeerReply, PeerRequest

_CLOCK_ENTRY_BYTES: Final = 18


class WriteReply(PeerReply, frozen=True, tag=2):
    """Acknowledges a write, or says in `status` why it was not stored."""

    is_light = True


class Conflict(PeerReply, frozen=True, tag=56):
    """A replica's reply that it has stored the write, but also holds versions that the coordinator missed. The Dynamo
    paper has no such reply."""

    others: Context
    """Describes the missed versions: the replica's version vector, their latest timestamp, and the ids of the writes
    that they replaced. The coordinator then sends a second write that replaces them (`values.plain.second_round`)."""
    held: Body = b""
    """For a write to a counter or collection: the replica's record before the write. For a put that overwrote a large
    collection whose counters do not fit in `others`: a reference to the collection's pages
    (`values.collections.conflicts`)."""


class Write(PeerRequest, frozen=True, tag=1):
    """Asks a replica to merge the whole record `body` into its own. It is idempotent, and also serves read repair.

    `previous_digest` is the digest of the coordinator's record just before this put, or `NO_PREVIOUS`. A replica whose
    record has that digest lacks only this put, so it stores `body` without a merge.
    """

    key: StorageKey
    body: Body
    """The encoded record."""
    flags: Small
    """A combination of the flags in `dynamo.write_flags`."""
    previous_digest: Annotated[int, Meta(ge=NO_PREVIOUS)] = NO_PREVIOUS

    replies = (WriteReply, Conflict)
    is_light = True


class ReadReply(PeerReply, frozen=True, tag=4):
    """A replica's answer. `digest` is the hash of the encoded record, and `body` is empty unless it was requested."""

    digest: Hash = 0
    body: Body = b""

    is_light = True


class Read(PeerRequest, frozen=True, tag=3):
    """Asks a replica for its record, or only for the digest if `full` is False."""

    key: StorageKey
    full: bool
    """True to request the whole record, and False for its digest only."""

    replies = (ReadReply,)
    is_light = True


class ForwardReply(PeerMessage, frozen=True, tag=7):
    """The result of a forwarded get or put."""

    id: Count
    result: GetResult | PutResult | Failure

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        result = self.result
        if type(result) is PutResult and not result.outcomes and result.before is None:
            return LIGHT_BYTES + _CLOCK_ENTRY_BYTES * len(result.context.clock)
        if type(result) is not GetResult or (result.collection is not None and result.collection.is_paged):
            return super().weigh()
        size_bytes = LIGHT_BYTES + _CLOCK_ENTRY_BYTES * len(result.context.clock)
        for sibling in result.siblings:
            size_bytes += LIGHT_BYTES + len(sibling.value)
        return size_bytes if result.collection is None else size_bytes + weigh_elements(result.collection.elements)


class ForwardPlainPut(PeerRequest, frozen=True, tag=6):
    """Hands a client's put to a replica, which coordinates it."""

    request: PlainPutRequest

    replies = (ForwardReply,)

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        return LIGHT_BYTES + CONTEXT_TOKEN_BYTES_MAX + len(self.request.value)


class ForwardGet(PeerRequest, frozen=True, tag=5):
    """Hands a client's get to a replica, which coordinates it."""

    request: GetRequest

    replies = (ForwardReply,)


class HintedWrite(PeerRequest, frozen=True, tag=14):
    """Asks a fallback to store `body` as a hint for the unreachable `replica` (SOSP 2007, §4.6)."""

    replica: Number
    key: StorageKey
    body: Body
    """The encoded record."""
    flags: Small
    """A combination of the flags in `dynamo.write_flags`."""

    replies = (WriteReply, Conflict)
    is_light = True
    checks_key = True


class HintedRead(PeerRequest, frozen=True, tag=15):
    """Asks a fallback for the merge of its hints for `key`."""

    write_replicas: ReplicaNumbers
    """The key's replicas, whose hints the fallback must merge."""
    key: StorageKey
    full: bool
    """True to request the whole record, and False for its digest only."""

    replies = (ReadReply,)
    checks_key = True
