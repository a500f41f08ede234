"""Parses and answers typical DynamoDB requests without aiohttp, whose overhead is higher than the cost of a read.

It accepts only a small `POST /` in a strict form, whose head arrives in one piece. The first request of any other form
hands its connection over to aiohttp permanently. So aiohttp always starts at the beginning of a request, and handles
all unusual or malformed ones.
"""

from __future__ import annotations

import re
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Final, NamedTuple

from multidict import CIMultiDict

from quorate.base.limits import HTTP_FIELDS_MAX, KIB

HEAD_BYTES_MAX: Final = 4 * KIB
BODY_BYTES_MAX: Final = 12 * KIB
"""The largest body that is handled without aiohttp. Head and body together fit into the memory that a client may use
before it has authenticated."""

_REQUEST_LINE: Final = "POST / HTTP/1.1\r\n"
_REQUEST_HEAD_PATTERN: Final = re.compile(
    rb"POST / HTTP/1\.1\r\n(?:[A-Za-z0-9-]++: [ -~]*+\r\n){1,%d}+\r\n" % (HTTP_FIELDS_MAX // 2)
)
_HEADER_FIELD_PATTERN: Final = re.compile(r"([^:]++): ++([^\r]*+)\r\n")
_CONTENT_LENGTH_PATTERN: Final = re.compile(r"[1-9][0-9]{0,5}")
_REQUIRED_HEADERS: Final = frozenset(("host", "x-amz-target", "content-length"))
_UNUSUAL_HEADERS: Final = frozenset(
    ("transfer-encoding", "content-encoding", "expect", "upgrade", "x-request-id", "origin")
)


class Head(NamedTuple):
    """The parsed request line and headers of a request."""

    headers: CIMultiDict[str]
    size: int
    """The size of the head in bytes."""
    total_size: int
    """The size of the head and the body together."""


def parse_head(data: bytes) -> Head | None:
    """Parse the head at the beginning of `data`. Returns None if aiohttp must handle the request."""
    match = _REQUEST_HEAD_PATTERN.match(data, 0, HEAD_BYTES_MAX)
    if match is None:
        return None
    size = match.end()
    text = data[len(_REQUEST_LINE) : size - 2].decode()
    headers = CIMultiDict(_HEADER_FIELD_PATTERN.findall(text))
    if " \r" in text or not _are_usual_headers(tuple(headers), len(headers)):
        return None
    length = headers["Content-Length"]
    if not _CONTENT_LENGTH_PATTERN.fullmatch(length) or int(length) > BODY_BYTES_MAX:
        return None
    return Head(headers, size, size + int(length)) if headers.get("Connection", "keep-alive") == "keep-alive" else None


@lru_cache(maxsize=64)
def _are_usual_headers(names: tuple[str, ...], count: int) -> bool:
    distinct = {name.lower() for name in names}
    return len(distinct) == count and distinct >= _REQUIRED_HEADERS and distinct.isdisjoint(_UNUSUAL_HEADERS)


def encode_response(status: int, fields: str, body: bytes, now_ms: int, closes: bool) -> bytes:
    """Encode a whole response. `fields` are further header lines, each ending in CRLF."""
    head = f"{_status_line_and_date(status, now_ms // 1000, closes)}{fields}Content-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


@lru_cache(maxsize=8)
def _status_line_and_date(status: int, now_s: int, closes: bool) -> str:
    line, closing = f"HTTP/1.1 {status} {HTTPStatus(status).phrase}", "Connection: close\r\n" if closes else ""
    return f"{line}\r\nDate: {formatdate(now_s, usegmt=True)}\r\nServer: Quorate\r\n{closing}"
