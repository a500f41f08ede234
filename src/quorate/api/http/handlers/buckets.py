"""Handlers for the properties of buckets, and for listing their keys."""

from functools import partial, reduce
from operator import or_
from typing import Annotated, Any, Literal

import msgspec
from aiohttp import web

from quorate.api.bucket_sizes import permitted_bucket_sizes
from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call, await_callback, json_response
from quorate.api.http.documents import Name, RangeEntry, name_of
from quorate.api.http.handlers.admin import make_call
from quorate.api.http.handlers.siblings import documents_of
from quorate.api.http.problems import Problem, problem_of_failure
from quorate.base.failure import Failure
from quorate.base.keyspace import check_tag
from quorate.base.steps import run
from quorate.data.typed import typed_reads
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.ring.buckets import DEFAULTS, DROP_SIBLINGS, PROPERTIES, USE_DEFAULT, BucketProperties, Property
from quorate.interface.calls.buckets import DeleteBucket, SetBucket, SetDefaults
from quorate.interface.reports.bucket_sizes import SizesPage, SizesRequest
from quorate.interface.reports.buckets import QuorumDocument, show_properties
from quorate.interface.store import KeysPage, KeysRequest
from quorate.interface.undo import UndoDocument, list_undos
from quorate.values.versions.context_tokens import encode_context


class KeysDocument(msgspec.Struct, frozen=True):
    """A page of a bucket's keys."""

    keys: list[Name]
    cursor: str | None
    """The cursor of the next page, or null on the last one. A page can be short or empty and still have a cursor."""


class RangeDocument(msgspec.Struct, frozen=True):
    """A page of the keys that share a tag, in order."""

    entries: list[RangeEntry]
    cursor: str | None
    """The cursor of the next page, or null on the last one. A page can be short or empty and still have a cursor."""


class BucketDocument(msgspec.Struct, frozen=True):
    """A bucket and its properties."""

    bucket: Name
    properties: BucketProperties
    becomes: QuorumDocument | msgspec.UnsetType = msgspec.UNSET
    """Present only while data moves for a new n, r or w. `GET /v1/cluster/transfers` shows the progress."""
    may_write: bool | msgspec.UnsetType = msgspec.UNSET
    """Present, and false, only if the user lacks the right to write."""
    epoch: int | msgspec.UnsetType = msgspec.UNSET
    """Identifies the bucket's contents between two deletions, loads or rollbacks. It is absent if it is 0."""


class DefaultsDocument(msgspec.Struct, frozen=True):
    """The default properties of all buckets."""

    properties: BucketProperties
    becomes: QuorumDocument | msgspec.UnsetType = msgspec.UNSET


class ListedBucket(BucketDocument, frozen=True):
    """A bucket, with estimates of its size if this page has counted any of its keys."""

    keys: int | msgspec.UnsetType = msgspec.UNSET
    size_bytes: int | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name="bytes")
    dead_bytes: int | msgspec.UnsetType = msgspec.UNSET
    """With `dead=true`: the size of the deleted and expired keys that are still stored."""


class BucketsDocument(msgspec.Struct, frozen=True):
    """A page of the buckets that hold keys. The first page also has all buckets whose properties were set."""

    buckets: list[ListedBucket]
    defaults: BucketProperties
    cursor: str | msgspec.UnsetType = msgspec.UNSET
    """The cursor of the next page. It is absent on the last one."""
    incomplete: bool | msgspec.UnsetType = msgspec.UNSET
    """True if some partitions could not be counted."""
    undo: list[UndoDocument] | msgspec.UnsetType = msgspec.UNSET
    """On the first page: the flushes and deletions that can be undone, if there are any."""
    epochs_version: int | msgspec.UnsetType = msgspec.UNSET
    """Rises whenever the `epoch` of any bucket changes. It is absent if it is 0."""


def _json_type(declared: Property) -> Any:
    kinds: dict[str, list[Any]] = {
        "flag": [bool],
        "choice": [],
        "names": [Annotated[str, msgspec.Meta(max_length=declared.highest)]],
        "size": [Annotated[int, msgspec.Meta(ge=0, le=declared.highest)], str],
    }
    types = kinds.get(declared.kind, [Annotated[int, msgspec.Meta(ge=declared.lowest, le=declared.highest)]])
    if declared.choices:
        types.append(Literal[declared.choices])
    return reduce(or_, [*types, msgspec.UnsetType, None])


BucketChanges = msgspec.defstruct(
    "BucketChanges",
    [
        *[(name, _json_type(declared), msgspec.UNSET) for name, declared in PROPERTIES.items()],
        (DROP_SIBLINGS, bool | msgspec.UnsetType, msgspec.UNSET),
    ],
    module=__name__,
    namespace={
        "__doc__": "The properties to change. Omitted ones stay as they are, and `null` resets one to the default. "
        "With `drop_siblings`, a change of `conflicts` keeps only the latest sibling of each key, instead of failing."
    },
    frozen=True,
    forbid_unknown_fields=True,
)


