"""Parses typical requests and encodes their responses without aiohttp, whose overhead is higher than a read's cost.

A *direct* request is a small one in a strict form, whose head arrives in one piece: DynamoDB's `POST /`, or a request
for one key. The first request of any other form hands its connection over to aiohttp permanently. So aiohttp always
starts at the beginning of a request, and handles all unusual or malformed ones.
"""

import re
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from multidict import CIMultiDict

from quorate.api.http.framing import HOST_PATTERN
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
_LENGTH_DIGITS_MAX: Final = 6
_UNUSUAL_HEADERS: Final = frozenset(
    ("transfer-encoding", "content-encoding", "expect", "upgrade", "proxy-connection", "sec-websocket-key1")
)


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
    method: str = match[1].decode()
    target: str = match[2].decode()
    fields: list[tuple[str, str]] = _HEADER_FIELD_PATTERN.findall(match[3].decode())
    found = {name.lower(): value for name, value in fields}
    if len(found) != len(fields) or not _are_usual_headers(found, target == "/"):
        return None
    length = found.get("content-length", "0")
    if len(length) > _LENGTH_DIGITS_MAX or not length.isdigit():
        return None
    body_size = int(length)
    if body_size > BODY_BYTES_MAX or (target == "/" and (method != "POST" or not body_size)):
        return None
    return DirectRequest(method, target, CIMultiDict(fields), match.end(), body_size)


def _are_usual_headers(headers: dict[str, str], is_dynamodb: bool) -> bool:
    """`headers` has the names in lower case."""
    if "host" not in headers or not HOST_PATTERN.fullmatch(headers["host"]):
        return False
    if ("x-amz-target" in headers) != is_dynamodb:
        return False
    if is_dynamodb and ("x-request-id" in headers or "origin" in headers):
        return False
    if "connection" in headers and headers["connection"].lower() != "keep-alive":
        return False
    return _UNUSUAL_HEADERS.isdisjoint(headers)


def encode_fields(headers: dict[str, str]) -> str:
    """Encode a response's headers. Raises `ValueError` if one has a line break, which could forge another header."""
    pieces: list[str] = []
    for name, value in headers.items():
        if "\r" in value or "\n" in value:
            raise ValueError(f"the response's header {name} has a line break")
        pieces.append(f"{name}: {value}\r\n")
    return "".join(pieces)


def encode_head(status: int, fields: str, body_size: int, now_ms: int, closes: bool) -> bytes:
    """Encode the head of a response. `fields` are further header lines, each ending in CRLF."""
    length = "" if status in (204, 304) else f"Content-Length: {body_size}\r\n"
    return f"{_status_line_and_date(status, now_ms // 1000, closes)}{fields}{length}\r\n".encode()


@lru_cache(maxsize=16)
def _status_line_and_date(status: int, now_s: int, closes: bool) -> str:
    line, closing = f"HTTP/1.1 {status} {HTTPStatus(status).phrase}", "Connection: close\r\n" if closes else ""
    return f"{line}\r\nDate: {formatdate(now_s, usegmt=True)}\r\nServer: Quorate\r\n{closing}"
