"""What the HTTP library leaves to its users in the head of a request: the size of the whole, and the absolute form."""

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
    """A target may be a whole URL, whose host then replaces the header Host (RFC 9112, section 3.2.2)."""
    match = None if message.path.startswith("/") else _ABSOLUTE.fullmatch(message.path)
    if match is None:
        return message
    headers = CIMultiDict(message.headers)
    headers["Host"] = match[1]
    return message._replace(path=f"/{match[2]}", url=message.url.relative(), headers=CIMultiDictProxy(headers))


def check_size(request: web.BaseRequest) -> None:
    """Raise a `Problem` if the head is too large. The connection cannot measure those of pipelined requests."""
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
