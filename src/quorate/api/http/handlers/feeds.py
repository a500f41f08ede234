"""Handlers for change feeds, which are read page by page as JSON, or as a stream of server-sent events."""

import asyncio
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

import msgspec
from aiohttp import web

from quorate.api.http import parameters as p
from quorate.api.http.call import Call, await_callback, json_response
from quorate.api.http.documents import Name, SiblingDocument, name_of
from quorate.api.http.handlers.siblings import documents_of
from quorate.api.http.problems import Problem
from quorate.base.limits import HTTP_PIECE_BYTES
from quorate.data import feeds
from quorate.data.typed.typed_values import siblings_of
from quorate.interface.feeds import POLL_MS, WAIT_MS_MAX, DuplicateFilter
from quorate.values.versions.context_tokens import encode_context

EVENT_STREAM: Final = "text/event-stream"
CLOSING_CHECK_MS: Final = 1_000
"""How often an idle stream checks whether its client has left or the node is stopping."""
FAILING_POLLS_MS_MAX: Final = 30_000
"""A stream ends if its polls have failed for this long. The client may then reach a healthier node."""

CURSOR_PARAMETER = p.cursor_parameter(
    "An earlier `cursor`, or `now`. Without it, the feed begins with all keys of the bucket."
)
LAST_EVENT_ID_HEADER = p.cursor_parameter(
    "Takes the place of `cursor`. Browsers send it when they reconnect.", "Last-Event-ID", "header"
)


class ChangeDocument(msgspec.Struct, frozen=True):
    """A key that has changed, and what it holds now."""

    key: Name
    event: feeds.Event
    context: str
    siblings: list[SiblingDocument]


class ChangesDocument(msgspec.Struct, frozen=True):
    """A page of a change feed."""

    changes: list[ChangeDocument]
    cursor: str
    more: bool
    """False if the reader has caught up."""
    incomplete: bool = False
    """True if too few replicas have answered a `partial` read. The missing changes follow when they return."""


async def get_changes(call: Call) -> web.StreamResponse:
    resumed = call.options.get(LAST_EVENT_ID_HEADER.name)
    after = resumed or call.options.get("cursor", "")
    if EVENT_STREAM in call.request.headers.get("Accept", "") and call.request.method == "GET":
        # A browser stops reconnecting after an error status, so a resumed stream starts even if its first poll fails.
        first = await _poll_next_page(call, after, inf if resumed else -inf)
        return await _stream_events(call, first or feeds.ChangesPage([], after, False))
    page = await _read_page(call, after)
    document = ChangesDocument(list(map(_describe_change, page.changes)), page.cursor, page.more, page.incomplete)
    return json_response(document)


async def _read_page(call: Call, after: str) -> feeds.ChangesPage:
    bucket, limit, is_partial = call.path["bucket"], call.options.get("limit", 100), call.options.get("partial", False)
    return await call.perform(
        lambda session: feeds.changes(session, call.store, bucket, after, limit, True, is_partial)
    )


async def _poll_next_page(call: Call, after: str, until_ms: float) -> feeds.ChangesPage | None:
    """Read the feed's next page. Until the time `until_ms`, a temporary failure returns None instead of raising."""
    try:
        return await _read_page(call, after)
    except Problem as problem:
        if problem.status in (503, 504) and call.server.clock.monotonic_ms() < until_ms:
            return None
        raise


def _describe_change(change: feeds.KeyChange) -> ChangeDocument:
    key, event, result = change
    return ChangeDocument(name_of(key), event, encode_context(result.context), documents_of(siblings_of(result)))


async def _stream_events(call: Call, page: feeds.ChangesPage) -> web.StreamResponse:
    """Send events until the client leaves, the node stops, the feed refuses the cursor, or polls keep failing."""
    headers = {"Content-Type": EVENT_STREAM, "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    response = web.StreamResponse(headers={**headers, "Quorate-Request-Id": call.request_id, "Server": "Quorate"})
    response.force_close()
    call.connection.turn.end()
    repeats, sent_ms, clock = DuplicateFilter(), -inf, call.server.clock
    polled_ms = clock.monotonic_ms()
    with suppress(ConnectionError):
        await response.prepare(call.aiohttp_request)
        try:
            while _is_stream_open(call):
                new = [change for change in page.changes if repeats.is_new(change.key, change.state)]
                # An idle stream sends only its cursor, which keeps the connection open.
                if new or clock.monotonic_ms() - sent_ms >= WAIT_MS_MAX:
                    sent_ms = clock.monotonic_ms()
                    await _write_in_pieces(call, response, _encode_events(new, page))
                await _wait_for_changes(call, page)
                call.recheck_rights()
                polled = await _poll_next_page(call, page.cursor, polled_ms + FAILING_POLLS_MS_MAX)
                page = polled or feeds.ChangesPage([], page.cursor, False)
                polled_ms = clock.monotonic_ms() if polled else polled_ms
        except Problem as problem:
            await response.write(b"event: problem\ndata: %b\n\n" % problem.body(call.request_id))
        await response.write_eof()
    return response


def _is_stream_open(call: Call) -> bool:
    return not call.server.closing and call.connection.transport is not None and not call.has_client_left()


async def _wait_for_changes(call: Call, page: feeds.ChangesPage) -> None:
    """Wait like `feeds.wait`, but end early if the stream is closing."""
    await asyncio.sleep(0 if page.more else POLL_MS / 1000)
    wait = partial(call.store.indexes.wait_for_feed, call.path["bucket"], page.read_ms, CLOSING_CHECK_MS)
    for _ in range(0 if page.more else WAIT_MS_MAX // CLOSING_CHECK_MS):
        if not _is_stream_open(call) or await await_callback(wait):
            return


def _encode_events(changes: list[feeds.KeyChange], page: feeds.ChangesPage) -> bytes:
    """Encode a page as events. The cursor comes last, so a client that loses part of a page gets the whole page
    again."""
    events = [b"data: %b\n\n" % msgspec.json.encode(_describe_change(change)) for change in changes]
    events += [b"event: incomplete\ndata: true\n\n"] * page.incomplete
    return b"".join(events) + b"event: cursor\nid: %b\ndata: %b\n\n" % ((page.cursor.encode(),) * 2)


async def _write_in_pieces(call: Call, response: web.StreamResponse, body: bytes) -> None:
    call.hold(len(body))
    for start in range(0, len(body), HTTP_PIECE_BYTES):
        await response.write(body[start : start + HTTP_PIECE_BYTES])
    call.connection.release()
