"""KV.GETPART and KV.PUTPART, with which `quorate export` and `quorate import` move large collections."""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import Convert, content_type, integer, integer_option
from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_key
from quorate.api.resp.command import READ, WRITE
from quorate.api.resp.commands.native.kv import PXAT, with_exact_expiry
from quorate.api.resp.options import flag, parse_options
from quorate.base.errors import CallerError
from quorate.base.keyspace import stored_bucket
from quorate.base.ranges import COUNT_MAX
from quorate.data.rights import Need, require
from quorate.data.ttls import follows_bucket
from quorate.data.typed import typed_parts
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.dynamo.versions.record import Context
from quorate.node.requests import PutRequest
from quorate.node.versions.context_tokens import decode_context


async def get_part(call: Call, arguments: list[bytes]) -> bytes:
    """KV.GETPART key [cursor [LIFETIMES]] returns [value, content type, expiry, members, next cursor], or []."""
    lifetimes = asks_for_lifetimes(arguments, 3)
    part = await typed_parts.get(call, call.key(arguments[1]), arguments[2] if len(arguments) > 2 else b"")
    return encoded_part(part, lifetimes, call.resp3)


def asks_for_lifetimes(arguments: list[bytes], start: int) -> bool:
    """True if the option LIFETIMES, as in KV.GET, is at position `start`. Raises `CallerError`."""
    return bool(parse_options(arguments, start, {b"LIFETIMES": flag}))


def encoded_part(part: typed_parts.Part | None, lifetimes: bool, resp3: bool) -> bytes:
    if part is None:
        return replies.array([])
    value = part.value
    fields = [value.value, value.content_type.encode(), value.expiry_ms, part.members, part.cursor]
    return replies.encode([*fields, int(follows_bucket(value))] if lifetimes else fields, resp3)


async def put_part(call: Call, arguments: list[bytes]) -> bytes:
    """KV.PUTPART key members-before content-type value [CTX context] [TTL s | PXAT unix-ms] [RETRY] [STAGED id]"""
    before = integer(arguments[2], "the number of earlier members", 0, 1 << 48)
    kind, options = content_type(arguments[3], "the content type"), parse_options(arguments, 5, _PUT_OPTIONS)
    bucket, key = call.key(arguments[1])
    if b"STAGED" in options:
        require(call.account, Need.ADMIN)
        bucket = stored_bucket(bucket, options[b"STAGED"])
    ttl_ms = 1000 * options[b"TTL"] if b"TTL" in options else -1
    request = PutRequest(bucket, key, arguments[4], kind, options.get(b"CTX"), ttl_ms=ttl_ms)
    if b"PXAT" in options:
        request = with_exact_expiry(request, options, call.now_ms())
    is_checked = await typed_parts.put(call, request, before, b"RETRY" in options)
    return replies.bulk(b"OK" if is_checked or request.context is None else b"UNCHECKED")


def _first_context(token: bytes) -> Context:
    context = decode_context(token)
    if not context.time:
        raise CallerError("CTX must be the context that KV.PUT has returned for the first part")
    return context


_PUT_OPTIONS: Final[dict[bytes, Convert]] = {
    b"CTX": _first_context,
    b"TTL": integer_option("TTL (seconds)", 0, TTL_S_MAX),
    **PXAT,
    b"RETRY": flag,
    b"STAGED": integer_option("STAGED", 1, COUNT_MAX),
}

COMMANDS = [
    on_key("kv.getpart", get_part, 2, 4, "Read some members of a collection, for an export", READ, "kv"),
    on_key("kv.putpart", put_part, 5, 12, "Add exported members to a collection", WRITE, "kv"),
]
