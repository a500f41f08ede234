"""The request that an index query sends to the replicas, and the merging of their answers."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.base.limits import KEY_BYTES_MAX, KIB
from quorate.base.ranges import Key
from quorate.interface.reports.reply import Admin
from quorate.values.indexes.declarations import OVERSIZED_TERM, IndexType

TERM_BYTES_MAX: Final = 32 * KIB
"""Maximum length of a *term*, the encoded value under which a key is indexed. DynamoDB terms reach about 25 KB."""

Term = Annotated[bytes, Meta(min_length=1, max_length=TERM_BYTES_MAX)]
Entry = tuple[Term, Key]
Place = Annotated[bytes, Meta(max_length=TERM_BYTES_MAX + KEY_BYTES_MAX + 1)]
"""A position in an index: an encoded value followed by a key, or any byte string that sorts between two entries."""


class IndexRange(msgspec.Struct, frozen=True, array_like=True):
    """The positions in an index with begin ≤ position < end. An empty `end` means no upper bound."""

    begin: Place = b""
    end: Place = b""
    reverse: bool = False

    def contains(self, place: bytes) -> bool:
        return self.begin <= place and (not self.end or place < self.end)

    def after(self, place: bytes) -> IndexRange:
        """The rest of the range after `place`, in the direction of reading."""
        return IndexRange(self.begin, place, True) if self.reverse else IndexRange(place + b"\0", self.end)


OVERSIZED_RANGE: Final = IndexRange(OVERSIZED_TERM, b"\x00\x01")
"""The entries of the keys that are listed under `OVERSIZED_TERM`."""


class EntriesRequest(msgspec.Struct, frozen=True):
    """A request for a page of an index's entries."""

    bucket: bytes
    index: int
    span: IndexRange
    """The range of the index to read."""
    limit: int
    slot: int | None = None
    """If set, all wanted keys are in this hash slot. Only its replicas are asked, and all of them must answer."""
    timeout_ms: int = 0
    age_ms: int = 0
    """The time since the first request for this page of results. Replicas also list the entries removed in that
    time."""
    members: Sequence[int] = ()
    """The members that have answered all earlier requests for this page. Only their answers count. Empty means all."""
    partial: bool = False
    """True to accept a page for which too few replicas have answered."""
    segment: tuple[int, int] = (0, 1)
    """(i, n): split the partitions into n groups, and list only the keys of group i."""
    only_if_reported: bool = False
    """For a TTL index: return an empty page unless some replica has reported expired entries."""
    local: bool = False
    """True to read the copies in this node's region, which may be old (`interface.local_reads`)."""


class EntriesPage(msgspec.Struct, frozen=True):
    """A page of an index's entries, merged from several replicas."""

    entries: list[Entry]
    """The entries in the order of the requested range. Any of them may be outdated."""
    rest: IndexRange | None
    """The part of the range that has not been listed, or None if this was the last page."""
    members: Sequence[int] = ()
    """The members whose answers were merged into this page."""
    incomplete: bool = False
    oversized: EntriesPage | None = None
    """The first page of `OVERSIZED_RANGE`, unless it is empty. Any of its keys may belong in the requested range. Each
    replica lists both ranges in one step, so a key whose array grows or shrinks is in one of them."""


def merge_entry_lists(lists: Sequence[tuple[Sequence[Entry], bytes]], span: IndexRange, limit: int) -> EntriesPage:
    """Merge the replicas' lists, up to the position that all of them have reached.

    Each item of `lists` is (entries, the last position examined). The position is empty if the list is complete.
    """
    ends = [end for _, end in lists if end]
    end = (max if span.reverse else min)(ends, default=b"")
    by_place = {term + key: (term, key) for entries, _ in lists for term, key in entries}
    places = [place for place in by_place if not end or (place >= end if span.reverse else place <= end)]
    places.sort(reverse=span.reverse)
    if len(places) > limit:
        places, end = places[:limit], places[limit - 1]
    return EntriesPage([by_place[place] for place in places], span.after(end) if end else None)


class IndexDocument(msgspec.Struct, frozen=True):
    """An index, and how far the nodes have built it."""

    name: str
    field: str
    type: IndexType | Literal["dynamodb"]
    state: Literal["building", "ready"]
    """`ready`: every node that answered has indexed all its records."""
    progress: float
    """The share of the records that is indexed, from 0 to 1."""


class IndexesDocument(Admin, frozen=True):
    """The indexes of a bucket."""

    indexes: list[IndexDocument]
    missing: list[str]
    """The nodes that did not answer."""
    feed: Literal["off", "building", "ready"] = "off"
    """The state of the bucket's change feed."""
    stalled: bool = False
    """True if so many nodes are down that queries are unavailable. A listing then shows no index as ready."""


BUILD_TASK: Final = "index-build"
"""The name of the task that builds indexes, and of its jobs."""


def build_subject(bucket: bytes, index: str) -> str:
    """The subject of the job that builds an index (`base.jobs`)."""
    return f"{bucket.decode(errors='backslashreplace')}:{index}"
