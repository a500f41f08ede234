"""The rules of RFC 9112 for a request's head that aiohttp's parser does not enforce."""

import re
from typing import Final

from aiohttp import HttpVersion11, web

from quorate.api.http.problems import Problem

HOST_PATTERN: Final = re.compile(r"(?:[\w.~%!$&'()*+,;=-]*+|\[[\w.~%:-]++\])(?::[0-9]*+)?", re.ASCII)


def check_framing(request: web.BaseRequest) -> None:
    """Raise `Problem` if the request names no valid host, or if its body could be misread."""
    if not HOST_PATTERN.fullmatch(request.headers.get("Host", "")):
        raise Problem("bad-request", "the Host header is invalid. Send a host and an optional port", close=True)
    field = request.headers.get("Transfer-Encoding")
    if field is None:
        return
    codings = field.lower().replace(",", " ").split()
    if request.version < HttpVersion11 or codings[-1:] != ["chunked"]:
        detail = "the body's length is unclear. Send Content-Length, or in HTTP/1.1, Transfer-Encoding: chunked"
        raise Problem("bad-request", detail, close=True)
    if len(codings) > 1:
        detail = f"the transfer coding {codings[0][:32]} is not supported. Use only chunked"
        raise Problem("not-implemented", detail, close=True, outcome="not done")
