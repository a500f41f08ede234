"""The messages that carry many gets or puts."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.limits import (
    KIB,
)
from quorate.base.ranges import (
    COUNT_MAX,
    Body,
    Count,
    Hash,
    Small,
    StorageKey,
    WaitMs,
)
from quorate.dynamo.quorum.messages import Read, Write
from quorate.net.codec import weigh_writes
from quorate.net.messages import LIGHT_BYTES, NO_PREVIOUS, PeerMessage, PeerReply, PeerRequest

BATCH_REQUESTS_MAX: Final = 64
"""The most requests in one `PeerReadBatch` or `PeerWriteBatch`."""
BATCHED_RECORD_BYTES_MAX: Final = 8 * KIB
"""A request with a larger record is not batched."""
_BatchId = Annotated[int, Meta(ge=0, le=COUNT_MAX - BATCH_REQUESTS_MAX)]
"""A batch's id. Its requests use the ids that follow, so those must be in range too."""
_SeparateReplies = Annotated[list[Small], Meta(max_length=BATCH_REQUESTS_MAX)]
"""The positions in a batch of the requests that get their own replies. The batch's status applies to all others."""


class PeerReadBatch(PeerRequest, frozen=True, tag=190):
    """Asks a replica whether its records have the given digests. `reads` lists (storage key, digest), and item i is
    treated as a `Read` with the request id `id + 1 + i`."""

    id: _BatchId
    reads: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=BATCH_REQUESTS_MAX)]

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        return LIGHT_BYTES * (1 + len(self.reads))

    def single(self, place: int) -> Read:
        return Read(self.id + 1 + place, self.remaining_ms, self.ring_version, self.reads[place][0], False)


class PeerWriteBatch(PeerMessage, frozen=True, tag=191):
    """Asks a replica to store several records. Item i of `writes` stands for a `Write` with the id `id + 1 + i`."""

    id: _BatchId
    ring_version: Count
    writes: Annotated[
        list[tuple[WaitMs, StorageKey, Body, Small, Annotated[int, Meta(ge=NO_PREVIOUS)]]],
        Meta(max_length=BATCH_REQUESTS_MAX),
    ]
    """Each write is (remaining_ms, key, body, flags, previous_digest)."""

    def weigh(self) -> int:
        """Return an upper bound on the size of the encoded message, in bytes."""
        return LIGHT_BYTES + weigh_writes(self.writes)

    def single(self, place: int) -> Write:
        remaining_ms, key, body, flags, previous_digest = self.writes[place]
        return Write(self.id + 1 + place, remaining_ms, self.ring_version, key, body, flags, previous_digest)


class PeerReadBatchReply(PeerReply, frozen=True, tag=192):
    """Answers a `PeerReadBatch`. `Status.OK` confirms all digests, except those at the positions in `apart`."""

    apart: _SeparateReplies

    is_light = True


class PeerWriteBatchReply(PeerReply, frozen=True, tag=193):
    """Answers a `PeerWriteBatch`. `Status.OK` means that all records are stored, except those at the positions in
    `apart`."""

    apart: _SeparateReplies

    is_light = True
