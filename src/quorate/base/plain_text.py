"""Prepares text for messages: durations, and users' text, which neither a terminal nor a shell may interpret."""

import re
import shlex
from collections.abc import Sequence
from typing import Final

NAMES_SHOWN_MAX: Final = 6
# Matches control characters except tab and newline, Unicode marks that reorder or break lines, and non-UTF-8 bytes.
_UNPRINTABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def printable(text: str | bytes) -> str:
    r"""`text` with its control characters replaced by escapes such as `\x1b`. Tabs and newlines stay."""
    return _UNPRINTABLE.sub(lambda found: _escape_code_point(ord(found[0])), _to_text(text))


def printable_line(text: str | bytes) -> str:
    """Like `printable`, for a name that must stay on one line."""
    return printable(text).replace("\n", "\\n").replace("\t", "\\t")


def printable_json(text: str) -> str:
    """Escape the control characters that may appear raw in the JSON document `text`. Its meaning is unchanged."""
    return _UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def quote_shell_word(word: object) -> str:
    """Quote `word` as one shell argument, for a command shown to the user. Unprintable bytes use the `$'…'` syntax."""
    text = _to_text(word) if isinstance(word, bytes) else str(word)
    if printable_line(text) == text:
        return shlex.quote(text)
    data = text.encode("utf-8", "surrogateescape")
    return "$'" + "".join(chr(b) if 32 <= b < 127 and b not in b"'\\" else f"\\x{b:02x}" for b in data) + "'"


def quote_operands(*words: object) -> str:
    """Quote `words` as the last arguments of a shell command. If one starts with `-`, put `--` before them all."""
    quoted = [quote_shell_word(word) for word in words]
    return " ".join(["--", *quoted] if any(word.lstrip("$'").startswith("-") for word in quoted) else quoted)


def _to_text(text: str | bytes) -> str:
    return text.decode("utf-8", "surrogateescape") if isinstance(text, bytes) else text


def _escape_code_point(code: int) -> str:
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code & 0xFF:02x}"
    return f"\\x{code:02x}" if code < 0x80 else f"\\u{code:04x}"


def duration_text(seconds: float) -> str:
    """Format a duration for people: 90 becomes "1.5 min"."""
    for size, unit in ((86_400, "d"), (3_600, "h"), (60, "min")):
        if seconds >= size:
            return f"{seconds / size:.1f} {unit}"
    return f"{seconds:.0f} s"


def size_text(size_bytes: int | None) -> str:
    """Format a size for people: 1536 becomes "1.5 KiB"."""
    if size_bytes is None:
        return "–"
    size = float(size_bytes)
    for unit in ("bytes", "KiB", "MiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "bytes" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} GiB"


def keys_text(count: int, is_complete: bool = True) -> str:
    if not is_complete and not count:
        return "an unknown number of keys"
    return f"{'' if is_complete else 'at least '}{count:,} {'key' if count == 1 else 'keys'}"


def names_text(names: Sequence[str]) -> str:
    """Join node names, as in "n1, n2, n3". A long list is shortened to its first names."""
    if len(names) <= NAMES_SHOWN_MAX:
        return ", ".join(names)
    return f"{', '.join(names[: NAMES_SHOWN_MAX - 1])} and {len(names) - NAMES_SHOWN_MAX + 1} more"
