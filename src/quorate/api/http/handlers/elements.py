"""Handlers for a single field or member, which the HTTP API calls a *cell*, and for adding to a counter.

Changes of different elements never conflict, so they need no context. `retries` keeps a repeated request from
taking effect twice.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from aiohttp import web
from multidict import CIMultiDict

from quorate.api.http.bodies import read_body, read_value, send
from quorate.api.http.call import Call
from quorate.api.http.documents import name_of
from quorate.api.http.handlers.retries import run_once
from quorate.api.http.handlers.siblings import CONTENT_TYPE_DEFAULT, VALUE_SECURITY_HEADERS
from quorate.api.http.problems import Problem
from quorate.base.numbers import NUMBER_BYTES_MAX, Number, number_of, text_of
from quorate.base.reply_codes import ReplyCode
from quorate.data import paged_reads
from quorate.data.session import Operation, Session
from quorate.data.ttls import BUCKET, expiry_after
from quorate.data.typed import typed_puts
from quorate.data.types import counters, elements, hashes, sorted_sets
from quorate.storage.element_types import Elements, ElementValue
from quorate.values.elements.elements import COUNTER, HASH, SET, SORTED_SET, encode_score, value_of, wrong_type_message
from quorate.values.requests import AGE_UNKNOWN, WriteEnvelope

COLLECTION_TYPES_BY_NAME: Final = {"hash": HASH, "set": SET, "sorted-set": SORTED_SET}
_TEXT_TYPE: Final = "text/plain; charset=utf-8"
_EMPTY_KEY_ERROR: Final = (
    "to store a value under a new key, remove the slash after `keys`. This path increments the empty key, so its body "
    "must be a number"
)


async def get_element(call: Call) -> web.StreamResponse:
    async def read(session: Session) -> tuple[bytes, Elements]:
        result = await session.get(call.key)
        if result.collection is None:
            return COUNTER if result.siblings else _requested_type(call), ()
        kind = result.collection.elements[0].name[:1]
        return kind, await paged_reads.read_collection(
            session, call.key, result, lambda one: one.named(kind + call.path["cell"])
        )

    kind, found = await call.perform(read)
    if kind == COUNTER:
        raise Problem("wrong-type", "the key holds a plain value, which has no fields or members. GET the key itself")
    if "type" in call.options and kind != _requested_type(call):
        raise Problem("wrong-type", wrong_type_message(kind, _requested_type(call)))
    if not found:
        raise Problem("not-found", "the key has no such field or member")
    if "If-Match" in call.options and not call.options["If-Match"].wildcard:
        raise Problem(
            "condition-not-met", "a single field or member has no ETag. Use If-Match with a GET of the whole key"
        )
    if "If-None-Match" in call.options and call.options["If-None-Match"].wildcard:
        return web.Response(status=304, headers=VALUE_SECURITY_HEADERS)
    return await _send_element_value(call, value_of(found))


async def put_element(call: Call) -> web.StreamResponse:
    kind = _requested_type(call)
    body = await read_value(call)
    value: ElementValue = body
    if kind == SET:
        if body:
            raise Problem("bad-request", "members of a set have no value: send an empty body, or ?type=hash")
        value = None
    elif kind == SORTED_SET:
        value = encode_score(float(_parse_number(body)))
    member = (call.path["cell"], value)

    def assign(session: Session, expiry_ms: int) -> Operation[object]:
        return elements.without_result(session, elements.assign(session, call.key, kind, [member], expiry_ms=expiry_ms))

    async def write() -> web.StreamResponse:
        await _write_with_ttl(call, assign)
        return web.Response(status=204)

    return await run_once(call, body, write, partial(_undoes_no_write, call, kind, [value]))


async def delete_element(call: Call) -> web.StreamResponse:
    kind, member = _requested_type(call), call.path["cell"]

    async def write() -> web.StreamResponse:
        await _write_with_ttl(
            call, lambda session, expiry_ms: elements.remove(session, call.key, kind, [member], expiry_ms)
        )
        return web.Response(status=204)

    return await run_once(call, b"", write, partial(_undoes_no_write, call, kind, []))


async def _undoes_no_write(call: Call, kind: bytes, wanted: list[ElementValue]) -> bool:
    """True if the retry of a request that leaves the cell with the `wanted` value, or with none, is safe."""
    age_ms = call.options.get("Quorate-Retry-Age", AGE_UNKNOWN)
    retry = WriteEnvelope(*call.key, repeated=True, age_ms=age_ms)
    name = kind + call.path["cell"]
    return await call.perform(lambda session: typed_puts.may_repeat_element_write(session, retry, name, wanted))


async def add_to_element(call: Call) -> web.StreamResponse:
    kind = _requested_type(call)
    if kind == SET:
        raise Problem("bad-request", "members of a set have no number to add to: choose ?type=hash or ?type=sorted-set")
    key, member, amount = call.key, call.path["cell"], await _read_increment(call)

    async def write() -> web.StreamResponse:
        total: ElementValue
        if kind == HASH:
            total = await _add_to_any_number(
                call, amount, lambda amount, session, expiry_ms: hashes.add(session, key, member, amount, expiry_ms)
            )
        else:
            total = await _write_with_ttl(
                call, lambda session, expiry_ms: sorted_sets.add(session, key, member, amount, expiry_ms=expiry_ms)
            )
        return await _send_element_value(call, total)

    return await run_once(call, amount, write)


async def add_to_value(call: Call) -> web.StreamResponse:
    try:
        amount = await _read_increment(call)
    except Problem as problem:
        if not call.path["key"] and problem.kind in ("bad-request", "too-large"):
            problem.detail = _EMPTY_KEY_ERROR
        raise

    async def write() -> web.StreamResponse:
        total = await _add_to_any_number(
            call, amount, lambda amount, session, expiry_ms: counters.add(session, call.key, amount, expiry_ms)
        )
        return await _send_element_value(call, total)

    return await run_once(call, amount, write)


async def _add_to_any_number[Result](
    call: Call, amount: float, add: Callable[[float, Session, int], Operation[Result]]
) -> Result:
    """Run `add`. The data layer follows Redis, where only a float can be added to a number with a fraction."""
    try:
        return await _write_with_ttl(call, partial(add, amount))
    except Problem as problem:
        if problem.members.get("code") != ReplyCode.NOT_AN_INTEGER or float(amount) != amount:
            raise
    return await _write_with_ttl(call, partial(add, float(amount)))


async def _read_increment(call: Call) -> float:
    number = _parse_number(await read_body(call, NUMBER_BYTES_MAX))
    return number if isinstance(number, int) else float(number)


async def _write_with_ttl[Result](call: Call, operation: Callable[[Session, int], Operation[Result]]) -> Result:
    """Run `operation(session, expiry_ms)`, with the expiry that `?ttl=` asks for."""
    ttl_ms = call.options.get("ttl", BUCKET)
    return await call.perform(lambda session: operation(session, expiry_after(ttl_ms, session.now_ms())))


def _requested_type(call: Call) -> bytes:
    return COLLECTION_TYPES_BY_NAME[call.options.get("type", "hash")]


def _parse_number(body: bytes) -> Number:
    number = number_of(body)
    if number is None:
        raise Problem("bad-request", "the body must be a number, such as 1 or -0.5. To store a value, use PUT")
    return number


async def _send_element_value(call: Call, value: ElementValue) -> web.StreamResponse:
    """Respond with an element's value. A number is sent as text."""
    body = _text_of_number(value) if isinstance(value, int | float) else value or b""
    headers = CIMultiDict(VALUE_SECURITY_HEADERS)
    headers["Content-Type"] = _TEXT_TYPE if isinstance(name_of(body), str) else CONTENT_TYPE_DEFAULT
    return await send(call, 200, headers, body)


def _text_of_number(number: float) -> bytes:
    text = repr(number).encode()
    finite = number_of(text)
    return text if finite is None else text_of(finite)
