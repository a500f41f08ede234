"""The calls that list, configure, index, delete and replace buckets.

A load fills a *staged* bucket epoch while clients still use the live one, and then swaps the two. `force` goes ahead
even if unreachable members could acknowledge writes on their own.
"""

from typing import Annotated, Final, get_args

import msgspec

from quorate.base.errors import CallerError
from quorate.dynamo.ring.buckets import BucketSettings
from quorate.interface.calls.arguments import (
    Argument,
    BucketName,
    BucketOrAll,
    Bytes,
    Id,
    integer,
    one_of,
    parse_text,
    to_word,
)
from quorate.interface.calls.call import AdminCall, HttpRoute
from quorate.interface.calls.need import Need
from quorate.interface.index_queries import IndexesDocument
from quorate.interface.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX
from quorate.interface.reports.buckets import EpochIds, ShownProperties
from quorate.interface.reports.reply import Admin
from quorate.interface.undo import RollbackPreview, UndoDocument
from quorate.values.indexes.declarations import IndexType

_CHANGES_MAX: Final = 64
_SWAPPED_BUCKETS_MAX: Final = 1_000


def _parse_changes(words: list[bytes]) -> dict[str, str]:
    changes: dict[str, str] = {}
    for word in words:
        name, equals, value = parse_text(word).partition("=")
        if not equals:
            raise CallerError(f"expected property=value, such as n=3; got '{name[:32]}'")
        if name in changes:
            raise CallerError(f"property '{name[:32]}' is given twice")
        changes[name] = value
    return changes


def _parse_staged(words: list[bytes]) -> dict[bytes, int]:
    staged = dict(zip(words[::2], map(integer("the id", 1).parse, words[1::2]), strict=False))
    if 2 * len(staged) != len(words):
        raise CallerError("KV.SWAP COMMIT takes each bucket only once, followed by its id")
    return staged


def parse_name(word: bytes) -> str:
    try:
        return word.decode()
    except UnicodeDecodeError:
        raise CallerError("the names of indexes and indexed fields must be UTF-8") from None


_CHANGES = Argument(_parse_changes, lambda changes: [to_word("=".join(one)) for one in changes.items()], _CHANGES_MAX)
_STAGED = Argument(
    _parse_staged, lambda staged: [to_word(word) for one in staged.items() for word in one], 2 * _SWAPPED_BUCKETS_MAX
)
_Name = Annotated[str, Argument(parse_name)]
_INDEX_PATH: Final = "/v1/buckets/{bucket}/indexes/{index}"
_FEED_PATH: Final = "/v1/buckets/{bucket}/changes"


class ListBuckets(AdminCall[dict[str, ShownProperties]]):
    """List the buckets whose properties were set."""

    syntax = "KV.BUCKETS"
    need = Need.NOTHING


class ListBucketSettings(AdminCall[dict[str, BucketSettings]]):
    """List only the properties that each bucket does not inherit."""

    syntax = "KV.BUCKETS OWN"
    need = Need.ADMIN


class ShowBucket(AdminCall[ShownProperties]):
    """Show a bucket's properties."""

    syntax = "KV.BUCKET bucket"
    need = Need.READ
    bucket: BucketName


class SetBucket(AdminCall[ShownProperties]):
    """Change them, as in `n=3`. The reply does not wait for data to move."""

    syntax = "KV.BUCKET bucket changes..."
    keeps_place = True
    bucket: BucketName
    changes: Annotated[dict[str, str], _CHANGES]


class ShowDefaults(AdminCall[ShownProperties]):
    """Show the default properties of buckets."""

    syntax = "KV.DEFAULTS"
    need = Need.NOTHING


class SetDefaults(AdminCall[ShownProperties]):
    """Change them, as in `n=3`."""

    syntax = "KV.DEFAULTS changes..."
    changes: Annotated[dict[str, str], _CHANGES]


class CountedBucket(msgspec.Struct, frozen=True):
    bucket: str
    keys: int
    bytes: int


class Sizes(Admin, frozen=True):
    buckets: list[CountedBucket]
    dead_bytes: dict[str, int]
    cursor: str | None
    complete: bool
    """False if some partitions could not be counted."""


