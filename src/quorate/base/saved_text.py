"""Decodes the small text files that users write: configurations, passwords and keys."""

import re
from contextlib import suppress

from quorate.base.errors import CallerError


def decode_saved_text(data: bytes) -> str:
    """Decode UTF-8 with or without a byte-order mark, and normalise line ends. Raises `CallerError`."""
    # UTF-16 without a byte-order mark can be valid UTF-8, but has zero bytes.
    if b"\0" not in data:
        with suppress(UnicodeDecodeError):
            return re.sub("\r\n?", "\n", data.decode("utf-8-sig"))
    raise CallerError("it is not UTF-8 text, or has zero bytes. Save it as UTF-8")
