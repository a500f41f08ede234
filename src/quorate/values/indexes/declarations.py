"""The declarations of a bucket's indexes. They are part of the ring, and each replica derives the entries itself.

Indexes belong to a bucket's name, not to its current contents. So they also cover the keys that a bulk load is still
writing, and old keys kept for a rollback (`metadata.bucket_epochs`). So finishing a bulk load, or rolling it back,
needs no new scan.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name
from quorate.base.limits import MIB
from quorate.base.ranges import Bucket, Hash

INDEXES_MAX: Final = 32
INDEXED_BUCKETS_MAX: Final = 10_000
NAME_CHARACTERS_MAX: Final = 255
ATTRIBUTES_MAX: Final = 8
FIELD_DEPTH_MAX: Final = 8
ELEMENTS_MAX: Final = 1_000
"""A longer array is *oversized*. Its key gets one entry, under `OVERSIZED_TERM`, and each query reads it."""
OVERSIZED_BYTES_MAX: Final = MIB
"""A query is refused if the values with oversized arrays are larger, in total. A larger array is oversized too."""
OVERSIZED_TERM: Final = b"\x00\x00"
"""Sorts before the term of any value, and is a prefix of none. This is a stored format."""
_INDEX_NAME_PATTERN: Final = re.compile(rf"[A-Za-z0-9_.-]{{1,{NAME_CHARACTERS_MAX}}}")

IndexType = Literal["text", "number", "time"]
_Name = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]


class Index(msgspec.Struct, frozen=True, array_like=True):
    name: _Name
    field: _Name = ""
    """The field to index, in a Redis hash or a JSON object. For JSON, a dotted path such as a.b names a nested
    field."""
    type: IndexType = "text"
    attributes: Annotated[tuple[tuple[_Name, _Name], ...], Meta(max_length=ATTRIBUTES_MAX)] = ()
    """For a DynamoDB table, the names and types of the indexed attributes. `field` is then empty."""
    id: Hash = 0
    """Identifies the index. An index that is dropped and created again gets a new id."""
    is_feed: bool = False
    """True for a change feed, which is stored as a hidden index of keys by their last change."""

    def check(self) -> None:
        """Raise `CallerError` if the index's name or field is invalid."""
        if self == FEED or (self.name == TTL_INDEX_NAME and self.attributes):
            return
        if not _INDEX_NAME_PATTERN.fullmatch(self.name):
            raise CallerError(f"an index name must have 1 to {NAME_CHARACTERS_MAX} letters, digits, '_', '.' or '-'")
        if not self.attributes and not 1 <= len(self.field) <= NAME_CHARACTERS_MAX:
            raise CallerError(f"an indexed field's name must have 1 to {NAME_CHARACTERS_MAX} characters")
        if self.field.count(".") >= FIELD_DEPTH_MAX:
            raise CallerError(f"an indexed field can be at most {FIELD_DEPTH_MAX} levels deep")

    def is_like(self, other: Index) -> bool:
        """True if both declarations are equal apart from their ids."""
        return replace(self, id=other.id) == other


FEED: Final = Index("change feed", is_feed=True)
"""The declaration of a change feed. Its name has a space, so no user's index can have it."""
TTL_INDEX_NAME: Final = "time to live"
"""The name of the index on a DynamoDB table's TTL attribute. No user-defined index can have this name."""

IndexTable = Annotated[
    dict[Bucket, Annotated[tuple[Index, ...], Meta(max_length=INDEXES_MAX)]], Meta(max_length=INDEXED_BUCKETS_MAX)
]
NO_INDEXES: Final[IndexTable] = {}


class IndexChange(msgspec.Struct, frozen=True):
    """A request to create and drop indexes of a bucket. It is idempotent."""

    bucket: bytes
    create: Sequence[Index] = ()
    drop: Sequence[str] = ()
    """The names of the indexes to drop. They are dropped first, so one change can replace an index."""


def feed_change(bucket: bytes, on: bool) -> IndexChange:
    return IndexChange(bucket, create=[FEED]) if on else IndexChange(bucket, drop=[FEED.name])


def feed_in(indexes: Sequence[Index]) -> Index | None:
    return next((index for index in indexes if index.is_feed), None)


def changed(table: Mapping[bytes, tuple[Index, ...]], change: IndexChange, cluster_id: str, version: int) -> IndexTable:
    """The declarations of all buckets after a change, for the ring with this `version`. Raises `CallerError`."""
    bucket = change.bucket
    check_bucket_name(bucket)
    kept = {index.name: index for index in table.get(bucket, ()) if index.name not in change.drop}
    for index in change.create:
        index.check()
        # The ring version alone would not make the id unique: after `quorate force`, two rings can share a version.
        # Neither may a restored cluster repeat the id of the lost one's feed, or it would accept that feed's cursors.
        number = xxh3_64_intdigest(msgspec.msgpack.encode((cluster_id, version, bucket, index)))
        existing = kept.setdefault(index.name, replace(index, id=number))
        if not existing.is_like(index):
            described = f": it is a {existing.type} index on {existing.field!r}" if existing.field else ""
            raise CallerError(
                f"index '{index.name}' exists with another field or type{described}. Give the same, or drop it first"
            )
    if len(kept) > INDEXES_MAX:
        raise CallerError(f"a bucket can have at most {INDEXES_MAX} indexes, including its change feed. Drop one first")
    found = {name: indexes for name, indexes in {**table, bucket: tuple(kept.values())}.items() if indexes}
    if len(found) > INDEXED_BUCKETS_MAX:
        raise CallerError(
            f"at most {INDEXED_BUCKETS_MAX} buckets can have indexes. Drop the indexes of another bucket first"
        )
    return found


def find_index(indexes: Sequence[Index], name: str) -> Index:
    """The index with this name. Raises `CallerError` if there is none."""
    indexes = [index for index in indexes if not index.is_feed]
    for index in indexes:
        if index.name == name:
            return index
    known = ", ".join([index.name for index in indexes]) or "none"
    raise CallerError(f"the bucket has no index '{name[:NAME_CHARACTERS_MAX]}'; it has: {known}")
