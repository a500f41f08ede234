"""The messages of index queries and change feeds."""

from typing import Annotated, Final

from msgspec import Meta

from quorate.base.limits import LIST_PAGE_KEYS_MAX, MEMBERS_MAX
from quorate.base.ranges import Bucket, Count, Hash, Partitions, Small
from quorate.interface.feeds import FeedEntry, Position
from quorate.interface.index_queries import Entry, IndexRange, Place
from quorate.net.messages import PeerMessage, PeerReply, PeerRequest
from quorate.values.indexes.declarations import INDEXES_MAX

ROUND_RANGES_MAX: Final = 256
"""The most ranges in one `IndexAsk`."""

_Entries = Annotated[list[Entry], Meta(max_length=LIST_PAGE_KEYS_MAX)]
_Limit = Annotated[int, Meta(ge=1, le=LIST_PAGE_KEYS_MAX)]


class IndexReply(PeerReply, frozen=True, tag=131, omit_defaults=True):
    """A replica's entries for an `IndexAsk`."""

    partitions: Partitions = []
    """The partitions that the sender has completely stored and indexed."""
    entries: _Entries = []
    upto: Place = b""
    """The last position in the index that the sender has examined. Empty if there are no more entries."""
    building: bool = False
    oversized: tuple[_Entries, Place] | None = None
    """`entries` and `upto` for `EntriesPage.oversized`. This field and the following ones are set since level 16."""
    further: Annotated[list[tuple[Small, _Entries, Place]], Meta(max_length=ROUND_RANGES_MAX)] = []
    """(position in `IndexAsk.further`, entries, upto) for each further range that is not empty."""
    further_answered: Small = 0
    """The sender has listed this many of the further ranges, starting with the first."""


class IndexAsk(PeerRequest, frozen=True, tag=130, omit_defaults=True):
    """Asks a replica for the first entries of an index in these partitions."""

    bucket: Bucket
    index: Hash
    partitions: Partitions
    span: IndexRange
    limit: _Limit
    removed_ms: Count = 0
    """The reply also lists the entries that were removed within this many milliseconds (`entries`)."""
    further: Annotated[list[tuple[IndexRange, _Limit]], Meta(max_length=ROUND_RANGES_MAX)] = []
    """More ranges, each with the limit of its whole page. Since level 16."""

    replies = (IndexReply,)


class LocalIndexAsk(IndexAsk, frozen=True, tag=124):
    """An `IndexAsk` for a local read: the replica lists what it has stored, even without a leader or a vote."""


class CollectReply(PeerReply, frozen=True, tag=138):
    """The fields of the `EntriesPage` for a `CollectAsk`. Unless the status is `OK`, the worker asks the replicas."""

    entries: _Entries = []
    rest: IndexRange | None = None
    members: Annotated[list[Count], Meta(max_length=MEMBERS_MAX)] = []
    oversized: tuple[_Entries, IndexRange | None] | None = None


class CollectAsk(PeerRequest, frozen=True, tag=137):
    """Passes a worker's `EntriesRequest` to the collector of its host (`collector`). Since level 16."""

    bucket: Bucket
    index: Hash
    span: IndexRange
    limit: _Limit
    local: bool

    replies = (CollectReply,)


class IndexProgressReply(PeerMessage, frozen=True, tag=133):
    """The answer to an `IndexProgressAsk`."""

    id: Count
    done: Annotated[dict[Hash, Small], Meta(max_length=INDEXES_MAX)]
    """The number of partitions that the sender has indexed, by the id of the index."""


class IndexProgressAsk(PeerMessage, frozen=True, tag=132):
    """Asks a member how far it has built the indexes of `bucket`."""

    id: Count
    bucket: Bucket

    replies = (IndexProgressReply,)


class FeedReply(PeerReply, frozen=True, tag=135):
    """A member's entries for a `FeedAsk`."""

    partitions: Partitions = []
    """The partitions for which the sender's feed has every change."""
    entries: Annotated[list[FeedEntry], Meta(max_length=LIST_PAGE_KEYS_MAX)] = []
    end: Position = Position()
    more: bool = False
    building: bool = False
    has_all_deletes: bool = False
    """True if the feed still lists every delete since `FeedAsk.complete_ms`."""


class FeedAsk(PeerMessage, frozen=True, tag=134):
    """Asks a member for the entries of a change feed after a position."""

    id: Count
    bucket: Bucket
    feed: Hash
    after: Position
    limit: Annotated[int, Meta(ge=0, le=LIST_PAGE_KEYS_MAX)]
    """The most entries to return. With 0, the reply has only `end`, the feed's current position."""
    complete_ms: Count = 0
    """The reader's `Cursor.complete_ms`."""

    replies = (FeedReply,)


class FeedChanged(PeerMessage, frozen=True, tag=136):
    """Reports that the sender's change feed has new entries since the receiver last sent a `FeedAsk`."""

    bucket: Bucket


class ItemsExpired(PeerMessage, frozen=True, tag=81):
    """Lists the TTL indexes in which the sender has expired entries (`expired_items`). Since level 13."""

    indexes: Annotated[list[Hash], Meta(max_length=1 << 16)]
