"""Reads the bodies of requests and sends those of responses, within the limit on the memory of all clients.

A body that exceeds its limit gets a 413, and its connection is closed. Memory is charged as the bytes arrive, and not
by the declared `Content-Length`, so slow uploads cannot keep other clients out. `HttpConnection` times out a body that
stalls.

A compressed body is refused unless the caller decompresses it, because it would be stored without its encoding.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

import msgspec
from aiohttp import HttpVersion11, web
from aiohttp.http import StreamWriter
from aiohttp.http_exceptions import HttpProcessingError

from quorate.api.http.call import JSON_TYPE, Call
from quorate.api.http.direct import DirectRequest, encode_fields, encode_head
from quorate.api.http.invalid_documents import describe_invalid_document
from quorate.api.http.problems import Problem
from quorate.base.limits import HTTP_DOCUMENT_BYTES_MAX, HTTP_PIECE_BYTES
from quorate.base.reply_codes import VALUE_TOO_LARGE_ADVICE


async def read_value(call: Call) -> bytes:
    """Read a body that is a value to store, or raise `Problem`."""
    return await read_body(call, call.server.value_bytes_max, advice=f". {VALUE_TOO_LARGE_ADVICE}")


async def read_body(call: Call, bytes_max: int, may_be_compressed: bool = False, advice: str = "") -> bytes:
    """Read the request's body, of at most `bytes_max` bytes, or raise `Problem`. An upload can take long, so the user's
    rights are checked again afterwards. `advice` is appended to the error about a body that is too large."""
    request = call.request
    headers = request.headers
    if "Content-Encoding" in headers and not may_be_compressed:
        raise Problem(
            "unsupported-media-type",
            f"Content-Encoding {headers['Content-Encoding'][:32]} is not supported, because it would not be stored "
            "with the value. Send the body uncompressed, or describe the compressed form in its Content-Type",
            close=True,
        )
    length = request.content_length
    if length is not None and length > bytes_max:
        raise _body_too_large_problem(bytes_max, f"this one has {length}{advice}")
    if not request.body_exists:
        return b""
    if isinstance(request, DirectRequest):
        body = request.body  # It is too small to count against the clients' memory budget.
    elif request.content.at_eof():
        return b""
    else:
        body = await _receive_body(call, request, bytes_max, advice)
    call.recheck_rights()
    if call.needs_turn:
        await call.take_turn()
    return body


async def _receive_body(call: Call, request: web.BaseRequest, bytes_max: int, advice: str) -> bytes:
    content = request.content
    if request.headers.get("Expect", "").lower() == "100-continue" and request.version >= HttpVersion11:
        call.connection.write_continue()
    pieces: list[bytes] = []
    size = 0
    call.connection.start_body_timeout()
    try:
        while not content.at_eof():
            piece = await content.readany()
            size += len(piece)
            if size > bytes_max:
                raise _body_too_large_problem(bytes_max, f"this one is longer{advice}")
            call.hold(len(piece))
            pieces.append(piece)
    except HttpProcessingError as error:
        raise Problem("bad-request", f"the body is malformed: {error.message}", close=True) from None
    finally:
        call.connection.stop_body_timeout()
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)


async def read_document[Document](
    call: Call, kind: type[Document], bytes_max: int = HTTP_DOCUMENT_BYTES_MAX
) -> Document:
    """Read the request's body as a JSON document of the type `kind`. Raises `Problem`."""
    document = call.document = decode_document(await read_json_body(call, bytes_max), kind)
    return document


async def read_json_body(call: Call, bytes_max: int) -> bytes:
    content_type = call.request.headers.get("Content-Type", "").partition(";")[0].strip().lower()
    if content_type != JSON_TYPE:
        raise Problem("unsupported-media-type", f"a JSON document is expected here; send Content-Type: {JSON_TYPE}")
    return await read_body(call, bytes_max)


def decode_document[Document](body: bytes, kind: type[Document]) -> Document:
    try:
        return msgspec.json.decode(body, type=kind)
    except (ValueError, RecursionError) as error:
        raise Problem("bad-request", describe_invalid_document(error)) from None


def _body_too_large_problem(bytes_max: int, what: str) -> Problem:
    return Problem(
        "too-large", f"the request body can have at most {bytes_max} bytes; {what}", close=True, outcome="not done"
    )


async def send(call: Call, status: int, headers: Mapping[str, str], *parts: bytes) -> web.StreamResponse:
    """Respond with a body made of `parts`. A large one is charged to the clients' memory budget, and sent in pieces."""
    size = sum(map(len, parts))
    if size <= HTTP_PIECE_BYTES or call.request.method == "HEAD":
        return web.Response(status=status, headers=headers, body=b"".join(parts))
    call.hold(size)
    return await send_in_pieces(call, status, headers, *parts)


async def send_in_pieces(call: Call, status: int, headers: Mapping[str, str], *parts: bytes) -> web.StreamResponse:
    """Send a large body as fast as the client reads it. The caller must have reserved its memory."""
    call.connection.turn.end()
    response = web.StreamResponse(status=status, headers=headers)
    response.headers["Quorate-Request-Id"] = call.request_id
    if call.server.closing:
        response.force_close()
    write = await _send_head(call, response, sum(map(len, parts)))
    for part in parts:
        view = memoryview(part)
        for start in range(0, len(view), HTTP_PIECE_BYTES):
            # This waits until the client has read most of the previous piece.
            await write(view[start : start + HTTP_PIECE_BYTES])
    if response.prepared:
        await response.write_eof()
    return response


async def _send_head(
    call: Call, response: web.StreamResponse, body_size: int
) -> Callable[[memoryview], Awaitable[None]]:
    """Send the head of `response`, and return the function that sends a piece of its body."""
    if isinstance(call.request, DirectRequest):
        server, fields = call.server, encode_fields(dict(response.headers))
        response.content_length = body_size
        writer = StreamWriter(call.connection, asyncio.get_running_loop())
        await writer.write(encode_head(response.status, fields, body_size, server.clock.wall_ms(), server.closing))
        return writer.write
    response.content_length = body_size
    response.headers["Server"] = "Quorate"
    await response.prepare(call.request)
    return response.write
