"""Handlers for GET, HEAD, PUT and DELETE of a key, and for the POST that creates one.

A write without a context replaces all of the key's values. A write with a context replaces only those that the context
covers, so with an empty context it adds a sibling. It keeps their TTL, unless it names one.

Writes can have conditions (`conditions`). If-Modified-Since is ignored, because two values can be written in one
second, and a cache would keep the first.
"""

import secrets
from hashlib import blake2b
from urllib.parse import quote

from aiohttp import web
from msgspec.structs import replace

from quorate.api.arguments import content_type
from quorate.api.http.bodies import read_body, read_value
from quorate.api.http.call import Call, Response, ShortResponse
from quorate.api.http.handlers.conditions import has_entity_tag, is_conditional, precondition_problem, write_if_met
from quorate.api.http.handlers.siblings import condition_tag, header_token, respond_to_get
from quorate.api.http.problems import Problem
from quorate.base.byte_scans import is_object_or_array
from quorate.base.feature_level import LEVEL_0_18
from quorate.data.keys import condition_of_context
from quorate.data.session import Session
from quorate.data.ttls import BUCKET, inherits_ttl, with_expiry, with_seen_expiry
from quorate.data.typed import conditional_puts, typed_puts, typed_reads
from quorate.data.typed.json_check import check_json
from quorate.data.typed.typed_values import is_typed
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import Context
from quorate.values.requests import PutRequest

_NEW_KEY_BYTES = 16
_DELETE_BODY_BYTES_MAX = 64 * 1024
"""The size limit for the body of a DELETE, which is read and discarded."""
_UNCHOSEN_TYPES = ("", "application/x-www-form-urlencoded")
"""The content types of a put whose user has chosen none. curl and Python's urllib send the second by default."""


async def get_value(call: Call) -> Response:
    return await respond_to_get(call, await call.perform(lambda session: typed_reads.get_whole(session, call.key)))


async def put_value(call: Call) -> Response:
    conditional = is_conditional(call)
    kind = content_type(call.request.headers.get("Content-Type", "").encode("utf-8", "surrogateescape"), "Content-Type")
    value = await read_value(call)
    check_json(value, kind)
    ttl_ms, operation = call.options.get("ttl", BUCKET), call.options.get("Quorate-Operation", 0)
    spares = kind in _UNCHOSEN_TYPES and is_object_or_array(value)
    request = PutRequest(*call.key, value, kind, ttl_ms=ttl_ms, operation=operation, spares_collection=spares)
    return await write_and_respond(call, request, conditional)


async def create_value(call: Call) -> web.StreamResponse:
    """Store a value under a new key. The key follows from the operation id, if any, so a retry creates no second."""
    operation = call.request.headers.get("Quorate-Operation")
    if operation is None:
        key = secrets.token_hex(_NEW_KEY_BYTES)
    else:
        key = blake2b(repr((call.account.name, operation)).encode(), digest_size=_NEW_KEY_BYTES).hexdigest()
    call.path["key"] = key.encode()
    call.check_written_key()
    headers = {
        "Quorate-Context": (await put_value(call)).headers["Quorate-Context"],
        "Location": f"/v1/buckets/{quote(call.path['bucket'], safe='')}/keys/{key}",
    }
    return web.Response(status=201, text=key, headers=headers)


async def delete_value(call: Call) -> Response:
    conditional = is_conditional(call)
    if call.request.body_exists:
        await read_body(call, _DELETE_BODY_BYTES_MAX)
    operation = call.options.get("Quorate-Operation", 0)
    return await write_and_respond(call, PutRequest(*call.key, operation=operation, delete=True), conditional)


async def _put_typed(session: Session, request: PutRequest) -> PutResult:
    result = await typed_puts.put(session, request)
    return await typed_reads.with_whole_before(session, (request.bucket, request.key), result)


async def _with_stored_expiry(call: Call, put: PutRequest) -> PutRequest:
    """A leader of 0.17.0 neither keeps a TTL nor adds it to a context. If the key changes first, the put fails."""
    found = await call.perform(lambda session: session.get(call.key))
    return with_expiry(put, found.own_expiry_ms, call.server.clock.wall_ms())


async def write_and_respond(call: Call, request: PutRequest, conditional: bool) -> Response:
    """Write under the request's If-… headers if it is `conditional`. Otherwise the put's own condition and context
    apply, unless a header gives the context."""
    typed = is_typed(request.content_type)
    # Other conditions may be checked with a context too, but their client has sent none.
    names_version = not conditional or has_entity_tag(call)

    async def write(condition: int, context: Context | None) -> PutResult:
        inherits = names_version and not request.delete and inherits_ttl(context, request.ttl_ms)
        put = replace(request, condition=condition, context=context, inherits_expiry=inherits)
        put = with_seen_expiry(put, call.server.clock)
        if inherits and put.ttl_ms == BUCKET and call.store.level() < LEVEL_0_18 and call.uses_consensus:
            put = await _with_stored_expiry(call, put)
        if put.operation and "Quorate-Retry-Age" in call.options:
            put = replace(put, repeated=True, age_ms=call.options["Quorate-Retry-Age"])
        if condition and not call.uses_consensus:
            return await call.perform(lambda session: conditional_puts.put(session, put))
        return await call.perform(lambda session: (_put_typed if typed else typed_reads.put)(session, put))

    if conditional:
        result = await write_if_met(call, write)
    else:
        seen: Context | None = call.options.get("Quorate-Context", request.context)
        result = await write(request.condition or condition_of_context(call.store, request.bucket, seen), seen)
    if not result.done and result.before is not None:
        return await precondition_problem(call, result.before)
    if "return" in call.options:
        try:
            return await get_value(call)
        except Problem:
            # The write has succeeded, so a failure to read it back must not be reported as an error.
            pass
    token = header_token(call, result.context)
    headers = {"Quorate-Context": token}
    if (conditional or call.uses_consensus) and not (request.delete or typed):
        headers["ETag"] = f'"{condition_tag(call, result.context, token)}"'
    return ShortResponse(204, headers)
