"""Two checks of a request's head that aiohttp omits: its total size, and a target in absolute form."""

from __future__ import annotations

import re
from typing import Final

from aiohttp import web
from aiohttp.http import RawRequestMessage
from multidict import CIMultiDict, CIMultiDictProxy

from quorate.api.http.problems import Problem
from quorate.base import limits

_ABSOLUTE: Final = re.compile(r"https?://([^/?#@]+)/?((?<=/).*|\?.*|)", re.IGNORECASE | re.DOTALL)
_LINE_BYTES: Final = len("  HTTP/1.1\r\n\r\n")
_FIELD_BYTES: Final = len(":\r\n")


def in_origin_form(message: RawRequestMessage) -> RawRequestMessage:
    """If the request's target is a whole URL, move its host into the Host header (RFC 9112, section 3.2.2)."""
    match = None if message.path.startswith("/") else _ABSOLUTE.fullmatch(message.path)
    if match is None:
        return message
    headers = CIMultiDict(message.headers)
    headers["Host"] = match[1]
    return message._replace(path=f"/{match[2]}", url=message.url.relative(), headers=CIMultiDictProxy(headers))


def check_size(request: web.BaseRequest) -> None:
    """Raise `Problem` if the head is too large. `HttpConnection` cannot measure the heads of pipelined requests."""
    size = len(request.method) + len(request.raw_path) + _LINE_BYTES
    for name, value in request.raw_headers:
        size += len(name) + len(value) + _FIELD_BYTES
    if size > limits.HTTP_HEAD_BYTES_MAX:
        raise head_too_large()


def head_too_large() -> Problem:
    return Problem(
        "head-too-large",
        f"a request line has at most {limits.HTTP_LINE_BYTES_MAX} bytes, a header field {limits.HTTP_FIELD_BYTES_MAX}, "
        f"both together with all other fields {limits.HTTP_HEAD_BYTES_MAX}; "
        f"a request has at most {limits.HTTP_FIELDS_MAX} fields",
        close=True,
    )
