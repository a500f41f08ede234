"""Handlers that create, drop and query secondary indexes."""

from functools import partial

import msgspec
from aiohttp import web

from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call, json_response
from quorate.api.http.documents import Name, RangeEntry, name_of
from quorate.api.http.handlers.admin import make_call
from quorate.api.http.handlers.buckets import entries_of
from quorate.api.http.parameters import Parameter
from quorate.data import indexes
from quorate.interface.calls.buckets import CreateIndex
from quorate.values.indexes.declarations import IndexType

QUERY_PARAMETERS = (
    Parameter("value", "query", "Only keys whose field has this value."),
    Parameter("from", "query", "Lower bound of the field, inclusive."),
    Parameter("to", "query", "Upper bound of the field, exclusive."),
)


class IndexRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The field to index, and its type."""

    field: str
    """A hash's field, or a field of a JSON object. In JSON, dots lead into nested objects."""
    type: IndexType = "text"


class QueryDocument(msgspec.Struct, frozen=True):
    """A page of the keys that an index finds, ordered by the field and then by key."""

    entries: list[RangeEntry]
    cursor: str | None
    """The cursor of the next page, or null on the last one. A page can be short or empty and still have a cursor."""
    incomplete: bool = False
    """True if too few replicas have answered a `partial` query. Keys may be missing or outdated."""


class IndexedBucketsDocument(msgspec.Struct, frozen=True):
    """The buckets that have an index or a change feed, and that the user may read."""

    buckets: list[Name]


async def list_indexed_buckets(call: Call) -> web.StreamResponse:
    names = filter(call.account.reads, call.store.indexes.indexed_buckets())
    return json_response(IndexedBucketsDocument([name_of(name) for name in names]))


async def put_index(call: Call) -> web.StreamResponse:
    wanted = await read_document(call, IndexRequest)
    create = CreateIndex(call.path["bucket"], call.path["index"], wanted.field, wanted.type)
    return json_response(await make_call(call, create))


async def query_index(call: Call) -> web.StreamResponse:
    options = call.options
    request = indexes.Query(
        call.path["bucket"],
        call.path["index"],
        options.get("value"),
        options.get("from"),
        options.get("to"),
        options.get("reverse", False),
        options.get("limit", 100),
        options.get("cursor", ""),
        options.get("values", False),
        options.get("partial", False),
        options.get("text", False),
    )
    page = await call.perform(partial(indexes.query, node=call.store, request=request))
    entries = entries_of(page, request.values)
    return json_response(QueryDocument(entries, page.cursor or None, page.incomplete))
