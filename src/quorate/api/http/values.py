"""GET, HEAD, PUT and DELETE of a key.

A put or delete without a context replaces everything that is there; with one, what its reader has seen. An empty header
is the context of a writer that has seen nothing: its value stands beside what is there. As on the client port, and in
Python.

Writes can have conditions in buckets without conflicts (`conditions`). Elsewhere, what they are wanted for is done with
a context: nothing is lost that the writer has not seen. Of a GET, If-Modified-Since is ignored, since two values may
have been put within its one second; If-None-Match does it.
"""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from quorate.api.arguments import content_type
from quorate.api.http.bodies import read_body
from quorate.api.http.call import Call
from quorate.api.http.conditions import condition_of, unmet
from quorate.api.http.problems import Problem
from quorate.api.http.siblings import answer
from quorate.core.causality.context import encode_context
from quorate.core.store import PutRequest
from quorate.data import paged_reads
from quorate.data.lifetimes import BUCKET
from quorate.data.typed_values import is_typed, typed_put

_NO_BODY_MAX = 64 * 1024


async def get_value(call: Call) -> web.StreamResponse:
    return await answer(call, await call.perform(lambda session: paged_reads.get_whole(session, call.key)))


async def put_value(call: Call) -> web.StreamResponse:
    condition, context = condition_of(call)
    kind = content_type(call.request.headers.get("Content-Type", "").encode("utf-8", "surrogateescape"), "Content-Type")
    value = await read_body(call, call.server.value_bytes_max)
    ttl_ms, operation = call.options.get("ttl", BUCKET), call.options.get("Quorate-Operation", 0)
    request = PutRequest(*call.key, value, kind, context, ttl_ms=ttl_ms, operation=operation, condition=condition)
    if is_typed(kind):
        request = typed_put(request, call.server.clock.wall_ms(), call.has_conditions or not call.store.serves)
    return await _put(call, request)


async def delete_value(call: Call) -> web.StreamResponse:
    condition, context = condition_of(call)
    if call.request.body_exists:
        await read_body(call, _NO_BODY_MAX)
    operation = call.options.get("Quorate-Operation", 0)
    request = PutRequest(*call.key, context=context, operation=operation, delete=True, condition=condition)
    return await _put(call, request)


async def _put(call: Call, request: PutRequest) -> web.StreamResponse:
    if request.operation and "Quorate-Retry-Age" in call.options:
        request = replace(request, repeated=True, age_ms=call.options["Quorate-Retry-Age"])
    result = await call.perform(lambda session: paged_reads.put(session, request))
    if not result.done and result.before is not None:
        return await unmet(call, result.before)
    if "return" in call.options:
        try:
            return await get_value(call)
        except Problem:
            # The write is done, whatever became of the read: the answer must not say otherwise.
            pass
    token = encode_context(result.context)
    headers = {"Quorate-Context": token}
    if call.has_conditions and not (request.delete or request.changes):
        headers["ETag"] = f'"{token}"'
    return web.Response(status=204, headers=headers)
