"""Users' text in messages. A terminal must not take it for control sequences, nor a shell for syntax."""

from __future__ import annotations

import re
import shlex
from typing import Final

# Control characters but tab and newline, marks that reorder or break lines, and bytes that are not UTF-8.
_UNPRINTABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def printable(text: str | bytes) -> str:
    """`text` with escapes such as `\\x1b` in place of what a terminal would act on. Tabs and newlines stay."""
    return _UNPRINTABLE.sub(lambda found: _escape(ord(found[0])), _decoded(text))


def printable_line(text: str | bytes) -> str:
    """Like `printable`, for a name that must stay on one line."""
    return printable(text).replace("\n", "\\n").replace("\t", "\\t")


def printable_json(text: str) -> str:
    """The same JSON document, with escapes for the control characters that JSON allows in strings."""
    return _UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def shell_word(word: object) -> str:
    """`word`, quoted as one argument of a suggested command. Unprintable bytes need the shell's `$'…'`."""
    text = _decoded(word) if isinstance(word, bytes) else str(word)
    if printable_line(text) == text:
        return shlex.quote(text)
    data = text.encode("utf-8", "surrogateescape")
    return "$'" + "".join(chr(b) if 32 <= b < 127 and b not in b"'\\" else f"\\x{b:02x}" for b in data) + "'"


def operands(*words: object) -> str:
    """The last arguments of a suggested command, after `--` if one of them looks like an option."""
    quoted = [shell_word(word) for word in words]
    return " ".join(["--", *quoted] if any(word.lstrip("$'").startswith("-") for word in quoted) else quoted)


def _decoded(text: str | bytes) -> str:
    return text.decode("utf-8", "surrogateescape") if isinstance(text, bytes) else text


def _escape(code: int) -> str:
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code & 0xFF:02x}"
    return f"\\x{code:02x}" if code < 0x80 else f"\\u{code:04x}"
