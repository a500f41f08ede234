"""Detects and decodes the encodings in which editors and spreadsheets save text files."""

from __future__ import annotations

import re

# Byte-order marks. UTF-32 comes first, because its little-endian mark begins with that of UTF-16.
_BYTE_ORDER_MARKS = (
    (b"\xff\xfe\0\0", "utf-32"),
    (b"\0\0\xfe\xff", "utf-32"),
    (b"\xff\xfe", "utf-16"),
    (b"\xfe\xff", "utf-16"),
)


def encoding_of(head: bytes) -> str:
    """The encoding of a file that begins with `head`, by its byte-order mark or the zero bytes of UTF-16."""
    for mark, encoding in _BYTE_ORDER_MARKS:
        if head.startswith(mark):
            return encoding
    if re.match(rb"(?:[^\0]\0){2}", head):
        return "utf-16-le"
    return "utf-16-be" if re.match(rb"(?:\0[^\0]){2}", head) else "utf-8"


def decode_saved_text(data: bytes) -> str:
    """Decode a file's bytes, drop the byte-order mark, and normalise line ends. Raises `UnicodeDecodeError`."""
    return re.sub("\r\n?", "\n", data.decode(encoding_of(data)).lstrip("\ufeff"))