class ListSizes(AdminCall[Sizes]):
    """List a page of the buckets that hold keys, with their sizes."""

    syntax = "KV.SIZES [BUCKET bucket] [CURSOR cursor] [LIMIT limit]"
    need = Need.NOTHING
    bucket: BucketName = b""
    cursor: Bytes = b""
    limit: Annotated[int, integer("LIMIT", 1, BUCKETS_PER_PAGE_MAX)] = BUCKETS_PER_PAGE_MAX


class DeleteBucket(AdminCall[EpochIds]):
    """Delete all keys of a bucket. With EPOCH, only if it still has that epoch, which each flush or load changes."""

    syntax = "KV.DROP bucket [FORCE] [EPOCH epoch]"
    keeps_place = True
    bucket: BucketName
    force: bool = False
    epoch: Annotated[int | None, integer("EPOCH", 0)] = None


class StageEpoch(AdminCall[EpochIds]):
    """Create an empty, staged epoch of a bucket."""

    syntax = "KV.SWAP STAGE bucket [FORCE]"
    keeps_place = True
    bucket: BucketOrAll
    force: bool = False


class SwapEpochs(AdminCall[EpochIds]):
    """Make the staged epochs of all these buckets live, or of none."""

    syntax = "KV.SWAP COMMIT buckets_and_ids... [FORCE]"
    buckets_and_ids: Annotated[dict[bytes, int], _STAGED]
    force: bool = False


class CancelEpoch(AdminCall[EpochIds]):
    """Drop a staged epoch."""

    syntax = "KV.SWAP CANCEL bucket id [FORCE]"
    bucket: BucketOrAll
    id: Id
    force: bool = False


class RollBack(AdminCall[EpochIds]):
    """Swap the live epoch with the previous one, or undo the flush or deletion with this id."""

    syntax = "KV.SWAP ROLLBACK bucket [id] [FORCE]"
    bucket: BucketOrAll
    id: Id = 0
    force: bool = False


class PruneEpoch(AdminCall[EpochIds]):
    """Drop the previous epoch."""

    syntax = "KV.SWAP PRUNE bucket [FORCE]"
    bucket: BucketOrAll
    force: bool = False


class Undos(Admin, frozen=True):
    undo: list[UndoDocument]
    """Newest first."""
    loads: list[str]


class ListUndos(AdminCall[Undos]):
    """List what a rollback can undo."""

    syntax = "KV.UNDO"
    need = Need.NOTHING


class PreviewRollback(AdminCall[RollbackPreview]):
    """With a bucket, show what its rollback would do."""

    syntax = "KV.UNDO bucket [id] [LATEST]"
    need = Need.ADMIN
    bucket: BucketOrAll
    id: Id = 0
    latest: bool = False


class ListIndexes(AdminCall[IndexesDocument]):
    """List a bucket's indexes, and how far they are built."""

    syntax = "KV.INDEX LIST bucket"
    route = HttpRoute("GET", "/v1/buckets/{bucket}/indexes", "listIndexes")
    need = Need.READ
    bucket: BucketName


class ListIndexedFields(AdminCall[list[str]]):
    """List the indexed fields."""

    syntax = "KV.INDEX FIELDS bucket"
    need = Need.READ
    bucket: BucketName


class CreateIndex(AdminCall[IndexesDocument]):
    """Create an index."""

    syntax = "KV.INDEX CREATE bucket index field [type]"
    bucket: BucketName
    index: _Name
    field: _Name
    type: Annotated[IndexType, one_of("the type", *get_args(IndexType))] = "text"


class DropIndex(AdminCall[IndexesDocument]):
    """Drop an index."""

    syntax = "KV.INDEX DROP bucket index"
    route = HttpRoute("DELETE", _INDEX_PATH, "deleteIndex")
    bucket: BucketName
    index: _Name


class EnableFeed(AdminCall[IndexesDocument]):
    """Turn a bucket's change feed on."""

    syntax = "KV.FEED ON bucket"
    route = HttpRoute("PUT", _FEED_PATH, "putFeed")
    keeps_place = True
    bucket: BucketName


class DisableFeed(AdminCall[IndexesDocument]):
    """Turn a bucket's change feed off."""

    syntax = "KV.FEED OFF bucket"
    route = HttpRoute("DELETE", _FEED_PATH, "deleteFeed")
    bucket: BucketName
