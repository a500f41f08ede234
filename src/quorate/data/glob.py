"""Matches Redis's glob patterns on bytes: `*`, `?`, `[a-z]`, `[^x]` and backslash escapes.

The stars split a pattern into segments of fixed length. The first and last are compared with the ends of the text, and
each segment in between is matched at its earliest position. There is no backtracking, so the cost is at most pattern
size times text size. The pattern is not translated into one regular expression, because that could take exponential
time.
"""

import re
from functools import cached_property
from typing import Final

_STARS_PATTERN: Final = re.compile(rb"\*+")
_LITERAL_PREFIX_PATTERN: Final = re.compile(rb"(?:[^*?\[\\]+|\\.?)*+", re.DOTALL)
_ESCAPED_BYTE_PATTERN: Final = re.compile(rb"\\(.)", re.DOTALL)
_SPECIAL_BYTE_PATTERN: Final = re.compile(rb"[?\[\\]")
"""The special bytes other than `*`."""


class _Segment:
    """A part of a pattern without a `*`."""

    def __init__(self, parts: bytes | list[int | bytes]) -> None:
        """`parts` has one entry per byte to match: the byte itself, or a regular expression for it."""
        self.size = len(parts)
        literal = parts if isinstance(parts, bytes) else bytes([part for part in parts if isinstance(part, int)])
        self._literal = literal if len(literal) == len(parts) else None
        self._parts = parts if self._literal is None else b""

    @cached_property
    def _regex(self) -> re.Pattern[bytes]:
        return re.compile(
            b"".join([b"\\x%02x" % part if isinstance(part, int) else part for part in self._parts]), re.S
        )

    def find(self, text: bytes, begin: int, end: int) -> int:
        """The start of the first match within `text[begin:end]`, or -1."""
        if self._literal is not None:
            return text.find(self._literal, begin, end)
        found = self._regex.search(text, begin, end)
        return -1 if found is None else found.start()


Glob = list[_Segment]


def literal_prefix(pattern: bytes) -> bytes:
    """Return the prefix that every text matching `pattern` has."""
    found = _LITERAL_PREFIX_PATTERN.match(pattern)
    return b"".join(_ESCAPED_BYTE_PATTERN.split(found[0])) if found else b""


def compile_glob(pattern: bytes) -> Glob:
    """Split a pattern into the segments that `matches` takes."""
    # Fast path for patterns whose only wildcard is `*`, because one command may have thousands of patterns.
    if not _SPECIAL_BYTE_PATTERN.search(pattern):
        return list(map(_Segment, _STARS_PATTERN.split(pattern)))
    segments: list[list[int | bytes]] = [[]]
    at = 0
    while at < len(pattern):
        byte = pattern[at]
        at += 1
        if byte == ord("*"):
            if segments[-1] or len(segments) == 1:
                segments.append([])
        elif byte == ord("?"):
            segments[-1].append(b".")
        elif byte == ord("["):
            expression, at = _translate_character_class(pattern, at)
            segments[-1].append(expression)
        else:
            if byte == ord("\\") and at < len(pattern):
                byte = pattern[at]
                at += 1
            segments[-1].append(byte)
    return [_Segment(parts) for parts in segments]


def _translate_character_class(pattern: bytes, at: int) -> tuple[bytes, int]:
    """Translate the character class that begins at `at`, after its `[`. Returns a regular expression, and the position
    after the class."""
    negated = pattern[at : at + 1] == b"^"
    at += negated
    ranges = []
    while at < len(pattern) and pattern[at] != ord("]"):
        if pattern[at] == ord("\\") and at + 1 < len(pattern):
            at += 1
        low = high = pattern[at]
        at += 1
        if pattern[at : at + 1] == b"-" and at + 1 < len(pattern) and pattern[at + 1] != ord("]"):
            high = pattern[at + 1]
            at += 2
        ranges.append(b"\\x%02x-\\x%02x" % (min(low, high), max(low, high)))
    if not ranges:
        return b"." if negated else b"(?!)", at + 1
    return b"[%b%b]" % (b"^" * negated, b"".join(ranges)), at + 1


def matches(glob: Glob, text: bytes) -> bool:
    """True if the pattern matches the whole of `text`."""
    first, last = glob[0], glob[-1]
    at, end = first.size, len(text) - last.size
    if len(glob) == 1:
        return end == 0 and first.find(text, 0, at) == 0
    if at > end or first.find(text, 0, at) < 0 or last.find(text, end, len(text)) < 0:
        return False
    for place in range(1, len(glob) - 1):
        found = glob[place].find(text, at, end)
        if found < 0:
            return False
        at = found + glob[place].size
    return True
