"""Handlers for the properties of buckets, and for listing their keys."""

from __future__ import annotations

from functools import partial

import msgspec
from aiohttp import web

from quorate.api.bucket_sizes import readable_sizes
from quorate.api.http.bodies import read_document, send
from quorate.api.http.call import Call, answer_of, ask, json_answer, json_headers
from quorate.api.http.documents import (
    BucketChanges,
    BucketDocument,
    BucketsDocument,
    DefaultsDocument,
    KeysDocument,
    ListedBucket,
    QuorumDocument,
    RangeDocument,
    RangeEntry,
    name_of,
)
from quorate.api.http.handlers.siblings import documents_of
from quorate.api.http.problems import Problem, of_failure
from quorate.base.failure import Failure
from quorate.base.keyspace import check_tag
from quorate.data import paged_reads
from quorate.data.tables import protection
from quorate.data.typed.typed_values import siblings_of
from quorate.dynamo.ring.buckets import DEFAULTS, FOLLOW, BucketProperties
from quorate.node.reports.bucket_sizes import SizesPage, SizesRequest
from quorate.node.store import KeysPage, KeysRequest
from quorate.node.versions.context_tokens import encode_context


async def list_buckets(call: Call) -> web.StreamResponse:
    store, cursor = call.store, call.options.get("cursor", "")
    page: SizesPage | Failure = SizesPage([], "")
    if not call.options.get("configured"):
        page = await answer_of(readable_sizes, store, call.account, SizesRequest(cursor=cursor))
    if isinstance(page, Failure):
        if cursor:
            raise of_failure(page, "bad-request")
        page = SizesPage([], "", complete=False)  # This node can still list the buckets that have properties.
    sizes: dict[bytes, dict[str, int]] = {
        name: {} for name in store.buckets() if call.account.reads(name) and not cursor
    } | {one.name: {"keys": one.keys, "size_bytes": one.size_bytes} for one in page.buckets}
    found = [
        ListedBucket(name_of(name), store.bucket_properties(name), msgspec.UNSET, _may_write(call, name), **sizes[name])
        for name in sorted(sizes)
    ]
    more, incomplete = page.cursor or msgspec.UNSET, not page.complete or msgspec.UNSET
    return json_answer(BucketsDocument(found, store.bucket_properties(DEFAULTS), more, incomplete))


async def delete_bucket(call: Call) -> web.StreamResponse:
    await call.perform(lambda session: protection.check_deletion(session, [call.path["bucket"]]))
    delete = partial(call.store.delete_buckets, force=call.options.get("force", False))
    await ask(delete, [call.path["bucket"]], refused="refused")
    return _bucket_answer(call)


async def get_bucket(call: Call) -> web.StreamResponse:
    return _bucket_answer(call)


async def put_bucket(call: Call) -> web.StreamResponse:
    await _change(call, call.path["bucket"])
    return _bucket_answer(call)


async def get_defaults(call: Call) -> web.StreamResponse:
    return _defaults_answer(call)


async def put_defaults(call: Call) -> web.StreamResponse:
    await _change(call, DEFAULTS)
    return _defaults_answer(call)


async def _change(call: Call, bucket: bytes) -> None:
    changes = await read_document(call, BucketChanges)
    texts = {
        name: _text(value) for name, value in msgspec.structs.asdict(changes).items() if value is not msgspec.UNSET
    }
    if not texts:
        raise Problem("bad-request", 'name a property to change, such as {"n": 3}')
    await call.perform(lambda session: protection.check_properties(session, bucket, texts))
    await ask(call.store.set_bucket, bucket, texts)


async def list_keys(call: Call) -> web.StreamResponse:
    options = call.options
    request = KeysRequest(
        call.path["bucket"],
        options.get("prefix", b""),
        options.get("limit", 100),
        options.get("cursor", ""),
    )
    page = await call.perform(lambda session: session.keys(request))
    return json_answer(KeysDocument([name_of(key) for key in page.keys], page.cursor or None))


async def get_range(call: Call) -> web.StreamResponse:
    options, bucket = call.options, call.path["bucket"]
    begin = options.get("prefix", b"")
    check_tag(bucket, begin)
    request = KeysRequest(
        bucket,
        begin,
        options.get("limit", 100),
        options.get("cursor", ""),
        start=options.get("from", b""),
        stop=options.get("to", b""),
        reverse=options.get("reverse", False),
        values=options.get("values", False),
    )
    page = await call.perform(lambda session: session.keys(request))
    if request.values:
        page = await call.perform(partial(paged_reads.with_whole_values, bucket=bucket, page=page))
    entries = entries_of(page, request.values)
    return await send(call, 200, json_headers(), msgspec.json.encode(RangeDocument(entries, page.cursor or None)))


def entries_of(page: KeysPage, with_values: bool) -> list[RangeEntry]:
    if not with_values:
        return [RangeEntry(name_of(key)) for key in page.keys]
    return [
        RangeEntry(name_of(key), encode_context(result.context), documents_of(siblings_of(result)))
        for key, result in zip(page.keys, page.results, strict=True)
    ]


def _bucket_answer(call: Call) -> web.Response:
    bucket = call.path["bucket"]
    return json_answer(BucketDocument(name_of(bucket), *_now_and_after(call, bucket), _may_write(call, bucket)))


def _may_write(call: Call, bucket: bytes) -> bool | msgspec.UnsetType:
    return msgspec.UNSET if call.account.writes(bucket) else False


def _defaults_answer(call: Call) -> web.Response:
    return json_answer(DefaultsDocument(*_now_and_after(call, DEFAULTS)))


def _now_and_after(call: Call, bucket: bytes) -> tuple[BucketProperties, QuorumDocument | msgspec.UnsetType]:
    now, after = call.store.bucket_properties(bucket), call.store.bucket_properties(bucket, after=True)
    if now == after:
        return now, msgspec.UNSET
    return now, msgspec.convert(now.becoming(after)["becomes"], QuorumDocument)


def _text(value: object) -> str:
    """Format a property's value as on the command line, which is the form that the store parses."""
    if value is None:
        return FOLLOW
    return str(value).lower() if isinstance(value, bool) else str(value)
