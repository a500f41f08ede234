"""Parses typical requests and encodes their responses without aiohttp, whose overhead is higher than a read's cost.

A *direct* request is a small one in a strict form, whose head arrives in one piece: DynamoDB's `POST /`, or a request
for one key. The first request of any other form hands its connection over to aiohttp permanently. So aiohttp always
starts at the beginning of a request, and handles all unusual or malformed ones.
"""

from __future__ import annotations

import re
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from multidict import CIMultiDict

from quorate.base.limits import HTTP_FIELDS_MAX, KIB

HEAD_BYTES_MAX: Final = 4 * KIB
BODY_BYTES_MAX: Final = 12 * KIB
"""The largest body that is handled without aiohttp. Head and body together fit into the memory that a client may use
before it has authenticated."""

_REQUEST_HEAD_PATTERN: Final = re.compile(
    rb"(GET|PUT|POST|DELETE) (/|/v1/buckets/[!$-.0->@-~]++/keys/[!$-~]++) HTTP/1\.1\r\n"
    rb"((?:[A-Za-z0-9-]++: [!-~][ -~]*+(?<! )\r\n){1,%d}+)\r\n" % (HTTP_FIELDS_MAX // 2)
)
_HEADER_FIELD_PATTERN: Final = re.compile(r"([^:]++): ([^\r]*+)\r\n")
_CONTENT_LENGTH_PATTERN: Final = re.compile(r"0|[1-9][0-9]{0,5}")
_UNUSUAL_HEADERS: Final = frozenset(
    ("transfer-encoding", "content-encoding", "expect", "upgrade", "proxy-connection", "sec-websocket-key1")
)
_REQUIRED_DYNAMODB_HEADERS: Final = frozenset(("x-amz-target", "content-length"))
_UNUSUAL_DYNAMODB_HEADERS: Final = frozenset(("x-request-id", "origin"))


class DirectRequest:
    """A direct request. An attribute that aiohttp's requests have too has the same name and meaning."""

    def __init__(self, method: str, raw_path: str, headers: CIMultiDict[str], head_size: int, body_size: int) -> None:
        self.method: Final = method
        self.raw_path: Final = raw_path
        self.headers: Final = headers
        self.content_length: Final = body_size
        self.body_exists: Final = body_size > 0
        self.head_size: Final = head_size
        self.total_size: Final = head_size + body_size
        self.is_dynamodb: Final = raw_path == "/"
        self.body = b""
        """Empty until all of it has arrived."""


def parse_head(data: bytes) -> DirectRequest | None:
    """Parse the head at the beginning of `data`. Returns None if aiohttp must handle the request."""
    match = _REQUEST_HEAD_PATTERN.match(data, 0, HEAD_BYTES_MAX)
    if match is None:
        return None
    method, target, fields = match.groups()
    headers: CIMultiDict[str] = CIMultiDict(_HEADER_FIELD_PATTERN.findall(fields.decode()))
    is_dynamodb = target == b"/"
    if not _are_usual_headers(tuple(headers), len(headers), is_dynamodb):
        return None
    if headers.get("Connection", "keep-alive").lower() != "keep-alive":
        return None
    length = headers.get("Content-Length")
    if length is not None and not _CONTENT_LENGTH_PATTERN.fullmatch(length):
        return None
    body_size = 0 if length is None else int(length)
    if body_size > BODY_BYTES_MAX or (is_dynamodb and not (body_size and method == b"POST")):
        return None
    return DirectRequest(method.decode(), target.decode(), headers, match.end(), body_size)


@lru_cache(maxsize=64)
def _are_usual_headers(names: tuple[str, ...], count: int, is_dynamodb: bool) -> bool:
    distinct = {name.lower() for name in names}
    if len(distinct) != count or "host" not in distinct or not distinct.isdisjoint(_UNUSUAL_HEADERS):
        return False
    if is_dynamodb:
        return distinct.issuperset(_REQUIRED_DYNAMODB_HEADERS) and distinct.isdisjoint(_UNUSUAL_DYNAMODB_HEADERS)
    return "x-amz-target" not in distinct


def encode_fields(headers: CIMultiDict[str]) -> str:
    """Encode a response's headers. Raises `ValueError` if one has a line break, which could forge another header."""
    fields = "\r\n".join([*map(": ".join, headers.items()), ""])
    if not fields.count("\r") == fields.count("\n") == len(headers):
        raise ValueError("a response's header has a line break")
    return fields


def encode_head(status: int, fields: str, body_size: int, now_ms: int, closes: bool) -> bytes:
    """Encode the head of a response. `fields` are further header lines, each ending in CRLF."""
    length = "" if status in (204, 304) else f"Content-Length: {body_size}\r\n"
    return f"{_status_line_and_date(status, now_ms // 1000, closes)}{fields}{length}\r\n".encode()


@lru_cache(maxsize=16)
def _status_line_and_date(status: int, now_s: int, closes: bool) -> str:
    line, closing = f"HTTP/1.1 {status} {HTTPStatus(status).phrase}", "Connection: close\r\n" if closes else ""
    return f"{line}\r\nDate: {formatdate(now_s, usegmt=True)}\r\nServer: Quorate\r\n{closing}"