async def list_buckets(call: Call) -> web.StreamResponse:
    store, cursor = call.store, call.options.get("cursor", "")
    page: SizesPage | Failure = SizesPage([], "")
    request = SizesRequest(cursor=cursor, with_dead=bool(call.options.get("dead")))
    if not call.options.get("configured"):
        page = await await_callback(run, permitted_bucket_sizes(store, call.account, request, call.has_client_left))
    if isinstance(page, Failure):
        if cursor:
            raise problem_of_failure(page, "bad-request")
        # The sizes are unavailable, but this node can still list the buckets that have properties.
        page = SizesPage([], "", complete=False)
    sizes: dict[bytes, dict[str, int]] = {
        name: {} for name in store.buckets() if call.account.reads(name) and not cursor
    } | {one.name: {"keys": one.keys, "size_bytes": one.size_bytes} for one in page.buckets}
    if request.with_dead:
        for one in page.buckets:
            sizes[one.name]["dead_bytes"] = one.dead_bytes
    found = [
        ListedBucket(
            name_of(name),
            store.bucket_properties(name),
            msgspec.UNSET,
            _may_write(call, name),
            _epoch(call, name),
            **sizes[name],
        )
        for name in sorted(sizes)
    ]
    more, incomplete = page.cursor or msgspec.UNSET, not page.complete or msgspec.UNSET
    versions = store.admin.undo.versions()
    undos = [] if cursor else list_undos(versions, call.account)
    version = versions.epochs.changed or msgspec.UNSET
    return json_response(
        BucketsDocument(found, store.bucket_properties(DEFAULTS), more, incomplete, undos or msgspec.UNSET, version)
    )


async def delete_bucket(call: Call) -> web.StreamResponse:
    await make_call(call, DeleteBucket(call.path["bucket"], call.options.get("force", False)))
    return await get_bucket(call)


async def get_bucket(call: Call) -> web.StreamResponse:
    bucket = call.path["bucket"]
    properties = _current_and_pending_properties(call, bucket)
    return json_response(BucketDocument(name_of(bucket), *properties, _may_write(call, bucket), _epoch(call, bucket)))


async def put_bucket(call: Call) -> web.StreamResponse:
    await _change_properties(call, call.path["bucket"])
    return await get_bucket(call)


async def get_defaults(call: Call) -> web.StreamResponse:
    return json_response(DefaultsDocument(*_current_and_pending_properties(call, DEFAULTS)))


async def put_defaults(call: Call) -> web.StreamResponse:
    await _change_properties(call, DEFAULTS)
    return await get_defaults(call)


async def _change_properties(call: Call, bucket: bytes) -> None:
    changes = await read_document(call, BucketChanges)
    texts = {
        name: _format_property(value)
        for name, value in msgspec.structs.asdict(changes).items()
        if value is not msgspec.UNSET
    }
    if not texts:
        raise Problem("bad-request", 'name a property to change, such as {"n": 3}')
    await make_call(call, SetDefaults(texts) if bucket == DEFAULTS else SetBucket(bucket, texts), "bad-request")


def _build_keys_request(call: Call) -> KeysRequest:
    option = call.options.get
    return KeysRequest(
        call.path["bucket"],
        option("prefix", b""),
        option("limit", 100),
        option("cursor", ""),
        start=option("from", b""),
        stop=option("to", b""),
        reverse=option("reverse", False),
        values=option("values", False),
    )


async def list_keys(call: Call) -> web.StreamResponse:
    page = await call.perform(lambda session: session.keys(_build_keys_request(call)))
    return json_response(KeysDocument([name_of(key) for key in page.keys], page.cursor or None))


async def get_range(call: Call) -> web.StreamResponse:
    request = _build_keys_request(call)
    check_tag(request.bucket, request.prefix)
    page = await call.perform(lambda session: session.keys(request))
    if request.values:
        page = await call.perform(partial(typed_reads.with_whole_values, bucket=request.bucket, page=page))
    entries = entries_of(page, request.values)
    return json_response(RangeDocument(entries, page.cursor or None))


def entries_of(page: KeysPage, with_values: bool) -> list[RangeEntry]:
    if not with_values:
        return [RangeEntry(name_of(key)) for key in page.keys]
    return [
        RangeEntry(name_of(key), encode_context(result.context), documents_of(siblings_of(result)))
        for key, result in zip(page.keys, page.results, strict=True)
    ]


def _may_write(call: Call, bucket: bytes) -> bool | msgspec.UnsetType:
    return msgspec.UNSET if call.account.writes(bucket) else False


def _epoch(call: Call, bucket: bytes) -> int | msgspec.UnsetType:
    return call.store.admin.undo.versions().epochs.entry(bucket).live or msgspec.UNSET


def _current_and_pending_properties(
    call: Call, bucket: bytes
) -> tuple[BucketProperties, QuorumDocument | msgspec.UnsetType]:
    now, after = call.store.bucket_properties(bucket), call.store.bucket_properties(bucket, after=True)
    return now, show_properties(now, after).becomes


def _format_property(value: object) -> str:
    """Format a property's value as on the command line, which is the form that the store parses."""
    if value is None:
        return USE_DEFAULT
    return str(value).lower() if isinstance(value, bool) else str(value)
