"""The messages for writes of counters and collections."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.ranges import (
    Body,
    Count,
    Hash,
    Small,
    StorageKey,
)
from quorate.dynamo.quorum.messages import ReadReply
from quorate.net.messages import LIGHT_BYTES, PeerRequest

Edit = tuple[Count, Count, Body]
"""The start and end of a range in the old bytes, and the bytes that replace it."""
EDITS_MAX: Final = 256
Edits = Annotated[tuple[Edit, ...], Meta(max_length=EDITS_MAX)]
"""The edits of one record, in ascending order and without overlaps."""

_EDIT_BYTES: Final = 24
"""Maximum encoding overhead of one edit."""


def weigh_edits(edits: tuple[Edit, ...]) -> int:
    size_bytes = 0
    for edit in edits:
        size_bytes += _EDIT_BYTES + len(edit[2])
    return size_bytes


class PartialWrite(PeerRequest, frozen=True, tag=53):
    """Replicates a large record as a diff against the version that the replica is expected to hold
    (`values.crdt.edits`).

    A replica that holds another record answers with `Status.WANTS_WHOLE`.
    """

    key: StorageKey
    edits: Edits
    flags: Small
    previous_digest: Hash
    """The digest of the record before the edits."""
    digest: Hash
    """The digest of the record after the edits."""

    def weigh(self) -> int:
        return LIGHT_BYTES + weigh_edits(self.edits)


class ReadAfterPuts(PeerRequest, frozen=True, tag=199):
    """Asks for the whole record of `key`. The receiver first finishes any puts of that key that it is coordinating."""

    key: StorageKey

    replies = (ReadReply,)
    checks_key = True
