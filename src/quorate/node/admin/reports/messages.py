"""The messages that collect reports from all members."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.limits import (
    MIB,
    RELAYED_WORD_BYTES_MAX,
    RELAYED_WORDS_MAX,
)
from quorate.base.ranges import (
    Bucket,
    BucketOrAll,
    Count,
    Numbers,
    WaitMs,
)
from quorate.interface.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX
from quorate.net.messages import PeerMessage, PeerReply

REPORT_BYTES_MAX: Final = 16 * MIB
"""The size limit of a node's report about itself, which may have a row for each partition."""


class StatusReply(PeerMessage, frozen=True, tag=13):
    """A node's report about itself (`Inspection.report`), as JSON."""

    id: Count
    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]


class StatusRequest(PeerMessage, frozen=True, tag=12):
    """Asks a member for its report about itself."""

    id: Count
    remaining_ms: WaitMs

    replies = (StatusReply,)


class CensusReply(PeerReply, frozen=True, tag=113):
    """One member's share of a page of bucket sizes."""

    sizes: Annotated[list[tuple[Bucket, Count, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)]
    """The figures of each bucket, as (stored name, keys, bytes). See `base.keyspace.stored_bucket`."""
    upto: BucketOrAll
    """The stored name of the last bucket that this reply covers. Empty if no further buckets follow."""
    ttls: Annotated[list[tuple[Count, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)] = []
    """For each entry of `sizes`, the number of keys with a TTL, and their mean remaining milliseconds."""
    dead_bytes: Annotated[list[Count], Meta(max_length=BUCKETS_PER_PAGE_MAX)] = []
    """For each entry of `sizes`."""


class CensusAsk(PeerMessage, frozen=True, tag=112):
    """Asks a member to estimate bucket sizes. Each partition is counted once, by the first of its replicas that is in
    `members`."""

    id: Count
    members: Numbers
    bucket: BucketOrAll
    after: BucketOrAll
    """The stored name of the bucket after which to begin, in the order of storage keys; empty for the first page."""
    limit: Annotated[int, Meta(ge=1, le=BUCKETS_PER_PAGE_MAX)]
    previous_as_of: Count | None = None
    """If set, count the buckets' previous epochs instead. It is the sender's
    `BucketEpochs.changed`: a member with an older ring would count the wrong epochs."""
    is_second: bool = False
    """True to have each partition counted by another of its replicas than usual. Since level 14."""

    replies = (CensusReply,)


class ActivityReply(PeerReply, frozen=True, tag=141):
    """The answer to an `ActivityAsk`."""

    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]
    """The requested document, as JSON."""


class UsageReply(PeerReply, frozen=True, tag=163):
    """A member's `NodeUsage`, as JSON."""

    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]


class UsageAsk(PeerMessage, frozen=True, tag=162):
    """Asks a member for its `NodeUsage`."""

    id: Count

    replies = (UsageReply,)


class ActivityAsk(PeerMessage, frozen=True, tag=140):
    """Asks a member for its part of a `TopDocument` if `top` is set, and otherwise for its `NodeHistory`."""

    id: Count
    top: bool
    since_ms: Count

    replies = (ActivityReply,)


class RelayReply(PeerReply, frozen=True, tag=254):
    """The result of the command in a `RelayAsk`."""

    reply: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]
    """The command's reply, encoded for the client."""


class RelayAsk(PeerMessage, frozen=True, tag=253):
    """Asks a member to run an operator's command."""

    id: Count
    command: Annotated[
        list[Annotated[bytes, Meta(max_length=RELAYED_WORD_BYTES_MAX)]],
        Meta(min_length=2, max_length=RELAYED_WORDS_MAX),
    ]

    replies = (RelayReply,)
