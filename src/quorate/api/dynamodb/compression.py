"""Decompresses the body of a request. AWS's clients can be set to compress large ones."""

from __future__ import annotations

import zlib
from typing import Final

from quorate.data.tables.errors import TableError
from quorate.data.tables.limits import REQUEST_BYTES_MAX

NOT_DECOMPRESSED: Final = "InternalFailure"
"""DynamoDB reports a body that it cannot decompress with the status 500."""
_WINDOWS: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}
_PARTS_MAX: Final = 16
"""The most gzip members that one body may concatenate."""


def decompressed(encoding: str, body: bytes) -> bytes:
    """Decompress `body` as its `Content-Encoding` header says, up to the size limit of a request. Raises
    `TableError`."""
    window, plain = _WINDOWS.get(encoding.lower()), b""
    if window is None:
        raise _refusal(f"the encoding {encoding[:32]} is not supported; use gzip or deflate")
    for _ in range(_PARTS_MAX):
        part = zlib.decompressobj(window)
        try:
            plain += part.decompress(body, REQUEST_BYTES_MAX + 1 - len(plain))
        except zlib.error as error:
            raise _refusal(str(error)) from None
        if len(plain) > REQUEST_BYTES_MAX:
            raise _refusal(f"it has more than {REQUEST_BYTES_MAX} bytes")
        if not part.eof:
            raise _refusal("it is cut short")
        body = part.unused_data
        if not body:
            return plain
    raise _refusal(f"it has more than {_PARTS_MAX} parts")


def _refusal(reason: str) -> TableError:
    return TableError(NOT_DECOMPRESSED, f"Nothing was done, because the body cannot be decompressed: {reason}")
