"""Percent-decodes the parts of a URL. Every request does that, and `parameters` cannot be compiled."""

import re
from typing import Final
from urllib.parse import unquote_to_bytes

from quorate.base.errors import CallerError

_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")


def unescape(text: str) -> bytes:
    """Percent-decode a part of a path or query. Raises `CallerError` if an escape is malformed."""
    # aiohttp represents bytes that are not UTF-8 as surrogates.
    raw = text.encode("utf-8", "surrogateescape")
    if "%" not in text:
        return raw
    if _BAD_ESCAPE.search(raw):
        raise CallerError(
            "invalid percent-encoding: % must be followed by two hexadecimal digits. Write a literal % as %25"
        )
    return unquote_to_bytes(raw)
